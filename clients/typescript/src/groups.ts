/** What operators do with the queue: list and pause groups, and show, drop and redrive their messages. */

import { kindOf } from "./arguments.ts";
import { invalid } from "./errors.ts";
import { ACTIONS, type Step, type StepResult } from "./messages.ts";
import type { CallOptions } from "./options.ts";
import type { GroupName, Message } from "./outbox.ts";
import type { Sidecar } from "./sidecar.ts";

/** The most ids in one request. */
const IDS_MAX = 1000;

export interface GroupsOptions extends CallOptions {
  /** Only the groups of this topic. The default is all topics. */
  topic?: string;
}

export interface PeekOptions extends CallOptions {
  /** Shows the group's dead letters, instead of the messages that it has not handled. */
  deadLetters?: boolean;
}

export interface PurgeOptions extends CallOptions {
  /** Drops the group's dead letters, and keeps its other messages. */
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
  /** The messages that consumers hold, and the overdue jobs. */
  held: number;
  /** The jobs that still run, although they have timed out or have lost their messages. Absent if there is none. */
  overdue?: number;
  /** The counts are lower bounds, because the sidecar has stopped counting. */
  isPartial: boolean;
  shared: boolean;
  /** The most messages that all consumers hold together. Absent without a limit. */
  limit?: number;
  /** Present while an operator has paused the group. */
  isPaused?: boolean;
}

/** A delivery that has ended without an acknowledgement. */
export interface PastDelivery {
  /** Where the consumer ran, such as `HOST:PID`. */
  host: string;
  /** `undefined` if a sidecar before 0.6.0 has made the delivery. */
  beganAt: Date | undefined;
  endedAt: Date;
  /** The consumer's text, or the sidecar's words for an ended lease or a time-out. Escape it before you show it. */
  error: string;
}

/** A message as `peek` shows it. */
export interface QueuedMessage extends Message {
  /** The `key` of the emit. */
  key: string | undefined;
  /** How often the group has got the message. */
  deliveries: number;
  /** When the message was emitted, or when its delay or pause ends. */
  dueAt: Date;
  /** The last five deliveries that have failed, oldest first. */
  history: PastDelivery[];
  isDeadLetter: boolean;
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
  for await (const { groups = [], groupDetails = [] } of pages(
    sidecar,
    (startAfter) => ({ groups: { topic, startAfter } }),
    options,
  )) {
    for (const [place, told] of groups.entries()) {
      delete told.deadLetterTopic;
      delete told.isDeclared;
      found.push({
        topic: "",
        group: "",
        ...NO_COUNTS,
        isPartial: false,
        shared: false,
        ...told,
        ...groupDetails[place],
      });
    }
  }
  return found;
}

/** @internal The other groups of a topic that send their dead letters to `deadLetterTopic`. */
export async function groupsSharing(sidecar: Sidecar, own: GroupName, deadLetterTopic: string): Promise<string[]> {
  const { groups = [] } = await sidecar.take({ groups: { topic: own.topic } }, {});
  const sharing = groups.filter((told) => told.deadLetterTopic === deadLetterTopic && told.group !== own.group);
  return sharing.map(({ group = "" }) => group);
}

/** @internal Whether a group has a declaration. One that a consumer's request has created has none. */
export async function isDeclared(sidecar: Sidecar, own: GroupName, options: CallOptions): Promise<boolean> {
  const step = (startAfter?: string): Step => ({ groups: { topic: own.topic, startAfter } });
  for await (const { groups = [] } of pages(sidecar, step, options)) {
    if (groups.some((told) => told.group === own.group && told.isDeclared)) return true;
  }
  return false;
}

/** @internal */
export async function* peek(
  sidecar: Sidecar,
  group: GroupName,
  options: PeekOptions,
  messageId?: string,
): AsyncGenerator<QueuedMessage, void> {
  const deadLetters = options.deadLetters ?? false;
  const step = (startAfter?: string): Step => ({ peek: { ...group, deadLetters, messageId, startAfter } });
  for await (const { messages = [] } of pages(sidecar, step, options)) {
    for (const { id = "", payload = Buffer.of(), key, deliveries = 0, dueMs = 0, history: told = [] } of messages) {
      const history = told.map(({ host = "", beganMs, endedMs = 0, error = "" }) => {
        return { host, beganAt: beganMs ? new Date(beganMs) : undefined, endedAt: new Date(endedMs), error };
      });
      yield { id, payload, key, deliveries, dueAt: new Date(dueMs), history, isDeadLetter: deadLetters };
    }
  }
}

/** @internal */
export async function explain(
  sidecar: Sidecar,
  group: GroupName,
  id: string,
  options: CallOptions,
): Promise<QueuedMessage | undefined> {
  // To the sidecar, an empty id stands for all messages.
  if (typeof id !== "string" || !id) throw invalid("id", "explain takes the id of a message");
  for (const deadLetters of [false, true]) {
    for await (const message of peek(sidecar, group, { ...options, deadLetters }, id)) return message;
  }
  return undefined;
}

/** A request without ids stands for all dead letters, so an empty list makes no request. */
function batchesOf(ids: RedriveOptions["ids"]): string[][] {
  if (ids === undefined) return [[]];
  if (ids === null) throw invalid("ids", "ids must be a list of the ids of messages");
  const [left, batches] = [[...ids], [] as string[][]];
  if (left.some((id) => typeof id !== "string")) throw invalid("ids", "ids must be a list of the ids of messages");
  while (left.length > 0) batches.push(left.splice(0, IDS_MAX));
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

/** @internal Returns the number of dropped messages. A target without the member `group` is a whole topic. */
export async function manage(
  sidecar: Sidecar,
  action: (typeof ACTIONS)[number],
  target: NonNullable<Step["manage"]>,
  options: CallOptions,
): Promise<number> {
  // A name that is missing by mistake would purge the other groups, too.
  if ("group" in target && !target.group) throw invalid("group", "the name of the group is empty or missing");
  const step = (startAfter?: string): Step => ({ manage: { ...target, action: ACTIONS.indexOf(action), startAfter } });
  let count = 0;
  for await (const { dropped = 0 } of pages(sidecar, step, options)) count += dropped;
  return count;
}

/** @internal */
export async function drop(
  sidecar: Sidecar,
  group: GroupName,
  ids: readonly string[],
  options: CallOptions,
): Promise<number> {
  if (!["Array", "Set"].includes(kindOf(ids))) throw invalid("ids", "drop takes a list of the ids of messages");
  let count = 0;
  for (const messageIds of batchesOf(ids)) count += await manage(sidecar, "drop", { ...group, messageIds }, options);
  return count;
}
