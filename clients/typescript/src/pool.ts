/** A loop that acknowledges nothing, and the calls that end single deliveries. The comment of `Consume` has the rules. */

import { clearInterval, setInterval } from "node:timers";
import { setTimeout as sleep } from "node:timers/promises";
import { Activity, waitUntil } from "./activity.ts";
import { HOST, LEASE_MS } from "./deliveries.ts";
import { deliveryOf } from "./dead_letters.ts";
import { errorText } from "./error_text.ts";
import { AftError, InvalidRequestError, OutcomeUnknownError, invalid, isRetryable, warn } from "./errors.ts";
import { randomId } from "./ids.ts";
import type { Step, StepResult } from "./messages.ts";
import { whole } from "./options.ts";
import type { Delivery, FailOptions, GroupName, MessagesOptions } from "./outbox.ts";
import { PoolJobs } from "./pool_jobs.ts";
import type { Sidecar } from "./sidecar.ts";

const HELD = 100;
/** The longest pause between two renewals after the loop's end, in milliseconds. They tell when its last job is done. */
const ENDED_PAUSE_MS = 1000;
/** The pause between two looks for room, and the shortest one between two looks for late jobs, in milliseconds. */
const LOOK_MS = 50;

export class Pool {
  readonly #activity: Activity;
  readonly #name: string;
  readonly #consume: NonNullable<Step["consume"]> & { leaseMs: number };
  readonly #waitMs: number;
  /** The receipts that no result has called ended. */
  readonly #receipts = new Set<string>();
  /** Only with a time-out. */
  readonly #jobs?: PoolJobs;
  #timer?: NodeJS.Timeout;
  #lateTimer?: NodeJS.Timeout;
  /** The loop waits for a message, and looks for late jobs by itself. */
  #isTaking = false;
  #isRenewing = false;
  #isGivingBack = false;
  /** The loop takes no further message. */
  #hasEnded = false;
  /** Whether the sidecar may know this consumer. */
  #mayBeKnown = true;
  private readonly sidecar: Sidecar;
  private readonly group: GroupName;

