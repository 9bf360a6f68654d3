/** A dead letter has the id of the job that has failed. Work under that id is a replay of the job, and does not run. */

import { warn } from "./errors.ts";
import type { StepResult } from "./messages.ts";
import type { Delivery, GroupName } from "./outbox.ts";

/** As many as one pool can hold. */
const REMEMBERED_MAX = 1000;

/** The ids of the last dead letters in this process. A handler may use another client than its loop. */
const delivered = new Set<string>();

/** Gives a message as the program gets it, and remembers a dead letter. */
export function deliveryOf(group: GroupName, message: NonNullable<StepResult["messages"]>[number]): Delivery {
  const { id = "", payload = Buffer.of(), key, deliveries = 0, receipt = "" } = message;
  const idempotencyKey = message.idempotencyKey ?? id;
  // After a redrive, a replay under the id is right again.
  delivered.delete(id);
  if (idempotencyKey !== id) delivered.add(id);
  if (delivered.size > REMEMBERED_MAX) delivered.delete(delivered.values().next().value!);
  return { ...group, id, idempotencyKey, payload, key, deliveries, receipt };
}

/** Warns if the id is that of a dead letter, or is made from one. */
export function noteReplay(id: string): void {
  if (![...delivered].some((letter) => id.includes(letter))) return;
  const advice = "A dead letter shares that id with its failed job: use message.idempotencyKey";
  warn(`the work under the id ${JSON.stringify(id)} is a replay, and does not run. ${advice}`);
}
