/** The client: runs work until it has taken effect. */

import { OPTIONS, checkDoesWork, checkNoMore, checkOptions, kindOf, listOfKeys } from "./arguments.ts";
import { Attempt } from "./attempt.ts";
import { invalid } from "./errors.ts";
import { type GroupStatus, type GroupsOptions, listGroups, manage } from "./groups.ts";
import { Lock, type LockOptions, type LockStatus, lockStatus } from "./lock.ts";
import type { Reply, Step } from "./messages.ts";
import type {
  CallOptions,
  ClientOptions,
  Isolation,
  Lifetime,
  OnceOptions,
  ReadOptions,
  RunOptions,
} from "./options.ts";
import { type ScanOptions, type Value, addStep, deleteStep, isolationOf, onceOf, putStep } from "./options.ts";
import { Consumer, type Delivery, type FailOptions } from "./outbox.ts";
import { endDelivery } from "./pool.ts";
import { type Found, type Result, resultOf } from "./results.ts";
import { type Work, finish, run, runStep } from "./run.ts";
import { Call, Sidecar, ifRetryable } from "./sidecar.ts";
import { type Amount, type Sum, Transaction, sumOf } from "./transaction.ts";
import { transportFor } from "./transport.ts";
import { type PrefixWatchOptions, type WatchState, watch } from "./watch.ts";

export interface StepOptions extends RunOptions {
  /** Tells this step from the others of its chain. The commit is refused after two parallel runs of one name. */
  name: string;
  /** The most characters of the token: from 2,000, the default, to 4,194,304. What does not fit waits in the store. */
  tokenCharsMax?: number;
  /** The tokens of the earlier functions. Without them, the step begins the transaction, and needs an `id`. */
  tokens?: string | readonly string[];
}

export interface FinishOptions extends Omit<ReadOptions, "after">, Pick<RunOptions, "keys" | "lock"> {
  /** The transaction commits with the strongest level that one of its functions names, or else with the default. */
  isolation?: Isolation;
  /** The name of this step in errors. The default is the name of the function. */
  name?: string;
}

/** A client of one sidecar, for any number of calls at the same time. Each call sees the client's earlier commits. */
export class Client {
  readonly #sidecar: Sidecar;

  /** The first request connects. An idle client does not keep the process alive. */
  constructor(options: string | URL | ClientOptions = {}) {
    checkNoMore("new Client", arguments, 1);
    if (typeof options === "string" || options instanceof URL) options = { address: options };
    this.#sidecar = new Sidecar(transportFor(checkOptions("new Client", options, OPTIONS.client)), options.fresh);
  }

