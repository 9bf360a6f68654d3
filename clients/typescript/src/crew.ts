/**
 * The loops of one call of a worker's `run` or `drain`. Each place for a job is a consumer of its own, so it takes a message only
 * when it is free.
 */

import { setMaxListeners } from "node:events";
import { clearTimeout, setTimeout } from "node:timers";
import type { Client } from "./client.ts";
import type { Deliveries } from "./deliveries.ts";
import { AftError, warn } from "./errors.ts";
import { Gate } from "./gate.ts";
import type { Consumer, Delivery, GroupOptions } from "./outbox.ts";
import type { Schedule } from "./schedule.ts";
import { ifRepeatable } from "./sidecar.ts";
import type { Handler } from "./worker.ts";

/** How often `drain` runs a failing job that has no `tries`, and the job's pause after that. */
const DRAIN_TRIES = 10;
const DRAIN_PAUSE_MS = 60_000;
/** How long a job may take to obey the signal of its time-out, before it counts as hung. */
const CANCELLATION_MS = 1000;

/** A topic with its handler. */
export interface Route {
  consumer: Consumer;
  group: GroupOptions;
  handler: Handler;
  concurrency: number;
  leaseMs?: number;
  timeoutMs?: number;
  schedule?: Schedule;
}

/** The place of one job. */
interface Slot {
  route: Route;
  isRunning: boolean;
  /** The job has timed out, and may never end. The end of the run does not wait for it. */
  isOverdue: boolean;
}

export class Crew {
  readonly #stop = new AbortController();
  readonly #gate = new Gate(this.#stop.signal);
  readonly #slots: Slot[];
  readonly #errors: unknown[] = [];
  #hasBegunAJob = false;
  /** The topics that have had a job. */
  readonly #begunTopics = new Set<string>();
  /** Tells the waiting call that a loop has ended, or that a job has timed out. */
  #wake = (): void => {};
  private readonly client: Client;
  private readonly routes: Route[];
  private readonly isDraining: boolean;

  constructor(client: Client, routes: Route[], isDraining: boolean) {
    this.client = client;
    this.routes = routes;
    this.isDraining = isDraining;
    const slotOf = (route: Route): Slot => ({ route, isRunning: false, isOverdue: false });
    this.#slots = routes.flatMap((route) => Array.from({ length: route.concurrency }, () => slotOf(route)));
    setMaxListeners(0, this.#stop.signal);
  }

  /** Ends the waits of the loops. Each loop ends after its job. */
  stop(): void {
    this.#stop.abort();
    this.#wake();
  }

  async serve(): Promise<void> {
    const { signal } = this.#stop;
    await this.#guarded(async () => {
      for (const { consumer, group } of this.routes) await consumer.declare({ ...group, signal });
      const schedules = this.routes.flatMap(({ schedule }) => schedule ?? []);
      await (this.isDraining ? this.#drain(schedules) : this.#run(schedules));
    });
    this.stop();
    if (this.#errors.length > 0) throw this.#errors[0];
  }

  async #run(schedules: Schedule[]): Promise<void> {
    const { signal } = this.#stop;
    const clocks = schedules.map((schedule) => this.#guarded(() => schedule.run(signal)));
    this.#startLoops();
    await this.#until(() => signal.aborted && this.#isIdle());
    await Promise.all(clocks);
  }

  /** A job may emit to a topic whose loops have ended. */
  async #drain(schedules: Schedule[]): Promise<void> {
    const { signal } = this.#stop;
    for (const schedule of schedules) await schedule.emitDue(signal);
    do {
      this.#hasBegunAJob = false;
      this.#startLoops();
      await this.#until(() => this.#isIdle());
    } while (this.#hasBegunAJob && !signal.aborted);
  }

  #isIdle(): boolean {
    return this.#slots.every(({ isRunning, isOverdue }) => !isRunning || isOverdue);
  }

  async #until(condition: () => boolean): Promise<void> {
    while (!condition()) await new Promise<void>((resolve) => (this.#wake = resolve));
  }

  /** Lets an error end the run. A worker that served only some topics would hide it. */
  async #guarded(work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (error) {
      if (!this.#stop.signal.aborted) this.#errors.push(error);
      this.stop();
    }
  }

