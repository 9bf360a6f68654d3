/** The worker with its schedules, and pools whose jobs time out. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { CronTimes } from "../src/cron.ts";
import { Gate } from "../src/gate.ts";
import { Client, type Delivery, Worker } from "../src/index.ts";
import { ROOT, Sidecar, all, onBoth, until } from "./sidecar.ts";

// Failed jobs are warnings, which would fill the report.
process.removeAllListeners("warning");

function emit(client: Client, topic: string, payloads: Iterable<string>): Promise<unknown> {
  return client.run((transaction) => Promise.all([...payloads].map((one) => transaction.emit(topic, one))));
}

/** A promise with the function that fulfils it. */
function gate(): { opened: Promise<void>; open: () => void } {
  let open = (): void => {};
  const opened = new Promise<void>((resolve) => (open = resolve));
  return { opened, open };
}

onBoth("drain follows jobs across topics, and notes why one has failed", async (client) => {
  const [mailed, tries] = [[] as string[], [] as number[]];
  const pay = async (message: Delivery) => {
    if (String(message.payload) === "x") throw new RangeError("no money");
    await client.run((transaction) =>
      Promise.all([transaction.emit("mail", message.payload), transaction.ack(message)]),
    );
    if (String(message.payload) === "b") throw new Error("after the acknowledgement");
  };
  const worker = new Worker(client, "shop")
    .on("mail", ({ payload }) => mailed.push(String(payload)))
    .on("pay", pay, { concurrency: 2, tries: 3 })
    .on("broken", ({ deliveries }) => Promise.reject(tries.push(deliveries)));
  await Promise.all([emit(client, "pay", "axb"), emit(client, "broken", "a")]);
  await worker.drain();
  const [dead, ...others] = await all(client.consumer("pay", "shop").peek({ deadLetters: true }));
  assert.deepEqual([mailed.sort(), others, tries.length], [["a", "b"], [], 10]);
  assert.deepEqual(
    dead?.history.map(({ error }) => error),
    Array(3).fill("RangeError: no money"),
  );
});

onBoth("a worker gives a removed group its options back", async (client) => {
  const [group, tries] = [client.consumer("pay", "shop"), [] as number[]];
  const remove = async () => {
    await group.remove();
    await emit(client, "pay", "a");
  };
  const pay = ({ deliveries }: Delivery) => {
    // Without its `tries`, the group would keep `drain` from ending.
    if (tries.push(deliveries) < 10) throw new Error("no money");
  };
  await emit(client, "admin", "a");
  await new Worker(client, "shop").on("admin", remove).on("pay", pay, { tries: 2 }).drain();
  assert.deepEqual([tries, (await all(group.peek({ deadLetters: true }))).length], [[1, 2, 3], 1]);
});

onBoth("a handler of the dead letters of two groups gets a warning", async (client) => {
  const warnings: string[] = [];
  const note = ({ message }: Error) => warnings.push(message);
  process.on("warning", note);
  await new Worker(client, "mailer").on("orders", () => {}, { tries: 1 }).drain();
  await new Worker(client, "audit").on("orders", () => {}, { tries: 1, deadLetterTopic: "audit.dead" }).drain();
  await emit(client, "orders", "a");
  await new Worker(client, "billing")
    .on("orders", () => Promise.reject(new Error("no money")), { tries: 1 })
    .on("orders.dead", () => {})
    .drain();
  process.off("warning", note);
  const named = warnings.flatMap((warning) => /dead letters of (\w+)/.exec(warning)?.[1] ?? []);
  assert.deepEqual(named, ["mailer"]);
});

test("a job that runs alone holds up the other workers of its process", async () => {
  const suspect = {};
  const first = new Gate(new AbortController().signal);
  await first.enterAlone(suspect);
  const hasEntered = new Gate(new AbortController().signal).enter({});
  first.leave(suspect);
  assert.equal(hasEntered, false);
});

