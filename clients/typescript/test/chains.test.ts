/** Steps, `finish` and additions. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import { errorIn } from "../src/errors.ts";
import { Client, ConflictError, InvalidRequestError, type Transaction, type Work } from "../src/index.ts";
import { onBoth } from "./sidecar.ts";

const nothing = () => undefined;
const declined = new Error("declined");
const decline = () => Promise.reject(declined);
const charge = (txn: Transaction) => txn.add("charged", 30);

async function first(client: Client, work: Work<unknown> = nothing, id = "order"): Promise<string> {
  return (await client.step(work, { id, name: "reserve" })).token;
}

async function next(client: Client, tokens: string, name: string, work: Work<unknown>): Promise<string> {
  return (await client.step(work, { tokens, name })).token;
}

const doubling = (key: string) => async (txn: Transaction) => txn.put(key, String(2 * Number(await txn.get(key))));

onBoth("each function of a chain may throw and run again, and a duplicate gets the result", async (client) => {
  await assert.rejects(first(client, decline), declined);
  const reserved = await first(client, (txn) => txn.put("item", randomBytes(3000)));
  assert.ok(reserved.length <= 2000);
  await assert.rejects(
    next(client, reserved, "charge", (txn) => txn.increment("charged").then(decline)),
    declined,
  );
  const charged = await next(client, reserved, "charge", charge);
  await assert.rejects(client.finish(charged, decline), declined);
  const done = await client.finish(charged, async (txn) => ({ paid: String(await txn.get("charged")) }));
  const again = await client.finish(charged, decline);
  assert.deepEqual([done.value, done.id, done.replayed], [{ paid: "30" }, "order", false]);
  assert.deepEqual([again.value, again.id, again.replayed], [done.value, "order", true]);
});

onBoth("an abort is final in each step", async (client) => {
  const abort = (txn: Transaction) => txn.abort();
  const aborts: Record<string, (token: string, id: string) => Promise<unknown>> = {
    reserve: (_, id) => first(client, abort, id),
    charge: (token) => next(client, token, "charge", abort),
    confirm: (token) => client.finish(token, abort, { name: "confirm" }),
  };
  for (const [step, aborting] of Object.entries(aborts)) {
    const token = await first(client, charge, step);
    await assert.rejects(aborting(token, step), { name: "AbortedError", reason: "client", retryable: false });
    await assert.rejects(client.finish(token, nothing, { deadlineMs: Infinity }), { name: "AbortedError", step });
  }
  assert.equal(await client.get("charged"), undefined);
});

onBoth("a step of an earlier attempt ends the retry by an abort, and not by an error", async (client) => {
  for (const aborts of [true, false]) {
    const id = `order-${aborts}`;
    let retry = "";
    const straggle = async (txn: Transaction) => {
      await assert.rejects(first(client, (other) => other.abort(), id));
      retry = await first(client, charge, id);
      await (aborts ? txn.abort() : decline());
    };
    await assert.rejects(next(client, await first(client, nothing, id), "straggle", straggle));
    const finished = client.finish(retry, nothing);
    await (aborts ? assert.rejects(finished, { name: "AbortedError" }) : finished);
  }
  assert.equal(String(await client.get("charged")), "30");
});

onBoth("finish does not abort because of an outdated value", async (client) => {
  const { value } = await client.finish(await first(client), async (txn) => {
    if (await txn.get("stock")) return "sold";
    await client.put("stock", "1");
    return txn.abort();
  });
  assert.equal(value, "sold");
});

onBoth("a missing or changed token is refused before the function runs", async (client) => {
  const token = await first(client);
  const changed = token.slice(0, -20) + (token.at(-20) === "A" ? "B" : "A") + token.slice(-19);
  const session = (await client.put("a", "1")).token;
  for (const wrong of [undefined, null, "", [], "text", session, changed, [token, undefined]] as string[]) {
    await assert.rejects(next(client, wrong, "charge", decline), { name: "InvalidToken" }, String(wrong));
    await assert.rejects(client.finish(wrong, decline), { name: "InvalidToken" });
  }
  await assert.rejects(next(client, token, "", decline), { reason: "name" });
  for (const options of [undefined, { id: "order" }, { tokens: token }])
    await assert.rejects(client.step(decline, options as never), { reason: "name" });
});

onBoth("a join refuses overlapping branches, and two runs of one step", async (client) => {
  const join = async (id: string, names: string[], work: Work<unknown>) => {
    const token = await first(client, nothing, id);
    return client.finish(await Promise.all(names.map((name) => next(client, token, name, work))), nothing);
  };
  const overlap = { name: "ParallelWrites", key: "n", retryable: false, message: /left.*right|right.*left/ };
  await assert.rejects(
    join("a", ["left", "right"], (txn) => txn.increment("n")),
    overlap,
  );
  await assert.rejects(join("b", ["pay", "pay"], charge), { name: "DuplicateStep", retryable: false, message: /pay/ });
  await assert.rejects(client.finish([await first(client), await first(client)], nothing), { name: "DuplicateStep" });
  await join("c", ["left", "right"], charge);
  assert.equal(String(await client.get("charged")), "60");
});

test("only steps get the further classes", () => {
  const cases = [
    ["INVALID", "token_expired", "TokenExpired", InvalidRequestError],
    ["CONFLICT", "parallel_writes", "ParallelWrites", ConflictError],
  ] as const;
  for (const [code, reason, name, released] of cases) {
    const named = errorIn({ error: { code, reason } }, "id", { isNamed: true })!;
    assert.deepEqual([named.name, named instanceof released, named.retryable], [name, true, false]);
    assert.equal(errorIn({ error: { code, reason } })!.constructor, released);
  }
});

onBoth("finish repeats its function only for a conflict of that function", async (client) => {
  await client.put("n", "1");
  let runs = 0;
  await client.finish(await first(client, charge), async (txn) => {
    await doubling("n")(txn);
    if ((runs += 1) === 1) await client.put("n", "5");
  });
  assert.deepEqual([runs, ...(await client.getMany(["n", "charged"])).map(String)], [2, "10", "30"]);
  const outdated = await first(client, doubling("n"), "other");
  const finishing = client.finish(outdated, () => client.put("n", String((runs += 1))));
  await assert.rejects(finishing, { name: "ConflictError", key: "n", step: "reserve", retryable: true });
  assert.equal(runs, 3);
});

onBoth("finish commits only under its lock", async (client) => {
  const token = await first(client, charge);
  const lock = await client.lock("till");
  await assert.rejects(
    client.finish(token, () => lock.release(), { lock }),
    { name: "LockLostError" },
  );
  assert.equal(await client.get("charged"), undefined);
  await client.finish(token, nothing, { lock: await client.lock("till"), keys: ["charged"] });
  assert.equal(String(await client.get("charged")), "30");
});

onBoth("concurrent additions run once each, and keep their bounds", async (client) => {
  await client.put("stock", "5");
  let runs = 0;
  const sell = async (txn: Transaction) => {
    runs += 1;
    await txn.add("stock", -1n, { atLeast: 0, ttlMs: 600_000 });
    await txn.get("price");
  };
  const orders = Array.from({ length: 8 }, () =>
    client.run(sell).then(
      () => "sold",
      ({ name, key }) => `${name} ${key}`,
    ),
  );
  assert.deepEqual((await Promise.all(orders)).sort(), [
    ...Array(3).fill("OutOfRange stock"),
    ...Array(5).fill("sold"),
  ]);
  assert.deepEqual([runs, String(await client.get("stock"))], [8, "0"]);
  assert.ok((await client.run((txn) => txn.expiresAt("stock"))).value);
  await assert.rejects(
    client.run((txn) => txn.add("stock", 1, { atMost: 0.5 })),
    { reason: "atMost" },
  );
});

onBoth("additions travel with the commit", async (client, sidecar) => {
  await client.put("charged", "0");
  const before = await sidecar.trips();
  await client.run((txn) => Promise.all([charge(txn), charge(txn)]));
  assert.deepEqual([(await sidecar.trips()) - before, String(await client.get("charged"))], [1, "60"]);
});

onBoth("a token of the greatest size goes on", async (client) => {
  const large = randomBytes(3_100_000);
  const options = { id: "large", name: "load", tokenCharsMax: 4 << 20 };
  const { token } = await client.step((txn) => txn.put("large", large), options);
  assert.ok(token.length > 4_100_000);
  await client.finish(token, nothing);
  assert.ok(large.equals((await client.get("large"))!));
});

onBoth("finish inside of a step is refused, and commits nothing", async (client) => {
  const reserved = await first(client, charge);
  const early = next(client, reserved, "charge", () => client.finish(reserved, nothing));
  await assert.rejects(early, { code: "INVALID", message: /without the step "charge"/ });
  assert.equal(await client.get("charged"), undefined);
});

onBoth("finish commits the retry of a step whose first run still hangs, with a warning", async (client) => {
  const reserved = await first(client);
  const hang = Promise.withResolvers<void>();
  const slow = Promise.allSettled([next(client, reserved, "charge", () => hang.promise)]);
  const warned = once(process, "warning");
  await client.finish(await next(client, reserved, "charge", charge), nothing);
  hang.resolve();
  await slow;
  assert.match((await warned)[0].message, /without a run of the step "charge"/);
  assert.equal(String(await client.get("charged")), "30");
});

onBoth("an undefined amount is refused", async (client) => {
  const order: { amount?: number } = {};
  const added = client.run((txn) => txn.add("revenue", order.amount));
  await assert.rejects(added, { reason: "amount" });
});

const SIDE_COMMITS: Record<string, (client: Client, key: string) => Promise<unknown>> = {
  put: (client, key) => client.put(key, "30"),
  increment: (client, key) => client.increment(key, 30),
  run: (client, key) => client.run((txn) => txn.put(key, "30")),
};

onBoth("a step sees what its function commits beside it", async (client) => {
  for (const [name, commit] of Object.entries(SIDE_COMMITS)) {
    const tokens = await first(client, nothing, name);
    const read = async (txn: Transaction) => {
      await commit(client, `${name}/get`);
      await commit(client, `${name}/scan`);
      const seen = [String(await txn.get(`${name}/get`))];
      for await (const [, value] of txn.scan(`${name}/scan`)) seen.push(String(value));
      return seen;
    };
    assert.deepEqual((await client.step(read, { tokens, name })).value, ["30", "30"], name);
  }
});

onBoth("a step sees a commit that has left its context, after branches have disagreed", async (client) => {
  const reserved = await first(client);
  const branches: string[] = [];
  for (const name of ["left", "right"]) {
    await client.put("rate", name);
    branches.push(await next(client, reserved, name, (txn) => txn.get("rate")));
  }
  await assert.rejects(client.finish(branches, nothing), { code: "ABORTED" });
  let begin = (): void => {};
  const queued = new Promise<void>((resolve) => (begin = resolve)).then(() => client.put("upload", "30"));
  await next(client, await first(client), "left", async (txn) => {
    begin();
    await queued;
    assert.equal(String(await txn.get("upload")), "30");
  });
});
