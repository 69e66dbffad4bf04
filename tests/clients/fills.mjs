// Runs the Node helper of docs/cache-aside.md, which the caller saves as helper.mjs. The arguments are nodes.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "redis";
import { cached, invalidate } from "./helper.mjs";

const connect = (node, place) => createClient({ url: `redis://${node}`, RESP: 2 + (place % 2) }).connect();
const caches = await Promise.all(process.argv.slice(2).map(connect));
const [cache] = caches;
const options = { ttlMs: 600_000, tags: ["prices"] };
let queries = 0;
const slow = () => sleep(300, { price: ++queries });

const pages = await Promise.all(Array.from({ length: 30 }, (_, place) => cached(caches[place % 3], "page", slow, options)));
assert.deepEqual(pages, Array(30).fill({ price: 1 }));

await invalidate(cache, "prices");
assert.equal(await cached(cache, "page", () => invalidate(caches[1], "prices").then(() => "old"), options), "old");
assert.equal(await cached(cache, "page", () => null, { ttlMs: 1, staleMs: 600_000 }), null);
await sleep(100);
assert.deepEqual(await cached(cache, "page", async () => [await cached(caches[2], "page", slow, options)], options), [null]);
assert.deepEqual(await cached(cache, "page", slow, options), [null]);

await assert.rejects(cached(cache, "failed", () => Promise.reject(new RangeError()), options), RangeError);
assert.equal(await cache.exists("failed"), 0);
await Promise.all(caches.map((own) => own.close()));
console.log("all passed");
