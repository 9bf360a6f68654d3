/** A transaction that travels in its tokens. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { Transaction } from "../src/index.ts";
import { onBoth } from "./sidecar.ts";

const charge = (transaction: Transaction) => transaction.increment("charged", 30);
const nothing = () => undefined;
const FIRST = { id: "order", name: "first" };

onBoth("only the run of a function counts whose token goes on", async (client) => {
  const { token: tokens } = await client.step((transaction) => transaction.put("item", "lamp"), FIRST);
  await client.step(charge, { tokens, name: "charge" });
  const { value, token } = await client.step(charge, { tokens, name: "charge" });
  await client.finish(token, nothing);
  assert.deepEqual([value, ...(await client.getMany(["item", "charged"])).map(String)], [30, "lamp", "30"]);
});

onBoth("a token keeps to its size", async (client) => {
  const large = randomBytes(20_000);
  const write = (transaction: Transaction) => transaction.put("large", large);
  const short = await client.step(write, FIRST);
  const long = await client.step(write, { ...FIRST, id: "long", tokenCharsMax: 40_000 });
  assert.ok(short.token.length <= 2000 && long.token.length > 20_000 && long.token.length <= 40_000);
  await client.finish(short.token, nothing);
  assert.ok(large.equals((await client.get("large"))!));
});

onBoth("parallel functions that update one key get an error that is not retryable", async (client) => {
  const { token: tokens } = await client.step((transaction) => transaction.get("n"), {
    ...FIRST,
    isolation: "serializable",
  });
  const update = async (text: string) => (await client.step((it) => it.put("n", text), { tokens, name: text })).token;
  const joined = client.finish([await update("1"), await update("2")], nothing);
  await assert.rejects(joined, { code: "CONFLICT", reason: "parallel_writes", key: "n", retryable: false });
});
