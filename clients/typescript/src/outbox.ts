/** Receives the messages that transactions have emitted. */

import { AftError } from "./errors.js";
import type { Step, StepResult } from "./messages.js";
import { type CallOptions, whole } from "./options.js";
import { Call, type Sidecar } from "./sidecar.js";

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
    const deliveriesMax = whole("deliveriesMax", options.deliveriesMax);
    await this.#send({ declare: { ...this.#name, deliveriesMax, deadLetterTopic: options.deadLetterTopic } }, options);
  }

  async remove(options: CallOptions = {}): Promise<void> {
    await this.#send({ declare: { ...this.#name, removes: true } }, options);
  }

  async receive(options: ReceiveOptions = {}): Promise<Message[]> {
    const [limit, waitMs] = [whole("limit", options.limit ?? 100, 1), whole("waitMs", options.waitMs)];
    for (;;) {
      const { entries = [], next } = await this.#send(
        { receive: { ...this.#name, limit, waitMs, startAfter: this.#next } },
        options,
      );
      this.#next = next;
      // A result without messages may end amid the messages that the group has handled.
      if (entries.length > 0 || !next)
        return entries.map(({ key = "", value = Buffer.of() }) => ({ id: key, payload: value }));
    }
  }

  async acknowledge(messages: readonly Message[], options: CallOptions = {}): Promise<void> {
    await this.#send({ receive: { ...this.#name, acknowledge: messages.map(({ id }) => id) } }, options);
  }

  /** Waits for messages until the signal comes. A message is acknowledged when the loop asks for the next one. */
  async *messages(options: CallOptions = {}): AsyncGenerator<Message, void> {
    for (;;) {
      for (const message of await this.receive({ deadlineMs: Infinity, ...options, waitMs: 30_000 })) {
        yield message;
        // The message is handled, also if the signal has come meanwhile.
        await this.acknowledge([message], { deadlineMs: options.deadlineMs });
        options.signal?.throwIfAborted();
      }
    }
  }

  async #send(step: Step, options: CallOptions): Promise<StepResult> {
    const call = new Call(options);
    const request = { steps: [step], after: [...this.#sidecar.session.commits(), ...call.commits] };
    // Each of these requests may be repeated.
    const mayPass = (error: unknown) =>
      error instanceof AftError && (error.retryable || error.code === "OUTCOME_UNKNOWN");
    return (await call.retrying(() => this.#sidecar.ask(request, call), mayPass)).results?.[0] ?? {};
  }
}