  /**
   * Runs `work` in a transaction and commits it. If nothing took effect and a retry may help, runs `work` again. An error of
   * `work` itself aborts the transaction. Unless you name `read-atomic`, `work` runs again if it has failed on outdated values.
   *
   * Under an id, the commit stores the value of `work`. If the id has taken effect, `work` does not run, and the result has the
   * stored value.
   */
  async run<T>(work: Work<T>, options: RunOptions = {}): Promise<Result<T>> {
    checkNoMore("run", arguments, 2);
    checkDoesWork("run", work);
    return run(this.#sidecar, work, checkOptions("run", options, OPTIONS.run));
  }

  /**
   * Runs one function of a transaction that spans several, without retries. Give the token to the next function. If `work`
   * throws, the transaction stays open for the platform's retry.
   */
  async step<T>(work: Work<T>, options: StepOptions): Promise<{ value: T; token: string }> {
    checkNoMore("step", arguments, 2);
    checkDoesWork("step", work);
    return runStep(this.#sidecar, work, checkOptions("step", options ?? {}, OPTIONS.step));
  }

  /**
   * Runs the last function of a chain, and commits. A duplicate gets the same result. If only the reads of `work` conflict,
   * `work` runs again. If `work` throws, the tokens stay good.
   */
  async finish<T>(tokens: string | readonly string[], work: Work<T>, options: FinishOptions = {}): Promise<Result<T>> {
    checkNoMore("finish", arguments, 3);
    checkDoesWork("finish", work);
    return finish(this.#sidecar, tokens, work, checkOptions("finish", options, OPTIONS.finish));
  }

  /** Reads a key. `undefined` if the key has no value. */
  async get(key: string, options: ReadOptions = {}): Promise<Buffer | undefined> {
    checkNoMore("get", arguments, 2);
    return (await this.getMany([key], checkOptions("get", options, OPTIONS.read)))[0];
  }

  /** Reads keys in one transaction, and returns their values in the same order. */
  async getMany(keys: readonly string[], options: ReadOptions = {}): Promise<(Buffer | undefined)[]> {
    checkNoMore("getMany", arguments, 2);
    checkOptions("getMany", options, OPTIONS.read);
    const { entries = [] } = await this.#sidecar.take({ get: { keys: listOfKeys(keys) } }, options);
    return entries.map((entry) => entry.value);
  }

  /** Lists keys with their values in one transaction, as `Transaction.scan` does. A failure ends the scan. */
  async *scan(prefix = "", options: ScanOptions & ReadOptions = {}): ReturnType<Transaction["scan"]> {
    checkNoMore("scan", arguments, 2);
    const { startAfter, endBefore, reverse, limit } = checkOptions("scan", options, OPTIONS.scan);
    const attempt = new Attempt(this.#sidecar, new Call(options), {});
    try {
      yield* new Transaction(attempt).scan(prefix, { startAfter, endBefore, reverse, limit });
    } finally {
      await attempt.abort();
    }
  }

  /** Writes a key in one round trip. If the id has taken effect with another write, the error is an `IdReusedError`. */
  async put(key: string, value: Value, options: OnceOptions & Lifetime = {}): Promise<Result<void>> {
    checkNoMore("put", arguments, 3);
    checkOptions("put", options, OPTIONS.put);
    return this.#whole(putStep(key, value, options), options, () => ({ value: undefined }));
  }

  async delete(keys: string | readonly string[], options: OnceOptions = {}): Promise<Result<void>> {
    checkNoMore("delete", arguments, 2);
    checkOptions("delete", options, OPTIONS.delete);
    return this.#whole(deleteStep(keys), options, () => ({ value: undefined }));
  }

  /** Adds to the number that a key holds as decimal text, in one round trip. The value of the result is the sum. */
  async increment<N extends Amount = number>(key: string, amount = 1 as N, options: OnceOptions & Lifetime = {}) {
    checkNoMore("increment", arguments, 3);
    checkOptions("increment", options, OPTIONS.put);
    return this.#whole<Sum<N>>(addStep(key, amount, options), options, ({ results }) => {
      const total = results?.[0]?.total;
      const value = total ? sumOf(amount, total) : undefined;
      return value === undefined ? { missing: total ? "needs_bigint" : "gone" } : { value };
    });
  }

  /** A group that is not declared exists from its first request until 7 days after its last one. */
  consumer(topic: string, group: string): Consumer {
    checkNoMore("consumer", arguments, 2);
    return new Consumer(this.#sidecar, topic, group);
  }

  /** Acknowledges a message at once. If the group gets the message again, the error has the reason `message_lost`. */
  async ack(message: Delivery, options: CallOptions = {}): Promise<void> {
    checkNoMore("ack", arguments, 2);
    await endDelivery(this.#sidecar, message, false, checkOptions("ack", options, OPTIONS.call));
  }

  /** Gives a message back as failed, in any loop. The loop goes on. */
  async fail(message: Delivery, options: FailOptions = {}): Promise<void> {
    checkNoMore("fail", arguments, 2);
    await endDelivery(this.#sidecar, message, true, checkOptions("fail", options, OPTIONS.fail));
  }

  /** Lists the groups of all topics, or of one, with their backlogs. */
  async groups(options: GroupsOptions = {}): Promise<GroupStatus[]> {
    checkNoMore("groups", arguments, 1);
    return listGroups(this.#sidecar, checkOptions("groups", options, OPTIONS.groups));
  }

  /** Drops the messages of a topic for all its groups, also if it has none. Returns their number. */
  async purge(topic: string, options: CallOptions = {}): Promise<number> {
    checkNoMore("purge", arguments, 2);
    return manage(this.#sidecar, "purge", { topic }, checkOptions("purge", options, OPTIONS.call));
  }

  /** Yields the values of all these keys: at once, and after each change. It may skip states. Each one is read-atomic. */
  watch(keys: readonly string[], options?: CallOptions): AsyncGenerator<WatchState, void>;
  /** Yields all keys with a prefix, and then the keys that have changed, with `undefined` for a key that is gone. */
  watch(options: PrefixWatchOptions): AsyncGenerator<WatchState, void>;
  async *watch(target: readonly string[] | PrefixWatchOptions, options: CallOptions = {}) {
    if (["Array", "Set"].includes(kindOf(target))) {
      checkNoMore("watch", arguments, 2);
      const keys = [...new Set(target as readonly string[])];
      return yield* watch(this.#sidecar, { keys }, checkOptions("watch", options, OPTIONS.call));
    }
    const given = target as PrefixWatchOptions;
    if (typeof given?.prefix !== "string") throw invalid("watch", "watch takes a list of keys, or { prefix }");
    checkNoMore("watch of a prefix", arguments, 1);
    yield* watch(this.#sidecar, { prefix: given.prefix }, checkOptions("watch", given, OPTIONS.prefixWatch));
  }

  /** Waits for a lock, and holds it until its `release`. The signal ends only the wait. */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkNoMore("lock", arguments, 2);
    return Lock.take(this.#sidecar, name, checkOptions("lock", options, OPTIONS.lock));
  }

  /** Gives the token, the lease and the number of waiters of a lock, and changes nothing. */
  async lockStatus(name: string, options: CallOptions = {}): Promise<LockStatus> {
    checkNoMore("lockStatus", arguments, 2);
    return lockStatus(this.#sidecar, name, checkOptions("lockStatus", options, OPTIONS.call));
  }

  /**
   * Ends all loops over messages and all watches, releases all locks, and closes the connection. It also ends the sidecar of
   * `start`. A job that runs keeps its message, the locks and the connection until it ends, and the promise does not wait
   * for that. The promise never rejects. A further call connects again.
   */
  close(): Promise<void> {
    return this.#sidecar.close();
  }

  /** Runs a transaction of one step as one request. */
  async #whole<T>(step: Step, options: RunOptions, valueOf: (reply: Reply) => Found<T>): Promise<Result<T>> {
    const call = new Call(options);
    const once = onceOf(options);
    if (!once.id) Object.assign(once, { id: this.#sidecar.newId(), isGenerated: true });
    const isolation = isolationOf(options.isolation);
    const request = { steps: [step], commit: {}, once, isolation, wantsId: once.isGenerated };
    const causeOf = (error: unknown): unknown => {
      // No copy of the request can take effect under an aborted id.
      if (once.isGenerated && (error as Reply["error"])?.reason === "settled_aborted") once.id = this.#sidecar.newId();
      return ifRetryable(error);
    };
    const send = () => this.#sidecar.decide({ ...request, begin: { waitMs: call.waitMs } }, call);
    const reply = await call.retrying(send, causeOf);
    return resultOf(valueOf(reply), reply.id ?? "", !!reply.replayed && !once.isGenerated, call.commits, reply.token);
  }
}
