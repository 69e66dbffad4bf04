// Runs the Node helper of docs/caching.md, which the caller saves as helper.mjs. The arguments are nodes.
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

// The value in hand is returned: beside a key of old code, if it is too large, and if the source fails.
await cache.set("old", "x");
assert.equal(await cached(cache, "old", () => 1, options), 1);
assert.equal((await cached(cache, "large", () => "x".repeat(17_000_000), options)).length, 17_000_000);
assert.equal(await cache.exists("large"), 0);
assert.equal(await cached(cache, "stale", () => 2, { ttlMs: 1, staleMs: 600_000 }), 2);
await sleep(100);
assert.equal(await cached(cache, "stale", () => Promise.reject(new RangeError()), options), 2);
await Promise.all(caches.map((own) => own.close()));
console.log("all passed");
