/** A transaction, as its function sees it. */

import { OPTIONS, checkDoesWork, checkNoMore, checkOptions, listOfKeys } from "./arguments.ts";
import type { Attempt } from "./attempt.ts";
import { invalid } from "./errors.ts";
import type { Step } from "./messages.ts";
import type { AddOptions, EmitOptions, Lifetime, ScanOptions, Value } from "./options.ts";
import { accumulateStep, addStep, deleteStep, emitStep, putStep, whole } from "./options.ts";
import type { Delivery } from "./outbox.ts";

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

  /** Adds to the number that a key holds as decimal text, and returns the sum. The transaction becomes at least update-atomic. */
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

  /**
   * Adds to the newest value of a number at the commit, so concurrent additions rarely conflict. A read of the key
   * sees the sum, and can conflict as `increment` does. The transaction becomes at least update-atomic.
   */
  async add(key: string, amount: Amount = 1, options: AddOptions = {}): Promise<void> {
    this.#attempt.checked(() => checkNoMore("add", arguments, 3));
    this.#attempt.checked(() => {
      // A misspelt property would otherwise add 1.
      if (arguments.length > 1 && arguments[1] === undefined) throw invalid("amount", "the amount of add is undefined");
    });
    await this.#write(() => accumulateStep(key, amount, checkOptions("add", options, OPTIONS.add)));
  }

  /**
   * Ends the transaction without effect. In a chain, no token of this try can commit afterwards. The call then throws the
   * function's error, or an `AbortedError` if the function returns. Unless the level is `read-atomic`, `run` and `finish`
   * first check the reads, and run the function again if one is outdated.
   */
  async abort(): Promise<void> {
    await this.#attempt.giveUp();
  }

  /** Adds a message that is due later, and returns its id for `cancel`. This takes a round trip. */
  emit(topic: string, payload: Value, options: EmitOptions & ({ delayMs: number } | { at: Date })): Promise<string>;
  /** Adds a message to a topic of the queue. The message exists if and only if the transaction commits. */
  emit(topic: string, payload: Value, options?: EmitOptions): Promise<void>;
  async emit(topic: string, payload: Value, options: EmitOptions = {}): Promise<string | void> {
    this.#attempt.checked(() => checkNoMore("emit", arguments, 3));
    const step = this.#attempt.checked(() => emitStep(topic, payload, checkOptions("emit", options, OPTIONS.emit)));
    const isDelayed = step.emit?.delayMs || step.emit?.atMs;
    return isDelayed ? (await this.#attempt.step(step)).messageId : this.#attempt.write(step);
  }

  /** Deletes a delayed message. After the commit, no group gets it. It is no error if the message is gone. */
  async cancel(topic: string, messageId: string): Promise<void> {
    this.#attempt.checked(() => checkNoMore("cancel", arguments, 2));
    await this.#write(() => ({ cancel: { topic, messageId } }));
  }

  /**
   * Acknowledges a message with the commit, so the writes take effect once for the message. If another consumer has taken
   * the message over, the transaction fails with the code `PRECONDITION_FAILED` and the reason `message_lost`.
   */
  async ack(message: Delivery): Promise<void> {
    this.#attempt.checked(() => checkNoMore("ack", arguments, 1));
    await this.#write(() => {
      if (message?.receipt === undefined) throw invalid("receipt", "ack takes a message of the loop `messages`");
      return { ack: { topic: message.topic, group: message.group, receipt: message.receipt } };
    });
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
    const range = { startAfter: options.startAfter, endBefore: options.endBefore, reverse: options.reverse };
    let left = whole("limit", options.limit, 0, Infinity) ?? Infinity;
    // This could mean no keys, or all keys as on the wire.
    if (range.endBefore === "") throw invalid("endBefore", "endBefore is empty: leave it out for no upper bound");
    while (left > 0) {
      const scan = { prefix, ...range, limit: left < 1000 ? left : undefined, values: true };
      const { entries = [], next } = await this.#attempt.step({ scan });
      for (const { key = "", value = Buffer.of() } of entries) yield [key, value];
      range[range.reverse ? "endBefore" : "startAfter"] = next;
      left = next ? left - entries.length : 0;
    }
  }

  #write(make: () => Step): Promise<void> {
    return this.#attempt.write(this.#attempt.checked(make));
  }
}
