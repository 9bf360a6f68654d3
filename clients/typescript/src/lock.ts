/** Takes a lock, and keeps its lease. The comment of `Acquire` in the protocol has the rules. */

import { clearTimeout, setTimeout } from "node:timers";
import { Activity, waitUntil } from "./activity.ts";
import { type AftError, InvalidRequestError, LockHeldError, LockLostError, invalid, warn } from "./errors.ts";
import { randomId } from "./ids.ts";
import type { Lease, Step } from "./messages.ts";
import { type CallOptions, whole } from "./options.ts";
import { type Sidecar, ifRepeatable } from "./sidecar.ts";

/** The pause before a failed renewal is repeated, unless the lease is very short, in milliseconds. */
const RENEWAL_RETRY_MS = 250;

export interface LockOptions extends Omit<CallOptions, "after"> {
  /** The length of the lease: 100 milliseconds to a day. The default is 30,000. */
  ttlMs?: number;
  /** How long to wait for the lock, in milliseconds. Then the error is a `LockHeldError`. The default is for ever. */
  waitMs?: number;
}

/** A lock as the store has it now. */
export interface LockStatus {
  name: string;
  /** The fencing token of the holder. `undefined` if the lock is free. */
  token: bigint | undefined;
  /** In how many milliseconds the holder's lease ends, unless it is renewed. 0 if the lock is free. */
  leaseMs: number;
  /** The number of those who wait for the lock. */
  waiters: number;
}

/** @internal */
export async function lockStatus(sidecar: Sidecar, name: string, options: CallOptions): Promise<LockStatus> {
  if (!name) throw invalid("lock", "the name of the lock is empty");
  const { locks = [] } = await sidecar.take({ locks: { name } }, options);
  const { token, leaseLeftMs = 0, waiters = 0 } = locks[0] ?? {};
  return { name, token, leaseMs: leaseLeftMs, waiters };
}

/** A lock that this process holds. The client renews its lease until `release`, and that keeps no process alive. */
export class Lock {
  readonly #sidecar: Sidecar;
  readonly #activity: Activity;
  readonly #acquire: { name: string; holder: string; ttlMs?: number };
  readonly #loss = new AbortController();
  /** Comes when the lock is released or lost. */
  readonly #over = new AbortController();
  #token = 0n;
  /** The end of the lease, by `performance.now`. */
  #validUntil = Infinity;
  #mayHavePlace = true;
  #renewal?: NodeJS.Timeout;
  #expiry?: NodeJS.Timeout;
  readonly name: string;

  private constructor(sidecar: Sidecar, name: string, options: LockOptions) {
    this.name = name;
    this.#sidecar = sidecar;
    this.#acquire = { name, holder: randomId(), ttlMs: whole("ttlMs", options.ttlMs, 1) };
    this.#activity = new Activity(sidecar, `the lock ${name}`, options, () => this.#leave());
    this.#activity.isLock = true;
  }

  /** @internal */
  static async take(sidecar: Sidecar, name: string, options: LockOptions): Promise<Lock> {
    const until = performance.now() + (whole("waitMs", options.waitMs, 0, Infinity) ?? Infinity);
    const lock = new Lock(sidecar, name, options);
    try {
      await lock.#waitForTurn(until);
    } catch (error) {
      lock.#mayHavePlace = !(error instanceof LockHeldError || error instanceof InvalidRequestError);
      await lock.release();
      throw error;
    }
    // A signal that limits the wait must not take the lock from running work.
    lock.#activity.ignoreSignal();
    return lock;
  }

  /** The fencing token: greater than the tokens of all earlier holders. A `number` would round it. */
  get token(): bigint {
    return this.#token;
  }

  /** Whether another holder may have the lock: the lease has ended before `release`, or the client was closed. */
  get lost(): boolean {
    // After a pause of the process, this call may come before the timer.
    if (performance.now() >= this.#validUntil) this.#lose(this.#lostError("its lease has ended"));
    return this.#loss.signal.aborted;
  }

  /** Comes with a `LockLostError` when the lock is lost. */
  get signal(): AbortSignal {
    return this.#loss.signal;
  }

  /** Gives the lock to the next holder. If the sidecar cannot be reached, the lock ends with its lease. */
  release(): Promise<void> {
    return this.#activity.end();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  /** @internal A transaction has learned before the next renewal that the lock is lost. */
  noteRefusal(error: AftError): void {
    this.#lose(this.#lostError(error.message, error));
  }

  async #waitForTurn(until: number): Promise<void> {
    let sentAt = 0;
    const step = (): Step => {
      sentAt = performance.now();
      return { acquire: { ...this.#acquire, waitMs: waitUntil(until) } };
    };
    for (;;) {
      const { lease } = await this.#activity.take(step, Math.max(until - performance.now(), 0));
      this.#activity.throwIfStopped();
      if (lease && performance.now() < sentAt + (lease.validMs ?? 0)) return this.#hold(lease, sentAt);
    }
  }

  #hold({ token = 0n, validMs = 0, renewMs = 0 }: Lease, sentAt: number): void {
    const passedMs = performance.now() - sentAt;
    this.#token = token;
    this.#validUntil = sentAt + validMs;
    clearTimeout(this.#expiry);
    this.#expiry = setTimeout(() => this.#lose(this.#lostError("its lease has ended")), validMs - passedMs).unref();
    this.#renewAfter(renewMs - passedMs, Math.min(renewMs / 2, RENEWAL_RETRY_MS));
  }

  #renewAfter(pauseMs: number, retryMs: number): void {
    this.#renewal = setTimeout(() => void this.#renew(retryMs), Math.max(pauseMs, 0)).unref();
  }

  /** Sends one request. The pauses of a repeating call would keep the process alive. */
  async #renew(retryMs: number): Promise<void> {
    if (this.lost) return;
    const { signal } = this.#over;
    const sentAt = performance.now();
    try {
      const acquire = { ...this.#acquire, token: this.#token };
      const { lease = {} } = await this.#sidecar.take({ acquire }, { signal, deadlineMs: 0 });
      if (!this.lost && !signal.aborted) this.#hold(lease, sentAt);
    } catch (error) {
      if (signal.aborted) return;
      if (ifRepeatable(error)) return this.#renewAfter(retryMs, retryMs);
      this.#lose(this.#lostError((error as Error).message, error));
    }
  }

  #lostError(why: string, cause?: unknown): AftError {
    const reason = this.#activity.isClosed ? "closed" : cause instanceof LockLostError ? cause.reason : "expired";
    const error = new LockLostError("LOCK_LOST", reason, `the lock ${this.name} is lost: ${why}`, { cause });
    return Object.assign(error, { key: this.name });
  }

  #lose(error: AftError): void {
    if (this.#over.signal.aborted) return;
    this.#stopRenewing();
    if (!this.#activity.isClosed) warn(error.message, error);
    this.#loss.abort(error);
  }

  #stopRenewing(): void {
    clearTimeout(this.#renewal);
    clearTimeout(this.#expiry);
    this.#over.abort();
  }

  async #leave(): Promise<void> {
    if (!this.lost && this.#activity.isClosed) this.#lose(this.#lostError("the client was closed"));
    this.#stopRenewing();
    const { name, holder } = this.#acquire;
    const consequence = this.#token ? "the lock ends with its lease" : undefined;
    // Without a token, a request for the lock may still be on its way.
    const release = { name, holder, givesUp: !this.#token };
    if (this.#mayHavePlace) await this.#activity.takeLast({ release }, consequence);
  }
}
