/** Requests on the Unix socket `call`. Its protocol is in `docs/api.md`. */

import { existsSync, lstatSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { lost } from "./errors.ts";
import { type Reply, type Request, TransactRequest, TransactResponse } from "./messages.ts";
import { NOTHING, decode, encode } from "./protobuf.ts";
import type { Transport } from "./transport.ts";

const TRANSACT_KIND = 8;
/** The length, the number and the kind. A reply has no kind. */
const [REQUEST_HEAD_BYTES, REPLY_HEAD_BYTES] = [9, 8];
const DEFAULT_DIRECTORY = "/requests";
/** All connections read into this buffer, which costs less than a stream. */
const READ = Buffer.allocUnsafe(64 << 10);

/** One connection. It carries any number of requests at the same time. */
class Connection {
  readonly socket;
  readonly #waiting = new Map<number, (result: Buffer | Error) => void>();
  #lastNumber = 0;
  #parts: Buffer[] = [];
  /** The bytes that the first reply in `#parts` still lacks. */
  #missing = REPLY_HEAD_BYTES;
  readonly path: string;

  constructor(path: string) {
    this.path = path;
    let [isConnected, cause] = [false, undefined as Error | undefined];
    // Only the timer of a request keeps the process alive.
    this.socket = connect({ path, onread: { buffer: READ, callback: (length) => this.#receive(length) } }).unref();
    this.socket.on("connect", () => (isConnected = true));
    this.socket.on("error", (error) => (cause = error));
    this.socket.on("close", () => {
      const why = `the sidecar at ${path} ${isConnected ? "has closed the connection" : `cannot be reached: ${cause}`}`;
      for (const settle of this.#waiting.values()) settle(lost(isConnected ? "no_reply" : "not_sent", why, cause));
    });
  }

  call(request: Request, withinMs: number, signal?: AbortSignal): Promise<Buffer> {
    const frame = encode(TransactRequest, request, REQUEST_HEAD_BYTES);
    const number = (this.#lastNumber = (this.#lastNumber + 1) >>> 0);
    frame.writeUInt32BE(frame.length - 4, 0);
    frame.writeUInt32BE(number, 4);
    frame[8] = TRANSACT_KIND;
    return new Promise((resolve, reject) => {
      const settle = (result: Buffer | Error): void => {
        this.#waiting.delete(number);
        clearTimeout(timer);
        signal?.removeEventListener("abort", giveUp);
        return Buffer.isBuffer(result) ? resolve(result) : reject(result);
      };
      const giveUp = (): void => {
        settle(lost("no_reply", `the sidecar at ${this.path} did not reply in time`));
        // An unfinished write would keep the process alive.
        if (this.#waiting.size === 0 && this.socket.writableLength > 0) this.socket.destroy();
      };
      const timer = setTimeout(giveUp, withinMs);
      signal?.addEventListener("abort", giveUp);
      this.#waiting.set(number, settle);
      this.socket.write(frame);
    });
  }

  /** Takes the first bytes of `READ`. The result asks for further bytes. */
  #receive(count: number): true {
    this.#parts.push(Buffer.from(READ.subarray(0, count)));
    if ((this.#missing -= count) > 0) return true;
    let bytes = this.#parts.length > 1 ? Buffer.concat(this.#parts) : this.#parts[0]!;
    for (;;) {
      const length = bytes.length < 4 ? 0 : 4 + bytes.readUInt32BE(0);
      if ((this.#missing = Math.max(length, REPLY_HEAD_BYTES) - bytes.length) > 0) break;
      if (length < REPLY_HEAD_BYTES) return (this.socket.destroy(), true);
      this.#waiting.get(bytes.readUInt32BE(4))?.(bytes.subarray(REPLY_HEAD_BYTES, length));
      bytes = length < bytes.length ? bytes.subarray(length) : NOTHING;
    }
    this.#parts = bytes.length > 0 ? [bytes] : [];
    return true;
  }
}

/** The socket of one sidecar. The first request connects, and so does the first one after a connection has ended. */
export class SocketTransport implements Transport {
  readonly keepsConnection = true;
  #connection?: Connection;
  private directory?: string;

  /** Without a directory, the first sidecar of this machine that replies is the one. */
  constructor(directory?: string) {
    this.directory = directory;
  }

  async exchange(request: Request, withinMs: number, signal?: AbortSignal): Promise<Reply> {
    const directory = this.directory ?? defaultDirectory();
    if (!this.#connection?.socket.writable) this.#connection = new Connection(join(directory, "call"));
    const reply = await this.#connection.call(request, withinMs, signal).catch((error) => {
      // A sidecar that has never run in this directory is not worth a wait.
      const isHopeless = error.cause?.code === "EACCES" || !existsSync(join(directory, ".aft.lock"));
      if (error.reason === "not_sent" && isHopeless) {
        error.retryable = false;
        error.message += `. Start one (aft dev serves in ${devDirectory()}), or name it in AFT_IPC_DIR`;
      }
      throw error;
    });
    this.directory = directory;
    return decode(TransactResponse, reply);
  }

  close(): void {
    this.#connection?.socket.destroy();
  }
}

function devDirectory(): string {
  return join(process.env.TMPDIR || "/tmp", `aft-dev-${process.geteuid?.()}`);
}

function defaultDirectory(): string {
  const dev = devDirectory();
  if (existsSync(DEFAULT_DIRECTORY) || !existsSync(join(dev, "call"))) return DEFAULT_DIRECTORY;
  // Every user can create a directory of this name, and would then get the requests.
  const found = lstatSync(dev);
  return found.isDirectory() && found.uid === process.geteuid?.() ? dev : DEFAULT_DIRECTORY;
}
