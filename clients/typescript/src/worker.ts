/** Handlers and schedules, on top of the loop over messages. */

import { OPTIONS, checkDoesWork, checkNoMore, checkOptions } from "./arguments.ts";
import type { Client } from "./client.ts";
import { Crew, type Route } from "./crew.ts";
import { CronTimes } from "./cron.ts";
import { invalid } from "./errors.ts";
import { whole } from "./options.ts";
import type { Delivery, GroupOptions } from "./outbox.ts";
import { Schedule } from "./schedule.ts";

const CONCURRENCY_MAX = 256;
/** The longest delay of a timer. */
const TIMEOUT_MAX_MS = 2 ** 31 - 1;

/** Returning acknowledges the message, and throwing fails it. The signal comes when the job has timed out. */
export type Handler = (message: Delivery, job: { signal: AbortSignal }) => unknown;

export interface WorkerOptions {
  /** A dead worker holds its messages for this number of milliseconds. The default is 30,000. */
  leaseMs?: number;
}

export interface HandlerOptions extends Pick<GroupOptions, "limit" | "pauseMs" | "pauseMaxMs"> {
  /** The most jobs of the topic that this worker runs at once, up to 256. The default is 1. */
  concurrency?: number;
  /** A job has failed after this number of milliseconds. It keeps its place, also in `limit`, until its handler ends. */
  timeoutMs?: number;
  /** After this number of failed deliveries, a message becomes a dead letter. By default, it comes again without end. */
  tries?: number;
  /** The topic of the dead letters. The default is `TOPIC.dead`. */
  deadLetterTopic?: string;
}

export interface CronOptions extends HandlerOptions {
  /** A name such as `Europe/Berlin`. The default is `UTC`. */
  zone?: string;
  /** Tells the schedules of a group apart. The default is the handler's name, which a minifier changes. */
  name?: string;
}

function checkName(what: string, name: unknown): string {
  if (typeof name === "string" && name) return name;
  throw invalid(what, `the ${what} must be a text that is not empty`);
}

/** Runs a handler for each message of some topics. Any number of processes may run the same worker, and share the messages. */
export class Worker {
  readonly #client: Client;
  readonly #group: string;
  readonly #leaseMs?: number;
  readonly #routes = new Map<string, Route>();
  #crew?: Crew;

  /** No request is sent yet. */
  constructor(client: Client, group: string, options: WorkerOptions = {}) {
    checkNoMore("new Worker", arguments, 3);
    if (typeof client?.consumer !== "function") throw new TypeError("a worker takes a Client, and then its group");
    this.#client = client;
    this.#group = checkName("group", group);
    this.#leaseMs = whole("leaseMs", checkOptions("new Worker", options, OPTIONS.worker).leaseMs, 100, 43_200_000);
  }

  /** Adds the handler of a topic. */
  on(topic: string, handler: Handler, options: HandlerOptions = {}): this {
    checkNoMore("on", arguments, 3);
    return this.#add(checkName("topic", topic), handler, checkOptions("on", options, OPTIONS.handler));
  }

  /**
   * Adds a handler that gets one message for each time of a schedule, among all workers. `expression` has the five fields of a
   * crontab, or six with the seconds first, or is a name such as `@daily`. The topic is `cron.GROUP.NAME`, and the payload is the
   * time in ISO 8601. The times that have passed while no worker ran give one message, for the last of them.
   */
  cron(expression: string, handler: Handler, options: CronOptions = {}): this {
    checkNoMore("cron", arguments, 3);
    const { zone = "UTC", name = handler?.name } = checkOptions("cron", options, OPTIONS.cron);
    if (name === "") throw invalid("name", "this schedule has no name: give it the option name, or a named handler");
    const times = new CronTimes(checkName("expression", expression), checkName("zone", zone));
    const schedule = new Schedule(this.#client, this.#group, checkName("name", name), times);
    return this.#add(schedule.topic, handler, options, schedule);
  }

  /**
   * Declares the shared groups, and handles messages until `stop`, SIGTERM, SIGINT or the client's `close`. Returns when each job
   * that has begun has ended or timed out. The worker outlasts outages, and throws other errors of the queue.
   */
  async run(): Promise<void> {
    checkNoMore("run of a worker", arguments, 0);
    const stop = (): void => this.stop();
    // Only a second Ctrl-C ends the process: a supervisor and a wrapper may both send SIGTERM.
    process.on("SIGTERM", stop).once("SIGINT", stop);
    try {
      await this.#serve(false);
    } finally {
      process.off("SIGTERM", stop).off("SIGINT", stop);
    }
  }

  /**
   * Handles the messages and the times that are due, and those that their jobs add. For tests. A failed job runs again at once,
   * up to its `tries`. Without `tries`, it runs ten times, and then stays in the queue. No error of a handler is thrown.
   */
  async drain(): Promise<void> {
    checkNoMore("drain", arguments, 0);
    await this.#serve(true);
  }

  /** Lets `run` take no further message, and return after its jobs. */
  stop(): void {
    this.#crew?.stop();
  }

  #add(topic: string, handler: Handler, options: HandlerOptions, schedule?: Schedule): this {
    if (typeof handler !== "function")
      throw new TypeError("a handler must be a function, and comes before its options");
    if (this.#routes.has(topic)) throw invalid("topic", `the worker has a handler of ${topic} already`);
    if (this.#crew) throw invalid("running", "the worker runs already: add all handlers before that");
    const tries = whole("tries", options.tries, 1);
    if (!tries && options.deadLetterTopic !== undefined) throw invalid("tries", "deadLetterTopic needs tries");
    const group = {
      shared: true,
      limit: whole("limit", options.limit, 1),
      pauseMs: whole("pauseMs", options.pauseMs, 1),
      pauseMaxMs: whole("pauseMaxMs", options.pauseMaxMs, 1),
      deliveriesMax: tries,
      deadLetterTopic: options.deadLetterTopic ?? (tries ? `${topic}.dead` : undefined),
    };
    this.#routes.set(topic, {
      consumer: this.#client.consumer(topic, this.#group),
      group,
      handler: checkDoesWork("the worker", handler),
      concurrency: whole("concurrency", options.concurrency, 1, CONCURRENCY_MAX) ?? 1,
      leaseMs: this.#leaseMs,
      timeoutMs: whole("timeoutMs", options.timeoutMs, 1, TIMEOUT_MAX_MS),
      schedule,
    });
    return this;
  }

  async #serve(isDraining: boolean): Promise<void> {
    if (this.#routes.size === 0) throw invalid("handler", "the worker has no handler: add one with on or cron");
    if (this.#crew) throw invalid("running", "the worker runs already");
    this.#crew = new Crew(this.#client, [...this.#routes.values()], isDraining);
    try {
      await this.#crew.serve();
    } finally {
      this.#crew = undefined;
    }
  }
}
