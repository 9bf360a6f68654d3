/** One loop over the messages of a group. The comment of `Consume` in the protocol has the rules. */

import { hostname } from "node:os";
import { clearInterval, clearTimeout, setInterval, setTimeout } from "node:timers";
import { Activity, waitUntil } from "./activity.ts";
import { deliveryOf } from "./dead_letters.ts";
import { InvalidRequestError, invalid, warn } from "./errors.ts";
import { randomId } from "./ids.ts";
import type { Step, StepResult } from "./messages.ts";
import { whole } from "./options.ts";
import type { Delivery, GroupName, MessagesOptions } from "./outbox.ts";
import type { Sidecar } from "./sidecar.ts";

export const LEASE_MS = 30_000;
/** Names this process in the histories of messages. */
export const HOST = `${hostname()}:${process.pid}`;
/** How long the next request waits for a renewal that is under way, in milliseconds. */
const RENEWAL_WITHIN_MS = 1000;
/** How often a loop that waits for no paused message asks again, because the sidecar may not have looked at all messages. */
const PENDING_REPLIES_MAX = 20;
/** A short time-out makes a worker's renewals no more frequent than this, in milliseconds. */
const RENEWAL_PAUSE_MIN_MS = 1000;
/** How often a worker asks again after a late reply. Other jobs may block the event loop during each request. */
const WORKER_REPEATS_MAX = 5;

export class Deliveries {
  /** Whether the message of the body may have killed its last worker. */
  mustRunAlone = false;
  /** When the message of the body has come, by `performance.now`. */
  receivedAt = 0;
  readonly #activity: Activity;
  readonly #name: string;
  readonly #consumer = randomId();
  readonly #limit: number;
  readonly #waitMs: number;
  readonly #leaseMs: number;
  readonly #jobTimeoutMs?: number;
  /** The messages that are taken and not handled. The loop's body has the first one. */
  #held: Delivery[] = [];
  /** The receipts that the next request reports, until a reply has confirmed them. */
  #handled: string[] = [];
  #returned: string[] = [];
  /** How the program itself has ended the message of the body. */
  #report?: { hasFailed: boolean };
  #renewal?: { done: Promise<void>; stop: AbortController };
  /** Whether the sidecar may know this consumer. */
  #mayBeKnown = true;
  private readonly sidecar: Sidecar;
  private readonly group: GroupName;
  private readonly worker?: { isDraining: boolean };

  constructor(sidecar: Sidecar, group: GroupName, options: MessagesOptions, worker?: { isDraining: boolean }) {
    this.sidecar = sidecar;
    this.group = group;
    this.worker = worker;
    const limit = whole("limit", options.limit, 1) ?? 1;
    // The messages behind a job that hangs would time out with it, although their jobs have not begun.
    this.#limit = options.jobTimeoutMs === undefined ? limit : 1;
    this.#waitMs = whole("waitMs", options.waitMs, 0, Infinity) ?? Infinity;
    this.#leaseMs = whole("leaseMs", options.leaseMs, 1) ?? LEASE_MS;
    this.#jobTimeoutMs = whole("jobTimeoutMs", options.jobTimeoutMs, 1);
    if (options.held !== undefined) throw invalid("held", "held needs autoAck: false");
    this.#name = `a consumer of ${group.topic} in the group ${group.group}`;
    this.#activity = new Activity(sidecar, this.#name, options, () => this.#leave());
    this.#activity.onReport = (receipt, report) => {
      if (this.#activity.isBusy && receipt === this.#held[0]?.receipt) this.#report = report;
    };
  }

