// Bull or BullMQ with its defaults, as CASE says: NEAR FAR. JOBS jobs go in through the first address, and are taken through both.
// Prints "done" and its number for each job, and then runs until it is killed.

import assert from "node:assert/strict";
import Bull from "bull";
import { Queue, Worker } from "bullmq";

const addresses = process.argv.slice(2);
const name = `jobs-${process.pid}`;
const concurrency = 5;
const run = async ({ data }) => console.log(`done ${data.number}`);

function ofBull() {
  const [producer, ...workers] = [addresses[0], ...addresses].map((address) => new Bull(name, `redis://${address}`));
  workers.forEach((worker) => worker.process(concurrency, run));
  return { parts: [producer, ...workers], add: (data) => producer.add(data) };
}

function ofBullMQ() {
  const at = (address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) });
  const producer = new Queue(name, { connection: at(addresses[0]) });
  const workers = addresses.map((address) => new Worker(name, run, { connection: at(address), concurrency }));
  return { parts: [producer, ...workers], add: (data) => producer.add("job", data) };
}

const { parts, add } = { Bull: ofBull, BullMQ: ofBullMQ }[process.env.CASE]();
// The last one uses the node that is paused.
parts.forEach((part) => part.on("error", part === parts.at(-1) ? console.error : assert.ifError));

let longest = 0;
for (let number = 0; number < Number(process.env.JOBS); number++) {
  const start = performance.now();
  await add({ number });
  longest = Math.max(longest, performance.now() - start);
}
console.log(`longest ${Math.round(longest)}`);
