/** Describes any thrown value for a message's history. The report of a failure must not fail itself. */

import { inspect } from "node:util";

/** The sidecar keeps this much of an error's text. */
const BYTES_MAX = 1000;
/** The text names this number of the innermost causes, among those that are looked at. */
const CAUSES_MAX = 5;
const CHAIN_MAX = 100;

/** Names an error and its causes. Long texts share the room, so that none hides the next one. */
export function errorText(error: unknown): string | undefined {
  if (error === undefined) return undefined;
  const [outermost = "", ...causes] = new Set(chainOf(error).map(lineOf));
  const lines = [outermost, ...causes.slice(-CAUSES_MAX).map((cause) => `; caused by ${cause}`)];
  const shortestFirst = [...lines.entries()].sort(([, left], [, right]) => left.length - right.length);
  let room = BYTES_MAX;
  for (const [done, [place, line]] of shortestFirst.entries()) {
    const share = Buffer.alloc(Math.floor(room / (lines.length - done)));
    const bytes = share.write(line);
    lines[place] = share.toString("utf8", 0, bytes);
    room -= bytes;
  }
  return lines.join("");
}

/** An error, the members of its `AggregateError`, and their causes, the outermost first. */
function chainOf(error: unknown): unknown[] {
  const chain = new Set([error]);
  for (const outer of chain) {
    const { errors, cause } = Object(outer) as { errors?: unknown; cause?: unknown };
    for (const inner of [...(Array.isArray(errors) ? errors : []), cause]) {
      if (inner !== undefined && inner !== null && chain.size < CHAIN_MAX) chain.add(inner);
    }
  }
  return [...chain];
}

function lineOf(error: unknown): string {
  if (typeof error === "string") return error;
  const { name, message } = Object(error) as Partial<Error>;
  return typeof name === "string" && typeof message === "string" ? `${name}: ${message}` : inspect(error);
}
