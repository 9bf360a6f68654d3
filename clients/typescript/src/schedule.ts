/**
 * Emits a message for each time of a schedule. One key notes the last time that has had its message, and commits with the
 * messages at update-atomic. So each time has one message, however many workers try. Python's worker has the same key and topic.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Client } from "./client.js";
import type { CronTimes } from "./cron.js";
import { invalid, warn } from "./errors.js";
import { ifRepeatable } from "./sidecar.js";
import type { Transaction } from "./transaction.js";

/** A running worker that is behind by more times than this treats them as missed. */
const LATE_TIMES_MAX = 100;
/** The longest pause between two looks at the clock, which may be set meanwhile. */
const LOOK_MS = 1000;

/** Writes a name as a part of a key. */
function escaped(name: string): string {
  const hex = (byte: number) => `=${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  return name.replace(/[^\w:-]+/g, (text) => [...Buffer.from(text)].map(hex).join(""));
}

/** Times are seconds since the Unix epoch. `runningS` is the time since which the worker runs. */
export class Schedule {
  readonly topic: string;
  readonly #key: string;

  constructor(
    private readonly client: Client,
    group: string,
    name: string,
    private readonly times: CronTimes,
  ) {
    this.topic = `cron.${group}.${name}`;
    this.#key = `_aft.cron/${escaped(group)}/${escaped(name)}`;
  }

  /** Emits each message at its time until the signal comes, also through outages. */
  async run(runningS: number, signal: AbortSignal): Promise<void> {
    for (let nextS = 0; !signal.aborted;) {
      let pauseMs = LOOK_MS;
      try {
        if (nextS * 1000 <= Date.now()) nextS = await this.emitDue(runningS, signal);
        pauseMs = Math.min(Math.max(nextS * 1000 - Date.now(), 1), LOOK_MS);
      } catch (error) {
        if (signal.aborted || !ifRepeatable(error)) throw error;
        warn(`the schedule of ${this.topic} waits for the store: ${(error as Error).message}`, error);
      }
      await sleep(pauseMs, undefined, { signal });
    }
  }

  /** Emits the messages of the times that have come. Returns the next time. */
  async emitDue(runningS: number, signal: AbortSignal): Promise<number> {
    const nowS = Date.now() / 1000;
    const options = { isolation: "update-atomic", keys: [this.#key], signal } as const;
    await this.client.run((txn) => this.#emit(txn, runningS, nowS), options);
    return this.times.after(nowS);
  }

  async #emit(txn: Transaction, runningS: number, nowS: number): Promise<void> {
    const { rule } = this.times;
    const noted = this.#recordIn(await txn.get(this.#key));
    // A new or changed expression has missed no time.
    const lastS = noted.rule === rule ? noted.last : Math.max(noted.last, runningS);
    const due = this.#due(lastS, runningS, nowS);
    for (const timeS of due) await txn.emit(this.topic, this.times.text(timeS));
    if (due.length === 0 && noted.rule === rule) return;
    await txn.put(this.#key, JSON.stringify({ rule, last: Math.max(lastS, ...due) }));
  }

  #recordIn(value: Buffer | undefined): { rule: string; last: number } {
    if (value === undefined) return { rule: "", last: 0 };
    try {
      const { rule, last } = JSON.parse(String(value));
      if (typeof rule === "string" && typeof last === "number") return { rule, last };
    } catch {
      // The error below names the key.
    }
    throw invalid("schedule", `the key ${this.#key} holds no record of a schedule: delete it`);
  }

  /** The last time before the worker ran, and each one since. */
  #due(lastS: number, runningS: number, nowS: number): number[] {
    const since = this.#timesIn(Math.max(lastS, runningS), nowS, LATE_TIMES_MAX + 1);
    if (since.length > LATE_TIMES_MAX) return this.#lastTimeIn(lastS, nowS);
    return [...this.#lastTimeIn(lastS, runningS), ...since];
  }

  #timesIn(afterS: number, upToS: number, countMax = Infinity): number[] {
    const found = [];
    while (found.length < countMax && (afterS = this.times.after(afterS)) <= upToS) found.push(afterS);
    return found;
  }

  /** Looks ever further back, so that a long outage costs no step for each of its times. */
  #lastTimeIn(afterS: number, upToS: number): number[] {
    for (let spanS = 60; ; spanS *= 4) {
      const startS = Math.max(upToS - spanS, afterS);
      const found = this.#timesIn(startS, upToS);
      if (found.length > 0 || startS === afterS) return found.slice(-1);
    }
  }
}