test("ordinary jobs get a turn between two jobs that run alone", async (context) => {
  // A copy of the module keeps this test's clock from the jobs of other tests.
  const copy: { Gate: typeof Gate } = await import(import.meta.resolve("../src/gate.ts?copy"));
  let now = 0;
  context.mock.method(performance, "now", () => now);
  const [first, second, mail] = [{}, {}, {}];
  const shared = new copy.Gate(new AbortController().signal);
  await shared.enterAlone(first);
  const secondEntry = shared.enterAlone(second);
  const hasEnteredBeside = shared.enter(mail);
  now += 8000;
  shared.leave(first);
  const hasEnteredBetween = shared.enter(mail);
  shared.leave(mail);
  now += 8000;
  await secondEntry;
  // A job that runs alone for long holds up no other such job.
  const thirdEntry = shared.enterAlone({});
  now += 30_000;
  assert.equal(await thirdEntry, true);
  assert.deepEqual([hasEnteredBeside, hasEnteredBetween], [false, true]);
});

onBoth("workers share a limit, take only what they can run, and finish their jobs at a stop", async (client) => {
  const { opened, open } = gate();
  let [begun, ended] = [0, 0];
  const job = () => (begun++, opened.then(() => ended++));
  const workers = [1, 2].map(() => new Worker(client, "shop").on("pay", job, { concurrency: 2, limit: 3 }));
  await emit(client, "pay", "abcdef");
  const runs = Promise.all(workers.map((worker) => worker.run()));
  await until(() => begun >= 3);
  assert.equal((await client.groups())[0]?.held, 3);
  workers.forEach((worker) => worker.stop());
  await sleep(100).then(open);
  await runs;
  const left = await all(client.consumer("pay", "shop").peek());
  assert.deepEqual([begun, ended, left.map(({ deliveries }) => deliveries)], [3, 3, [0, 0, 0]]);
});

onBoth("a job that has timed out fails, and keeps its place until it ends", async (client) => {
  const { opened, open } = gate();
  const signals: AbortSignal[] = [];
  const options = { concurrency: 2, limit: 1, timeoutMs: 50, tries: 1 };
  const worker = new Worker(client, "shop").on("pay", (_, { signal }) => (signals.push(signal), opened), options);
  await emit(client, "pay", "ab");
  const run = worker.run();
  await until(() => signals[0]?.aborted);
  await sleep(300);
  assert.equal(signals.length, 1);
  open();
  await until(async () => (await client.groups())[0]?.backlog === 0);
  await Promise.all([client.close(), run]);
  const [dead] = await all(client.consumer("pay", "shop").peek({ deadLetters: true }));
  assert.deepEqual([String(dead?.payload), /timed out/.test(dead!.history[0]!.error)], ["a", true]);
});

test("SIGTERM lets a begun job end, and then the process", async (context) => {
  const { directory } = await new Sidecar(context).start();
  const client = new Client(directory);
  await emit(client, "pay", "ab");
  const script = `const { Client, Worker } = require("${import.meta.dirname}/../src/index.ts");
    const job = () => new Promise((done) => process.once("SIGTERM", () => setTimeout(done, 50)).kill(process.pid));
    new Worker(new Client("${directory}"), "shop").on("pay", job).cron("0 3 * * *", job).run()`;
  assert.deepEqual(await once(spawn(process.execPath, ["-e", script]), "exit"), [0, null]);
  const left = await all(client.consumer("pay", "shop").peek());
  assert.deepEqual(
    left.map(({ payload, deliveries }) => `${payload}${deliveries}`),
    ["b0"],
  );
});

test("a schedule fires once for each time, and once for all that were missed", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const times: number[] = [];
  const tick = ({ payload }: Delivery) => times.push(Date.parse(String(payload)));
  const workers = [1, 2, 3].map(() => new Worker(client, "shop").cron("* * * * * *", tick));
  const runs = Promise.all(workers.map((worker) => worker.run()));
  await until(() => times.length >= 2);
  workers.forEach((worker) => worker.stop());
  await runs;
  assert.ok(
    times.sort().every((time, place) => place === 0 || time === times[place - 1]! + 1000),
    String(times),
  );

  times.length = 0;
  await client.put("_aft.cron/shop/yearly=20=C3=A9", JSON.stringify({ rule: "0 0 1 1 * UTC", last: 0 }));
  const yearly = new Worker(client, "shop").cron("0 0 1 1 *", tick, { name: "yearly é" });
  for (const _ of "12") await yearly.drain();
  assert.deepEqual(times, [Date.UTC(new Date().getUTCFullYear(), 0)]);
});