  #startLoops(): void {
    for (const slot of this.#slots.filter(({ isRunning }) => !isRunning)) {
      slot.isRunning = true;
      void this.#guarded(() => this.#consume(slot)).then(() => {
        slot.isRunning = false;
        this.#wake();
      });
    }
  }

  async #consume(slot: Slot): Promise<void> {
    const { consumer, group, leaseMs, timeoutMs } = slot.route;
    const options = { leaseMs, jobTimeoutMs: timeoutMs, signal: this.#stop.signal };
    const loop = consumer.workerLoop(options, this.isDraining);
    for await (const message of loop.run()) {
      this.#hasBegunAJob = true;
      if (!this.#begunTopics.has(message.topic)) await this.#checkFirstJob(message.topic);
      // Only a group that has lost the worker's options delivers a message so often.
      if (group.deliveriesMax && message.deliveries > group.deliveriesMax) await this.#restoreGroup(slot.route);
      if (await this.#tryJob(slot, loop, message).finally(() => this.#gate.leave(slot))) continue;
      await loop.report("returned");
      await this.#gate.untilOpen();
    }
    // Only the close of the client ends a loop that waits for ever.
    if (!this.isDraining) this.stop();
  }

  /** Warns if a handler of this worker's dead letters also gets those of other groups. A letter does not name its group. */
  async #checkFirstJob(topic: string): Promise<void> {
    this.#begunTopics.add(topic);
    for (const { consumer } of this.routes.filter(({ group }) => group.deadLetterTopic === topic)) {
      // The worker may lack the right to list groups, and its jobs do not need the answer.
      for (const other of await consumer.groupsSharing(topic).catch(() => []))
        warn(`the handler of ${topic} also gets the dead letters of ${other}: give each group its own deadLetterTopic`);
    }
  }

  /** A consumer's request recreates a removed group, but without the options that its worker has declared. */
  async #restoreGroup({ consumer, group }: Route): Promise<void> {
    try {
      await consumer.restore({ ...group, signal: this.#stop.signal });
    } catch (error) {
      // The job can run without the options, and its next delivery tries again.
      warn("cannot restore the options of a worker's group, so failing jobs may exceed tries", error);
    }
  }

  /** Runs a job, if the gate lets it begin. */
  async #tryJob(slot: Slot, loop: Deliveries, message: Delivery): Promise<boolean> {
    const mayBegin = loop.mustRunAlone
      ? (await this.#gate.enterAlone(slot)) && (await loop.beginAlone())
      : this.#gate.enter(slot);
    if (!mayBegin) return false;
    const waitedMs = loop.mustRunAlone ? 0 : performance.now() - loop.receivedAt;
    // The handler may change its message.
    await this.#runJob(slot, { ...message }, waitedMs).catch((error: unknown) =>
      this.#fail(slot.route, message, error),
    );
    // The next job may kill the process, and this one would be blamed.
    if (loop.mustRunAlone) await loop.report("handled");
    return true;
  }

  async #runJob(slot: Slot, message: Delivery, waitedMs: number): Promise<void> {
    const { handler, timeoutMs } = slot.route;
    // The message of an expired job may run elsewhere by now, or be a dead letter.
    if (waitedMs >= (timeoutMs ?? Infinity)) {
      throw new DOMException("the job has timed out before it began: its event loop was blocked", "TimeoutError");
    }
    const late = new AbortController();
    const timeOut = (): void => {
      warn(`${named(message)} has timed out, and still runs`);
      late.abort(new DOMException(`the job has timed out after ${timeoutMs} ms`, "TimeoutError"));
      // A handler that obeys the signal ends before this, so its failure is awaited.
      timer = setTimeout(() => {
        slot.isOverdue = true;
        this.#gate.leave(slot);
        this.#wake();
      }, CANCELLATION_MS);
    };
    let timer = timeoutMs === undefined ? undefined : setTimeout(timeOut, Math.ceil(timeoutMs - waitedMs));
    try {
      await handler(message, { signal: late.signal });
    } finally {
      clearTimeout(timer);
      slot.isOverdue = false;
      // A handler that returns because of the signal has not done its work.
      late.signal.throwIfAborted();
    }
  }

  async #fail({ group }: Route, message: Delivery, error: unknown): Promise<void> {
    const count = group.deliveriesMax ? `${message.deliveries} of ${group.deliveriesMax}` : message.deliveries;
    const cause = error instanceof AftError ? `: ${error.message}` : "";
    warn(`${named(message)} has failed in try ${count}${cause}`, error);
    // The short pause of a group would keep `drain` from ending.
    const drainPauseMs = group.deliveriesMax || message.deliveries < DRAIN_TRIES ? 0 : DRAIN_PAUSE_MS;
    try {
      await this.client.fail(message, { error, delayMs: this.isDraining ? drainPauseMs : undefined });
    } catch (refusal) {
      // The handler has thrown after its own acknowledgement.
      if ((refusal as AftError).reason === "message_acknowledged") return;
      if (!ifRepeatable(refusal)) throw refusal;
      warn(`the failure of ${named(message)} is not confirmed: ${(refusal as Error).message}`, refusal);
    }
  }
}

const named = ({ id, topic }: Delivery): string => `the job of the message ${id} of ${topic}`;
