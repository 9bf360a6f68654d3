/** When `run` tries again, what it does around a commit, and which arguments a call refuses. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { buildSync } from "esbuild";
import { type AlreadyCommittedError, Client, InvalidRequestError, type Transaction } from "../src/index.ts";
import { type Reply, type Request, TransactRequest, TransactResponse } from "../src/messages.ts";
import { decode, encode } from "../src/protobuf.ts";
import { Sidecar, onBoth } from "./sidecar.ts";

const count = (transaction: Transaction) => transaction.increment("n");
const FIRST = { id: "event", name: "first" };
const SOLD_OUT = new Error("sold out");

/** A client whose requests and replies two functions see. The second function may change a reply. */
function watched(
  sidecar: Sidecar,
  onRequest: (request: Request) => void,
  onReply?: (reply: Reply) => void,
  fresh = false,
) {
  const watching: typeof fetch = async (url, init) => {
    onRequest(decode(TransactRequest, init!.body as Buffer));
    const response = await fetch(url, init);
    const reply = decode(TransactResponse, Buffer.from(await response.arrayBuffer()));
    onReply?.(reply);
    return new Response(encode(TransactResponse, reply), { headers: { "content-type": "application/x-protobuf" } });
  };
  return new Client({ address: sidecar.url("http"), fetch: watching, fresh });
}

test("a replaced attempt begins again as the sidecar advises", async (context) => {
  const sidecar = await new Sidecar(context).start();
  const [events, beginnings] = [new EventEmitter(), [] as unknown[]];
  const client = watched(sidecar, ({ begin, tries = 0 }) => {
    if (begin) beginnings.push([tries, begin.waitMs]);
    if (tries > 0) events.emit("retried");
  });
  const waiting = (told: string, awaited: string) => async (transaction: Transaction) => {
    await Promise.all([once(events, awaited), events.emit(told)]);
    return count(transaction);
  };
  const hasBegun = once(events, "begun");
  const first = client.run(waiting("begun", "replaced"), { id: "event", deadlineMs: Infinity });
  await hasBegun;
  const second = await new Client(sidecar.directory).run(waiting("replaced", "retried"), { id: "event", waitMs: 0 });
  assert.deepEqual([(await first).value, (await first).replayed, second.value], [1, true, 1]);
  assert.equal(JSON.stringify(beginnings), "[[0,1000],[1,60000]]");
});

test("requests carry the level that the caller has named, and no other", async (context) => {
  const sidecar = await new Sidecar(context).start();
  const levels = new Set<number | undefined>();
  const client = watched(sidecar, ({ isolation, wantsLimits }) => wantsLimits || levels.add(isolation));
  const levelsOf = async (call: () => Promise<unknown>) => {
    levels.clear();
    await call();
    return [...levels];
  };
  // Both steps raise the level, and the replies and tokens show that.
  const raise = async (transaction: Transaction) => {
    await transaction.add("sum", 1);
    await count(transaction);
  };
  const fail = (transaction: Transaction) => raise(transaction).then(() => Promise.reject(SOLD_OUT));
  const cases = [
    [undefined, undefined],
    ["read-atomic", 0],
    ["serializable", 2],
  ] as const;
  assert.deepEqual(await levelsOf(() => client.increment("n")), [undefined]);
  for (const [isolation, sent] of cases) {
    let token = "";
    const first = { id: isolation ?? "default", name: "first", isolation };
    assert.deepEqual(await levelsOf(() => client.run(raise, { isolation })), [sent]);
    assert.deepEqual(await levelsOf(() => assert.rejects(client.run(fail, { isolation }), SOLD_OUT)), [sent]);
    assert.deepEqual(await levelsOf(async () => ({ token } = await client.step(raise, first))), [sent]);
    assert.deepEqual(await levelsOf(() => client.finish(token, raise)), [undefined]);
  }
});

onBoth("a write that rests on an outdated read runs again, unless a weaker level is named", async (client) => {
  const cases = [
    [undefined, "new"],
    ["update-atomic", "old"],
    ["read-atomic", "old"],
  ] as const;
  for (const [isolation, billed] of cases) {
    const bill = async (transaction: Transaction) => {
      const price = String(await transaction.get("price"));
      if (price === "old") await client.put("price", "new");
      await transaction.put("bill", price);
    };
    await client.put("price", "old");
    await client.run(bill, { isolation });
    assert.equal(String(await client.get("bill")), billed, isolation);
  }
});

onBoth("an error stands only if its reads stand", async (client) => {
  const buy = async (transaction: Transaction) => {
    if (String(await transaction.get("stock")) !== "0") return;
    await client.put("stock", "5");
    throw SOLD_OUT;
  };
  await client.put("stock", "0");
  await assert.rejects(client.run(buy, { isolation: "read-atomic" }), SOLD_OUT);
  for (const isolation of [undefined, "update-atomic", "serializable"] as const) {
    let runs = 0;
    const refuse = async (transaction: Transaction) => {
      if (++runs === 1) await buy(transaction);
      await transaction.get("stock");
      throw SOLD_OUT;
    };
    await client.put("stock", "0");
    await assert.rejects(client.run(refuse, { isolation }), SOLD_OUT);
    assert.equal(runs, 2);
    await client.put("stock", "0");
    await assert.rejects(client.step(buy, { id: isolation ?? "default", name: "buy", isolation }), {
      code: "CONFLICT",
      cause: SOLD_OUT,
    });
  }
});

