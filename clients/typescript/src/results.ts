/** What work returns, and how a replay gets the same value. */

import { alreadyCommitted } from "./errors.ts";
import { FORMATS, type StoredResult } from "./messages.ts";
import { writeToken } from "./tokens.ts";

/** Work that has taken effect. */
export interface Result<T> {
  /** What the work has returned in the run that took effect. Without `hasValue`, reading it throws. */
  readonly value: T;
  /** Only a replay can lack the value: the result could not be stored, is gone, or has a format of Python. */
  readonly hasValue: boolean;
  /** Whether the id had taken effect before, so that this call has changed nothing. */
  readonly replayed: boolean;
  /** The transaction id in use. Empty if work without an id has sent no request. */
  readonly id: string;
  /** The session token. A call with this token as `after` reads the commit, or newer versions, on any node. */
  readonly token: string;
}

/** @internal A value, or why it is missing. */
export type Found<T> = { value: T } | { missing: string };

/** @internal The token names the commits that the call has read after, and its own. */
export function resultOf<T>(found: Found<T>, id: string, replayed: boolean, after: Buffer[], own?: Buffer): Result<T> {
  const token = writeToken(own ? [...after, own] : after);
  if ("value" in found) return { value: found.value, hasValue: true, replayed, id, token };
  const why = `the id has taken effect, and its result cannot be returned (${found.missing})`;
  const get = (): never => {
    throw alreadyCommitted(id, found.missing, why);
  };
  return Object.defineProperty({ hasValue: false, replayed, id, token }, "value", { get }) as Result<T>;
}

/** Whether JSON keeps the class and all members of an object. A test's sandbox has an `Object` and an `Array` of its own. */
function isPlain(given: object): boolean {
  const parent = Object.getPrototypeOf(given);
  if (Object.getOwnPropertySymbols(given).some((name) => Object.prototype.propertyIsEnumerable.call(given, name)))
    return false;
  // `Array.prototype` is an array, and the prototype of a subclass is none.
  if (Array.isArray(given)) return Array.isArray(parent) && Object.keys(given).length === given.length;
  return !parent || !Object.getPrototypeOf(parent);
}

/** Refuses what JSON would change in silence, such as a date, a map or NaN. */
function exactly(this: Record<string, unknown>, name: string, value: unknown): unknown {
  const given = this[name];
  const isLost = ["function", "symbol"].includes(typeof given) || (given === undefined && Array.isArray(this));
  const isChanged =
    typeof given === "number" ? !Number.isFinite(given) : typeof given === "object" && given && !isPlain(given);
  if (!isLost && !isChanged && given === value) return value;
  throw new TypeError(`JSON cannot hold ${name ? `the member ${name}` : "the value"}`);
}

let hasWarned = false;

/** @internal A value that cannot be stored does not keep the work from taking effect. */
export function stored(value: unknown): StoredResult | undefined {
  if (value === undefined) return undefined;
  try {
    const [format, bytes] = value instanceof Uint8Array ? ["bytes", value] : ["json", JSON.stringify(value, exactly)];
    return { format: FORMATS.indexOf(format as "bytes" | "json"), value: Buffer.from(bytes), isOptional: true };
  } catch (error) {
    if (!hasWarned) process.emitWarning(`a replay will have no value: ${(error as Error).message}`, "AftWarning");
    hasWarned = true;
    return { format: FORMATS.indexOf("not_stored") };
  }
}

/** Python stores integers that no `number` holds. */
function hasRoundedInteger(json: string): boolean {
  if (!/\d{16}/.test(json)) return false;
  const words = json.replace(/\\./g, "").match(/"[^"]*"|[\d.eE+-]+/g) ?? [];
  return words.some((word) => /^-?\d{16,}$/.test(word) && String(Number(word)) !== word);
}

/** @internal The value of a replay. */
export function loaded<T>({ format = 0, value = Buffer.of() }: StoredResult = {}): Found<T> {
  const name = FORMATS[format] ?? "unknown";
  if (name === "none" || name === "bytes") return { value: (name === "bytes" ? value : undefined) as T };
  try {
    if (name !== "json") return { missing: name };
    const text = value.toString();
    return hasRoundedInteger(text) ? { missing: "needs_bigint" } : { value: JSON.parse(text) };
  } catch {
    return { missing: "unreadable" };
  }
}
