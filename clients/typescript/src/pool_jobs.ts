/**
 * Times the jobs of a pool with `jobTimeoutMs`. The sidecar knows only when it has delivered a message, but a job may wait for
 * its turn long after that, and may go on after its time-out. So the loop goes by what it can see:
 *
 * - A job has begun when the program reads its payload. Pools begin jobs in order, so a job has also begun when all earlier
 *   jobs are over, or when a later one has ended.
 * - Only a job that has begun can time out. It then keeps its room until it is over, or until a later job has ended.
 * - A job that has thrown may leave no sign, so a pool without room takes a message now and then.
 */

import type { Delivery } from "./outbox.ts";

/** The longest time beyond the time-out for which a stalled pool keeps a job that has not begun. */
const PATIENCE_MAX_MS = 60_000;
/** The longest pause between two messages for a pool without room, unless the time-out is longer. */
const PROBE_PAUSE_MAX_MS = 60_000;
/** If so many of these messages have not ended either, the jobs may be failing without a sign. */
const FREE_PROBES = 10;
const TIMEOUT_MAX_MS = 30 * 86_400_000;

interface Job {
  /** When the job has begun. Before that, when it has last moved up in the pool's queue. */
  sinceMs: number;
  hasBegun: boolean;
  /** The job counts as begun in a pool whose jobs never read their payloads. */
  isSuspect: boolean;
  /** The delivery has ended, or is about to, although the job may still run. */
  isOverdue: boolean;
}

export class PoolJobs {
  /** The longest time for which the pool holds a message, unless its event loop is blocked. */
  readonly longestMs: number;
  /** The jobs by their receipts, in the order of their deliveries. */
  readonly #jobs = new Map<string, Job>();
  readonly #patienceMs: number;
  #seesReads = false;
  #probeAtMs = -Infinity;
  /** The messages that the pool has taken without room, since a job has last ended. */
  #probes = 0;
  private readonly heldMax: number;
  readonly timeoutMs: number;

  constructor(heldMax: number, timeoutMs: number) {
    this.heldMax = heldMax;
    this.timeoutMs = timeoutMs;
    // In a pool that runs one job at a time, the last job waits for all others.
    this.#patienceMs = timeoutMs + Math.min((heldMax - 1) * timeoutMs, PATIENCE_MAX_MS);
    this.longestMs = Math.max(Math.min((heldMax + 1) * this.#patienceMs, TIMEOUT_MAX_MS), timeoutMs);
  }

  /** Notes a delivery, and gives the message for the program. */
  add(message: Delivery): Delivery {
    const job = { sinceMs: performance.now(), hasBegun: false, isSuspect: message.deliveries > 1, isOverdue: false };
    if (this.#jobs.size >= this.heldMax) {
      job.isSuspect ||= this.#probes >= FREE_PROBES;
      const pauseMs = Math.min(this.timeoutMs * 2 ** this.#probes++, Math.max(this.timeoutMs, PROBE_PAUSE_MAX_MS));
      this.#probeAtMs = job.sinceMs + pauseMs;
    }
    this.#jobs.set(message.receipt, job);
    let { payload } = message;
    let isRead = false;
    const get = (): Buffer => {
      if (!isRead) Object.assign(job, { sinceMs: performance.now(), hasBegun: true });
      isRead = this.#seesReads = true;
      return payload;
    };
    return Object.defineProperty(message, "payload", { get, set: (other: Buffer) => (payload = other) });
  }

  /** Notes that a job has ended its message, or has tried to. */
  noteEnd(receipt: string): void {
    if (!this.#jobs.has(receipt)) return;
    this.#probeAtMs = -Infinity;
    this.#probes = 0;
    let isLater = false;
    for (const [own, job] of this.#jobs) {
      if (isLater) {
        if (!job.hasBegun) job.sinceMs = performance.now();
        continue;
      }
      job.hasBegun = true;
      isLater = own === receipt;
      // The pool can work, so the earlier jobs that have timed out do not stall it.
      if (isLater || job.isOverdue) this.#jobs.delete(own);
    }
  }

  /** Notes the deliveries that have ended. One that was given up says nothing about its job. */
  noteEndedDeliveries(ended: readonly string[], lost: readonly string[]): void {
    this.#giveUp(lost);
    for (const receipt of ended) if (!this.#jobs.get(receipt)?.isOverdue) this.noteEnd(receipt);
  }

  /** Chooses the held messages whose jobs have timed out, and those that have waited too long for their turn. */
  giveUpLate(held: ReadonlySet<string>): { failed: string[]; returned: string[] } {
    const late = this.#ends().filter(({ receipt, atMs }) => held.has(receipt) && atMs <= performance.now());
    const receipts = (hasBegun: boolean) => late.filter((one) => one.hasBegun === hasBegun).map((one) => one.receipt);
    this.#giveUp(late.map(({ receipt }) => receipt));
    return { failed: receipts(true), returned: receipts(false) };
  }

  /** The number of messages that the pool may hold now. */
  room(): number {
    const overdue = [...this.#jobs.values()].filter(({ isOverdue }) => isOverdue).length;
    const isProbing = overdue < this.#jobs.size || this.#probeAtMs <= performance.now();
    return Math.max(this.heldMax - overdue, Number(isProbing));
  }

  /** The time until a job may be late, or the room may change. */
  nextLookMs(): number {
    if (this.#jobs.size === 0) return Infinity;
    const leftMs = [...this.#ends().map(({ atMs }) => atMs), this.#probeAtMs].map((atMs) => atMs - performance.now());
    // A job that begins now times out no sooner than this.
    return Math.ceil(Math.min(this.timeoutMs, ...leftMs.filter((ms) => ms > 0)));
  }

  #giveUp(receipts: readonly string[]): void {
    for (const receipt of receipts) {
      const job = this.#jobs.get(receipt);
      if (job) job.isOverdue = true;
    }
  }

  /** When each job is late. */
  #ends(): { receipt: string; hasBegun: boolean; atMs: number }[] {
    return [...this.#jobs].map(([receipt, job], place) => {
      // A message that always fails without a sign must still become a dead letter.
      const hasBegun = job.hasBegun || place === 0 || (job.isSuspect && !this.#seesReads);
      return { receipt, hasBegun, atMs: job.sinceMs + (hasBegun ? this.timeoutMs : this.#patienceMs) };
    });
  }
}
