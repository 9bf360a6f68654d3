/** Receives the messages that transactions have emitted. */

import { OPTIONS, checkOptions } from "./arguments.ts";
import { Deliveries } from "./deliveries.ts";
import type { PeekOptions, PurgeOptions, QueuedMessage, RedriveOptions } from "./groups.ts";
import { drop, explain, groupsSharing, isDeclared, manage, peek, redrive } from "./groups.ts";
import { type CallOptions, whole } from "./options.ts";
import { Pool } from "./pool.ts";
import { Call, type Sidecar } from "./sidecar.ts";

export interface Message {
  /** The same text in each delivery, also for a dead letter and after a redrive. */
  id: string;
  payload: Buffer;
}

export interface GroupName {
  topic: string;
  group: string;
}

/** A message that a loop holds. */
export interface Delivery extends Message, GroupName {
  /**
   * The transaction id under which the handling takes effect once. It is `id`, but each dead letter has a key of its own. The client
   * always sets it: it is optional only for the messages that programs build themselves.
   */
  idempotencyKey?: string;
  /** The `key` of the emit. */
  key: string | undefined;
  /** How often the group has got the message, including this time. */
  deliveries: number;
  /** Names this delivery in `Transaction.ack`, `Client.ack` and `Client.fail`. */
  receipt: string;
}

export interface GroupOptions extends CallOptions {
  /** After this number of deliveries without an acknowledgement, a message goes to `deadLetterTopic`. */
  deliveriesMax?: number;
  deadLetterTopic?: string;
  /** The consumers share the messages. By default, one consumer gets all of them in order, and the others stand by. */
  shared?: boolean;
  /** The pause after the first failure of a message, in milliseconds. Each failure doubles it. The default is 1,000. */
  pauseMs?: number;
  /** The longest pause, in milliseconds, up to a day. The default is 300,000. */
  pauseMaxMs?: number;
  /** The most messages that all consumers of a shared group hold together, up to 4,096. By default, there is no limit. */
  limit?: number;
}

export interface MessagesOptions extends CallOptions {
  /** The loop ends if no message comes for this number of milliseconds. By default, it waits for ever. */
  waitMs?: number;
  /** A dead consumer holds its messages for this time: 100 milliseconds to 12 hours. The default is 30,000. */
  leaseMs?: number;
  /** The most messages that the loop takes and holds at once, up to 1,000. The default is 1, as it is with `jobTimeoutMs`. */
  limit?: number;
  /**
   * With `false`, the loop acknowledges nothing: `Client.ack`, `Client.fail` or `Transaction.ack` ends each message. The loop
   * renews its messages beyond its own end. After `break`, they stay for one more lease.
   */
  autoAck?: boolean;
  /** The most messages that a loop without `autoAck` holds, up to 1,000. Then it waits for room. The default is 100. */
  held?: number;
  /**
   * A message comes again if it has not ended this number of milliseconds after its job has begun. By default, never. Without
   * `autoAck`, a job begins when it reads the payload, and keeps its room after the time-out.
   */
  jobTimeoutMs?: number;
}

export interface FailOptions extends CallOptions {
  /** The message comes again after this number of milliseconds, up to a day. The default is the pause of its group. */
  delayMs?: number;
  /** The cause, for the message's history: a text or an `Error`. */
  error?: unknown;
}

export interface ReceiveOptions extends CallOptions {
  /** The most messages, up to 1,000. The default is 100. */
  limit?: number;
  /** How long to wait if there is no message, in milliseconds, up to 60,000. The default is 0. */
  waitMs?: number;
}

/** The messages of a topic for one group. The group gets a message again until it acknowledges the message. */
export class Consumer {
  readonly #sidecar: Sidecar;
  readonly #name: GroupName;
  /** Where the next look for messages begins. */
  #next?: string;

