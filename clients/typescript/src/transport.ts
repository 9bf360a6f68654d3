/** What carries requests to a sidecar: the socket, or `fetch`. The form of the address decides. */

import { existsSync } from "node:fs";
import { homedir } from "node:os";
import { invalid, lost, tooOld } from "./errors.ts";
import { type Reply, type Request, TransactRequest, TransactResponse } from "./messages.ts";
import type { ClientOptions } from "./options.ts";
import { decode, encode } from "./protobuf.ts";
import { SocketTransport } from "./socket.ts";

export interface Transport {
  /** Sends a request once. A refusal is a reply. */
  exchange(request: Request, withinMs: number, signal?: AbortSignal): Promise<Reply>;
  close?(): void | Promise<void>;
  /** All requests go over one connection, so the sidecar may take its end for the end of this client. */
  readonly keepsConnection?: boolean;
}

/** The option with which `start` gives a client its transport. */
export const TRANSPORT = Symbol("transport");

const HOST_AND_PORT = /^(\[[\da-f:.]+\]|[\w.-]*):\d+\/*$/i;
const PROTOBUF = "application/x-protobuf";
/** How much longer than on the socket a reply may take, in milliseconds. */
const NETWORK_DELAY_MS = 4000;
/** The causes with which `fetch` fails before it has sent a request. */
const NOT_CONNECTED =
  /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|bad port)$|CERT|UNABLE_TO_|^ERR_SSL_WRONG/;

export function transportFor(options: ClientOptions & { [TRANSPORT]?: Transport }): Transport {
  if (options[TRANSPORT]) return options[TRANSPORT];
  const address = options.address?.toString() || process.env.AFT_IPC_DIR;
  if (!address) return new SocketTransport();
  const text = address.trim();
  if (/^unix:\/\/\//i.test(text)) return new SocketTransport(decodeURIComponent(text.slice("unix://".length)));
  if (/^[a-z][a-z\d+.-]*:\/\//i.test(text)) return new FetchTransport(text, options);
  if (existsSync(address)) return new SocketTransport(address);
  // No shell has replaced the ~ of an env file. The sidecar reads the path in the same way.
  if (/^~(\/.*)?$/.test(address)) return new SocketTransport(homedir() + address.slice(1));
  if (HOST_AND_PORT.test(text)) return new FetchTransport(`http://${text.replace(/^:/, "127.0.0.1:")}`, options);
  if (!/[\r\n]$/.test(address)) return new SocketTransport(address);
  throw invalid("address", `${JSON.stringify(address)} ends with a carriage return or a line feed`);
}

class FetchTransport implements Transport {
  readonly #origin: string;
  readonly #headers: Record<string, string> = { "content-type": PROTOBUF };
  readonly #fetch?: typeof fetch;
  #hasReplied = false;

  constructor(url: string, { token = process.env.AFT_TOKEN, fetch }: ClientOptions) {
    // The message must not repeat a password or a token.
    if (url.includes("@")) throw invalid("address", "a URL cannot hold a user or a password: set AFT_TOKEN");
    const why = `${url} is not http://HOST:PORT, https://HOST:PORT or unix:///DIR; this client has no gRPC`;
    if (!/^https?:\/\/[^/?#]+\/*$/i.test(url) || !URL.canParse(url)) throw invalid("address", why);
    if (!/^[ -~]*$/.test((token = token?.trim() ?? ""))) throw invalid("token", "a token consists of printable ASCII");
    if (token) this.#headers.authorization = `Bearer ${token}`;
    [this.#origin, this.#fetch] = [new URL(url).origin, fetch];
  }

  async exchange(request: Request, withinMs: number, signal?: AbortSignal): Promise<Reply> {
    const [body, stop] = [encode(TransactRequest, request), new AbortController()];
    const giveUp = (): void => stop.abort(new Error("no reply in time"));
    const timer = setTimeout(giveUp, withinMs + NETWORK_DELAY_MS);
    signal?.addEventListener("abort", giveUp);
    let reply: Reply | undefined;
    try {
      const init = { method: "POST", headers: this.#headers, body, redirect: "error", signal: stop.signal } as const;
      reply = await replyIn(await (this.#fetch ?? fetch)(`${this.#origin}/v1/transact`, init));
    } catch (error) {
      const cause = ((error as Error).cause ?? error) as Error & { code?: string };
      const isSent = !NOT_CONNECTED.test(cause.code ?? cause.message);
      const why = `the sidecar at ${this.#origin}: ${cause.message || cause.code}`;
      // A sidecar that has never replied is not worth a wait.
      const retryable = isSent || this.#hasReplied;
      throw Object.assign(lost(isSent ? "no_reply" : "not_sent", why, error), { retryable });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", giveUp);
    }
    if (!reply) throw tooOld();
    this.#hasReplied = true;
    return reply;
  }
}

/** `undefined` if the server lacks the route. Throws if the response is not from a sidecar, such as the error of a proxy. */
async function replyIn(response: Response): Promise<Reply | undefined> {
  const [type, body] = [response.headers.get("content-type"), Buffer.from(await response.arrayBuffer())];
  if (type === PROTOBUF) return decode(TransactResponse, body);
  if (!type?.startsWith("application/problem+json")) throw new Error(`the response has the status ${response.status}`);
  return [404, 405].includes(response.status) ? undefined : { error: JSON.parse(body.toString()) };
}
