/** `start`: a sidecar as a child of the process. */

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { inspect } from "node:util";
import { type Client, InvalidRequestError, UnavailableError, start } from "../src/index.ts";
import { PROGRAM, all, until } from "./sidecar.ts";

/** An embedded store, and a program that notes the process id of each child. */
class Site {
  readonly directory = mkdtempSync("/tmp/aft-ts-");
  readonly store = `${this.directory}/store`;
  readonly program = `${this.directory}/aft`;
  readonly #clients: Client[] = [];

  constructor(context: TestContext) {
    writeFileSync(this.program, `#!/bin/sh\necho $$ >>"$0.ids"\nexec "${PROGRAM}" "$@"\n`, { mode: 0o755 });
    context.after(async () => {
      for (const client of this.#clients) await client.close();
      rmSync(this.directory, { recursive: true });
    });
  }

  async start(): Promise<Client> {
    this.#clients.unshift(await start(this.store, { program: this.program }));
    return this.#clients[0]!;
  }

  children(): number[] {
    return readFileSync(`${this.program}.ids`, "utf8").trim().split("\n").map(Number);
  }

  /** The arguments of a process that starts a client, and then runs `body`. */
  script(body: string): string[] {
    const started = `require("${import.meta.dirname}/../src/index.ts").start("${this.store}", { program: "${this.program}" })`;
    return ["-e", `${started}.then(async (client) => { ${body} })`];
  }
}

/** The sockets of a process stay open until its last thread has ended. */
function hasEnded(id: number): boolean {
  try {
    return /^State:\tZ.*^Threads:\t1$/ms.test(readFileSync(`/proc/${id}/status`, "utf8"));
  } catch {
    return true;
  }
}

test("a started client has transactions, messages, locks and watches, and close ends its child", async (context) => {
  const site = new Site(context);
  const client = await site.start();
  const states = client.watch(["a"]);
  await states.next();
  const lock = await client.lock("leader");
  await client.run((transaction) => Promise.all([transaction.put("a", "1"), transaction.emit("t", "m")]), { lock });
  assert.equal(String((await states.next()).value?.get("a")), "1");
  assert.equal((await all(client.consumer("t", "g").messages({ waitMs: 0 }))).length, 1);
  await client.close();
  assert.deepEqual(site.children().map(hasEnded), [true]);
});

test("a child that dies is started again, once for all calls", async (context) => {
  const site = new Site(context);
  const client = await site.start();
  await client.increment("n");
  process.kill(site.children()[0]!, "SIGKILL");
  await until(() => hasEnded(site.children()[0]!));
  await Promise.all(Array.from({ length: 5 }, () => client.increment("n")));
  assert.deepEqual([String(await client.get("n")), site.children().length], ["6", 2]);
  await client.close();
  writeFileSync(site.program, "#!/bin/sh\necho the disk is gone\nexit 64\n");
  await assert.rejects(client.get("n", { deadlineMs: 0 }), { code: "SIDECAR_UNAVAILABLE", message: /disk is gone/ });
});

test("a child that is started again makes no empty store", async (context) => {
  const site = new Site(context);
  const client = await site.start();
  await client.increment("n");
  process.kill(site.children()[0]!, "SIGKILL");
  await until(() => hasEnded(site.children()[0]!));
  renameSync(site.store, `${site.store}.moved`);
  const call = () => client.get("n", { deadlineMs: 0 });
  // The only attempt of this call may be the one that learns of the connection's end.
  await assert.rejects(call, { code: "SIDECAR_UNAVAILABLE" });
  await assert.rejects(call, { code: "SIDECAR_UNAVAILABLE", message: /holds no store/ });
});

test("the child keeps no process alive, and ends with its parent, also after a kill", async (context) => {
  const site = new Site(context);
  const count = "console.log(String((await client.increment('n')).value));";
  assert.equal(execFileSync(process.execPath, site.script(count), { encoding: "utf8", timeout: 60_000 }), "1\n");
  const killed = spawnSync(process.execPath, site.script(`${count} process.kill(process.pid, "SIGKILL")`));
  assert.deepEqual([killed.signal, String(killed.stdout)], ["SIGKILL", "2\n"]);
  await until(() => site.children().every(hasEnded));
});

test("a second client of an embedded store joins its sidecar, and outlasts the first", async (context) => {
  const site = new Site(context);
  const [first, second] = await Promise.all([site.start(), site.start()]);
  await first.increment("n");
  assert.equal((await second.increment("n")).value, 2);
  await first.close();
  assert.equal((await second.increment("n")).value, 3);
  await second.close();
  assert.equal((await first.increment("n")).value, 4);
});

test("a start that fails names its cause, and no password", async (context) => {
  const url = "mysql://me:hush@127.0.0.1/shop";
  const { store, program } = new Site(context);
  const failures = [
    [() => start(url, { program }), InvalidRequestError, /postgres/],
    [() => start(`${url}\n`, { program }), InvalidRequestError, /line feed/],
    [() => start(undefined as never, { program }), InvalidRequestError, /URL/],
    [() => start(store, { program, flags: ["--no-such-flag"] }), InvalidRequestError, /no-such-flag/],
    [() => start(store, { program, timeout: 1 } as never), InvalidRequestError, /no option timeout/],
    [() => start(url, { program: `${program}-missing` }), UnavailableError, /install/i],
  ] as const;
  for (const [call, kind, cause] of failures) {
    const error = await call().catch((error: unknown) => error);
    assert.ok(error instanceof kind && cause.test(error.message), inspect(error));
    assert.doesNotMatch(inspect(error), /hush/);
  }
});

test("a function gives the address for each start, and the client follows a store that was replaced", async (context) => {
  const site = new Site(context);
  let asked = 0;
  const client = await start(async () => (asked++, site.store), { program: site.program });
  await client.increment("n");
  execFileSync(PROGRAM, ["backup", "--store", site.store, `${site.store}-backup`]);
  await client.increment("n");
  renameSync(site.store, `${site.store}-old`);
  renameSync(`${site.store}-backup`, site.store);
  const other = await site.start();
  assert.equal((await other.increment("n", 10)).value, 11);
  await until(async () => String(await client.get("n")) === "11");
  assert.ok(asked > 1);
  await client.close();
});

test("the address of another store becomes no directory", async (context) => {
  const { program } = new Site(context);
  for (const address of ["Server=db;Database=shop", "localhost", "sqlite:shop"]) {
    await assert.rejects(start(address, { program }), InvalidRequestError);
  }
});