test("a schedule keeps to its zone when the clocks change", () => {
  const next = (expression: string, after: string): string => {
    const times = new CronTimes(expression, "Europe/Berlin");
    let timeS = Date.parse(after) / 1000;
    return [1, 2, 3].map(() => times.text((timeS = times.after(timeS))).slice(8)).join(" ");
  };
  assert.equal(next("30 2 * * *", "2027-03-27T00:00Z"), "27T02:30:00+01:00 28T03:00:00+02:00 29T02:30:00+02:00");
  assert.equal(next("30 2 * * *", "2027-10-30T00:00Z"), "30T02:30:00+02:00 31T02:30:00+02:00 01T02:30:00+01:00");
  assert.equal(next("30 * * * *", "2027-03-28T00:00Z"), "28T01:30:00+01:00 28T03:30:00+02:00 28T04:30:00+02:00");
  assert.equal(next("30 * * * *", "2027-10-31T00:00Z"), "31T02:30:00+02:00 31T02:30:00+01:00 31T03:30:00+01:00");
});

test("expressions have the times and the refusals of Python's worker", () => {
  const { defaults, rows, ambiguous, refused } = JSON.parse(readFileSync(`${ROOT}/tests/schedules.json`, "utf8"));
  for (const row of rows) {
    const { expressions, zone, after, times } = { ...defaults, ...row };
    for (const expression of expressions) {
      const schedule = new CronTimes(expression, zone);
      let timeS = Date.parse(after) / 1000;
      for (const time of times) assert.equal((timeS = schedule.after(timeS)), Date.parse(time) / 1000, expression);
    }
  }
  for (const { expressions, why } of ambiguous) {
    const refusal = { reason: "expression", message: new RegExp(`is ambiguous: .*${why}`) };
    for (const expression of expressions) assert.throws(() => new CronTimes(expression, "UTC"), refusal, expression);
  }
  for (const expression of refused) assert.throws(() => new CronTimes(expression, "UTC"), /is wrong/, expression);
});

test("a wrong clock silences no schedule", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const now = Date.now;
  await client.put("_aft.cron/shop/tick", JSON.stringify({ rule: "@daily UTC", last: 4e9 }));
  context.mock.method(Date, "now", () => now() + 8 * 3_600_000);
  await new Worker(client, "shop").cron("@daily", () => {}, { name: "tick" }).drain();
  assert.ok(JSON.parse(String(await client.get("_aft.cron/shop/tick"))).last <= now() / 1000 + 1);
});

test("a dead letter has its causes, an idempotency key, and a warning for its id", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const warnings = context.mock.method(process, "emitWarning").mock;
  const count = async (id?: string) => (await client.run((txn) => txn.increment("count"), { id })).replayed;
  const pay = async ({ idempotencyKey }: Delivery) => {
    await count(idempotencyKey);
    throw new TypeError("é".repeat(2000), { cause: new AggregateError([new Error("refused")]) });
  };
  await emit(client, "pay", "a");
  await new Worker(client, "shop").on("pay", pay, { tries: 1 }).drain();
  const [dead] = await all(client.consumer("pay", "shop").peek({ deadLetters: true }));
  assert.match(dead!.history[0]!.error, /^TypeError: é+; .*caused by Error: refused$/);
  const [letter] = await all(client.consumer("pay.dead", "shop").messages({ waitMs: 0 }));
  assert.deepEqual([await count(letter!.idempotencyKey), await count(letter!.id)], [false, true]);
  assert.match(String(warnings.calls.at(-1)?.arguments[0]), /idempotencyKey/);
});

