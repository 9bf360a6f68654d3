/** Refuses arguments that a call would misread. JavaScript, and TypeScript outside of literals, let any option pass. */

import { invalid } from "./errors.ts";

const CALL = ["signal", "deadlineMs", "after", "traceparent"];
const ONCE = [...CALL, "id", "scope", "operation", "fingerprint", "waitMs", "rememberMs", "isolation"];
const LIFETIME = ["ttlMs", "expiresAt", "keepTtl"];
const RANGE = ["startAfter", "endBefore", "reverse", "limit"];
const HANDLER = ["concurrency", "limit", "timeoutMs", "tries", "pauseMs", "pauseMaxMs", "deadLetterTopic"];

/** The options of each kind of call. */
export const OPTIONS = {
  client: ["address", "token", "fetch", "fresh"],
  call: CALL,
  read: [...CALL, "fresh"],
  scan: [...CALL, "fresh", ...RANGE],
  put: [...ONCE, ...LIFETIME],
  delete: ONCE,
  run: [...ONCE, "fresh", "keys", "lock"],
  step: [...ONCE, "fresh", "keys", "lock", "tokens", "tokenCharsMax", "name"],
  finish: ["signal", "deadlineMs", "traceparent", "isolation", "fresh", "keys", "lock", "name"],
  lifetime: LIFETIME,
  add: [...LIFETIME, "atLeast", "atMost"],
  range: RANGE,
  declare: [...CALL, "deliveriesMax", "deadLetterTopic", "shared", "pauseMs", "pauseMaxMs", "limit"],
  receive: [...CALL, "limit", "waitMs"],
  messages: [...CALL, "limit", "waitMs", "leaseMs", "autoAck", "held", "jobTimeoutMs"],
  fail: [...CALL, "delayMs", "error"],
  groups: [...CALL, "topic"],
  peek: [...CALL, "deadLetters"],
  purge: [...CALL, "deadLetters"],
  redrive: [...CALL, "ids"],
  worker: ["leaseMs"],
  handler: HANDLER,
  cron: [...HANDLER, "zone", "name"],
  emit: ["key", "delayMs", "at"],
  prefixWatch: [...CALL, "prefix"],
  lock: ["signal", "deadlineMs", "traceparent", "ttlMs", "waitMs"],
  start: ["program", "flags", "fresh"],
};

/** The name of a value's built-in type. Unlike `instanceof`, this also works for the objects of a test's sandbox. */
export const kindOf = (value: unknown): string => Object.prototype.toString.call(value).slice("[object ".length, -1);

/** The types of the options that no later check looks at. */
// prettier-ignore
const KINDS: Record<string, string[]> = {
  address: ["String", "URL"], fresh: ["Boolean"], keepTtl: ["Boolean"], expiresAt: ["Date"], keys: ["Array", "Set"],
  reverse: ["Boolean"], shared: ["Boolean"], at: ["Date"], program: ["String"], flags: ["Array"], key: ["String"],
  topic: ["String"], deadLetters: ["Boolean"], ids: ["Array", "Set"], autoAck: ["Boolean"],
};

/** Returns the options of `call`, if it obeys all of them. */
export function checkOptions<T extends object>(call: string, options: T, known: readonly string[]): T {
  if (kindOf(options) !== "Object") {
    throw invalid(
      "options",
      `${call} takes its options as an object with ${known.join(", ")}; this is a ${kindOf(options)}`,
    );
  }
  for (const name in options) {
    const value = options[name];
    if (value === undefined) continue;
    if (!known.includes(name)) throw invalid("options", `${call} has no option ${name}; it has ${known.join(", ")}`);
    if (value !== null && KINDS[name]?.includes(kindOf(value)) === false) {
      throw invalid(name, `${name} is a ${kindOf(value)}, and must be a ${KINDS[name]![0]}`);
    }
  }
  return options;
}

/** Refuses a further argument of a call. `map` and `forEach` add an index and an array, which mean nothing. */
export function checkNoMore(call: string, given: IArguments, count: number): void {
  if (given[count] === undefined || Array.isArray(given[count + 1])) return;
  throw invalid("options", `${call} takes ${count === 1 ? "one argument" : `${count} arguments`}, and got more`);
}

/** A call of a generator function does nothing yet. Its empty transaction would commit, and spend the id. */
export function checkDoesWork<F>(call: string, work: F): F {
  if (!kindOf(work).endsWith("GeneratorFunction")) return work;
  throw invalid("generator", `${call} got a generator function: give a function that does its work and returns`);
}

/** A text is iterable, too, and each of its letters would be a key. */
export function listOfKeys(keys: readonly string[]): string[] {
  if (typeof keys === "string") throw invalid("keys", "getMany takes a list of keys; use get for one key");
  return [...keys];
}