  /** @internal */
  constructor(sidecar: Sidecar, topic: string, group: string) {
    [this.#sidecar, this.#name] = [sidecar, { topic, group }];
  }

  /** Creates or changes the group. It gets each message that commits until the group is removed. */
  async declare(options: GroupOptions = {}): Promise<void> {
    const { deadLetterTopic, shared } = checkOptions("declare", options, OPTIONS.declare);
    const declare = {
      ...this.#name,
      deadLetterTopic,
      shared,
      deliveriesMax: whole("deliveriesMax", options.deliveriesMax),
      pauseMs: whole("pauseMs", options.pauseMs, 1),
      pauseMaxMs: whole("pauseMaxMs", options.pauseMaxMs, 1),
      limit: whole("limit", options.limit, 1),
    };
    await this.#sidecar.take({ declare }, options);
  }

  async remove(options: CallOptions = {}): Promise<void> {
    checkOptions("remove", options, OPTIONS.call);
    await this.#sidecar.take({ declare: { ...this.#name, removes: true } }, options);
  }

  /** Takes a batch, and holds it for 30 s. No lease is renewed, so prefer `messages`. */
  async receive(options: ReceiveOptions = {}): Promise<Message[]> {
    checkOptions("receive", options, OPTIONS.receive);
    const [limit, waitMs] = [whole("limit", options.limit ?? 100, 1), whole("waitMs", options.waitMs)];
    for (;;) {
      const receive = { ...this.#name, limit, waitMs, startAfter: this.#next };
      const { entries = [], next } = await this.#sidecar.take({ receive }, options);
      this.#next = next;
      // A result without messages may end amid the messages that the group has handled.
      if (entries.length === 0 && next) continue;
      return entries.map(({ key = "", value = Buffer.of() }) => ({ id: key, payload: value }));
    }
  }

  async acknowledge(messages: readonly Message[], options: CallOptions = {}): Promise<void> {
    checkOptions("acknowledge", options, OPTIONS.call);
    await this.#sidecar.take({ receive: { ...this.#name, acknowledge: messages.map(({ id }) => id) } }, options);
  }

  /**
   * Waits for messages, and renews the lease while the loop's body runs. A message is acknowledged when the loop asks for the
   * next one. If the body leaves the loop, its message has failed, and comes again after a pause.
   */
  async *messages(options: MessagesOptions = {}): AsyncGenerator<Delivery, void> {
    const Loop = checkOptions("messages", options, OPTIONS.messages).autoAck === false ? Pool : Deliveries;
    yield* new Loop(this.#sidecar, this.#name, options).run();
  }

  /** @internal A loop of a worker. One that drains waits for no message, also not for one that is paused. */
  workerLoop(options: MessagesOptions, isDraining: boolean): Deliveries {
    const waitMs = isDraining ? 0 : undefined;
    return new Deliveries(this.#sidecar, this.#name, { ...options, waitMs }, { isDraining });
  }

  /** @internal The other groups of the topic that send their dead letters to `deadLetterTopic`. */
  groupsSharing(deadLetterTopic: string): Promise<string[]> {
    return groupsSharing(this.#sidecar, this.#name, deadLetterTopic);
  }

  /** @internal Declares the group again if it was removed. A declaration that a newer worker has made must stay. */
  async restore(options: GroupOptions): Promise<void> {
    if (!(await isDeclared(this.#sidecar, this.#name, { signal: options.signal }))) await this.declare(options);
  }

  /** @internal The sidecar's time in seconds, which is the timestamp of a write that has not committed. */
  async sidecarTime(key: string, signal: AbortSignal): Promise<number> {
    const call = new Call({ signal });
    const steps = [{ put: { changes: [{ key, value: Buffer.of(0) }] } }, { get: { keys: [key] } }];
    const { results } = await call.retrying(() =>
      this.#sidecar.ask({ begin: {}, steps, abort: {}, keepOpen: true }, call),
    );
    return Number(results?.[1]?.entries?.[0]?.timestampNs) / 1e9;
  }

  /** Shows the messages that the group has not handled, delayed ones last, or its dead letters. This changes nothing. */
  async *peek(options: PeekOptions = {}): AsyncGenerator<QueuedMessage, void> {
    yield* peek(this.#sidecar, this.#name, checkOptions("peek", options, OPTIONS.peek));
  }

  /** Shows one message or dead letter with its last deliveries. `undefined` if the group has handled it, or never had it. */
  async explain(id: string, options: CallOptions = {}): Promise<QueuedMessage | undefined> {
    return explain(this.#sidecar, this.#name, id, checkOptions("explain", options, OPTIONS.call));
  }

  /** Gives the group's consumers no further message, until `resume`. They keep those that they hold. */
  async pause(options: CallOptions = {}): Promise<void> {
    await manage(this.#sidecar, "pause", this.#name, checkOptions("pause", options, OPTIONS.call));
  }

  async resume(options: CallOptions = {}): Promise<void> {
    await manage(this.#sidecar, "resume", this.#name, checkOptions("resume", options, OPTIONS.call));
  }

  /** Drops all messages that the group has not handled, also delayed and held ones. Returns their number. */
  async purge(options: PurgeOptions = {}): Promise<number> {
    const { deadLetters } = checkOptions("purge", options, OPTIONS.purge);
    return manage(this.#sidecar, "purge", { ...this.#name, deadLetters }, options);
  }

  /** Drops the group's messages and dead letters with these ids. Returns their number. */
  async drop(ids: readonly string[], options: CallOptions = {}): Promise<number> {
    return drop(this.#sidecar, this.#name, ids, checkOptions("drop", options, OPTIONS.call));
  }

  /** Sends the group's dead letters to this group again, with new counts. Returns their number. */
  async redrive(options: RedriveOptions = {}): Promise<number> {
    return redrive(this.#sidecar, this.#name, checkOptions("redrive", options, OPTIONS.redrive));
  }
}
