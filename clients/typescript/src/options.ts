/** The options of calls, and their forms in requests. */

import { createHash } from "node:crypto";
import { type AftError, invalid } from "./errors.ts";
import { ISOLATIONS, type Once, type Step } from "./messages.ts";
import { BROKEN_TEXT } from "./protobuf.ts";

/** The longest operation that a sidecar takes. */
const OPERATION_BYTES_MAX = 1024;

/** A text is stored as UTF-8. */
export type Value = string | Uint8Array;
export type Isolation = "read-atomic" | "update-atomic" | "serializable";

export interface ClientOptions {
  /** A directory, a URL, or `HOST:PORT` of the HTTP port. The default is `AFT_IPC_DIR`, or the sidecar of this machine. */
  address?: string | URL;
  /** A token of the sidecar's `--tokens`, for a URL. The default is `AFT_TOKEN`. */
  token?: string;
  /** Replaces the global `fetch`, for example to show a client certificate. */
  fetch?: typeof fetch;
  /** The default of `fresh` for the reads and transactions of this client. */
  fresh?: boolean;
}

export interface CallOptions {
  /** Ends the call with the signal's reason, or with an `OutcomeUnknownError` if the commit was sent. */
  signal?: AbortSignal;
  /** No retry begins later than this after the call, in milliseconds. The default is 30,000. */
  deadlineMs?: number;
  /** Session tokens. The call reads these commits or newer versions. Commits of the same client need no token. */
  after?: string | readonly string[];
  /** The trace to which the sidecar's spans belong, as the W3C header of this name. */
  traceparent?: string;
}

export interface ReadOptions extends CallOptions {
  /** The call sees each commit that was acknowledged before it, on any node. This costs a question to the store. */
  fresh?: boolean;
}

export interface OnceOptions extends CallOptions {
  /** Work under one id takes effect at most once, however often and wherever it runs. */
  id?: string;
  /** The same id takes effect once in each scope. Give each handler of an event a scope. */
  scope?: string;
  /** What the work is. If the id has taken effect as another operation, the error is an `IdReusedError`. */
  operation?: string;
  /** The arguments of the work. If the id has taken effect with other arguments, the error is an `IdReusedError`. */
  fingerprint?: Value;
  /**
   * How long a duplicate waits for the attempt that runs on the same node, in milliseconds, before it replaces that one.
   * The default is 1,000 in `run`, and otherwise 0.
   */
  waitMs?: number;
  /** The id protects, and its result stays, for at least this number of milliseconds, up to 366 days. */
  rememberMs?: number;
}

export interface RunOptions extends OnceOptions, ReadOptions {
  /** What the commit guarantees. By default, a transaction is serializable if it writes, and read-atomic if it only reads. */
  isolation?: Isolation;
  /** Keys that the beginning reads. A get of these keys then needs no round trip. */
  keys?: readonly string[];
  /** The transaction commits only if this lock has no later holder, and is not released. Otherwise: `LockLostError`. */
  lock?: Fence;
}

/** A lock, or the name and the token of a lock that another process holds. */
export interface Fence {
  readonly name: string;
  readonly token: bigint;
  /** @internal */
  noteRefusal?(error: AftError): void;
}

export interface Lifetime {
  /** The key loses the value after this number of milliseconds. */
  ttlMs?: number;
  /** The key loses the value at this time. */
  expiresAt?: Date;
  /** The new value ends when the present value would have ended. The other options then count for a missing key only. */
  keepTtl?: boolean;
}

export interface AddOptions extends Lifetime {
  /** If the commit would store a smaller number, nothing commits, and the error is `OutOfRange`. */
  atLeast?: number | bigint;
  /** If the commit would store a greater number, nothing commits, and the error is `OutOfRange`. */
  atMost?: number | bigint;
}

export interface ScanOptions {
  /** The scan has only keys that are greater than this one, also in reverse. */
  startAfter?: string;
  /** The scan has only keys that are less than this one, also in reverse. */
  endBefore?: string;
  /** The scan begins with the greatest key. */
  reverse?: boolean;
  /** The most keys in the scan. */
  limit?: number;
}

export interface EmitOptions {
  /** In a shared group, messages with the same key come in order, one at a time. At most 128 bytes. */
  key?: string;
  /** The message is due after this number of milliseconds, up to 366 days. */
  delayMs?: number;
  /** The message is due at this time. */
  at?: Date;
}

