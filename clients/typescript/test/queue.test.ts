/** Loops over messages: order, leases, acknowledgements, delays, and the calls of operators. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { Client, type Consumer, type EmitOptions, InvalidRequestError, type MessagesOptions } from "../src/index.ts";
import { Sidecar, all, onBoth, until } from "./sidecar.ts";

const HOUR_MS = 3_600_000;
const mail = (client: Client) => client.consumer("orders", "mail");

function emit(client: Client, payloads: Iterable<string>, options?: EmitOptions): Promise<unknown> {
  return client.run((transaction) => Promise.all([...payloads].map((one) => transaction.emit("orders", one, options))));
}

/** Handles the messages that are there. Gives their payloads with their counts of deliveries. */
async function drain(consumer: Consumer, options?: MessagesOptions): Promise<string[]> {
  const messages = await all(consumer.messages({ waitMs: 0, ...options }));
  return messages.map(({ payload, deliveries }) => `${payload}${deliveries}`);
}

onBoth("a loop that begins again after a failure keeps the order, and counts only that message", async (client) => {
  await mail(client).declare({ pauseMs: 50 });
  for (const limit of [1, 3]) {
    await emit(client, "abcd");
    for await (const { payload } of mail(client).messages({ limit })) if (String(payload) === "b") break;
    assert.deepEqual(await drain(mail(client), { limit }), ["b2", "c1", "d1"]);
  }
});

onBoth("a long job keeps its message, also when its client is closed", async (client, sidecar) => {
  const other = mail(new Client(sidecar.directory));
  await other.declare({ shared: true });
  await emit(client, "a");
  for await (const _ of mail(client).messages({ leaseMs: 1500 })) {
    await client.close();
    assert.deepEqual(await drain(other, { waitMs: 2000 }), []);
  }
  assert.deepEqual(await all(other.peek()), []);
});

onBoth("one consumer is active, and the other takes over at its end", async (client) => {
  await mail(client).declare({ pauseMs: 1 });
  await emit(client, "ab");
  const [active, standby] = [mail(client).messages({ leaseMs: HOUR_MS }), mail(client).messages()];
  await active.next();
  assert.deepEqual(await drain(mail(client)), []);
  const waiting = standby.next();
  await active.next();
  await active.return();
  assert.equal(String((await waiting).value?.payload), "b");
  await standby.return();
});

onBoth("consumers share a group, and the messages of a key come one at a time", async (client) => {
  await mail(client).declare({ shared: true });
  await emit(client, "ab", { key: "ada" });
  await emit(client, "c", { key: "bob" });
  const [first, second] = [mail(client).messages({ waitMs: 0 }), mail(client).messages({ waitMs: 0 })];
  const keys = [(await first.next()).value?.key, (await second.next()).value?.key];
  assert.deepEqual([keys.sort(), await drain(mail(client))], [["ada", "bob"], []]);
  const rest = [...(await all(first)), ...(await all(second))];
  assert.equal(rest.map(({ payload }) => payload).join(), "b");
});

test("the message of a killed consumer comes again before the end of its lease", async (context) => {
  const { directory } = await new Sidecar(context).start();
  const client = new Client(directory);
  await emit(client, "a");
  const script = `new (require("${import.meta.dirname}/../src/index.ts").Client)("${directory}").consumer("orders", "mail")
    .messages({ leaseMs: ${HOUR_MS} }).next().then(() => process.kill(process.pid, "SIGKILL"))`;
  await once(spawn(process.execPath, ["-e", script]), "exit");
  const loop = mail(client).messages({ waitMs: 60_000 });
  assert.equal((await loop.next()).value?.deliveries, 2);
  await loop.return();
});

onBoth("an acknowledgement commits with the writes, and only for the holder of the message", async (client) => {
  await mail(client).declare({ pauseMs: 1 });
  await emit(client, "a");
  const take = async () => {
    for await (const message of mail(client).messages()) return message;
  };
  const handle = (message: Awaited<ReturnType<typeof take>>) =>
    client.run((transaction) => Promise.all([transaction.increment("sent"), transaction.ack(message!)]));
  const lost = await take();
  for await (const message of mail(client).messages()) {
    await assert.rejects(handle(lost), { code: "PRECONDITION_FAILED", reason: "message_lost" });
    await handle(message);
    await assert.rejects(handle(message), { reason: "message_lost" });
    break;
  }
  assert.deepEqual([String(await client.get("sent")), await drain(mail(client))], ["1", []]);
});

onBoth("a loop may acknowledge its message itself", async (client) => {
  await emit(client, "ab");
  for await (const message of mail(client).messages()) {
    await mail(client).acknowledge([message]);
    break;
  }
  assert.deepEqual(await drain(mail(client)), ["b1"]);
});

