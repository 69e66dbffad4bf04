// For `job_loads.py`: LIBRARY QUEUE HOST:PORT... Runs one job of Bull or BullMQ through each address, which loads the library's scripts
// there. Then prints, as JSON, the ID of one more job and the requests with which the library has added, taken and finished it.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { Socket } from "node:net";

// `tests/clients/install` puts them there.
const require = createRequire(new URL("../target/clients/", import.meta.url));

const [library, name, ...addresses] = process.argv.slice(2);
const data = { number: 1 };

// As in a running worker, the request that finishes a job also takes the next one.
function ofBull(address) {
  const Bull = require("bull");
  const queue = new Bull(name, `redis://${address}`);
  return { add: () => queue.add(data), take: () => queue.getNextJob(), finish: (job) => job.moveToCompleted(1) };
}

function ofBullMQ(address) {
  const { Queue, Worker } = require("bullmq");
  const [host, port] = address.split(":");
  const options = { connection: { host, port: Number(port) } };
  const queue = new Queue(name, options);
  const worker = new Worker(name, null, options);
  const token = crypto.randomUUID();
  return {
    add: () => queue.add("job", data),
    take: () => worker.getNextJob(token),
    finish: (job) => job.moveToCompleted(1, token, true),
  };
}

async function runJob({ add, take, finish }) {
  await add();
  const job = await take();
  await finish(job);
  return job.id;
}

const clients = addresses.map({ Bull: ofBull, BullMQ: ofBullMQ }[library]);
for (const client of clients) await runJob(client);

const requests = [];
const write = Socket.prototype.write;
Socket.prototype.write = function (request, ...rest) {
  requests.push(Buffer.from(request).toString("base64"));
  return write.call(this, request, ...rest);
};
const id = await runJob(clients[0]);
Socket.prototype.write = write;
assert.equal(requests.length, 3, "each step must be one request");
process.stdout.write(JSON.stringify({ id, requests }), () => process.exit(0));