  async *run(): AsyncGenerator<Delivery, void> {
    try {
      yield* this.#withLease();
    } catch (error) {
      if (!this.#activity.isClosed) throw error;
    } finally {
      await this.#activity.end();
    }
  }

  async *#withLease(): AsyncGenerator<Delivery, void> {
    // If all jobs of a worker hang, only renewals let them time out.
    const timeoutMs = Math.max((this.worker && this.#jobTimeoutMs) ?? Infinity, RENEWAL_PAUSE_MIN_MS);
    const timer = setInterval(() => this.#renewIfDue(), Math.min(this.#leaseMs / 3, timeoutMs)).unref();
    try {
      for (let message; (message = await this.#next());) {
        this.#activity.throwIfStopped();
        this.#activity.isBusy = true;
        // The body may change its message.
        yield { ...message };
        this.#activity.isBusy = false;
        this.#endBody();
        await this.#finishRenewal();
      }
    } finally {
      clearInterval(timer);
    }
  }

  /** Says that the job of the body begins, alone. `false` if the message was lost while it waited. */
  async beginAlone(): Promise<boolean> {
    const begun = this.#activity.take(() => this.#step({ runsAlone: true }), this.#waitMs);
    // An error here must not count as a failure of the job. The loop's next request meets it again.
    return begun.then(
      ({ lost }) => !lost,
      () => false,
    );
  }

  /** Ends the message of the body now, unless the program has. Its job is done, or has not begun. */
  async report(end: "handled" | "returned"): Promise<void> {
    if (this.#report) return;
    if (end === "returned") this.#report = { hasFailed: false };
    const step = this.#step({ [end]: [this.#held[0]!.receipt], holding: [] });
    // The loop's next request makes up for a failure.
    await this.#activity.takeLast(step);
  }

  #endBody(): void {
    const { receipt } = this.#held.shift()!;
    if (!this.#report) this.#handled.push(receipt);
    // The rest of a batch must not overtake a failed message.
    if (this.#report?.hasFailed) this.#returned = this.#held.splice(0).map((one) => one.receipt);
    this.#report = undefined;
  }

  /** Reports the last message, and gives the next one. `undefined` if none has come in time. */
  async #next(): Promise<Delivery | undefined> {
    const until = performance.now() + this.#waitMs;
    // With 0, the sidecar would wait for a paused message.
    const waitMs = () => (this.worker?.isDraining ? 1 : waitUntil(until));
    const step = () => this.#step(this.#held.length > 0 ? {} : { limit: this.#limit, waitMs: waitMs() });
    let repeatsLeft = this.worker ? WORKER_REPEATS_MAX : 1;
    for (let replies = 1; ; replies++) {
      const hasAsked = this.#held.length === 0;
      const askedAt = performance.now();
      const result = await this.#activity.take(step, this.#waitMs).catch((error: unknown) => {
        this.#mayBeKnown = !(error instanceof InvalidRequestError) || this.#activity.isClosed;
        throw error;
      });
      this.#note(result);
      this.receivedAt = performance.now();
      // The process may have been paused beyond the delivery. The sidecar sends the messages again if the loop still holds them.
      const isStale = performance.now() - askedAt > Math.min(this.#leaseMs, this.#jobTimeoutMs ?? Infinity);
      if (hasAsked && isStale && repeatsLeft > 0 && this.#held.length > 0) {
        this.#held = [];
        repeatsLeft--;
        continue;
      }
      if (this.#held.length > 0) return this.#held[0];
      const mustWait = result.isPending && !(this.worker?.isDraining && replies >= PENDING_REPLIES_MAX);
      if (hasAsked && !mustWait && performance.now() >= until) return undefined;
    }
  }

  #note({ messages = [], lost = [] }: StepResult): void {
    if (this.#handled.some((receipt) => lost.includes(receipt))) {
      warn(`${this.#name} has handled a message after the end of its lease, so the group may get the message again`);
    }
    [this.#handled, this.#returned] = [[], []];
    this.#held = this.#held.filter(({ receipt }) => !lost.includes(receipt));
    this.#held.push(...messages.map((message) => deliveryOf(this.group, message)));
    this.mustRunAlone = messages[0]?.mustRunAlone ?? false;
  }

  #step(more: Step["consume"]): Step {
    const consume = {
      ...this.group,
      consumer: this.#consumer,
      host: HOST,
      leaseMs: this.#leaseMs,
      jobTimeoutMs: this.#jobTimeoutMs,
      // The body surely runs until the loop's next request.
      countsOverdue: this.#jobTimeoutMs === undefined ? undefined : true,
      isWorker: this.worker && true,
      skipsTimeoutPause: this.worker?.isDraining || undefined,
      handled: this.#handled,
      returned: this.#returned,
      holding: this.#held.map(({ receipt }) => receipt),
      endsWithConnection: this.sidecar.transport.keepsConnection,
    };
    return { consume: { ...consume, ...more } };
  }

  #renewIfDue(): void {
    if (!this.#activity.isBusy || this.#renewal) return;
    const stop = new AbortController();
    this.#renewal = { stop, done: this.#renew(stop.signal).finally(() => (this.#renewal = undefined)) };
  }

  /** A renewal that arrives after the end of the loop would make this consumer the active one again. */
  async #finishRenewal(): Promise<void> {
    if (!this.#renewal) return;
    const { done, stop } = this.#renewal;
    const timer = setTimeout(() => stop.abort(), RENEWAL_WITHIN_MS);
    await done;
    clearTimeout(timer);
  }

  async #renew(signal: AbortSignal): Promise<void> {
    try {
      await this.sidecar.take(this.#step({}), { signal, deadlineMs: this.#leaseMs / 3 });
    } catch (error) {
      if (!signal.aborted) warn(`${this.#name} cannot renew its lease: ${(error as Error).message}`, error);
    }
  }

  async #leave(): Promise<void> {
    await this.#finishRenewal();
    if (!this.#mayBeKnown) return;
    const failed = this.#activity.isBusy ? [this.#held[0]!.receipt] : [];
    const consequence = this.#handled.length > 0 ? "the group may get its last message again" : undefined;
    await this.#activity.takeLast(this.#step({ closes: true, failed, holding: [] }), consequence);
  }
}
