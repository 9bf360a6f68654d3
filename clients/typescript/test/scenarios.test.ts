/** Runs the scenarios that all clients share. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import type { Client, RunOptions, Transaction } from "../src/index.ts";
import { ROOT, onBoth } from "./sidecar.ts";

type Step = [name: string, key: string, argument: string & number, atLeast?: number];
interface Call extends RunOptions {
  run?: Step[];
  chain?: [name: string, steps: Step[]][][];
  increment?: [key: string, amount: number];
  declare?: [topic: string, group: string];
  receive?: [topic: string, group: string];
  value?: unknown;
  error?: string;
  replayed?: boolean;
  trips?: number;
}

async function take(transaction: Transaction, steps: Step[]): Promise<unknown[]> {
  const found = [];
  for (const [name, key, argument, atLeast] of steps) {
    if (name === "get") found.push((await transaction.get(key))?.toString() ?? null);
    else if (name === "increment") found.push(await transaction.increment(key, argument));
    else if (name === "add") await transaction.add(key, argument, { atLeast });
    else if (name === "put") await transaction.put(key, argument);
    else if (name === "delete") await transaction.delete(key);
    else if (name === "emit") await transaction.emit(key, argument);
    else if (name === "fail") throw Object.assign(new Error(), { code: "OF_THE_FUNCTION" });
    else {
      const keys = [];
      for await (const [listed] of transaction.scan(key)) keys.push(listed);
      found.push(keys);
    }
  }
  return found;
}

async function tokensOf(client: Client, { id, chain = [] }: Call): Promise<string[]> {
  let tokens: string[] = [];
  for (const stage of chain) {
    const from = tokens.length > 0 ? { tokens } : { id };
    const branches = stage.map(([name, steps]) => client.step((txn) => take(txn, steps), { ...from, name }));
    tokens = (await Promise.all(branches)).map(({ token }) => token);
  }
  return tokens;
}

async function perform(client: Client, call: Call): Promise<{ value: unknown; replayed?: boolean }> {
  const { id, scope, fingerprint, isolation, keys } = call;
  const options = { id, scope, fingerprint, isolation, keys };
  if (call.increment) return client.increment(...call.increment, options);
  if (call.chain) return client.finish(await tokensOf(client, call), (txn) => take(txn, call.run!));
  if (call.declare) return { value: (await client.consumer(...call.declare).declare()) ?? null };
  if (call.receive) {
    const consumer = client.consumer(...call.receive);
    const messages = await consumer.receive();
    await consumer.acknowledge(messages);
    return { value: messages.map(({ payload }) => payload.toString()) };
  }
  return client.run(
    (transaction) => (call.replayed ? assert.fail("the function ran") : take(transaction, call.run!)),
    options,
  );
}

const { scenarios } = JSON.parse(readFileSync(`${ROOT}/tests/scenarios.json`, "utf8"));
for (const [name, calls] of Object.entries<Call[]>(scenarios)) {
  onBoth(name, async (client, sidecar) => {
    // The greeting is no trip of a call.
    await client.get("greeting");
    for (const call of calls) {
      const before = await sidecar.trips();
      if (call.error) await assert.rejects(perform(client, call), { code: call.error });
      else {
        const { value, replayed = false } = await perform(client, call);
        assert.deepEqual([value, replayed], [call.value, call.replayed ?? false], JSON.stringify(call));
      }
      if (call.trips) assert.equal((await sidecar.trips()) - before, call.trips, JSON.stringify(call));
    }
  });
}
