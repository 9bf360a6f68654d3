/** The client's tables agree with the definition of the protocol. */

import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { errorIn } from "../src/errors.ts";
import {
  ACTIONS,
  CommitToken,
  FORMATS,
  ISOLATIONS,
  STATES,
  TransactRequest,
  TransactResponse,
} from "../src/messages.ts";
import { type Fields, decode, encode } from "../src/protobuf.ts";
import { ROOT } from "./sidecar.ts";

/** The first definition of a name counts. */
const files = ["aft/v1/aft.proto", ...readdirSync(`${ROOT}/proto`, { recursive: true, encoding: "utf8" })];
const PROTO = files
  .flatMap((name) => (name.endsWith(".proto") ? readFileSync(`${ROOT}/proto/${name}`, "utf8") : []))
  .join("\n");

function bodyOf(kind: string, name: string): string | undefined {
  return new RegExp(`^${kind} ${name} \\{(\\}|.*?^\\})`, "ms").exec(PROTO)?.[1];
}

function compare(name: string, fields: Fields): void {
  for (const [field, [number, kind, repeated]] of Object.entries(fields)) {
    const snake = field.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    const found = new RegExp(`^ +(?:optional |(repeated) )?(\\w+) ${snake} = ${number};`, "m").exec(
      bodyOf("message", name)!,
    );
    assert.ok(found && found[1] === repeated, `${name}.${snake}`);
    const type = found[2]!;
    if (typeof kind === "object") compare(type, kind);
    else
      assert.ok(
        type === kind || (kind === "uint" && (type.startsWith("uint") || bodyOf("enum", type))),
        `${name}.${snake}`,
      );
  }
}

test("each field has the number and the type of its definition", () => {
  Object.entries({ TransactRequest, TransactResponse, CommitToken }).forEach(([name, fields]) => compare(name, fields));
  const enums = { Isolation: ISOLATIONS, State: STATES, ResultFormat: FORMATS, Action: ACTIONS };
  for (const [name, values] of Object.entries(enums)) {
    values.forEach((value, at) =>
      assert.match(bodyOf("enum", name)!, new RegExp(`_${value.replace("-", "_")} = ${at};`, "i")),
    );
  }
});

test("each code of the manual has a class that knows whether a retry helps", () => {
  const rows = [
    ...readFileSync(`${ROOT}/docs/errors.md`, "utf8").matchAll(/^\| `([A-Z_]+)` \| `\w+` \| \d+ \| (yes|no) /gm),
  ];
  assert.ok(rows.length > 10);
  for (const [, code, retry] of rows) {
    const error = errorIn({ error: { code } })!;
    assert.deepEqual([error.code, error.retryable], [code, retry === "yes"]);
  }
});

test("large numbers keep their digits, and a cut message is refused", () => {
  const token = { incarnation: "é".repeat(1000), number: 2 ** 53 - 1 };
  assert.deepEqual(decode(CommitToken, encode(CommitToken, token)), token);
  assert.throws(() => decode(CommitToken, encode(CommitToken, token).subarray(0, -1)), RangeError);
});
