/** Scans with both bounds, and in reverse. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, InvalidRequestError, type ScanOptions, type Transaction } from "../src/index.ts";
import { Sidecar, all, onBoth } from "./sidecar.ts";

async function keysOf(source: Client | Transaction, options: ScanOptions): Promise<string[]> {
  return (await all(source.scan("", options))).map(([key]) => key);
}

onBoth("the bounds keep their meaning in reverse, and a transaction sees its own writes", async (client) => {
  await client.run((transaction) => Promise.all([..."abdef"].map((key) => transaction.put(key, key))));
  const range = { startAfter: "a", endBefore: "f" };
  assert.deepEqual(await keysOf(client, range), ["b", "d", "e"]);
  assert.deepEqual(await keysOf(client, { ...range, reverse: true, limit: 2 }), ["e", "d"]);
  assert.deepEqual(await keysOf(client, { startAfter: "e", endBefore: "b" }), []);
  const { value } = await client.run(async (transaction) => {
    await transaction.put("c", "c");
    await transaction.delete("e");
    return keysOf(transaction, { ...range, reverse: true });
  });
  assert.deepEqual(value, ["d", "c", "b"]);
  for (const wrong of [{ endBefore: "" }, { reverse: "no" }, { before: "c" }]) {
    await assert.rejects(keysOf(client, wrong as ScanOptions), InvalidRequestError);
  }
});

test("pages continue downwards, and end at the lower bound or the limit", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const keys = Array.from({ length: 1100 }, (_, number) => String(9999 - number));
  await client.run((transaction) => Promise.all(keys.map((key) => transaction.put(key, ""))));
  assert.deepEqual(await keysOf(client, { reverse: true, startAfter: keys[1050] }), keys.slice(0, 1050));
  assert.deepEqual(await keysOf(client, { reverse: true, limit: 1001 }), keys.slice(0, 1001));
});
