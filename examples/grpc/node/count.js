// Counts an event once, however often this program runs for it.
//
//   node count.js TARGET EVENT
//
// TARGET is HOST:PORT of a sidecar, or the list of a load balancer: ipv4:ADDR:PORT,ADDR:PORT.

import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import protoLoader from "@grpc/proto-loader";

const TRIES_MAX = 20;
const DEADLINE_MS = 15_000;
const PROTO = process.env.AFT_PROTO ?? fileURLToPath(new URL("../../../proto/aft/v1/aft.proto", import.meta.url));

const [target, event] = process.argv.slice(2);
const { Aft } = grpc.loadPackageDefinition(protoLoader.loadSync(PROTO)).aft.v1;
const client = new Aft(target, grpc.credentials.createInsecure());
const call = (method, request) =>
  promisify(client[method]).call(client, request, { deadline: Date.now() + DEADLINE_MS });

// One attempt at the transaction. Returns the new count.
async function count() {
  const { attempt } = await call("start", { id: event });
  const { entries } = await call("get", { attempt, keys: ["visits"] });
  const visits = Number(entries[0].value ?? 0) + 1;
  await call("put", { attempt, changes: [{ key: "visits", value: Buffer.from(String(visits)) }] });
  await call("commit", { attempt });
  return visits;
}

// The id makes each retry safe: if an earlier attempt has taken effect, the start says so.
async function countOnce() {
  const { ABORTED, ALREADY_EXISTS, DEADLINE_EXCEEDED, FAILED_PRECONDITION, UNAVAILABLE } = grpc.status;
  for (let tries = 1; ; tries++) {
    try {
      return `visits: ${await count()}`;
    } catch (error) {
      if (error.code === ALREADY_EXISTS) return "counted before";
      // With a list of nodes, FAILED_PRECONDITION means that the channel has moved to another node.
      const mayPass = [ABORTED, UNAVAILABLE, DEADLINE_EXCEEDED, FAILED_PRECONDITION].includes(error.code);
      if (!mayPass || tries === TRIES_MAX) throw error;
      await sleep(Math.random() * 100 * tries);
    }
  }
}

console.log(await countOnce());
client.close();
