/** Real sidecars for tests: the program that `AFT_BIN` names. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createInterface } from "node:readline";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../src/index.ts";

export const ROOT = process.env.AFT_SOURCE ?? `${import.meta.dirname}/../../..`;
export const PROGRAM = process.env.AFT_BIN ?? `${ROOT}/target/debug/aft`;

export async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

export async function until(condition: () => unknown): Promise<void> {
  const end = performance.now() + 60_000;
  while (!(await condition())) {
    if (performance.now() > end) throw new Error(`this has not come true: ${condition}`);
    await sleep(10);
  }
}

export class Sidecar {
  readonly directory = mkdtempSync("/tmp/aft-ts-");
  #process?: ChildProcess;
  #ready = "";
  private readonly options: string[];

  /** The sidecar ends with the test. */
  constructor(context: TestContext, options: string[] = []) {
    this.options = options;
    context.after(async () => {
      await this.kill();
      rmSync(this.directory, { recursive: true });
    });
  }

  async start(): Promise<this> {
    const store = this.options.includes("--storage=embedded")
      ? `--data-dir=${this.directory}/data`
      : "--storage=memory";
    // A restart keeps the port.
    const http = this.#ready ? new URL(this.url("http")).host : "127.0.0.1:0";
    const given = [
      "sidecar",
      `--ipc-dir=${this.directory}`,
      store,
      "--admin=127.0.0.1:0",
      `--http=${http}`,
      ...this.options,
    ];
    this.#process = spawn(PROGRAM, given, {
      stdio: ["ignore", "pipe", "ignore"],
    });
    for await (this.#ready of createInterface(this.#process.stdout!)) return this;
    throw new Error(`the sidecar does not start with ${given.join(" ")}`);
  }

  async kill(): Promise<void> {
    if (this.#process?.kill("SIGKILL")) await once(this.#process, "exit");
  }

  url(port: "http" | "admin"): string {
    return `http://${new RegExp(` ${port}=(\\S+)`).exec(this.#ready)![1]}`;
  }

  /** The number of requests so far. */
  async trips(): Promise<number> {
    const metrics = await (await fetch(`${this.url("admin")}/metrics`)).text();
    return [...metrics.matchAll(/^aft_transact_requests_total\S* (\d+)/gm)].reduce(
      (sum, [, count]) => sum + Number(count),
      0,
    );
  }
}

/** Runs a test on the socket and over `fetch`. */
export function onBoth(
  name: string,
  body: (client: Client, sidecar: Sidecar) => Promise<void>,
  options?: string[],
): void {
  for (const way of ["socket", "fetch"]) {
    test(`${name} (${way})`, async (context) => {
      const sidecar = await new Sidecar(context, options).start();
      const client = new Client(way === "socket" ? sidecar.directory : sidecar.url("http"));
      // The loops of a failed test would keep the process alive.
      await body(client, sidecar).finally(() => client.close());
    });
  }
}
