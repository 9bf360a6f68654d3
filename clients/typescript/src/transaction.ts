/** A transaction, as its function sees it. */

import { OPTIONS, checkDoesWork, checkNoMore, checkOptions, listOfKeys } from "./arguments.js";
import type { Attempt } from "./attempt.js";
import { invalid } from "./errors.js";
import type { Step } from "./messages.js";
import type { Lifetime, ScanOptions, Value } from "./options.js";
import { addStep, bytesOf, deleteStep, putStep, whole } from "./options.js";

export type Amount = number | bigint;
/** The type of a sum: that of the amount. */
export type Sum<N> = N extends bigint ? bigint : number;

/** @internal `undefined` if a `number` cannot hold the sum. */
export function sumOf<N extends Amount>(amount: N, total: string): Sum<N> | undefined {
  const sum = typeof amount === "bigint" ? BigInt(total) : Number(total);
  return typeof sum === "bigint" || Number.isSafeInteger(sum) ? (sum as Sum<N>) : undefined;
}

/**
 * Reads and writes that take effect together or not at all. The transaction reads its own writes.
 *
 * Writes wait for the next request, so a write that the sidecar refuses may fail a later call. After a failed request or
 * write, the transaction cannot commit.
 */
export class Transaction {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(attempt: Attempt) {
    this.#attempt = attempt;
  }

  /** Tells the function to stop: the signal of the call has come, or the transaction can no longer commit. */
  get signal(): AbortSignal {
    return this.#attempt.signal;
  }

  /** Reads a key. `undefined` if the key has no value. */
  async get(key: string): Promise<Buffer | undefined> {
    checkNoMore("get of a transaction", arguments, 1);
    return (await this.#attempt.read([key]))[0]?.value;
  }

  /** Reads keys in one round trip, and returns their values in the same order. */
  async getMany(keys: readonly string[]): Promise<(Buffer | undefined)[]> {
    checkNoMore("getMany of a transaction", arguments, 1);
    return (await this.#attempt.read(listOfKeys(keys))).map((entry) => entry.value);
  }

  /** Reads when a key loses its value. `undefined` if the key keeps its value or has none. */
  async expiresAt(key: string): Promise<Date | undefined> {
    checkNoMore("expiresAt", arguments, 1);
    const expiresMs = (await this.#attempt.read([key]))[0]?.expiresMs;
    return expiresMs ? new Date(expiresMs) : undefined;
  }

  async put(key: string, value: Value, lifetime: Lifetime = {}): Promise<void> {
    this.#attempt.checked(() => checkNoMore("put of a transaction", arguments, 3));
    await this.#write(() => putStep(key, value, checkOptions("put of a transaction", lifetime, OPTIONS.lifetime)));
  }

  async delete(keys: string | readonly string[]): Promise<void> {
    this.#attempt.checked(() => checkNoMore("delete of a transaction", arguments, 1));
    await this.#write(() => deleteStep(keys));
  }

  /** Adds to the number that a key holds as decimal text, and returns the sum. The transaction becomes update-atomic. */
  async increment<N extends Amount = number>(key: string, amount = 1 as N, lifetime: Lifetime = {}): Promise<Sum<N>> {
    this.#attempt.checked(() => checkNoMore("increment of a transaction", arguments, 3));
    this.#attempt.checked(() => checkOptions("increment of a transaction", lifetime, OPTIONS.lifetime));
    const { total } = await this.#attempt.step(this.#attempt.checked(() => addStep(key, amount, lifetime)));
    return this.#attempt.checked(() => {
      const sum = sumOf(amount, total!);
      if (sum === undefined) throw invalid("amount", "the sum is no safe integer: give the amount as a bigint");
      return sum;
    });
  }

  /** Adds a message to a topic of the outbox. The message exists if and only if the transaction commits. */
  async emit(topic: string, payload: Value): Promise<void> {
    this.#attempt.checked(() => checkNoMore("emit", arguments, 2));
    await this.#write(() => ({ emit: { topic, payload: bytesOf(payload) } }));
  }

  /**
   * Calls `callback` once, after the commit and before the call returns. An abort, an earlier try and a replay call nothing.
   * An error of the callback is only a warning. A crash loses the callback, so use `emit` for what must happen.
   */
  onCommit(callback: () => unknown): void {
    this.#attempt.checked(() => this.#attempt.onCommit(checkDoesWork("onCommit", callback)));
  }

  /** Lists the keys that begin with a prefix, with their values, in the order of their bytes. */
  async *scan(prefix = "", options: ScanOptions = {}): AsyncGenerator<[key: string, value: Buffer], void> {
    checkNoMore("scan of a transaction", arguments, 2);
    checkOptions("scan of a transaction", options, OPTIONS.range);
    let [startAfter, left] = [options.startAfter, whole("limit", options.limit, 0, Infinity) ?? Infinity];
    while (left > 0) {
      const scan = { prefix, startAfter, limit: left < 1000 ? left : undefined, values: true };
      const { entries = [], next } = await this.#attempt.step({ scan });
      for (const { key = "", value = Buffer.of() } of entries) yield [key, value];
      [startAfter, left] = [next, next ? left - entries.length : 0];
    }
  }

  #write(make: () => Step): Promise<void> {
    return this.#attempt.write(this.#attempt.checked(make));
  }
}
