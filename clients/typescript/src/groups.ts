/** What operators do with the queue: list groups, show their messages, and send dead letters again. */

import { invalid } from "./errors.js";
import type { Step, StepResult } from "./messages.js";
import type { CallOptions } from "./options.js";
import type { GroupName, Message } from "./outbox.js";
import type { Sidecar } from "./sidecar.js";

/** The most ids in one request. */
const REDRIVE_IDS_MAX = 1000;

export interface GroupsOptions extends CallOptions {
  /** Only the groups of this topic. The default is all topics. */
  topic?: string;
}

export interface PeekOptions extends CallOptions {
  /** Shows the group's dead letters, instead of the messages that it has not handled. */
  deadLetters?: boolean;
}

export interface RedriveOptions extends CallOptions {
  /** The ids of dead letters, as `peek` shows them. The default is all dead letters of the group. */
  ids?: readonly string[];
}

/** A group, with the messages that wait for it. */
export interface GroupStatus extends GroupName {
  /** The messages that are due and not handled, including those that are held or paused. */
  backlog: number;
  /** For how many milliseconds the oldest message of the backlog has been due. */
  oldestAgeMs: number;
  /** The group's messages that are still in its dead-letter topic. */
  deadLetters: number;
  /** The messages of the topic that are not due yet. */
  delayed: number;
  /** The messages that consumers hold. */
  held: number;
  /** The counts are lower bounds, because the sidecar has stopped counting. */
  isPartial: boolean;
  shared: boolean;
}

/** A message as `peek` shows it. */
export interface QueuedMessage extends Message {
  /** The `key` of the emit. */
  key: string | undefined;
  /** How often the group has got the message. */
  deliveries: number;
  /** When the message was emitted, or when its delay or pause ends. */
  dueAt: Date;
}

const NO_COUNTS = { backlog: 0, oldestAgeMs: 0, deadLetters: 0, delayed: 0, held: 0 };

async function* pages(
  sidecar: Sidecar,
  stepAfter: (startAfter?: string) => Step,
  options: CallOptions,
): AsyncGenerator<StepResult, void> {
  let page: StepResult | undefined;
  do yield (page = await sidecar.take(stepAfter(page?.next), options));
  while (page.next);
}

/** @internal */
export async function listGroups(sidecar: Sidecar, options: GroupsOptions): Promise<GroupStatus[]> {
  const { topic } = options;
  if (topic === "") throw invalid("topic", "the topic is empty: leave it out to list all groups");
  const found: GroupStatus[] = [];
  for await (const { groups = [] } of pages(sidecar, (startAfter) => ({ groups: { topic, startAfter } }), options)) {
    for (const told of groups)
      found.push({ topic: "", group: "", ...NO_COUNTS, isPartial: false, shared: false, ...told });
  }
  return found;
}

/** @internal */
export async function* peek(
  sidecar: Sidecar,
  group: GroupName,
  options: PeekOptions,
): AsyncGenerator<QueuedMessage, void> {
  const step = (startAfter?: string): Step => ({ peek: { ...group, deadLetters: options.deadLetters, startAfter } });
  for await (const { messages = [] } of pages(sidecar, step, options)) {
    for (const { id = "", payload = Buffer.of(), key, deliveries = 0, dueMs = 0 } of messages) {
      yield { id, payload, key, deliveries, dueAt: new Date(dueMs) };
    }
  }
}

/** A request without ids stands for all dead letters, so an empty list makes no request. */
function batchesOf(ids: RedriveOptions["ids"]): string[][] {
  if (ids === undefined) return [[]];
  const [left, batches] = [[...ids], [] as string[][]];
  if (left.some((id) => typeof id !== "string")) throw invalid("ids", "ids must be a list of the ids of dead letters");
  while (left.length > 0) batches.push(left.splice(0, REDRIVE_IDS_MAX));
  return batches;
}

/** @internal */
export async function redrive(sidecar: Sidecar, group: GroupName, options: RedriveOptions): Promise<number> {
  let count = 0;
  for (const messageIds of batchesOf(options.ids)) {
    const step = (startAfter?: string): Step => ({ redrive: { ...group, messageIds, startAfter } });
    for await (const { redriven = 0 } of pages(sidecar, step, options)) count += redriven;
  }
  return count;
}
