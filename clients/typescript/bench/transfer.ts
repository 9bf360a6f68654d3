/**
 * Compares a transfer under an id with the same transfer by WATCH and MULTI. Both take turns in one run.
 *
 *     npm run bench -- SIDECAR REDIS [TRANSFERS]
 *
 * Give it a sidecar and a Redis server of its own: it writes the keys below `bench/`.
 */

import { randomUUID } from "node:crypto";
import { Redis } from "ioredis";
import { Client } from "../src/index.ts";

const KEYS = ["bench/alice", "bench/bob"] as const;

async function main([address, redisAddress, count = "20000"]: string[]): Promise<void> {
  if (!address || !redisAddress) throw new Error("usage: npm run bench -- SIDECAR REDIS [TRANSFERS]");
  const [client, redis] = [new Client(address), new Redis(redisAddress)];
  const transfers = {
    aft: (id: string) =>
      client.run(
        async (transaction) => {
          const [from, to] = (await transaction.getMany(KEYS)).map((value) => Number(value ?? 0));
          await transaction.put(KEYS[0], String(from! - 1));
          await transaction.put(KEYS[1], String(to! + 1));
          return from! - 1;
        },
        { id, keys: KEYS },
      ),
    ioredis: async (id: string) => {
      const result = `bench/results/${id}`;
      await redis.watch(...KEYS, result);
      const [from, to, stored] = await redis.mget(...KEYS, result);
      if (stored !== null) throw new Error("a new id has a result");
      const writes = redis
        .multi()
        .set(KEYS[0], Number(from) - 1)
        .set(KEYS[1], Number(to) + 1);
      return writes.set(result, Number(from) - 1, "EX", 3600).exec();
    },
  };
  const times = { aft: [] as number[], ioredis: [] as number[] };
  for (let at = 0; at < Number(count); at++) {
    for (const name of ["aft", "ioredis"] as const) {
      const [id, began] = [randomUUID(), performance.now()];
      await transfers[name](id);
      times[name].push(1000 * (performance.now() - began));
    }
  }
  const [aft, ioredis] = [times.aft, times.ioredis].map((all) => all.sort((a, b) => a - b)[all.length >> 1]!);
  console.log(
    `median: aft ${aft!.toFixed(0)} us, ioredis ${ioredis!.toFixed(0)} us, ratio ${(aft! / ioredis!).toFixed(2)}`,
  );
  redis.disconnect();
}

void main(process.argv.slice(2));
