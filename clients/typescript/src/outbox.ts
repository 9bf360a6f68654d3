/** Receives the messages that transactions have emitted. */

import { OPTIONS, checkOptions } from "./arguments.js";
import { type CallOptions, whole } from "./options.js";
import type { Sidecar } from "./sidecar.js";

export interface Message {
  /** The same text in each delivery. As a transaction id, it lets the handling take effect once. */
  id: string;
  payload: Buffer;
}

export interface GroupOptions extends CallOptions {
  /** After this number of deliveries without an acknowledgement, a message goes to `deadLetterTopic`. */
  deliveriesMax?: number;
  deadLetterTopic?: string;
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
  readonly #name: { topic: string; group: string };
  /** Where the next look for messages begins. */
  #next?: string;

  /** @internal */
  constructor(sidecar: Sidecar, topic: string, group: string) {
    [this.#sidecar, this.#name] = [sidecar, { topic, group }];
  }

  /** Creates or changes the group. It gets each message that commits until the group is removed. */
  async declare(options: GroupOptions = {}): Promise<void> {
    const { deliveriesMax, deadLetterTopic } = checkOptions("declare", options, OPTIONS.declare);
    const declare = { ...this.#name, deliveriesMax: whole("deliveriesMax", deliveriesMax), deadLetterTopic };
    await this.#sidecar.take({ declare }, options);
  }

  async remove(options: CallOptions = {}): Promise<void> {
    checkOptions("remove", options, OPTIONS.call);
    await this.#sidecar.take({ declare: { ...this.#name, removes: true } }, options);
  }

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

  /** Waits for messages until the signal comes. A message is acknowledged when the loop asks for the next one. */
  async *messages(options: CallOptions = {}): AsyncGenerator<Message, void> {
    checkOptions("messages", options, OPTIONS.messages);
    for (;;) {
      for (const message of await this.receive({ deadlineMs: Infinity, ...options, waitMs: 30_000 })) {
        yield message;
        // The message is handled, also if the signal has come meanwhile.
        await this.acknowledge([message], { deadlineMs: options.deadlineMs });
        options.signal?.throwIfAborted();
      }
    }
  }
}
