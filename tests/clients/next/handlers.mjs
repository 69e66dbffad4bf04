// The cache handlers of Next.js, against one node: HOST PORT. That of neshca needs version 4 of node-redis.

import assert from "node:assert";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import * as redis4 from "redis";
import neshca from "@neshca/cache-handler/redis-strings";
import fortedigital from "@fortedigital/nextjs-cache-handler/redis-strings";

// That of the other clients, one directory above.
const redisLatest = createRequire(new URL("..", import.meta.url))("redis");
const [host, port] = [process.argv[2], Number(process.argv[3])];
let done = 0;

const page = (tags) => ({
  lifespan: { expireAt: Math.floor(Date.now() / 1000) + 100 },
  lastModified: Date.now(),
  tags,
  value: { kind: "FETCH", data: {} },
});

for (const [name, createHandler, redis] of [["neshca", neshca, redis4], ["fortedigital", fortedigital, redisLatest]]) {
  const client = redis.createClient({ url: `redis://${host}:${port}` });
  await client.connect();
  // Small pages, so that HSCAN needs several. A timeout corrupts the queue of node-redis 4 even after the reply.
  const handler = createHandler({ client, keyPrefix: `next:${name}:`, revalidateTagQuerySize: 10, timeoutMs: 120_000 });
  for (let i = 0; i < 100; i++) {
    await handler.set(`/page/${i}`, page(["all", `shelf-${i % 10}`]));
  }
  assert.equal((await handler.get("/page/3", { implicitTags: [] })).value.kind, "FETCH");
  await handler.revalidateTag("shelf-3");
  for (let i = 0; i < 100; i++) {
    const found = await handler.get(`/page/${i}`, { implicitTags: [] });
    assert.equal(found === null, i % 10 === 3, `page ${i}`);
  }
  await handler.revalidateTag("all");
  assert.equal(await handler.get("/page/4", { implicitTags: [] }), null);
  await handler.set("/late", page(["_N_T_/late"]));
  await sleep(5);
  await handler.revalidateTag("_N_T_/late");
  assert.equal(await handler.get("/late", { implicitTags: ["_N_T_/late"] }), null);
  await client.disconnect();
  done += 1;
  console.log(`  cache handler of Next.js: ${name}`);
}

console.log(`${done} of Next.js`);
process.exit(0);
