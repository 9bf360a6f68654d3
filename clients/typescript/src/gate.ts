/** Lets a job run alone. If the process then dies, that job has killed it. */

import { setTimeout as sleep } from "node:timers/promises";

/** How long such a job waits for the ordinary ones, and they for it. Either kind may never end. */
const PATIENCE_MS = 30_000;
const POLL_MS = 20;

/** The running jobs of all workers, each by its slot. A crash ends them all. */
const running = new Set<object>();
/** The jobs that run alone or wait for that, each with the end of its patience. */
const lone = new Map<object, number>();

/** Admits the jobs of one worker. */
export class Gate {
  constructor(private readonly stop: AbortSignal) {}

  /** Lets an ordinary job begin, unless another one must run alone. */
  enter(slot: object): boolean {
    if (!this.#isOpen()) return false;
    running.add(slot);
    return true;
  }

  /** Waits until no other job runs. `false` if the worker stops first. */
  async enterAlone(slot: object): Promise<boolean> {
    const patienceEnd = performance.now() + PATIENCE_MS;
    const isInTheWay = (other: object) => performance.now() < patienceEnd || lone.has(other);
    lone.set(slot, patienceEnd);
    while ([...running].some(isInTheWay) && !this.stop.aborted) await sleep(POLL_MS);
    running.add(slot);
    lone.set(slot, performance.now() + PATIENCE_MS);
    return !this.stop.aborted;
  }

  /** Waits until ordinary jobs may begin, or the worker stops. */
  async untilOpen(): Promise<void> {
    while (!this.#isOpen() && !this.stop.aborted) await sleep(POLL_MS);
  }

  /** Notes that a job has ended or is overdue. */
  leave(slot: object): void {
    running.delete(slot);
    lone.delete(slot);
  }

  #isOpen(): boolean {
    return [...lone.values()].every((patienceEnd) => patienceEnd <= performance.now());
  }
}
