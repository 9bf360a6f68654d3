/** A transaction that travels in its tokens. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { Transaction } from "../src/index.js";
import { onBoth } from "./sidecar.js";

const charge = (transaction: Transaction) => transaction.increment("charged", 30);
const nothing = () => undefined;

onBoth("only the run of a function counts whose token goes on", async (client) => {
  const { token: tokens } = await client.step((transaction) => transaction.put("item", "lamp"), { id: "order" });
  await client.step(charge, { tokens });
  const { value, token } = await client.step(charge, { tokens });
  await client.join(token, nothing);
  assert.deepEqual([value, ...(await client.getMany(["item", "charged"])).map(String)], [30, "lamp", "30"]);
  await assert.rejects(client.join(token, nothing), { name: "AlreadyCommittedError" });
});

onBoth("a function that throws leaves the transaction open only with abortOnError: false", async (client) => {
  const declined = new Error("declined");
  const failing = (transaction: Transaction) => charge(transaction).then(() => Promise.reject(declined));
  const { token: open } = await client.step(charge);
  await assert.rejects(client.step(failing, { tokens: open, abortOnError: false }), declined);
  await client.join(open, nothing);
  const { token: aborted } = await client.step(charge);
  await assert.rejects(client.step(failing, { tokens: aborted }), declined);
  await assert.rejects(client.join(aborted, nothing), { code: "ABORTED" });
  assert.equal(String(await client.get("charged")), "30");
});

onBoth("a token keeps to its size", async (client) => {
  const large = randomBytes(20_000);
  const write = (transaction: Transaction) => transaction.put("large", large);
  const [short, long] = [await client.step(write), await client.step(write, { tokenCharsMax: 40_000 })];
  assert.ok(short.token.length <= 6000 && long.token.length > 20_000 && long.token.length <= 40_000);
  await client.join(short.token, nothing);
  assert.ok(large.equals((await client.get("large"))!));
});

onBoth("parallel functions that update one key get an error that is not retryable", async (client) => {
  const { token: tokens } = await client.step((transaction) => transaction.get("n"), { isolation: "serializable" });
  const update = async (text: string) => (await client.step((it) => it.put("n", text), { tokens })).token;
  const joined = client.join([await update("1"), await update("2")], nothing);
  await assert.rejects(joined, { code: "CONFLICT", reason: "parallel_writes", key: "n", retryable: false });
});