onBoth("a delayed message blocks no other, comes when it is due, and can be cancelled", async (client) => {
  const at = new Date(Date.now() + HOUR_MS);
  await mail(client).declare();
  const { value: id } = await client.run((transaction) => transaction.emit("orders", "never", { at }));
  const dueMs = Date.now() + 300;
  await emit(client, "a", { delayMs: 300 });
  const loop = mail(client).messages({ waitMs: 60_000 });
  assert.deepEqual([String((await loop.next()).value?.payload), Date.now() >= dueMs], ["a", true]);
  await Promise.all([loop.next(), client.close()]);
  const shown = (await all(mail(client).peek())).map((message) => [message.id, message.dueAt]);
  assert.deepEqual(shown, [[id, at]]);
  await client.run((transaction) => transaction.cancel("orders", id));
  assert.deepEqual(await all(mail(client).peek()), []);
});

onBoth("a signal or close ends a waiting loop, which takes no later message", async (client) => {
  const stop = new AbortController();
  const stopped = assert.rejects(all(mail(client).messages({ signal: stop.signal })), { name: "AbortError" });
  await until(async () => (await client.groups()).length > 0);
  stop.abort();
  await stopped;
  await emit(client, "a");
  const loop = mail(client).messages();
  assert.equal((await loop.next()).value?.deliveries, 1);
  const rest = all(loop);
  await until(async () => (await client.groups())[0]?.backlog === 0);
  await client.close();
  await emit(client, "b");
  assert.deepEqual([await rest, await drain(mail(client))], [[], ["b1"]]);
});

onBoth(
  "a waiting loop outlasts a restart, and warns of it",
  async (client, sidecar) => {
    await mail(client).declare();
    await sidecar.kill();
    const loop = mail(client).messages();
    const first = loop.next();
    assert.match((await once(process, "warning"))[0].message, /a consumer of orders .* is interrupted/);
    await sidecar.start();
    await emit(client, "a");
    assert.equal(String((await first).value?.payload), "a");
    await loop.return();
  },
  ["--storage=embedded"],
);

onBoth("operators see the backlog, and send dead letters again", async (client) => {
  await client.consumer("failed", "operator").declare();
  await mail(client).declare({ deliveriesMax: 1, deadLetterTopic: "failed" });
  await emit(client, "abc");
  await emit(client, "d", { delayMs: HOUR_MS });
  for (const _ of "ab") for await (const _ of mail(client).messages()) break;
  const [{ oldestAgeMs, ...status } = { oldestAgeMs: -1 }, ...others] = await client.groups({ topic: "orders" });
  const counts = { backlog: 1, deadLetters: 2, delayed: 1, held: 0 };
  assert.deepEqual(status, { topic: "orders", group: "mail", ...counts, isPartial: false, shared: false });
  assert.deepEqual([oldestAgeMs >= 0, others, (await client.groups()).length], [true, [], 2]);
  const dead = await all(mail(client).peek({ deadLetters: true }));
  assert.equal(dead.map(({ payload }) => payload).join(), "a,b");
  const redriven = [];
  for (const ids of [[], [dead[1]!.id], undefined]) redriven.push(await mail(client).redrive({ ids }));
  assert.deepEqual(redriven, [0, 1, 1]);
  assert.deepEqual(await drain(mail(client)), ["c1", "b1", "a1"]);
});

test("peek follows its pages, and wrong options are refused", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  await mail(client).declare();
  await emit(client, "x".repeat(150));
  const loose = mail(client) as any;
  const emits = [
    { key: "" },
    { key: 7 },
    { delayMs: -1 },
    { delayMs: 400 * 24 * HOUR_MS },
    { at: 5 },
    { at: new Date(NaN) },
  ];
  const calls = [
    ...[...emits, { delayMs: 1, at: new Date() }].map((options) => () => emit(client, "a", options as EmitOptions)),
    () => client.run((transaction) => transaction.ack({ id: "a" } as never)),
    () => client.groups("orders" as never),
    () => loose.declare({ shared: "yes" }),
    () => loose.messages({ lease: 5 }).next(),
    () => loose.messages({ leaseMs: 5 }).next(),
    () => loose.peek({ dead: true }).next(),
    () => loose.redrive(["id"]),
    () => loose.redrive({ ids: "id" }),
  ];
  for (const call of calls) await assert.rejects(call(), InvalidRequestError, String(call));
  assert.equal(new Set((await all(mail(client).peek())).map(({ id }) => id)).size, 150);
});

onBoth("an acknowledgement after that of the loop is an error of its own", async (client) => {
  await emit(client, "a");
  const [message] = await all(mail(client).messages({ waitMs: 0 }));
  const refusal = { code: "INVALID", reason: "message_acknowledged" };
  await assert.rejects(
    client.run((transaction) => transaction.ack(message!)),
    refusal,
  );
  await assert.rejects(client.fail(message!), refusal);
});