onBoth("a function that fails because of its duplicate gets the replay", async (client) => {
  const late = async () => {
    await client.run(count, { id: "event", waitMs: 0 });
    throw SOLD_OUT;
  };
  const { value, replayed } = await client.run(late, { id: "event" });
  assert.deepEqual([value, replayed], [1, true]);
});

onBoth("the error of a step that a duplicate has replaced does not stand", async (client) => {
  const replaced = async (transaction: Transaction) => {
    await transaction.get("stock");
    await client.step(() => undefined, FIRST);
    throw SOLD_OUT;
  };
  const step = client.step(replaced, { ...FIRST, isolation: "serializable" });
  await assert.rejects(step, { code: "ABORTED", retryable: true, cause: SOLD_OUT });
});

onBoth("the error of a step stands if a parallel step has aborted", async (client) => {
  const { token } = await client.step(count, { ...FIRST, isolation: "serializable" });
  const refuse = (transaction: Transaction) => transaction.abort().then(() => Promise.reject(SOLD_OUT));
  const second = async () => {
    await assert.rejects(client.step(refuse, { tokens: token, name: "left" }), SOLD_OUT);
    throw SOLD_OUT;
  };
  await assert.rejects(client.step(second, { tokens: token, name: "right" }), SOLD_OUT);
});

onBoth("an unconfirmed error is the cause of a retryable one", async (client, sidecar) => {
  const work = async () => {
    await sidecar.kill();
    throw SOLD_OUT;
  };
  await assert.rejects(client.run(work, { id: "event", deadlineMs: 200 }), { retryable: true, cause: SOLD_OUT });
});

onBoth("nothing commits of a function that returns before its calls", async (client) => {
  const firstCalls = [count, (transaction: Transaction) => transaction.put("n", "1")];
  for (const first of firstCalls) {
    const work = (transaction: Transaction) =>
      void first(transaction)
        .then(() => transaction.put("order", "1"))
        .catch(() => undefined);
    await assert.rejects(client.run(work, { id: "order" }), { reason: "ended" });
    await assert.rejects(client.step(work, FIRST), { reason: "ended" });
  }
  assert.deepEqual(await client.getMany(["n", "order"]), [undefined, undefined]);
});

onBoth("a generator function is refused, and leaves its id open", async (client) => {
  const work = async function* (transaction: Transaction) {
    yield await count(transaction);
  };
  const { token } = await client.step(count, { ...FIRST, id: "chain" });
  const calls = [
    () => client.run(work, { id: "event" }),
    () => client.step(work, FIRST),
    () => client.finish(token, work),
    () => client.run((transaction) => transaction.onCommit(function* () {}), { id: "event" }),
  ];
  for (const call of calls) await assert.rejects(call(), { code: "INVALID", reason: "generator" }, String(call));
  assert.equal((await client.run(count, { id: "event" })).value, 1);
});

onBoth("only the try that commits calls back, and an error of the callback is a warning", async (client) => {
  let runs = 0;
  const called: unknown[] = [];
  const work = async (transaction: Transaction) => {
    const run = runs++;
    transaction.onCommit(() => Promise.reject(new Error("the mail server is down")));
    transaction.onCommit(async () => called.push(run, String(await client.get("n"))));
    await count(transaction);
    if (run === 0) throw SOLD_OUT;
    if (run === 1) await client.put("n", "7");
  };
  await assert.rejects(client.run(work, { id: "event" }), SOLD_OUT);
  const warned = once(process, "warning");
  for (const replayed of [false, true]) assert.equal((await client.run(work, { id: "event" })).replayed, replayed);
  assert.deepEqual(called, [2, "8"]);
  assert.match((await warned)[0].cause.message, /mail server/);
  await assert.rejects(client.step(work, { ...FIRST, id: "chain" }), { reason: "on_commit" });
});

onBoth("the last function stores its value and calls back", async (client) => {
  let calls = 0;
  const { token } = await client.step(count, FIRST);
  await client.finish(token, (transaction) => (transaction.onCommit(() => calls++), { total: 7 }));
  assert.deepEqual([(await client.run(count, { id: "event" })).value, calls], [{ total: 7 }, 1]);
  const error = await client.step(count, FIRST).catch((error: unknown) => error);
  assert.deepEqual((error as AlreadyCommittedError).result?.value, { total: 7 });
});

onBoth("a signal reaches a running function, and the call does not wait for it", async (client) => {
  const stop = new AbortController();
  let told: unknown;
  const work = async (transaction: Transaction) => {
    await count(transaction);
    transaction.signal.addEventListener("abort", () => (told = transaction.signal.reason));
    stop.abort(SOLD_OUT);
    await new Promise(() => undefined);
  };
  await assert.rejects(client.run(work, { id: "event", signal: stop.signal }), SOLD_OUT);
  assert.deepEqual([told, await client.get("n")], [SOLD_OUT, undefined]);
});

