/**
 * Emits a message for each time of a schedule. One key notes the last time that has had its message, and commits with the
 * messages at update-atomic. So each time has one message, however many workers try. Python's worker has the same key and topic.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Client } from "./client.ts";
import type { CronTimes } from "./cron.ts";
import { invalid, warn } from "./errors.ts";
import { ifRepeatable } from "./sidecar.ts";
import type { Transaction } from "./transaction.ts";

/** A running worker that is behind by more times than this treats them as missed. */
const LATE_TIMES_MAX = 100;
/** The longest pause between two looks at the clock, which may be set meanwhile. */
const LOOK_MS = 1000;
/** Two clocks that differ by more than this number of seconds are not both right. */
const AHEAD_MAX_S = 60;

interface ScheduleRecord {
  rule: string;
  /** The time up to which the rule is served. */
  last: number;
  /** The last time with a message, or 0. */
  fired: number;
}

/** Writes a name as a part of a key. */
function escaped(name: string): string {
  const hex = (byte: number) => `=${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  return name.replace(/[^\w:-]+/g, (text) => [...Buffer.from(text)].map(hex).join(""));
}

/** Times are seconds since the Unix epoch, by the sidecar's clock. `runningS` is the time since which the worker runs. */
export class Schedule {
  readonly topic: string;
  readonly #key: string;
  /** How far the sidecar's clock was ahead of the worker's at the last look. */
  #offsetS = 0;
  /** The worker's clock minus the monotonic one at that time. It changes when the clock is set. */
  #epochMs = 0;
  private readonly client: Client;
  private readonly group: string;
  private readonly times: CronTimes;

  constructor(client: Client, group: string, name: string, times: CronTimes) {
    this.client = client;
    this.group = group;
    this.times = times;
    this.topic = `cron.${group}.${name}`;
    this.#key = `_aft.cron/${escaped(group)}/${escaped(name)}`;
  }

  /** Emits each message at its time until the signal comes, also through outages. */
  async run(signal: AbortSignal): Promise<void> {
    let runningS: number | undefined;
    for (let nextS = 0; !signal.aborted;) {
      let pauseMs = LOOK_MS;
      const leftMs = () => (nextS - this.#offsetS) * 1000 - Date.now();
      try {
        runningS ??= await this.#sidecarTime(signal);
        // After the clock was set, neither the offset nor the next time holds.
        if (Math.abs(Date.now() - performance.now() - this.#epochMs) > LOOK_MS) nextS = 0;
        if (leftMs() <= 0) nextS = await this.emitDue(signal, runningS);
        pauseMs = Math.min(Math.max(leftMs(), 1), LOOK_MS);
      } catch (error) {
        if (signal.aborted || !ifRepeatable(error)) throw error;
        warn(`the schedule of ${this.topic} waits for the store: ${(error as Error).message}`, error);
      }
      await sleep(pauseMs, undefined, { signal });
    }
  }

  /** Emits the messages of the times that have come. Returns the next time. */
  async emitDue(signal: AbortSignal, runningS = Infinity): Promise<number> {
    let nowS = 0;
    const emit = async (txn: Transaction) => {
      const noted = this.#recordIn(await txn.get(this.#key));
      // In this order, so that a right record is never ahead, however long this process has stalled.
      nowS = await this.#sidecarTime(signal);
      await this.#emit(txn, noted, Math.min(runningS, nowS), nowS);
    };
    await this.client.run(emit, { isolation: "update-atomic", keys: [this.#key], signal });
    return this.times.after(nowS);
  }

  async #sidecarTime(signal: AbortSignal): Promise<number> {
    const nowS = await this.client.consumer(this.topic, this.group).sidecarTime(this.#key, signal);
    const offsetS = nowS - Date.now() / 1000;
    if (Math.abs(offsetS) > AHEAD_MAX_S && Math.abs(this.#offsetS) <= AHEAD_MAX_S) {
      warn(`this clock differs by ${Math.abs(offsetS).toFixed()} s from the sidecar's, which the schedules follow`);
    }
    this.#offsetS = offsetS;
    this.#epochMs = Date.now() - performance.now();
    return nowS;
  }

  async #emit(txn: Transaction, noted: ScheduleRecord, runningS: number, nowS: number): Promise<void> {
    const { rule } = this.times;
    // Such a time comes from a wrong clock, and would silence the schedule until then.
    if (noted.last > nowS + AHEAD_MAX_S) {
      warn(`the schedule of ${this.topic} has noted a time ${(noted.last - nowS).toFixed()} s ahead, and begins anew`);
      noted = { rule: "", last: nowS - LOOK_MS / 1000, fired: 0 };
    }
    // A new or changed expression has missed no time.
    const lastS = noted.rule === rule ? noted.last : Math.max(noted.last, runningS);
    const due = this.#due(lastS, runningS, nowS);
    for (const timeS of due) await txn.emit(this.topic, this.times.text(timeS));
    if (due.length === 0 && noted.rule === rule) return;
    await txn.put(this.#key, JSON.stringify({ rule, last: Math.max(lastS, ...due), fired: due.at(-1) ?? noted.fired }));
  }

  #recordIn(value: Buffer | undefined): ScheduleRecord {
    if (value === undefined) return { rule: "", last: 0, fired: 0 };
    try {
      const { rule, last, fired = 0 } = JSON.parse(String(value));
      if (typeof rule === "string" && typeof last === "number") return { rule, last, fired };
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
