/** Follows the states of some keys, or of all keys with a prefix. The comment of `Watch` in the protocol has the rules. */

import { Activity, WAIT_MS } from "./activity.ts";
import type { AftError } from "./errors.ts";
import type { Entry, StepResult } from "./messages.ts";
import type { CallOptions } from "./options.ts";
import { type Sidecar, ifRepeatable } from "./sidecar.ts";

/** Keys with their values. `undefined` stands for a key without a value. */
export type WatchState = Map<string, Buffer | undefined>;

export interface PrefixWatchOptions extends CallOptions {
  /** The watch follows the keys that begin with this text, which may be empty. */
  prefix: string;
}

/** Turns results into states, and drops those without news, such as the first one after a restart. */
class States {
  /** The version of each key that the user has. */
  readonly #held = new Map<string, bigint | undefined>();
  #staged = new Map<string, Entry>();
  #isFirst = true;
  private readonly keys?: string[];

  /** Each state has all `keys`. Without them, it has the keys that have changed. */
  constructor(keys?: string[]) {
    this.keys = keys;
  }

  add({ entries = [], resets, isComplete }: StepResult): WatchState | undefined {
    // After a reset, each key that the sidecar does not list again is gone.
    if (resets) this.#staged = new Map([...this.#held.keys()].map((key) => [key, {}]));
    for (const entry of entries) this.#staged.set(entry.key!, entry);
    if (!isComplete) return undefined;
    const whole = this.keys && new Map(this.keys.map((key) => [key, this.#staged.get(key)?.value]));
    const changes = this.#applyStaged();
    const isNews = changes.size > 0 || this.#isFirst;
    this.#isFirst = false;
    return isNews ? (whole ?? changes) : undefined;
  }

  #applyStaged(): WatchState {
    const changes: WatchState = new Map();
    for (const [key, { value, timestampNs }] of this.#staged) {
      if (!value) {
        if (this.#held.delete(key)) changes.set(key, undefined);
      } else if (!this.#held.has(key) || this.#held.get(key) !== timestampNs) {
        this.#held.set(key, timestampNs);
        changes.set(key, value);
      }
    }
    this.#staged.clear();
    return changes;
  }
}

/** @internal */
export async function* watch(
  sidecar: Sidecar,
  target: { keys?: string[]; prefix?: string },
  options: CallOptions,
): AsyncGenerator<WatchState, void> {
  let cursor: string | undefined;
  const activity: Activity = new Activity(sidecar, "a watch", options, async () => {
    if (cursor) await activity.takeLast({ watch: { cursor, stops: true } });
  });
  // A watch that has begun waits for its place, as after a restart.
  const causeOf = (error: unknown) =>
    !cursor && (error as AftError).reason === "too_many_watches" ? undefined : ifRepeatable(error);
  const states = new States(target.keys);
  try {
    for (;;) {
      const result = await activity.take(() => ({ watch: { ...target, cursor, waitMs: WAIT_MS } }), Infinity, causeOf);
      cursor = result.cursor ?? cursor;
      activity.throwIfStopped();
      const state = states.add(result);
      if (state) yield state;
    }
  } catch (error) {
    if (!activity.isClosed) throw error;
  } finally {
    await activity.end();
  }
}