/** @internal Checks a number, and rounds it up. The default bound is that of 32 bits. */
export function whole(name: string, value: number | undefined, min = 0, max = 2 ** 32 - 1): number | undefined {
  if (value === undefined) return undefined;
  if (typeof value === "number" && value >= min && value <= max) return Math.ceil(value);
  throw invalid(name, `${name} is ${String(value)}, and must be a number from ${min} to ${max}`);
}

/** @internal A copy, since the caller may change its array while the write waits. */
export function bytesOf(value: Value): Buffer {
  if (typeof value === "string" ? !BROKEN_TEXT.test(value) : value instanceof Uint8Array) return Buffer.from(value);
  throw new TypeError("a value must be a Uint8Array or valid text; use JSON.stringify or String for other types");
}

function lifetimeOf({ ttlMs, expiresAt, keepTtl }: Lifetime) {
  const expiresMs = whole("expiresAt", expiresAt?.getTime(), 1, Number.MAX_SAFE_INTEGER);
  return { ttlMs: whole("ttlMs", ttlMs, 1, Number.MAX_SAFE_INTEGER), expiresMs, keepTtl };
}

/** @internal */
export function putStep(key: string, value: Value, lifetime: Lifetime): Step {
  return { put: { changes: [Object.assign(lifetimeOf(lifetime), { key, value: bytesOf(value) })] } };
}

/** @internal */
export function deleteStep(keys: string | readonly string[]): Step {
  return { put: { changes: [keys].flat().map((key) => ({ key, deletes: true })) } };
}

function decimal(name: string, value: number | bigint): string {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return String(value);
  throw invalid(name, `${name}: ${value} is no safe integer`);
}

/** @internal */
export function addStep(key: string, amount: number | bigint, lifetime: Lifetime): Step {
  return { add: { key, amount: decimal("amount", amount), ...lifetimeOf(lifetime) } };
}

/** @internal */
export function accumulateStep(key: string, amount: number | bigint, options: AddOptions): Step {
  const bound = (name: "atLeast" | "atMost") =>
    options[name] === undefined ? undefined : decimal(name, options[name]);
  return { accumulate: { ...addStep(key, amount, options).add, atLeast: bound("atLeast"), atMost: bound("atMost") } };
}

/** @internal */
export function emitStep(topic: string, payload: Value, { key, delayMs, at }: EmitOptions): Step {
  // A key that is empty by mistake would let the messages overtake each other.
  if (key === "") throw invalid("key", "the key of the message is empty");
  if (delayMs !== undefined && at !== undefined) throw invalid("delay", "emit takes delayMs or at, and got both");
  delayMs = whole("delayMs", delayMs, 0, Number.MAX_SAFE_INTEGER);
  // On the wire, 0 stands for a message that cannot be cancelled. A time in the past means now.
  const timeMs = delayMs === 0 ? 0 : whole("at", at?.getTime(), -Infinity, Infinity);
  const atMs = timeMs === undefined ? undefined : Math.max(timeMs, 1);
  return { emit: { topic, payload: bytesOf(payload), key, delayMs, atMs } };
}

/** @internal */
export function fenceStep(lock: RunOptions["lock"]): Step | undefined {
  if (lock === undefined) return undefined;
  const { name, token } = lock ?? {};
  if (typeof token === "bigint" && token > 0n && token < 2n ** 64n) return { fence: { name, token } };
  throw invalid("lock", "lock must be the awaited result of client.lock, or have its name and its token as a bigint");
}

/** @internal Any level in a request replaces the sidecar's default, so a level that is not named stays `undefined`. */
export function isolationOf(isolation: Isolation | undefined): number | undefined {
  if (isolation === undefined) return undefined;
  const level = ISOLATIONS.indexOf(isolation);
  if (level < 0) throw invalid("isolation", `isolation is ${isolation}, and must be one of ${ISOLATIONS.join(", ")}`);
  return level;
}

/** @internal */
export function onceOf({ id, scope, operation, fingerprint, rememberMs }: OnceOptions): Once {
  // An id that is missing by mistake would let each retry take effect.
  const needsId = scope || fingerprint !== undefined || rememberMs !== undefined;
  if (id === undefined ? needsId : !id) throw invalid("id", "the id is empty or missing");
  rememberMs = whole("rememberMs", rememberMs, 1, Number.MAX_SAFE_INTEGER);
  const digest = fingerprint === undefined ? undefined : createHash("sha256").update(bytesOf(fingerprint)).digest();
  // All clients shorten a long name in this way, so they can replay each other's work.
  if (operation && Buffer.byteLength(operation) > OPERATION_BYTES_MAX) {
    operation = createHash("sha256").update(bytesOf(operation)).digest("hex");
  }
  return { id, scope, operation, fingerprint: digest, rememberMs };
}
