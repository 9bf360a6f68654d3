/** A sidecar that runs as a child of this process, and is started again when it is gone. */

import { type ChildProcess, spawn } from "node:child_process";
import { accessSync, constants, statSync } from "node:fs";
import type { Socket } from "node:net";
import { delimiter, join, resolve } from "node:path";
import { clearTimeout, setTimeout } from "node:timers";
import { AftError, UnavailableError, invalid, lost } from "./errors.ts";
import type { Reply, Request } from "./messages.ts";
import { SocketTransport } from "./socket.ts";
import type { Transport } from "./transport.ts";

/** Where a layer of AWS Lambda has its programs. */
const LAYER_DIRECTORY = "/opt/bin";
const READY = /^ready ipc=(.*?) storage=(.*)\n/m;
/** The exit status after a wrong URL or option. */
const USAGE_STATUS = 64;
/** How long `close` waits for the end of the child, in milliseconds. */
const EXIT_WITHIN_MS = 10_000;

function isProgram(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return statSync(path).isFile();
  } catch {
    return false;
  }
}

/** The absolute path of the program, since the working directory may change before a restart. */
export function findProgram(given = process.env.AFT_BIN): string {
  const name = given || "aft";
  const directories = name.includes("/") ? [""] : [...(process.env.PATH?.split(delimiter) ?? []), LAYER_DIRECTORY];
  const found = directories.map((directory) => join(directory, name)).find(isProgram);
  if (found) return resolve(found);
  const why = `the program ${name} was not found. Install it as docs/install.md says, and put it into PATH or AFT_BIN`;
  throw Object.assign(new UnavailableError("SIDECAR_UNAVAILABLE", "no_program", why), { retryable: false });
}

/** A child that does not start has written the cause, without a password. */
function failureOf(output: string, status: number | string): AftError {
  if (!output) return lost("not_sent", `the sidecar has ended with ${status} before it was ready`);
  return status === USAGE_STATUS
    ? invalid("start", output)
    : new UnavailableError("STORE_UNAVAILABLE", "start", output);
}

/** Resolves to the directory of the child's socket, and to whether its store is a directory. */
function readiness(child: ChildProcess): Promise<{ directory: string; isEmbedded: boolean }> {
  let output = "";
  return new Promise((resolve, reject) => {
    const onOutput = (text: string): void => {
      const [, directory, store] = READY.exec((output += text)) ?? [];
      if (!directory) return;
      child.stdout!.off("data", onOutput);
      resolve({ directory, isEmbedded: !!store?.startsWith('"embedded ') });
    };
    child.on("error", (error) => reject(lost("not_sent", `the sidecar cannot be started: ${error.message}`, error)));
    child.on("close", (status, signal) => reject(failureOf(output.trim(), status ?? signal!)));
    child.stdout?.setEncoding("utf8").on("data", onOutput);
  });
}

function isGone(error: unknown): boolean {
  if (!(error instanceof AftError) || error.reason !== "not_sent") return false;
  return ["ENOENT", "ECONNREFUSED"].includes((error.cause as NodeJS.ErrnoException | undefined)?.code ?? "");
}

export class ChildTransport implements Transport {
  readonly keepsConnection = true;
  /** Private, so that a printed client shows no password. */
  #url: string | (() => Promise<string>);
  #child?: ChildProcess;
  #directory?: string;
  #socket?: SocketTransport;
  #starting?: Promise<void>;
  /** Tells a request whether a start has ended since the request has tried to connect. */
  #starts = 0;
  private readonly program: string;
  private readonly flags: readonly string[];

  constructor(program: string, flags: readonly string[], url: string | (() => Promise<string>)) {
    this.program = program;
    this.flags = flags;
    this.#url = url;
  }

  /** Resolves when a sidecar serves the directory. The child ends at once if it finds another one there. */
  start(): Promise<void> {
    return (this.#starting ??= this.#spawn().finally(() => (this.#starting = undefined)));
  }

  async exchange(request: Request, withinMs: number, signal?: AbortSignal): Promise<Reply> {
    for (let hasStarted = false; ; hasStarted = true) {
      const starts = this.#starts;
      try {
        return await this.#socket!.exchange(request, withinMs, signal);
      } catch (error) {
        if (!isGone(error)) throw error;
        if (hasStarted) throw lost("not_sent", "the sidecar has ended right after its start", error);
      }
      if (starts === this.#starts) await this.#restart();
      if (signal?.aborted) throw lost("not_sent", "the signal has come during the start of the sidecar");
    }
  }

  async close(): Promise<void> {
    this.#socket?.close();
    if (this.#starting) await this.#starting.catch(() => undefined);
    const child = this.#child;
    if (!child || child.exitCode !== null || child.signalCode !== null) return;
    child.stdin?.end();
    await new Promise((resolve) => {
      const timer = setTimeout(resolve, EXIT_WITHIN_MS);
      const stopWaiting = () => resolve(clearTimeout(timer));
      child.once("exit", stopWaiting);
      // A further line says that the sidecar stays for the clients that have joined it.
      child.stdout?.once("data", stopWaiting);
    });
  }

  /** The request may repeat a commit, so the child's failure must not read as a refusal of the request. */
  #restart(): Promise<void> {
    return this.start().catch((error: Error) => {
      throw lost("not_sent", `the sidecar cannot be started again: ${error.message}`, error);
    });
  }

  async #spawn(): Promise<void> {
    this.#child?.stdin?.end();
    const url = typeof this.#url === "string" ? this.#url : await this.#url();
    const renews = typeof this.#url === "string" ? [] : ["--renews-address"];
    const place = this.#directory && !this.flags.some((flag) => flag.startsWith("--ipc-dir"));
    // Only the first start may create the store.
    const again = [...this.flags.filter((flag) => !flag.startsWith("--create")), "--create=false"];
    const flags = this.#directory ? again : this.flags;
    const given = ["child", ...(place ? ["--ipc-dir", this.#directory!] : []), ...flags, ...renews];
    const child = (this.#child = spawn(this.program, given, { stdio: ["pipe", "pipe", "inherit"] }));
    // No process list shows the input. The child ends when its input does, so also after a kill of this process.
    child.stdin?.on("error", () => undefined).write(`${url}\n`);
    const { directory, isEmbedded } = await readiness(child);
    // The working directory may change before a restart.
    if (isEmbedded && this.#url === url && !url.includes("://")) this.#url = resolve(url);
    // Another store at the same path has another directory.
    if (directory !== this.#directory) {
      this.#socket?.close();
      this.#socket = new SocketTransport(directory);
    }
    this.#directory = directory;
    this.#starts += 1;
    for (const handle of [child, child.stdin as Socket, child.stdout as Socket]) handle.unref();
  }
}
