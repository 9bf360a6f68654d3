/** Lost replies, restarts, missing sidecars, and the forms of addresses. */

import assert from "node:assert/strict";
import fs, { existsSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { homedir } from "node:os";
import { relative } from "node:path";
import { test } from "node:test";
import { AccessError, Client, OutcomeUnknownError, type Transaction } from "../src/index.ts";
import { TransactRequest } from "../src/messages.ts";
import { decode } from "../src/protobuf.ts";
import { Sidecar } from "./sidecar.ts";

/** A `fetch` that loses the replies to the requests with the chosen numbers. The greeting has the number 0. */
function losing(isLost: (number: number) => boolean): typeof fetch {
  let number = 0;
  return async (...request) => {
    const response = await fetch(...request);
    if (isLost(number++)) throw new TypeError("fetch failed");
    return response;
  };
}

test("work takes effect once, whichever reply is lost", async (context) => {
  const address = (await new Sidecar(context).start()).url("http");
  const count = (transaction: Transaction) => transaction.increment("n");
  let expected = 0;
  for (const lost of [0, 1, 2, 3]) {
    const client = () => new Client({ address, fetch: losing((number) => number === lost) });
    assert.equal((await client().increment("n")).value, ++expected);
    assert.equal((await client().run(count)).value, ++expected);
    assert.equal((await client().run(count, { id: `lost ${lost}` })).value, ++expected);
    assert.equal((await client().run((transaction) => transaction.emit("t", "m"))).replayed, false);
  }
  assert.equal((await new Client(address).consumer("t", "g").receive()).length, 4);
});

test("work goes on when its generated id is aborted", async (context) => {
  const address = (await new Sidecar(context).start()).url("http");
  let abortsNext = false;
  const aborting: typeof fetch = async (url, init) => {
    const body = JSON.stringify({ once: { id: decode(TransactRequest, init!.body as Buffer).once?.id }, outcome: {} });
    const headers = { "content-type": "application/json" };
    if (abortsNext) assert.match(await (await fetch(url, { method: "POST", headers, body })).text(), /"aborted"/);
    abortsNext = false;
    return fetch(url, init);
  };
  const client = new Client({ address, fetch: aborting });
  await client.get("n");
  abortsNext = true;
  assert.equal((await client.increment("n")).value, 1);
  abortsNext = true;
  await client.run((transaction) => transaction.put("a", "1"));
  assert.equal(String(await client.get("a")), "1");
});

test("a commit without a reply has an unknown outcome, also after a signal", async (context) => {
  const [address, stop] = [(await new Sidecar(context).start()).url("http"), new AbortController()];
  const deaf = new Client({ address, fetch: losing((number) => number > 0) });
  await assert.rejects(deaf.increment("n", 1, { id: "one", deadlineMs: 50 }), OutcomeUnknownError);
  const stopped = new Client({ address, fetch: losing((number) => number > 0 && (stop.abort(), true)) });
  await assert.rejects(stopped.increment("n", 1, { id: "two", signal: stop.signal }), {
    code: "OUTCOME_UNKNOWN",
    id: "two",
  });
  assert.equal((await new Client(address).increment("n", 1, { id: "two" })).replayed, true);
});

test("a greeting without a reply leaves no doubt about the commit", async (context) => {
  const address = (await new Sidecar(context).start()).url("http");
  const deaf = new Client({ address, fetch: losing(() => true) });
  await assert.rejects(deaf.increment("n", 1, { deadlineMs: 50 }), { name: "UnavailableError", reason: "not_sent" });
  assert.equal(await new Client(address).get("n"), undefined);
});

test("a run outlasts a restart of the sidecar", async (context) => {
  const sidecar = await new Sidecar(context, ["--storage=embedded"]).start();
  const client = new Client(sidecar.directory);
  let restart: Promise<unknown> | undefined;
  const count = async (transaction: Transaction) => {
    const sum = await transaction.increment("n");
    if (!restart) await sidecar.kill();
    restart ??= sidecar.start();
    return sum;
  };
  assert.equal((await client.run(count, { deadlineMs: 120_000 })).value, 1);
  await restart;
  assert.equal(String(await client.get("n")), "1");
});

test("a sidecar that has never run is named at once", async (context) => {
  const sidecar = new Sidecar(context);
  const missing = { code: "SIDECAR_UNAVAILABLE", retryable: false };
  await assert.rejects(new Client(sidecar.directory).put("a", "1", { deadlineMs: Infinity }), {
    ...missing,
    message: /aft dev/,
  });
  await (await sidecar.start()).kill();
  await assert.rejects(new Client(sidecar.url("http")).put("a", "1", { deadlineMs: Infinity }), missing);
});

test("all forms of an address reach the sidecar, and others are refused", async (context) => {
  const sidecar = await new Sidecar(context).start();
  const { host, port } = new URL(sidecar.url("http"));
  const { directory } = sidecar;
  const atHome = `~/${relative(homedir(), directory)}`;
  const forms = [directory, atHome, `unix://${directory}`, `HTTP://${host}/`, `${host}\r`, `:${port}`];
  for (const [at, address] of forms.entries()) assert.equal((await new Client(address).increment("n")).value, at + 1);
  assert.throws(() => new Client(`grpc://${host}`), /no gRPC/);
  assert.throws(
    () => new Client(`http://me:hush@${host}`),
    ({ message }: Error) => !message.includes("hush"),
  );
  assert.throws(() => new Client(`${sidecar.directory}\r`), /carriage return/);
});

test("a client over the network shows its token", async (context) => {
  const place = `${new Sidecar(context).directory}/secrets`;
  mkdirSync(place);
  writeFileSync(`${place}/tokens`, "[[token]]\nname = 'a'\ntoken = '0123456789abcdef'", { mode: 0o600 });
  const address = (await new Sidecar(context, [`--tokens=${place}/tokens`]).start()).url("http");
  await new Client({ address, token: "0123456789abcdef\r\n" }).put("a", "1");
  await assert.rejects(new Client({ address, token: "another token" }).put("a", "1"), AccessError);
});

test("a client without an address finds aft dev, also if it was made earlier", async (context) => {
  const { directory } = await new Sidecar(context).start();
  const [exists, environment] = [existsSync, process.env];
  context.mock.method(fs, "existsSync", (path: string) => path !== "/requests" && exists(path));
  syncBuiltinESMExports();
  context.after(() => (process.env = environment));
  process.env = { TMPDIR: directory };
  const client = new Client();
  mkdirSync(`${directory}/aft-dev-${process.geteuid!()}`);
  symlinkSync(`${directory}/call`, `${directory}/aft-dev-${process.geteuid!()}/call`);
  await new Client(directory).put("a", "1");
  assert.equal(String(await client.get("a")), "1");
});
