/** Jobs of a worker that run on after their deliveries have ended. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Delivery, type HandlerOptions, Worker } from "../src/index.ts";
import { Sidecar, all, until } from "./sidecar.ts";

// Failed jobs are warnings, which would fill the report.
process.removeAllListeners("warning");

/** A worker with a message of the key `a`. Its jobs hang until `release`, and then throw. */
async function hanging(context: TestContext, options: HandlerOptions) {
  const client = new Client((await new Sidecar(context).start()).directory);
  const seen: string[] = [];
  let release = (): void => {};
  const released = new Promise<void>((resolve) => (release = resolve));
  const job = async ({ payload }: Delivery) => {
    seen.push(String(payload));
    if (String(payload) === "hangs") await released.then(() => Promise.reject(new Error("late")));
  };
  const worker = new Worker(client, "shop").on("pay", job, { pauseMs: 1, ...options });
  context.after(() => (release(), worker.stop()));
  const emit = (payload: string, key?: string) => client.run((txn) => txn.emit("pay", payload, { key }));
  const status = async () => (await client.groups())[0];
  await emit("hangs", "a");
  return { worker, pay: client.consumer("pay", "shop"), seen, release, emit, status };
}

test("a hung message takes two places and its key, also after a redrive", async (context) => {
  const options = { concurrency: 4, limit: 3, timeoutMs: 300, tries: 3 };
  const { worker, pay, seen, release, emit, status } = await hanging(context, options);
  await emit("next", "a");
  const run = worker.run();
  await until(async () => (await status())?.deadLetters);
  await Promise.all([pay.redrive(), emit("other")]);
  await until(() => seen.includes("other"));
  await sleep(1200);
  assert.deepEqual([seen, (await status())?.overdue], [["hangs", "hangs", "other"], 2]);
  release();
  await until(async () => (await status())?.backlog === 0);
  worker.stop();
  await run;
  assert.deepEqual(seen.slice(3).sort(), ["hangs", "hangs", "hangs", "next"]);
});

for (const [end, key, limit] of [
  ["purge", "a", undefined],
  ["drop", undefined, 1],
] as const) {
  test(`a job keeps its ${key ? "key" : "place"} after a ${end}`, async (context) => {
    const { worker, pay, seen, release, emit, status } = await hanging(context, { concurrency: 2, limit });
    const run = worker.run();
    await until(() => seen.length);
    await (end === "purge" ? pay.purge() : pay.drop((await all(pay.peek())).map(({ id }) => id)));
    await emit("next", key);
    await sleep(300);
    assert.deepEqual([seen, (await status())?.overdue], [["hangs"], 1]);
    release();
    await until(() => seen.includes("next"));
    worker.stop();
    await run;
  });
}

test("drain waits for no overdue job, which keeps its key until it ends", async (context) => {
  const options = { concurrency: 3, timeoutMs: 300, tries: 4, pauseMs: 60_000 };
  const { worker, seen, release, emit, status } = await hanging(context, options);
  await emit("next", "a");
  for (const _ of "12") await worker.drain();
  const found = await status();
  assert.deepEqual([seen, found?.overdue, found?.deadLetters], [["hangs", "hangs"], 2, 1]);
  release();
  await until(() => worker.drain().then(() => seen.includes("next")));
});

test("a copy that fills the limit makes a dead letter, and outlasts a stop", async (context) => {
  const options = { concurrency: 2, limit: 1, timeoutMs: 300, tries: 3 };
  const { worker, seen, release, status } = await hanging(context, options);
  const run = worker.run();
  await until(async () => (await status())?.deadLetters);
  worker.stop();
  await run;
  assert.deepEqual([seen, (await status())?.overdue], [["hangs"], 1]);
  release();
  await until(async () => (await status())?.held === 0);
});

test("the end of a slow job gives its message the blocked tries back", async (context) => {
  const { worker, seen, release, status } = await hanging(context, {
    concurrency: 2,
    limit: 1,
    timeoutMs: 300,
    tries: 3,
  });
  const run = worker.run();
  await until(async () => (await status())?.deadLetters);
  release();
  await until(async () => seen.length === 3 && (await status())?.deadLetters);
  worker.stop();
  await run;
  assert.deepEqual([seen.length, (await status())?.backlog], [3, 0]);
});

for (const idleMs of [0, 500]) {
  test(`no expired job begins on a blocked event loop, after ${idleMs} ms without work`, async (context) => {
    const client = new Client((await new Sidecar(context).start()).directory);
    const begun: Delivery[] = [];
    const job = (message: Delivery) => {
      if (begun.push(message) === 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 700);
    };
    const worker = new Worker(client, "shop").on("pay", job, { concurrency: 4, timeoutMs: 300, pauseMs: 1 });
    const run = worker.run();
    await until(async () => (await client.groups()).length);
    await sleep(idleMs);
    await client.run((txn) => Promise.all([..."abcd"].map((payload) => txn.emit("pay", payload))));
    await until(async () => (await client.groups())[0]?.backlog === 0);
    worker.stop();
    await run;
    const others = begun.filter(({ id }) => id !== begun[0]!.id);
    assert.equal(others.length, 3);
  });
}