  constructor(sidecar: Sidecar, group: GroupName, options: MessagesOptions) {
    this.sidecar = sidecar;
    this.group = group;
    if (options.limit !== undefined) throw invalid("limit", "a loop without autoAck takes held in place of limit");
    this.#waitMs = whole("waitMs", options.waitMs, 0, Infinity) ?? Infinity;
    const heldMax = whole("held", options.held, 1, 1000) ?? HELD;
    const timeoutMs = whole("jobTimeoutMs", options.jobTimeoutMs, 1);
    this.#jobs = timeoutMs === undefined ? undefined : new PoolJobs(heldMax, timeoutMs);
    this.#consume = {
      ...group,
      consumer: randomId(),
      host: HOST,
      leaseMs: whole("leaseMs", options.leaseMs, 1) ?? LEASE_MS,
      heldMax,
      jobTimeoutMs: this.#jobs?.longestMs,
    };
    this.#name = `a consumer of ${group.topic} in the group ${group.group}`;
    this.#activity = new Activity(sidecar, this.#name, options, () => this.#leave());
    this.#activity.onReport = (receipt, { isConfirmed }) => {
      this.#jobs?.noteEnd(receipt);
      // The sidecar sends a held message again if no request names it. So its receipt stays until the confirmation.
      if (isConfirmed) this.#note({ ended: [receipt] });
    };
  }

  async *run(): AsyncGenerator<Delivery, void> {
    let isInBody = false;
    this.#renewEach(this.#consume.leaseMs / 3);
    if (this.#jobs) {
      const pauseMs = Math.min(Math.max(this.#jobs.timeoutMs / 10, LOOK_MS), ENDED_PAUSE_MS);
      this.#lateTimer = setInterval(() => this.#isTaking || void this.#giveBackLate(), pauseMs).unref();
    }
    try {
      for (let message; (message = await this.#next()); isInBody = false) {
        isInBody = true;
        yield message;
      }
    } catch (error) {
      if (!this.#activity.isClosed) throw error;
    } finally {
      this.#hasEnded = true;
      // A loop that was left may have given out a message that no job will end. Its lease runs out.
      if (this.#receipts.size === 0 || (isInBody && !this.#activity.isClosed)) await this.#activity.end();
      else await this.#outliveLoop();
    }
  }

  #next(): Promise<Delivery | undefined> {
    this.#isTaking = true;
    return this.#take().finally(() => (this.#isTaking = false));
  }

  async #take(): Promise<Delivery | undefined> {
    const until = performance.now() + this.#waitMs;
    for (;;) {
      const heldMax = await this.#awaitRoom(until);
      if (!heldMax) return undefined;
      // The request ends before the room shrinks.
      const waitMs = () => Math.min(waitUntil(until), this.#jobs?.nextLookMs() ?? Infinity);
      const step = () => this.#step({ limit: 1, heldMax, waitMs: waitMs() });
      const result = await this.#activity.take(step, this.#waitMs).catch((error: unknown) => {
        this.#mayBeKnown = !(error instanceof InvalidRequestError) || this.#activity.isClosed;
        throw error;
      });
      this.#activity.throwIfStopped();
      const [message] = result.messages ?? [];
      if (message) this.#receipts.add(message.receipt ?? "");
      this.#note(result);
      if (message) {
        const delivery = deliveryOf(this.group, message);
        return this.#jobs?.add(delivery) ?? delivery;
      }
      const mustWait = result.isPending || (result.isHeldUp && this.#waitMs === 0);
      if (!mustWait && performance.now() >= until) return undefined;
    }
  }

  /** Gives the number of messages that the loop may hold now. 0 if its wait is over first. */
  async #awaitRoom(until: number): Promise<number | undefined> {
    if (!this.#jobs) return this.#consume.heldMax;
    for (await this.#giveBackLate(); this.#jobs.room() === 0; await sleep(LOOK_MS)) {
      this.#activity.throwIfStopped();
      if (this.#waitMs > 0 && performance.now() >= until) break;
    }
    return this.#jobs.room();
  }

  /** Fails the jobs that have timed out. Returns those that have not begun, so that they lose no try. */
  async #giveBackLate(): Promise<void> {
    const { failed = [], returned = [] } = this.#jobs?.giveUpLate(this.#receipts) ?? {};
    const ended = [...failed, ...returned];
    if (ended.length === 0 || this.#isGivingBack) return;
    this.#isGivingBack = true;
    const error = `the job has timed out after ${this.#jobs?.timeoutMs} ms`;
    const options = { deadlineMs: this.#consume.leaseMs / 3 };
    try {
      // A report without a consumer cannot disturb the loop's own requests.
      await this.sidecar.take({ consume: { ...this.group, failed, returned, error, delayMs: 0 } }, options);
      this.#note({ ended });
    } catch (error) {
      // A transaction has acknowledged one of the messages. The next result tells which.
      if ((error as AftError).reason === "message_acknowledged") await this.#renew();
      else warn(`${this.#name} cannot give late messages back: ${(error as Error).message}`, error);
    } finally {
      this.#isGivingBack = false;
    }
  }

  #note({ ended = [], lost = [] }: StepResult): void {
    this.#jobs?.noteEndedDeliveries(ended, lost);
    for (const receipt of ended) this.#receipts.delete(receipt);
    this.#activity.isBusy = this.#receipts.size > 0;
    if (this.#hasEnded && this.#receipts.size === 0) void this.#activity.end();
  }

  #step(more: Step["consume"]): Step {
    return { consume: { ...this.#consume, holding: [...this.#receipts], ...more } };
  }

  async #outliveLoop(): Promise<void> {
    this.#renewEach(Math.min(this.#consume.leaseMs / 3, ENDED_PAUSE_MS));
    await this.#activity.takeLast(this.#step({ closes: true }));
  }

  #renewEach(pauseMs: number): void {
    clearInterval(this.#timer);
    this.#timer = setInterval(() => void this.#renew(), pauseMs).unref();
  }

  async #renew(): Promise<void> {
    if (this.#isRenewing || this.#receipts.size === 0) return;
    this.#isRenewing = true;
    try {
      const options = { deadlineMs: this.#consume.leaseMs / 3 };
      this.#note(await this.sidecar.take(this.#step({ closes: this.#hasEnded }), options));
    } catch (error) {
      warn(`${this.#name} cannot renew its lease: ${(error as Error).message}`, error);
    } finally {
      this.#isRenewing = false;
    }
  }

  async #leave(): Promise<void> {
    clearInterval(this.#timer);
    clearInterval(this.#lateTimer);
    if (this.#mayBeKnown) await this.#activity.takeLast(this.#step({ closes: true }));
  }
}

/** @internal Acknowledges a message, or gives it back, and tells the loop that holds it. */
export async function endDelivery(
  sidecar: Sidecar,
  message: Delivery,
  hasFailed: boolean,
  options: FailOptions,
): Promise<void> {
  if (!message?.receipt) throw invalid("receipt", "ack and fail take a message of the loop `messages`");
  const { topic, group, receipt } = message;
  const failure = { failed: [receipt], delayMs: whole("delayMs", options.delayMs), error: errorText(options.error) };
  const report = hasFailed ? failure : { handled: [receipt] };
  const tell = (isConfirmed: boolean) =>
    sidecar.activities.forEach((one) => one.onReport?.(receipt, { isConfirmed, hasFailed }));
  tell(false);
  const { lost } = await sidecar.take({ consume: { topic, group, ...report } }, options).catch((error: unknown) => {
    if (!isRetryable(error)) throw error;
    const why = `the report on the message may have taken effect; repeat it: ${(error as Error).message}`;
    throw new OutcomeUnknownError("OUTCOME_UNKNOWN", "", why);
  });
  tell(true);
  const why = `the consumer has lost the message ${message.id}, so the group gets it again`;
  if (lost) throw new AftError("PRECONDITION_FAILED", "message_lost", why);
}
