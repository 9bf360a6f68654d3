/** Watches of keys and of prefixes. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, InvalidRequestError, type WatchState } from "../src/index.ts";
import { Sidecar, all, onBoth, until } from "./sidecar.ts";

type Texts = Record<string, string | undefined>;

async function next(states: AsyncGenerator<WatchState, void>): Promise<Texts> {
  const { value } = await states.next();
  return Object.fromEntries([...value!].map(([key, bytes]) => [key, bytes?.toString()]));
}

function write(client: Client, texts: Texts): Promise<unknown> {
  return client.run(async (transaction) => {
    for (const [key, text] of Object.entries(texts)) {
      await (text === undefined ? transaction.delete(key) : transaction.put(key, text));
    }
  });
}

onBoth("a watch of keys shows whole transactions, and arrives at the last one", async (client) => {
  const states = client.watch(["a", "b", "a"]);
  assert.deepEqual(await next(states), { a: undefined, b: undefined });
  const writing = (async () => {
    for (let number = 1; number <= 20; number++) await write(client, { a: `${number}`, b: `${number}` });
  })();
  for (let last = 0; last < 20;) {
    const { a, b } = await next(states);
    assert.ok(a === b && Number(a) > last);
    last = Number(a);
  }
  await writing;
  await write(client, { a: "" });
  assert.deepEqual(await next(states), { a: "", b: "20" });
});

onBoth("a watch of a prefix shows changes, deletions and expiries", async (client) => {
  const states = client.watch({ prefix: "a/" });
  assert.deepEqual(await next(states), {});
  await write(client, { "a/1": "1", "a/2": "2", b: "other" });
  assert.deepEqual(await next(states), { "a/1": "1", "a/2": "2" });
  await write(client, { "a/1": undefined, "a/never": undefined });
  assert.deepEqual(await next(states), { "a/1": undefined });
  await client.put("a/2", "short", { ttlMs: 200 });
  await until(async () => (await next(states))["a/2"] === undefined);
});

test("a state of several results comes as one", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  for (const key of "abc") await client.put(key, Buffer.alloc(3 << 20));
  assert.deepEqual(Object.keys(await next(client.watch({ prefix: "" }))), [..."abc"]);
});

onBoth(
  "a watch outlasts a restart, repeats no state, and misses no deletion",
  async (client, sidecar) => {
    await write(client, { a: "1", b: "1" });
    const [ofPrefix, ofKeys] = [client.watch({ prefix: "" }), client.watch(["b"])];
    await Promise.all([next(ofPrefix), next(ofKeys)]);
    await sidecar.kill();
    const waiting = next(ofKeys);
    await sidecar.start();
    await write(client, { a: undefined });
    assert.deepEqual(await next(ofPrefix), { a: undefined });
    await write(client, { b: "2" });
    assert.deepEqual(await waiting, { b: "2" });
  },
  ["--storage=embedded"],
);

onBoth(
  "a watch frees its place when it is left, stopped or closed",
  async (client) => {
    for await (const _ of client.watch(["a"])) {
      await assert.rejects(client.watch(["b"]).next(), { reason: "too_many_watches" });
      break;
    }
    const stop = new AbortController();
    const stopped = client.watch(["a"], { signal: stop.signal });
    await stopped.next();
    await Promise.all([assert.rejects(stopped.next(), { name: "AbortError" }), stop.abort()]);
    const closed = client.watch({ prefix: "" });
    await closed.next();
    assert.deepEqual(await Promise.all([all(closed), client.close()]), [[], undefined]);
    assert.deepEqual(await next(client.watch(["a"])), { a: undefined });
  },
  ["--watches-max=1"],
);

test("many waiting watches hold up no call of their connection", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const watches = Array.from({ length: 1100 }, () => client.watch(["a"]));
  for (const watch of watches) await watch.next();
  const states = Promise.all(watches.map(next));
  await client.get("a");
  await client.put("a", "1");
  assert.ok((await states).every(({ a }) => a === "1"));
});

test("a wrong watch is refused", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory) as any;
  const wrong = [
    ["a"],
    [[]],
    [[""]],
    [{}],
    [{ prefix: "a", keys: ["a"] }],
    [["a"], { prefix: "a" }],
    [{ prefix: "" }, {}],
  ];
  for (const given of wrong) await assert.rejects(client.watch(...given).next(), InvalidRequestError);
});