onBoth("a pool holds a limited number of messages, and ends them in any way", async (client) => {
  await mail(client).declare({ shared: true });
  await emit(client, "abcd");
  const loop = mail(client).messages({ autoAck: false, held: 2, waitMs: 0 });
  const next = async () => (await loop.next()).value!;
  const [a, b, third] = [await next(), await next(), next()];
  assert.equal((await client.groups())[0]?.held, 2);
  await client.run((transaction) => transaction.ack(a));
  const c = await third;
  await client.fail(b, { delayMs: 0 });
  // The failed message goes behind the one that has waited.
  const d = await next();
  await assert.rejects(client.ack(b), { reason: "message_lost" });
  await Promise.all([client.ack(d), client.ack(c)]);
  const again = await next();
  assert.deepEqual([String(again.payload), again.deliveries], ["b", 2]);
  assert.equal((await loop.next()).done, true);
  await client.ack(again);
  assert.deepEqual(await all(mail(client).peek()), []);
});

onBoth("a loop goes on after a failed message, and keeps the order", async (client) => {
  for (const limit of [1, 3]) {
    await emit(client, "abc");
    const seen = [];
    for await (const message of mail(client).messages({ limit, waitMs: 0 })) {
      seen.push(`${message.payload}${message.deliveries}`);
      if (seen.length === 1) await client.fail(message, { delayMs: 20 });
    }
    assert.deepEqual(seen, ["a1", "a2", "b1", "c1"]);
  }
});

onBoth("a job that hangs loses its message", async (client) => {
  await emit(client, "a");
  const hung = mail(client).messages({ jobTimeoutMs: 100, leaseMs: HOUR_MS });
  await hung.next();
  const other = mail(client).messages({ waitMs: 60_000 });
  assert.equal((await other.next()).value?.deliveries, 2);
  await Promise.all([hung.return(), other.return()]);
});

onBoth("a job keeps its lock when its client is closed", async (client, sidecar) => {
  const other = new Client(sidecar.directory);
  await emit(client, "a");
  for await (const message of mail(client).messages()) {
    const lock = await client.lock("leader");
    await client.close();
    assert.equal((await other.lockStatus("leader")).token, lock.token);
    await client.run((transaction) => transaction.ack(message), { lock });
  }
  assert.deepEqual(await other.lockStatus("leader"), { name: "leader", token: undefined, leaseMs: 0, waiters: 0 });
});

onBoth("a dead letter tells why it has failed", async (client) => {
  await mail(client).declare({ deliveriesMax: 3, deadLetterTopic: "failed", pauseMs: 1 });
  await emit(client, "a");
  const errors = [new RangeError("no <b>stock</b>"), "half \ud800" + "x".repeat(5000), { code: 7 }];
  let id = "";
  for await (const message of mail(client).messages({ waitMs: 0 })) {
    id = message.id;
    await client.fail(message, { error: errors.shift() });
  }
  const { history, isDeadLetter } = (await mail(client).explain(id))!;
  const texts = history.map(({ error }) => error.slice(0, 27).replace(/x+$/, ""));
  assert.deepEqual([isDeadLetter, texts], [true, ["RangeError: no <b>stock</b>", "half \ufffd", "{ code: 7 }"]]);
  for (const { host, beganAt, endedAt } of history) assert.ok(host.endsWith(`:${process.pid}`) && beganAt! <= endedAt);
  assert.equal(await mail(client).purge({ deadLetters: true }), 1);
  assert.equal(await mail(client).explain(id), undefined);
});

onBoth("operators pause a group, and drop its messages", async (client) => {
  await mail(client).declare({ shared: true, limit: 3 });
  await emit(client, "abc");
  await mail(client).pause();
  const [status] = await client.groups();
  assert.deepEqual([status?.limit, status?.isPaused, await drain(mail(client))], [3, true, []]);
  const [first] = await all(mail(client).peek());
  assert.deepEqual([await mail(client).drop([]), await mail(client).drop([first!.id])], [0, 1]);
  const mistakes = [() => client.consumer("orders", "").purge(), () => mail(client).drop(first!.id as never)];
  for (const call of mistakes) await assert.rejects(call(), InvalidRequestError, String(call));
  await mail(client).resume();
  assert.deepEqual(await drain(mail(client)), ["b1", "c1"]);
  await emit(client, "de");
  assert.equal(await mail(client).purge(), 2);
  await client.run((transaction) => transaction.emit("ordres", "f"));
  assert.deepEqual([await client.purge("ordres"), await drain(mail(client))], [1, []]);
});
