/** Locks: turns, tokens, renewals, fencing, and the end of a holder. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, LockHeldError, LockLostError, type Transaction } from "../src/index.ts";
import { Sidecar, onBoth } from "./sidecar.ts";

const write = (transaction: Transaction) => transaction.put("a", "1");

onBoth("holders take turns, and only the present one commits", async (client) => {
  const first = await client.lock("leader");
  await assert.rejects(client.lock("leader", { waitMs: 0 }), LockHeldError);
  await assert.rejects(client.lock("leader", { signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });
  const waiting = client.lock("leader");
  await first.release();
  const second = await waiting;
  assert.ok(second.token > first.token && first.token > 2n ** 53n);
  for (const work of [write, () => undefined]) await assert.rejects(client.run(work, { lock: first }), LockLostError);
  assert.equal(await client.get("a"), undefined);
  await client.run(write, { lock: second });
  const { value } = await client.run((transaction) => transaction.get("a"), { lock: second, keys: ["a"] });
  assert.equal(String(value), "1");
});

test("a lease is renewed, and is lost without a sidecar", async (context) => {
  const sidecar = await new Sidecar(context).start();
  const client = new Client(sidecar.directory);
  const lock = await client.lock("leader", { ttlMs: 2000 });
  await assert.rejects(client.lock("leader", { waitMs: 2500 }), LockHeldError);
  assert.equal(lock.lost, false);
  await sidecar.kill();
  while (!lock.lost) await sleep(20);
  assert.ok(lock.signal.reason instanceof LockLostError);
});

onBoth("close releases a lock, and ends a wait", async (client, sidecar) => {
  const lock = await client.lock("leader", { ttlMs: 3_600_000 });
  const ended = assert.rejects(client.lock("leader"), { reason: "closed" });
  await Promise.all([once(lock.signal, "abort"), client.close(), ended]);
  assert.ok((await new Client(sidecar.directory).lock("leader", { waitMs: 20_000 })).token > lock.token);
});

test("a held lock keeps no process alive", async (context) => {
  const { directory } = await new Sidecar(context).start();
  const script = `new (require("${import.meta.dirname}/../src/index.ts").Client)("${directory}").lock("a").then((it) => console.log(it.lost))`;
  assert.equal(execFileSync(process.execPath, ["-e", script], { encoding: "utf8", timeout: 60_000 }), "false\n");
});

onBoth("a holder that loses its lock in the middle of its work commits nothing", async (client) => {
  const lock = await client.lock("leader");
  const work = async (transaction: Transaction) => {
    await transaction.increment("n");
    await lock.release();
    await client.lock("leader");
  };
  await assert.rejects(client.run(work, { lock }), { code: "LOCK_LOST", key: "leader" });
  assert.equal(await client.get("n"), undefined);
});

onBoth("a token fences the work of another process, in all of its digits", async (client, sidecar) => {
  const lock = await client.lock("leader");
  const [other, name, token] = [new Client(sidecar.directory), lock.name, BigInt(String(lock.token))];
  await other.run(write, { lock: { name, token } });
  await assert.rejects(other.run(write, { lock: { name, token: token - 1n } }), LockLostError);
  await assert.rejects(other.run(write, { lock: { name, token: Number(token) as never } }), { reason: "lock" });
  const first = await other.step(write, { id: "order", name: "write", lock });
  await lock.release();
  await assert.rejects(client.finish(first.token, write), LockLostError);
});

test("a refused commit tells the lock that it is lost", async (context) => {
  const sidecar = await new Sidecar(context).start();
  const client = new Client(sidecar.directory);
  const lock = await client.lock("leader", { ttlMs: 3_600_000 });
  // The store in memory forgets the lock.
  await sidecar.kill();
  await sidecar.start();
  await client.lock("leader");
  await assert.rejects(client.run(write, { lock }), LockLostError);
  assert.deepEqual([lock.lost, lock.signal.aborted], [true, true]);
});

test("the waiters of one connection do not hold up the release", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const tokens: bigint[] = [];
  const turn = async () => {
    const lock = await client.lock("leader", { waitMs: 100_000 });
    tokens.push(lock.token);
    await lock.release();
  };
  await Promise.all(Array.from({ length: 50 }, turn));
  assert.ok(tokens.every((token, at) => at === 0 || token > tokens[at - 1]!));
});