test("a message whose two copies fill the worker becomes a dead letter", async (context) => {
  const client = new Client((await new Sidecar(context).start()).directory);
  const { opened, open } = gate();
  const options = { concurrency: 2, timeoutMs: 300, tries: 3, pauseMs: 1 };
  await emit(client, "pay", "a");
  const run = new Worker(client, "shop").on("pay", () => opened, options).run();
  await until(async () => (await client.groups())[0]?.deadLetters);
  const [status] = await client.groups();
  open();
  await Promise.all([client.close(), run]);
  assert.deepEqual([status?.held, status?.overdue], [2, 2]);
});

test("a job that kills its worker is the only dead letter", async (context) => {
  const { directory } = await new Sidecar(context).start();
  const client = new Client(directory);
  await emit(client, "pay", "axb");
  const script = `const { Client, Worker } = require("${import.meta.dirname}/../src/index.ts");
    let begun = 0;
    const job = ({ payload, deliveries }) => {
      if (deliveries === 1 ? ++begun === 3 : String(payload) === "x") process.exit(9);
      return new Promise((done) => setTimeout(done, deliveries === 1 ? 60000 : 100));
    };
    new Worker(new Client("${directory}"), "shop").on("pay", job, { concurrency: 3, tries: 2 }).drain()`;
  for (const status of [9, 9, 0]) {
    assert.deepEqual(await once(spawn(process.execPath, ["-e", script]), "exit"), [status, null]);
    await until(async () => (await client.groups())[0]?.held === 0);
  }
  const dead = await all(client.consumer("pay", "shop").peek({ deadLetters: true }));
  assert.deepEqual([dead.map(({ payload }) => String(payload)), (await client.groups())[0]?.backlog], [["x"], 0]);
});

test("a worker refuses what it would misread", async () => {
  const worker = new Worker(new Client("/nowhere"), "shop");
  const job = () => {};
  await assert.rejects(worker.run(), /no handler/);
  const mistakes: [() => unknown, RegExp][] = [
    [() => worker.on("pay", job, { threads: 4 } as never), /no option threads; it has concurrency/],
    [() => worker.on("pay", job, { deadLetterTopic: "failed" }), /needs tries/],
    [() => worker.on("pay", function* () {}), /generator/],
    [() => worker.on("pay", job).on("pay", job), /already/],
    [() => worker.cron("0 3 * *", job), /five fields/],
    [() => worker.cron("0 25 * * *", job), /"0 25 \* \* \*" is wrong/],
    [() => worker.cron("0 3 30 2 *", job), /no date matches/],
    [() => worker.cron("0 3 * * *", job, { zone: "Berlin" }), /zone "Berlin" is not known/],
    [() => worker.cron("0 3 * * *", () => {}), /no name/],
  ];
  for (const [call, why] of mistakes) assert.throws(call, why);
});

onBoth("a stalled pool buries no message whose job has not begun", async (client) => {
  const mail = client.consumer("mails", "sender");
  await mail.declare({ shared: true, pauseMs: 1, deliveriesMax: 1, deadLetterTopic: "failed" });
  await emit(client, "mails", "abcdef");
  const { opened, open } = gate();
  const begun = new Set<string>();
  const send = async (message: Delivery) => {
    begun.add(String(message.payload));
    await opened.then(() => client.ack(message)).catch(() => {});
  };
  // The pool runs one job at a time, and holds two.
  let jobs = Promise.resolve();
  const loop = (async () => {
    for await (const message of mail.messages({ autoAck: false, held: 2, jobTimeoutMs: 100 })) {
      jobs = jobs.then(() => send(message));
    }
  })();
  await until(async () => (await client.groups())[0]?.deadLetters);
  await sleep(700);
  const dead = await all(mail.peek({ deadLetters: true }));
  assert.deepEqual([dead.map(({ payload }) => String(payload)), [...begun]], [["a"], ["a"]]);
  open();
  await until(async () => (await client.groups())[0]?.backlog === 0);
  await Promise.all([client.close(), loop, jobs]);
  assert.equal(begun.size, 6);
});