test("each read can be fresh, and an id can be remembered", async (context) => {
  const sidecar = await new Sidecar(context).start();
  const requests: Request[] = [];
  for (const [isDefault, fresh] of [
    [false, true],
    [true, undefined],
    [true, false],
  ]) {
    const client = watched(sidecar, (request) => requests.push(request), undefined, isDefault);
    await client.put("a", "1");
    requests.length = 0;
    await client.get("a", { fresh });
    await client.scan("", { fresh }).next();
    await client.run((transaction) => transaction.get("a"), { fresh });
    const reads = requests.filter(({ steps }) => steps).map((request) => [!!request.fresh, request.after?.length]);
    assert.deepEqual(reads, Array(3).fill([fresh !== false, 1]));
  }
  await watched(sidecar, (request) => requests.push(request)).run(count, { id: "event", rememberMs: 86_400_000 });
  assert.equal(requests.filter(({ begin }) => begin).at(-1)?.once?.rememberMs, 86_400_000);
});

onBoth("each argument is obeyed or refused", async (client, sidecar) => {
  // As JavaScript sees the client.
  const loose = client as any;
  const inRun = (work: (transaction: any) => unknown) => () => client.run(work);
  const calls = [
    () => loose.run(count, "event"),
    () => loose.run(count, { ttlMs: 1 }),
    () => loose.run(count, { keys: "n" }),
    () => loose.run(count, { rememberMs: 1000 }),
    () => loose.increment("n", 1, { idempotencyKey: "event" }),
    () => loose.increment("n", 1, { ttlMs: 60_000 }, { id: "event" }),
    () => loose.put("n", "1", { ttlMs: 60_000 }, { id: "event" }),
    () => loose.delete("n", undefined, { id: "event" }),
    () => loose.run(count, {}, { id: "event" }),
    () => loose.step(count, FIRST, { fresh: true }),
    () => loose.get("n", {}, { fresh: true }),
    () => loose.getMany(["n"], {}, { fresh: true }),
    () => loose.scan("", { limit: 1 }, { fresh: true }).next(),
    inRun((transaction) => transaction.put("n", "1", {}, { ttlMs: 1 })),
    inRun((transaction) => transaction.increment("n", 1, {}, { ttlMs: 1 })),
    inRun((transaction) => transaction.scan("", {}, { limit: 1 }).next()),
    () => loose.put("n", "1", { ttl: 60 }),
    () => loose.put("n", "1", { expected: null }),
    () => loose.put("n", "1", new Date()),
    () => loose.put("n", "1", { keepTtl: "no" }),
    () => loose.delete("a", "b"),
    () => loose.get("n", AbortSignal.abort()),
    () => loose.getMany("n"),
    () => loose.scan("", { backwards: true }).next(),
    () => loose.finish("token", count, { id: "event" }),
    () => loose.consumer("topic", "group").receive({ wait: 5 }),
    async () => new Client({ url: sidecar.url("http") } as never),
    async () => new loose.constructor(sidecar.url("http"), { token: "secret" }),
    inRun((transaction) => transaction.put("n", "1", 60)),
    inRun((transaction) => transaction.delete("a", "b")),
    inRun((transaction) => transaction.emit("topic", "late", { delay: 5 })),
    inRun((transaction) => transaction.get("n", { fresh: true })),
  ];
  for (const call of calls) await assert.rejects(call(), InvalidRequestError, String(call));
  assert.equal(await new Client(new URL(sidecar.url("http"))).get("n"), undefined);
  await client.run((transaction) => Promise.all(["a", "b"].map(transaction.get, transaction)));
});

test("a process with a fixed date can write", async (context) => {
  const { directory } = await new Sidecar(context).start();
  const now = context.mock.method(Date, "now");
  for (const [at, year] of [2001, 2201].entries()) {
    now.mock.mockImplementation(() => Date.UTC(year));
    assert.equal((await new Client(directory).increment("n")).value, at + 1);
    await new Client(directory).run((transaction) => transaction.put("a", "1"));
  }
});

test("a minified bundle runs in both formats, and its errors keep their names", async (context) => {
  const { directory } = await new Sidecar(context).start();
  mkdirSync(`${directory}/node_modules`);
  symlinkSync(resolve(import.meta.dirname, ".."), `${directory}/node_modules/aft-client`);
  const handler = 'import { Client } from "aft-client"; new Client().get("").catch(({ name }) => console.log(name));';
  writeFileSync(`${directory}/handler.mjs`, handler);
  for (const [format, outfile] of [
    ["esm", `${directory}/out.mjs`],
    ["cjs", `${directory}/out.cjs`],
  ] as const) {
    buildSync({
      entryPoints: [`${directory}/handler.mjs`],
      bundle: true,
      minify: true,
      platform: "node",
      format,
      outfile,
    });
    const printed = execFileSync(process.execPath, [outfile], { env: { AFT_IPC_DIR: directory }, encoding: "utf8" });
    assert.equal(printed, "InvalidRequestError\n");
  }
});
