// sentinels.mjs KIND HOST:PORT...: does what sentinels.py does, with node-redis or ioredis.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";
import { createSentinel } from "redis";

const [kind, ...addresses] = process.argv.slice(2);
const sentinels = addresses.map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) }));
const ignore = () => {};

async function connect() {
  if (kind === "node-redis") {
    const options = { socket: { connectTimeout: 1000 } };
    const client = createSentinel({ name: "mymaster", sentinelRootNodes: sentinels, nodeClientOptions: options, sentinelClientOptions: options });
    await client.on("error", ignore).connect();
    return (...words) => client.sendCommand(false, words);
  }
  const failoverDetector = kind === "ioredis-detector";
  const client = new Redis({ name: "mymaster", sentinels, failoverDetector, connectTimeout: 1000, sentinelCommandTimeout: 1000 });
  client.on("error", ignore);
  return (...words) => client.call(...words);
}

const call = await connect();
let [last, longest, used] = [performance.now(), 0, []];

async function count() {
  const node = String(await call("CLIENT", "INFO")).match(/laddr=(\S+)/)[1];
  await call("INCR", kind);
  [last, longest] = [performance.now(), Math.max(longest, performance.now() - last)];
  if (used.at(-1) !== node) used.push(node);
}

async function keepCounting() {
  for (;;) {
    await count().catch(ignore);
    await sleep(50);
  }
}

await count();
keepCounting();
createInterface({ input: process.stdin })
  .on("line", () => {
    console.log(Math.max(longest, performance.now() - last) / 1000, ...used);
    [longest, used] = [0, used.slice(-1)];
  })
  .on("close", () => process.exit(0));
