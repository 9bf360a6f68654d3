/** Makes the calls of the differential test, one for each line. `tests/e2e/helpers/differential/programs.py` describes them. */

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { AftError, Client, type Consumer, type Lock, type RunOptions, type Transaction } from "../src/index.ts";

type Step = [name: string, ...given: any[]];
type Options = Omit<RunOptions, "lock"> & { lock?: number };
interface Call {
  kind: string;
  given: any[];
  options: Options;
}

const client = new Client(process.argv[2]);
const HOUR_MS = 3_600_000;
const holders: Lock[] = [];
const OF_THE_FUNCTION = new Error();
const bytes = (value: string | number) => (typeof value === "number" ? Buffer.alloc(value, "x") : value);
const shown = (value?: Buffer) => (value && value.length > 2000 ? value.length : (value?.toString() ?? null));

async function keysOf(scan: ReturnType<Transaction["scan"]>): Promise<string[]> {
  const keys = [];
  for await (const [key] of scan) keys.push(key);
  return keys;
}

async function remind(transaction: Transaction, topic: string, cancels: boolean): Promise<void> {
  const id = await transaction.emit(topic, "later", { delayMs: HOUR_MS });
  if (cancels) await transaction.cancel(topic, id);
}

async function take(
  transaction: Transaction,
  [name, first, second, third, fourth]: Step,
  isFirstRun: boolean,
): Promise<unknown> {
  if (name === "get") return (await transaction.getMany(first)).map(shown);
  if (name === "scan") return keysOf(transaction.scan(first, second));
  if (name === "increment") return String(await transaction.increment(first, BigInt(second)));
  if (name === "put") await transaction.put(first, bytes(second), { ttlMs: third });
  else if (name === "add")
    await transaction.add(first, BigInt(second), { atLeast: third ?? undefined, atMost: fourth ?? undefined });
  else if (name === "delete") await transaction.delete(first);
  else if (name === "emit") await transaction.emit(first, second, { key: third });
  else if (name === "remind") await remind(transaction, first, second);
  else if (name === "pause") await sleep(10);
  else if (name === "pad") return "x".repeat(first);
  else if (name === "meanwhile") return isFirstRun ? answer(first).then(() => null) : null;
  else if (name === "together") {
    const found = await Promise.all((first as Step[]).map((step) => take(transaction, step, isFirstRun)));
    return found.filter((one) => one !== null).sort();
  } else throw OF_THE_FUNCTION;
  return null;
}

async function run(steps: Step[], options: RunOptions): Promise<unknown> {
  let runs = 0;
  let called = 0;
  const work = async (transaction: Transaction) => {
    const found = [];
    runs += 1;
    transaction.onCommit(() => (called += 1));
    for (const step of steps) found.push(await take(transaction, step, runs === 1));
    return found;
  };
  const result = await client.run(work, options);
  return { value: result.hasValue ? result.value : "missing", replayed: result.replayed, called };
}

async function chain(functions: Step[][], options: RunOptions): Promise<unknown> {
  let before = { value: [] as unknown[], token: "" };
  const workOf = (steps: Step[]) => async (transaction: Transaction) => {
    const found = [...before.value];
    for (const step of steps) found.push(await take(transaction, step, false));
    return found;
  };
  for (const steps of functions.slice(0, -1)) {
    before = await client.step(workOf(steps), { name: "step", ...(before.token ? { tokens: before.token } : options) });
  }
  const finish = () => client.finish(before.token, workOf(functions.at(-1)!));
  return [await finish(), await finish()].map(({ value, replayed }) => ({ value, replayed }));
}

async function consume(consumer: Consumer, count: number): Promise<unknown> {
  const found = [];
  for await (const message of consumer.messages({ waitMs: 0 })) {
    if (found.push([String(message.payload), message.key ?? null, message.deliveries]) > count) break;
    await client.run((transaction) => transaction.ack(message));
  }
  return found;
}

async function groups(topic: string): Promise<unknown> {
  return (await client.groups({ topic })).map((group) => [group.backlog, group.delayed, group.deadLetters]);
}

async function watch(target: string[] | string, calls: Call[]): Promise<unknown> {
  const states = [];
  for await (const state of typeof target === "string" ? client.watch({ prefix: target }) : client.watch(target)) {
    const call = calls[states.length];
    states.push(Object.fromEntries([...state].map(([key, value]) => [key, shown(value)])));
    if (!call) break;
    await answer(call);
  }
  return states;
}

async function lock(name: string): Promise<boolean> {
  const taken = await client.lock(name, { ttlMs: HOUR_MS, waitMs: 0 });
  const isGreatest = holders.every((earlier) => earlier.name !== name || earlier.token < taken.token);
  holders.push(taken);
  return isGreatest;
}

async function perform({ kind, given: [first, second, third], options: named }: Call): Promise<unknown> {
  const options = { ...named, lock: holders[named.lock ?? -1] };
  if (kind === "groups") return groups(first);
  if (kind === "watch") return watch(first, second);
  if (kind === "lock") return lock(first);
  if (kind === "release") return holders[first]!.release().then(() => null);
  if (kind === "run") return run(first, options);
  if (kind === "chain") return chain(first, options);
  if (kind === "copies") return Promise.all(Array.from({ length: first }, () => answer(second)));
  if (kind === "get") return (await client.getMany(first, options)).map(shown);
  if (kind === "scan") return keysOf(client.scan(first, { ...second, ...options }));
  if (kind === "increment") return String((await client.increment(first, BigInt(second), options)).value);
  if (kind === "put") return client.put(first, bytes(second)).then(() => null);
  const consumer = client.consumer(first, second);
  if (kind === "declare") return consumer.declare(options).then(() => null);
  if (kind === "consume") return consume(consumer, third);
  if (kind === "redrive") return consumer.redrive();
  const messages = await consumer.receive({ limit: 1000 });
  await consumer.acknowledge(messages);
  return messages.map(({ payload }) => payload.toString()).sort();
}

function answer(call: Call): Promise<unknown> {
  return perform(call).catch((error: unknown) => {
    if (error === OF_THE_FUNCTION) return { error: "OF_THE_FUNCTION" };
    return { error: error instanceof AftError ? error.code : String(error) };
  });
}

async function main(): Promise<void> {
  for await (const line of createInterface(process.stdin)) console.log(JSON.stringify(await answer(JSON.parse(line))));
}

void main();
