/** A loop that acknowledges nothing, and the calls that end single deliveries. The comment of `Consume` has the rules. */

import { clearInterval, setInterval } from "node:timers";
import { Activity, waitUntil } from "./activity.js";
import { LEASE_MS } from "./deliveries.js";
import { AftError, InvalidRequestError, OutcomeUnknownError, invalid, isRetryable, warn } from "./errors.js";
import { randomId } from "./ids.js";
import type { Step, StepResult } from "./messages.js";
import { whole } from "./options.js";
import type { Delivery, FailOptions, GroupName, MessagesOptions } from "./outbox.js";
import type { Sidecar } from "./sidecar.js";

const HELD = 100;
/** The longest pause between two renewals after the loop's end, in milliseconds. They tell when its last job is done. */
const ENDED_PAUSE_MS = 1000;

export class Pool {
  readonly #activity: Activity;
  readonly #name: string;
  readonly #consume: NonNullable<Step["consume"]> & { leaseMs: number };
  readonly #waitMs: number;
  /** The receipts that no result has called ended. */
  readonly #receipts = new Set<string>();
  #timer?: NodeJS.Timeout;
  #isRenewing = false;
  /** The loop takes no further message. */
  #hasEnded = false;
  /** Whether the sidecar may know this consumer. */
  #mayBeKnown = true;

  constructor(
    private readonly sidecar: Sidecar,
    private readonly group: GroupName,
    options: MessagesOptions,
  ) {
    if (options.limit !== undefined) throw invalid("limit", "a loop without autoAck takes held in place of limit");
    this.#waitMs = whole("waitMs", options.waitMs, 0, Infinity) ?? Infinity;
    this.#consume = {
      ...group,
      consumer: randomId(),
      leaseMs: whole("leaseMs", options.leaseMs, 1) ?? LEASE_MS,
      heldMax: whole("held", options.held, 1, 1000) ?? HELD,
      jobTimeoutMs: whole("jobTimeoutMs", options.jobTimeoutMs, 1),
    };
    this.#name = `a consumer of ${group.topic} in the group ${group.group}`;
    this.#activity = new Activity(sidecar, this.#name, options, () => this.#leave());
    // The sidecar sends a held message again if no request names it. So its receipt stays until the confirmation.
    this.#activity.onReport = (receipt, { isConfirmed }) => isConfirmed && this.#note({ ended: [receipt] });
  }

  async *run(): AsyncGenerator<Delivery, void> {
    let isInBody = false;
    this.#renewEach(this.#consume.leaseMs / 3);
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

  async #next(): Promise<Delivery | undefined> {
    const until = performance.now() + this.#waitMs;
    for (;;) {
      const step = () => this.#step({ limit: 1, waitMs: waitUntil(until) });
      const result = await this.#activity.take(step, this.#waitMs).catch((error: unknown) => {
        this.#mayBeKnown = !(error instanceof InvalidRequestError) || this.#activity.isClosed;
        throw error;
      });
      this.#activity.throwIfStopped();
      const [message] = result.messages ?? [];
      if (message) this.#receipts.add(message.receipt ?? "");
      this.#note(result);
      if (message) {
        const { id = "", payload = Buffer.of(), key, deliveries = 0, receipt = "" } = message;
        return { ...this.group, id, payload, key, deliveries, receipt };
      }
      const mustWait = result.isPending || (result.isHeldUp && this.#waitMs === 0);
      if (!mustWait && performance.now() >= until) return undefined;
    }
  }

  #note({ ended = [] }: StepResult): void {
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
  const report = hasFailed ? { failed: [receipt], delayMs: whole("delayMs", options.delayMs) } : { handled: [receipt] };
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
