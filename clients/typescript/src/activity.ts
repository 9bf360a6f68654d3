/** Work that outlasts one call: a loop over messages, a watch, or a lock. */

import { invalid, warn } from "./errors.ts";
import type { Step, StepResult } from "./messages.ts";
import type { CallOptions } from "./options.ts";
import { DEADLINE_MS, type Sidecar, ifRepeatable } from "./sidecar.ts";

/** How long one request of a loop waits in the sidecar, in milliseconds. */
export const WAIT_MS = 30_000;
/** The last request is not repeated after the first time, and not awaited after the second. A lease ends without it. */
const [LAST_RETRY_MS, LAST_REPLY_MS] = [1000, 5000];

/** The `waitMs` of the next request of a wait that ends at `until`. */
export const waitUntil = (until: number): number =>
  Math.ceil(Math.min(Math.max(until - performance.now(), 0), WAIT_MS));

export class Activity {
  /** The client was closed. */
  isClosed = false;
  /** The user's code works on something that this activity holds. Closing the client does not take that away. */
  isBusy = false;
  /** A running job may need it, so closing the client waits for the jobs. */
  isLock = false;
  /** Tells a loop that the program ends a delivery: before the request, and after its success. */
  onReport?: (receipt: string, report: { isConfirmed: boolean; hasFailed: boolean }) => void;
  readonly #stop = new AbortController();
  readonly #onSignal = (): void => this.#stop.abort(this.options.signal?.reason);
  #ended?: Promise<void>;
  private readonly sidecar: Sidecar;
  private readonly name: string;
  private readonly options: CallOptions;
  private readonly leave: () => Promise<void>;

  /** `name` is for warnings. `leave` tells the sidecar of the end. It runs once. */
  constructor(sidecar: Sidecar, name: string, options: CallOptions, leave: () => Promise<void>) {
    this.sidecar = sidecar;
    this.name = name;
    this.options = options;
    this.leave = leave;
    options.signal?.throwIfAborted();
    options.signal?.addEventListener("abort", this.#onSignal);
    sidecar.activities.add(this);
  }

  /** Throws after the user's signal, and after the client was closed. */
  throwIfStopped(): void {
    this.#stop.signal.throwIfAborted();
  }

  /** Takes a step. An outage is a warning. The step is repeated for `patienceMs`, unless the user has set a deadline. */
  take(step: () => Step, patienceMs: number, causeOf = ifRepeatable): Promise<StepResult> {
    const { after, traceparent, deadlineMs = patienceMs + DEADLINE_MS } = this.options;
    let hasWarned = false;
    const warning = (error: unknown): unknown => {
      const cause = causeOf(error);
      if (cause && !hasWarned) warn(`${this.name} is interrupted, and tries again: ${(error as Error).message}`, error);
      hasWarned = true;
      return cause;
    };
    return this.sidecar.take(step, { after, traceparent, deadlineMs, signal: this.#stop.signal }, warning);
  }

  /** Takes the step of `leave`, also after the signal. Its failure is only a warning. */
  async takeLast(step: Step, consequence?: string): Promise<void> {
    const options = { deadlineMs: LAST_RETRY_MS, signal: AbortSignal.timeout(LAST_REPLY_MS) };
    try {
      await this.sidecar.take(step, { ...options, traceparent: this.options.traceparent });
    } catch (error) {
      if (consequence) warn(`${this.name} cannot tell the sidecar of its end, so ${consequence}`, error);
    }
  }

  /** The user's signal has no further effect. */
  ignoreSignal(): void {
    this.options.signal?.removeEventListener("abort", this.#onSignal);
  }

  end(): Promise<void> {
    this.ignoreSignal();
    return (this.#ended ??= this.leave().finally(() => this.sidecar.forget(this)));
  }

  async close(): Promise<void> {
    this.isClosed = true;
    this.#stop.abort(invalid("closed", `the client was closed, which has ended ${this.name}`));
    if (!this.isBusy) await this.end();
  }
}
