/** The client: runs work until it has taken effect. */

import { Attempt } from "./attempt.js";
import { AlreadyCommittedError, OutcomeUnknownError, alreadyCommitted, invalid, isRetryable } from "./errors.js";
import type { Reply, Step } from "./messages.js";
import type { CallOptions, ClientOptions, Isolation, Lifetime, OnceOptions, RunOptions } from "./options.js";
import { type ScanOptions, type Value, addStep, deleteStep, onceOf, putStep, whole } from "./options.js";
import { Consumer } from "./outbox.js";
import { type Found, type Result, loaded, resultOf, stored } from "./results.js";
import { Call, Sidecar } from "./sidecar.js";
import { readToken } from "./tokens.js";
import { type Amount, type Sum, Transaction, sumOf } from "./transaction.js";
import { transportFor } from "./transport.js";

export type Work<T> = (transaction: Transaction) => T | Promise<T>;

export interface JoinOptions extends Omit<CallOptions, "after"> {
  /** The transaction commits with the strongest level that one of its functions names. */
  isolation?: Isolation;
}

export interface StepOptions extends RunOptions {
  /** The tokens of the earlier functions. Without them, the step begins the transaction. */
  tokens?: string | readonly string[];
}

/** A client of one sidecar, for any number of calls at the same time. Each call sees the client's earlier commits. */
export class Client {
  readonly #sidecar: Sidecar;

  /** The first request connects. An idle client does not keep the process alive. */
  constructor(options: string | ClientOptions = {}) {
    this.#sidecar = new Sidecar(transportFor(typeof options === "string" ? { address: options } : options));
  }

