/** Makes the calls of the differential test, one for each line. `tests/e2e/differential/programs.py` describes them. */

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { AftError, Client, type RunOptions, type Transaction } from "../src/index.js";

type Step = [name: string, ...given: any[]];
interface Call {
  kind: string;
  given: any[];
  options: RunOptions;
}

const client = new Client(process.argv[2]);
const OF_THE_FUNCTION = new Error();
const bytes = (value: string | number) => (typeof value === "number" ? Buffer.alloc(value, "x") : value);
const shown = (value?: Buffer) => (value && value.length > 2000 ? value.length : (value?.toString() ?? null));

async function keysOf(scan: ReturnType<Transaction["scan"]>): Promise<string[]> {
  const keys = [];
  for await (const [key] of scan) keys.push(key);
  return keys;
}

async function take(
  transaction: Transaction,
  [name, first, second, third]: Step,
  isFirstRun: boolean,
): Promise<unknown> {
  if (name === "get") return (await transaction.getMany(first)).map(shown);
  if (name === "scan") return keysOf(transaction.scan(first));
  if (name === "increment") return String(await transaction.increment(first, BigInt(second)));
  if (name === "put") await transaction.put(first, bytes(second), { ttlMs: third });
  else if (name === "delete") await transaction.delete(first);
  else if (name === "emit") await transaction.emit(first, second);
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

async function perform({ kind, given: [first, second], options }: Call): Promise<unknown> {
  if (kind === "run") return run(first, options);
  if (kind === "copies") return Promise.all(Array.from({ length: first }, () => answer(second)));
  if (kind === "get") return (await client.getMany(first, options)).map(shown);
  if (kind === "scan") return keysOf(client.scan(first, options));
  if (kind === "increment") return String((await client.increment(first, BigInt(second), options)).value);
  if (kind === "put") return client.put(first, bytes(second)).then(() => null);
  const consumer = client.consumer(first, second);
  if (kind === "declare") return consumer.declare().then(() => null);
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
