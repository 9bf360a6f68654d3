/** What the shared scenarios leave out: types of JavaScript, concurrency, lifetimes, tokens and signals. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { AlreadyCommittedError, Client, IdReusedError, InvalidRequestError, type Transaction } from "../src/index.ts";
import { FORMATS } from "../src/messages.ts";
import { loaded } from "../src/results.ts";
import { onBoth } from "./sidecar.ts";

onBoth("conflicts are retried until no update is lost", async (client) => {
  let tries = 0;
  const count = async (transaction: Transaction) => {
    tries += 1;
    await transaction.put("n", String(Number((await transaction.get("n")) ?? 0) + 1));
  };
  await Promise.all(Array.from({ length: 20 }, () => client.run(count)));
  assert.equal(String(await client.get("n")), "20");
  assert.ok(tries > 20);
});

onBoth("a key that was missing at the beginning stays once it is found", async (client) => {
  const read = async (transaction: Transaction) => {
    await client.put("late", "1");
    const listed = [];
    for await (const [key] of transaction.scan("late")) listed.push(key);
    return [...listed, String(await transaction.get("late"))];
  };
  assert.deepEqual((await client.run(read, { keys: ["late"] })).value, ["late", "1"]);
});

onBoth("of two duplicates, one takes effect and the other gets its result", async (client) => {
  for (const readsAgain of [false, true]) {
    const id = `twice ${readsAgain}`;
    const slow = await client.run(
      async (transaction) => {
        await client.run(async (fast) => (await fast.put("by", "fast"), "fast"), { id, waitMs: 0 });
        if (readsAgain) await transaction.get("by");
        await transaction.put("by", "slow");
        return "slow";
      },
      { id },
    );
    assert.deepEqual([slow.value, slow.replayed, String(await client.get("by"))], ["fast", true, "fast"]);
  }
});

onBoth("a replay has an equal value, or says that it has none", async (client) => {
  const replay = async (value: unknown, id: string) => {
    assert.equal((await client.run(() => value, { id })).value, value);
    return client.run(() => assert.fail("the function ran"), { id });
  };
  for (const [at, value] of [
    undefined,
    null,
    0,
    "",
    { a: [1.5, "é", 2 ** 60, '"1798317063901621241'] },
    Buffer.of(0, 255),
  ].entries()) {
    assert.deepEqual((await replay(value, `exact ${at}`)).value, value);
  }
  for (const [at, value] of [
    new Date(),
    { map: new Map() },
    NaN,
    1n,
    [undefined],
    "x".repeat(2 << 20),
    { toJSON: () => 1 },
    [Symbol()],
    new (class Orders extends Array {})(),
    { found: /(?<number>\d+)/.exec("order 17") },
    { [Symbol.for("kind")]: "order" },
  ].entries()) {
    const result = await replay(value, `other ${at}`);
    assert.deepEqual([result.replayed, result.hasValue], [true, false]);
    assert.throws(() => result.value, { name: "AlreadyCommittedError", reason: "not_stored" });
  }
});

onBoth("a put under an id is one round trip, and other work under the id is refused", async (client, sidecar) => {
  await client.get("a");
  const before = await sidecar.trips();
  assert.equal((await client.put("a", "1", { id: "put" })).replayed, false);
  assert.equal((await client.put("a", "1", { id: "put" })).replayed, true);
  assert.equal((await sidecar.trips()) - before, 2);
  await assert.rejects(client.delete("a", { id: "put" }), IdReusedError);
  await client.run(() => 1, { id: "event", operation: "mail" });
  await assert.rejects(
    client.run(() => 1, { id: "event", operation: "bill" }),
    { code: "ID_REUSED", reason: "operation" },
  );
});

onBoth("many and large writes arrive, also without an await", async (client) => {
  const large = Buffer.alloc(3 << 20, 7);
  await client.run((transaction) => {
    for (let at = 0; at < 2500; at++) void transaction.put(`k/${String(at).padStart(4, "0")}`, String(at));
    void transaction.put("large", large);
    large.fill(0);
  });
  assert.ok((await client.get("large"))?.equals(Buffer.alloc(3 << 20, 7)));
  for (const [options, first, count] of [
    [{}, 0, 2500],
    [{ startAfter: "k/0009", limit: 1200 }, 10, 1200],
  ] as const) {
    const values = [];
    for await (const [, value] of client.scan("k/", options)) values.push(Number(value));
    assert.deepEqual(
      values,
      Array.from({ length: count }, (_, at) => first + at),
    );
  }
});

onBoth(
  "a refused write keeps the transaction from committing",
  async (client) => {
    await client.get("a");
    const swallows = async (transaction: Transaction) => {
      await transaction.put("a", "1");
      await assert.rejects(transaction.put("b", "x".repeat(5000)), { code: "TOO_LARGE" });
    };
    await assert.rejects(client.run(swallows), { code: "TOO_LARGE" });
    assert.deepEqual(await client.getMany(["a", "b"]), [undefined, undefined]);
  },
  ["--value-bytes-max=4096"],
);

onBoth("no write commits beside one that has failed or may still come", async (client) => {
  await client.put("n", String(Number.MAX_SAFE_INTEGER));
  const others = [
    (transaction: Transaction) => void transaction.put("b", 7 as never).catch(() => undefined),
    (transaction: Transaction) => transaction.increment("n").catch(() => undefined),
    (transaction: Transaction) =>
      void transaction
        .get("b")
        .then(() => transaction.put("b", "1"))
        .catch(() => undefined),
  ];
  for (const other of others) {
    const work = async (transaction: Transaction) => (await transaction.put("a", "1"), await other(transaction));
    await assert.rejects(client.run(work));
  }
  assert.deepEqual((await client.getMany(["a", "b", "n"])).map(String), ["undefined", "undefined", "9007199254740991"]);
});

onBoth("a lifetime counts from the put", async (client) => {
  await client.put("short", "old");
  let latestEnd = 0;
  await client.run(async (transaction) => {
    await transaction.put("short", "1", { ttlMs: 20 });
    await transaction.put("long", "1", { ttlMs: 3_600_000 });
    await sleep(200);
    latestEnd = 3_600_000 - 190;
  });
  latestEnd += Date.now();
  assert.equal(await client.get("short"), undefined);
  assert.ok(Number((await client.run((transaction) => transaction.expiresAt("long"))).value) <= latestEnd);
});

onBoth("a change of bytes that were read shows in no later read", async (client) => {
  await client.put("a", "1");
  const work = async (transaction: Transaction) => (
    (await transaction.get("a"))!.fill(0),
    String(await transaction.get("a"))
  );
  assert.equal((await client.run(work, { keys: ["a"] })).value, "1");
});

test("a replay rounds no integer of Python", () => {
  const stored = { format: FORMATS.indexOf("json"), value: Buffer.from('{"\\"": [1798317063901621241]}') };
  assert.deepEqual(loaded(stored), { missing: "needs_bigint" });
});

onBoth("wrong arguments are refused, and nothing is written", async (client) => {
  await assert.rejects(client.put("a", 7 as never), TypeError);
  await assert.rejects(client.put("a\ud800", "1"), TypeError);
  await assert.rejects(client.put(["a", "b"] as never, "1"));
  await assert.rejects(client.put("a", "1", { id: ["order", "1"] as never }));
  await assert.rejects(client.increment("a", 0.5), InvalidRequestError);
  for (const options of [
    { id: "" },
    { scope: "mail" },
    { ttlMs: 0 },
    { ttlMs: NaN },
    { after: "no token" },
    { expiresAt: new Date(NaN) },
  ]) {
    await assert.rejects(client.put("a", "1", options), InvalidRequestError);
  }
  await assert.rejects(
    client.run(() => 1, { isolation: "snapshot" as never }),
    InvalidRequestError,
  );
  const { value: ended } = await client.run((transaction) => transaction);
  await assert.rejects(ended.put("a", "1"), { reason: "ended" });
  for await (const [key] of client.scan()) assert.fail(key);
});

onBoth("a lifetime can be read and kept", async (client) => {
  const expiresAt = new Date(Date.now() + 3_600_000);
  const ends = async () => (await client.run((transaction) => transaction.expiresAt("n"))).value;
  await client.put("n", "1", { expiresAt });
  await client.increment("n", 1, { ttlMs: 1, keepTtl: true });
  assert.deepEqual(await ends(), expiresAt);
  await client.put("n", "1");
  assert.equal(await ends(), undefined);
});

onBoth("a counter beyond 2^53 needs a bigint", async (client) => {
  assert.equal((await client.increment("n", 2n ** 70n)).value, 2n ** 70n);
  assert.equal((await client.increment("n")).hasValue, false);
});

onBoth("a long session is read by its own client, and by another one", async (client, sidecar) => {
  let token = "";
  for (let at = 0; at < 30; at++) ({ token } = await client.increment("n"));
  assert.equal(String(await new Client(sidecar.directory).get("n", { after: token })), "30");
  assert.equal(String(await client.get("n")), "30");
});

onBoth("functions hand a transaction on, and their branches join", async (client) => {
  const id = "é".repeat(100);
  const first = await client.step((transaction) => transaction.put("a", "1"), { id, name: "a" });
  const branch = (key: string) =>
    client.step(async (it) => it.put(key, (await it.get("a"))!), { tokens: first.token, name: key });
  const tokens = (await Promise.all([branch("b"), branch("c")])).map(({ token }) => token);
  assert.equal(await client.get("a"), undefined);
  assert.equal((await client.finish(tokens, (transaction) => transaction.put("d", "1"))).id, id);
  assert.deepEqual((await client.getMany(["a", "b", "c", "d"])).map(String), ["1", "1", "1", "1"]);
  await assert.rejects(
    client.step(() => 1, { id, name: "a" }),
    AlreadyCommittedError,
  );
  assert.equal((await client.finish(tokens, () => assert.fail("the function ran"))).replayed, true);
});

onBoth("a signal ends the work without effect", async (client) => {
  const stop = new AbortController();
  const work = async (transaction: Transaction) => {
    await transaction.increment("n");
    stop.abort(new Error("stopped"));
  };
  await assert.rejects(client.run(work, { signal: stop.signal }), /stopped/);
  assert.equal(await client.get("n"), undefined);
  const signal = AbortSignal.timeout(20);
  await assert.rejects(client.consumer("t", "g").receive({ waitMs: 60_000, signal }), { name: "TimeoutError" });
});

onBoth("a loop waits for messages, and acknowledges those that it has handled", async (client) => {
  const consumer = client.consumer("orders", "mail");
  await consumer.declare();
  const loop = consumer.messages();
  const first = loop.next();
  await client.run((transaction) => transaction.emit("orders", "one"));
  assert.equal(String((await first).value?.payload), "one");
  await client.run((transaction) => transaction.emit("orders", "two"));
  assert.equal(String((await loop.next()).value?.payload), "two");
  await loop.return();
  assert.deepEqual(
    (await client.consumer("orders", "mail").receive()).map(({ payload }) => String(payload)),
    ["two"],
  );
});

onBoth("a message that keeps failing becomes a dead letter", async (client) => {
  const [consumer, dead] = [client.consumer("orders", "mail"), client.consumer("failed", "operator")];
  await dead.declare();
  await consumer.declare({ deliveriesMax: 2, deadLetterTopic: "failed" });
  await client.run((transaction) => transaction.emit("orders", "poison"));
  let deliveries = 0;
  while ((await consumer.receive()).length > 0) deliveries += 1;
  assert.deepEqual([deliveries, String((await dead.receive())[0]?.payload)], [2, "poison"]);
});