  /**
   * Runs `work` in a transaction and commits it. If nothing took effect and a retry may help, runs `work` again. An error of
   * `work` itself aborts the transaction.
   *
   * Under an id, the commit stores the value of `work`. If the id has taken effect, `work` does not run, and the result has the
   * stored value.
   */
  async run<T>(work: Work<T>, options: RunOptions = {}): Promise<Result<T>> {
    const [call, hasId] = [new Call(options), options.id !== undefined];
    let [once, mayPass, value] = [onceOf(options), false, undefined as T];
    const done = (reply: Reply | undefined, id = ""): Result<T> => {
      // Without a caller's id, only this call can have committed.
      const replayed = hasId && !!reply?.replayed;
      return resultOf(replayed ? loaded<T>(reply?.result) : { value }, id, replayed, call.commits, reply?.token);
    };
    const tryOnce = async (): Promise<Result<T>> => {
      const attempt = new Attempt(this.#sidecar, call, once);
      let hasBegun = false;
      try {
        const begun = await attempt.begin();
        if (begun?.replayed) return done(begun, begun.id);
        hasBegun = true;
        value = await work(new Transaction(attempt));
        return done(await attempt.commit(hasId ? stored(value) : undefined), attempt.once.id);
      } catch (error) {
        // The work may wrap the errors of its transaction, and other transactions may fail inside of it.
        const cause = hasBegun ? attempt.failure?.error : error;
        // The next beginning finds the replay of the id, or the outcome of earlier attempts.
        const isReplay = hasBegun && hasId && cause instanceof AlreadyCommittedError;
        mayPass = isReplay || (!hasBegun && cause instanceof OutcomeUnknownError) || isRetryable(cause);
        // A delayed copy of a commit must find its id used.
        if (attempt.once.isGenerated) once = attempt.once;
        await attempt.abort();
        throw error;
      }
    };
    return call.retrying(tryOnce, () => mayPass);
  }

  /** Runs one function of a transaction that spans several, without retries. Give the token to the next function. */
  async step<T>(work: Work<T>, options: StepOptions = {}): Promise<{ value: T; token: string }> {
    return this.#part(options, async (attempt) => {
      return { value: await work(new Transaction(attempt)), token: await attempt.handOn() };
    });
  }

  /** Runs the last function of a transaction that spans several, without retries, and commits. */
  async join<T>(tokens: string | readonly string[], work: Work<T>, options: JoinOptions = {}): Promise<Result<T>> {
    return this.#part({ ...options, tokens: tokens ?? [] }, async (attempt, call) => {
      const value = await work(new Transaction(attempt));
      const [reply, id] = [await attempt.commit(), attempt.once.id!];
      if (reply?.replayed) throw alreadyCommitted(id);
      return resultOf({ value }, id, false, call.commits, reply?.token);
    });
  }

  /** Reads a key. `undefined` if the key has no value. */
  async get(key: string, options: CallOptions = {}): Promise<Buffer | undefined> {
    return (await this.getMany([key], options))[0];
  }

  /** Reads keys in one transaction, and returns their values in the same order. */
  async getMany(keys: readonly string[], options: CallOptions = {}): Promise<(Buffer | undefined)[]> {
    const { entries = [] } = await this.#sidecar.take({ get: { keys: [...keys] } }, options);
    return entries.map((entry) => entry.value);
  }

  /** Lists keys with their values in one transaction, as `Transaction.scan` does. A failure ends the scan. */
  async *scan(prefix = "", options: ScanOptions & CallOptions = {}): ReturnType<Transaction["scan"]> {
    const attempt = new Attempt(this.#sidecar, new Call(options), {});
    try {
      yield* new Transaction(attempt).scan(prefix, options);
    } finally {
      await attempt.abort();
    }
  }

  /** Writes a key in one round trip. If the id has taken effect with another write, the error is an `IdReusedError`. */
  async put(key: string, value: Value, options: OnceOptions & Lifetime = {}): Promise<Result<void>> {
    return this.#whole(putStep(key, value, options), options, () => ({ value: undefined }));
  }

  async delete(keys: string | readonly string[], options: OnceOptions = {}): Promise<Result<void>> {
    return this.#whole(deleteStep(keys), options, () => ({ value: undefined }));
  }

  /** Adds to the number that a key holds as decimal text, in one round trip. The value of the result is the sum. */
  async increment<N extends Amount = number>(key: string, amount = 1 as N, options: OnceOptions & Lifetime = {}) {
    return this.#whole<Sum<N>>(addStep(key, amount, options), options, ({ results }) => {
      const total = results?.[0]?.total;
      const value = total ? sumOf(amount, total) : undefined;
      return value === undefined ? { missing: total ? "needs_bigint" : "gone" } : { value };
    });
  }

  /** A group that is not declared exists from its first request until 7 days after its last one. */
  consumer(topic: string, group: string): Consumer {
    return new Consumer(this.#sidecar, topic, group);
  }

  /** Closes the connection. A further call connects again. */
  close(): void {
    this.#sidecar.transport.close?.();
  }

  /** Runs a transaction of one step as one request. */
  async #whole<T>(step: Step, options: OnceOptions, valueOf: (reply: Reply) => Found<T>): Promise<Result<T>> {
    const [call, once, begin] = [new Call(options), onceOf(options), { waitMs: whole("waitMs", options.waitMs) }];
    if (!once.id) Object.assign(once, { id: this.#sidecar.newId(), isGenerated: true });
    const request = { begin, steps: [step], commit: {}, once, wantsId: once.isGenerated };
    const mayPass = (error: unknown): boolean => {
      // No copy of the request can take effect under an aborted id.
      if (once.isGenerated && (error as Reply["error"])?.reason === "settled_aborted") once.id = this.#sidecar.newId();
      return isRetryable(error);
    };
    const reply = await call.retrying(() => this.#sidecar.decide(request, call), mayPass);
    return resultOf(valueOf(reply), reply.id ?? "", !!reply.replayed && !once.isGenerated, call.commits, reply.token);
  }

  /** Runs one function of a transaction. Its failure aborts the whole transaction. */
  async #part<T>(options: StepOptions, action: (attempt: Attempt, call: Call) => Promise<T>): Promise<T> {
    const { id, scope, operation, fingerprint, after, keys } = options;
    const tokens = options.tokens === undefined ? undefined : [options.tokens].flat().map(readToken);
    if (tokens && [id, scope, operation, fingerprint, after, keys].some((given) => given !== undefined)) {
      throw invalid("token", "only the first step takes an id, `after` and `keys`; later functions take its token");
    }
    const call = new Call({ ...options, traceparent: options.traceparent ?? tokens?.[0]?.traceparent });
    const attempt = new Attempt(this.#sidecar, call, onceOf(options));
    try {
      if (tokens) await attempt.join(tokens);
      else if ((await call.retrying(() => attempt.begin()))?.replayed) throw alreadyCommitted(attempt.once.id);
      return await action(attempt, call);
    } catch (error) {
      await attempt.abort();
      throw error;
    }
  }
}
