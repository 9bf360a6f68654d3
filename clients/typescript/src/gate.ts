/** Lets a job run alone. If the process then dies, that job has killed it. */

import { setTimeout as sleep } from "node:timers/promises";

/** How long such a job waits for the ordinary ones, and they for it. Either kind may never end. */
const PATIENCE_MS = 30_000;
const POLL_MS = 20;

/** The running jobs of all workers, each by its slot. A crash ends them all. */
const running = new Set<object>();
/** The jobs that run alone or wait for that, each with the end of its patience. */
const lone = new Map<object, number>();
/** Since when ordinary jobs have waited, and until when it is their turn. */
let refusedAt: number | undefined;
let openUntil = -Infinity;

/** Opens for as long as ordinary jobs have waited: one crash can leave many jobs to run alone. */
function giveTurn(): void {
  if (refusedAt === undefined) return;
  const now = performance.now();
  openUntil = now + Math.min(now - refusedAt, PATIENCE_MS);
  refusedAt = undefined;
  for (const slot of lone.keys()) lone.set(slot, openUntil + PATIENCE_MS);
}

function remove(slot: object): void {
  const wasRunning = running.delete(slot);
  if (lone.delete(slot) && wasRunning) giveTurn();
}

function mayRunAlone(slot: object): boolean {
  const now = performance.now();
  const hasTime = (job: object) => now < (lone.get(job) ?? 0);
  // A job that has had its time alone no longer counts. It may be waiting for this one.
  for (const other of running) if (lone.has(other) && !hasTime(other)) remove(other);
  return openUntil <= now && ![...running].some((other) => hasTime(slot) || lone.has(other));
}

/** Admits the jobs of one worker. */
export class Gate {
  private readonly stop: AbortSignal;

  constructor(stop: AbortSignal) {
    this.stop = stop;
  }

  /** Lets an ordinary job begin, unless another one must run alone. */
  enter(slot: object): boolean {
    if (!this.#knock()) return false;
    running.add(slot);
    return true;
  }

  /** Waits until no other job runs. `false` if the worker stops first. */
  async enterAlone(slot: object): Promise<boolean> {
    lone.set(slot, Math.max(performance.now(), openUntil) + PATIENCE_MS);
    while (!mayRunAlone(slot) && !this.stop.aborted) await sleep(POLL_MS);
    if (this.stop.aborted) return false;
    running.add(slot);
    lone.set(slot, performance.now() + PATIENCE_MS);
    return true;
  }

  /** Waits until ordinary jobs may begin, or the worker stops. */
  async untilOpen(): Promise<void> {
    while (!this.#knock() && !this.stop.aborted) await sleep(POLL_MS);
  }

  /** Notes that a job has ended or is overdue. */
  leave(slot: object): void {
    remove(slot);
  }

  /** Tells whether ordinary jobs may begin. If not, they earn their next turn from now on. */
  #knock(): boolean {
    const now = performance.now();
    const isOpen = now < openUntil || [...lone.values()].every((patienceEnd) => patienceEnd <= now);
    if (!isOpen) refusedAt ??= now;
    return isOpen;
  }
}
