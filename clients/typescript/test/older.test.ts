/** A sidecar before 0.10.0 would lose updates of transactions that name no level, so it gets nothing but the greeting. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../src/index.ts";
import { TransactResponse } from "../src/messages.ts";
import { decode, encode } from "../src/protobuf.ts";
import { Sidecar } from "./sidecar.ts";

const REFUSAL = { name: "InvalidRequestError", code: "UNSUPPORTED", reason: "old_sidecar", retryable: false };

test("an older sidecar is refused in the greeting, and works once it is upgraded", async (context) => {
  const sidecar = await new Sidecar(context).start();
  let isUpgraded = false;
  const asOlder: typeof fetch = async (...request) => {
    const response = await fetch(...request);
    if (isUpgraded) return response;
    const reply = decode(TransactResponse, Buffer.from(await response.arrayBuffer()));
    const features = reply.limits!.features!.filter((feature) => feature !== "default_isolation");
    return new Response(encode(TransactResponse, { limits: { version: "0.9.0", features } }), response);
  };
  const client = new Client({ address: sidecar.url("http"), fetch: asOlder });
  const calls = [
    () => client.increment("n"),
    () => client.run((transaction) => transaction.put("n", "5")),
    () => client.step(() => assert.fail("the function ran"), { id: "order", name: "reserve" }),
    () => client.watch(["n"]).next(),
    () => client.lock("leader"),
    () => client.consumer("orders", "mail").messages().next(),
  ];
  const message = "the sidecar has version 0.9.0, but this client needs 0.10.0 or newer: upgrade the sidecar";
  for (const call of calls) await assert.rejects(call(), { ...REFUSAL, message }, String(call));
  isUpgraded = true;
  assert.equal((await client.increment("n")).value, 1);
});

test("a sidecar without the route is refused, too", async () => {
  const headers = { "content-type": "application/problem+json" };
  const client = new Client({ address: ":1", fetch: async () => new Response("{}", { status: 404, headers }) });
  await assert.rejects(client.put("a", "1"), { ...REFUSAL, message: /is too old.*needs 0.10.0/ });
});
