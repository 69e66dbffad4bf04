// ioredis in cluster and Sentinel mode: PORT SENTINEL_PORT... The first Sentinel's node dies before the input ends.
import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import Redis from "ioredis";

const [node, ...sentinels] = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const cluster = new Redis.Cluster([node], { redisOptions: { password: "secret" } });
assert.deepEqual(await Promise.all([cluster.set("js:a", 1), cluster.incr("js:b"), cluster.get("js:a")]), ["OK", 1, "1"]);
assert.deepEqual(await cluster.multi().incr("{js}a").incr("{js}b").exec(), [[null, 1], [null, 1]]);
cluster.disconnect();

const primary = new Redis({ sentinels, name: "any-name", password: "secret", sentinelPassword: "secret" });
assert.equal(await primary.incr("js:count"), 1);
console.log("ready");
await text(process.stdin);
assert.equal(await primary.incr("js:count"), 2);
primary.disconnect();
