// For `job_loads.py`: LIBRARY COUNT HOST:PORT... Adds jobs to a queue of Bull or BullMQ through the first address, one after the
// other, while a worker at each address takes them; a single address has two. Prints the milliseconds until all are finished.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

// `tests/clients/install` puts them there.
const require = createRequire(new URL("../target/clients/", import.meta.url));

const [library, count] = [process.argv[2], Number(process.argv[3])];
const [near, ...others] = process.argv.slice(4);
const hosts = [near, ...(others.length ? others : [near])];
const name = `jobs-${process.pid}`;
const concurrency = 5;
let [runs, finished] = [0, 0];
const run = async () => ++runs;

function ofBull() {
  const Bull = require("bull");
  const [producer, ...workers] = [near, ...hosts].map((address) => new Bull(name, `redis://${address}`));
  workers.forEach((worker) => worker.process(concurrency, run));
  const ready = [producer, ...workers].map((queue) => queue.getJobCounts());
  return { producer, workers, ready, add: (data) => producer.add(data) };
}

function ofBullMQ() {
  const { Queue, Worker } = require("bullmq");
  const at = (address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) });
  const producer = new Queue(name, { connection: at(near) });
  const workers = hosts.map((address) => new Worker(name, run, { connection: at(address), concurrency }));
  const ready = [producer, ...workers].map((each) => each.waitUntilReady());
  return { producer, workers, ready, add: (data) => producer.add("job", data) };
}

const { producer, workers, ready, add } = { Bull: ofBull, BullMQ: ofBullMQ }[library]();
const done = new Promise((resolve) => {
  for (const worker of workers) {
    worker.on("error", assert.ifError);
    worker.on("completed", () => ++finished === count && resolve());
  }
});
await Promise.all(ready);

const start = performance.now();
for (let number = 0; number < count; number++) await add({ number });
await done;
const elapsed = performance.now() - start;
assert.deepEqual([runs, await producer.getCompletedCount()], [count, count]);
console.log(elapsed);
process.exit(0);
