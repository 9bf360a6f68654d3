/** A sidecar before 0.4.0 would ignore the new fields. This `fetch` hides the features of a real sidecar. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../src/index.js";
import { TransactResponse } from "../src/messages.js";
import { decode, encode } from "../src/protobuf.js";
import { Sidecar, all } from "./sidecar.js";

const withoutFeatures: typeof fetch = async (...request) => {
  const response = await fetch(...request);
  const reply = decode(TransactResponse, Buffer.from(await response.arrayBuffer()));
  delete reply.limits?.features;
  return new Response(encode(TransactResponse, reply), { headers: { "content-type": "application/x-protobuf" } });
};

test("new options are refused, and a loop over messages still works", async (context) => {
  const client = new Client({ address: (await new Sidecar(context).start()).url("http"), fetch: withoutFeatures });
  const consumer = client.consumer("orders", "mail");
  const calls = [
    () => client.scan("", { reverse: true }).next(),
    () => client.watch(["a"]).next(),
    () => client.lock("leader"),
    () => client.groups(),
    () => client.step(() => assert.fail("the function ran"), { id: "order", name: "reserve" }),
    () => client.run((transaction) => transaction.add("n", 1)),
    () => client.run((transaction) => transaction.emit("orders", "keyed", { key: "ada" })),
    () => client.run((transaction) => transaction.emit("orders", "late", { delayMs: 1 })),
    () => consumer.declare({ shared: true }),
    () => consumer.messages({ leaseMs: 1000 }).next(),
  ];
  for (const call of calls) await assert.rejects(call(), { code: "UNSUPPORTED", reason: "old_sidecar" }, String(call));
  const ofJobs = [() => consumer.declare({ limit: 3 }), () => consumer.pause(), () => consumer.explain("id")];
  for (const call of ofJobs) await assert.rejects(call(), /older than 0.6.0, and lacks the feature "jobs"/);
  await client.run((transaction) => Promise.all(["a", "b"].map((payload) => transaction.emit("orders", payload))));
  const payloads = async () => (await all(consumer.messages({ waitMs: 0 }))).map(({ payload }) => payload).join();
  assert.deepEqual([await payloads(), await payloads()], ["a,b", ""]);
});
