// BullMQ with large jobs or many: HOST:PORT... CASE names one of the functions below.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const [near, far] = [process.argv[2], process.argv.at(-1)].map((address) => {
  const [host, port] = address.split(":");
  return { connection: { host, port: Number(port) } };
});
const queue = new Queue("backlog", { ...near, defaultJobOptions: { removeOnComplete: true } });
setTimeout(() => assert.fail("the jobs are not done"), 900_000).unref();

async function add(count, bytes, opts = {}) {
  for (let added = 0; added < count; added += 50) {
    await queue.addBulk(Array.from({ length: 50 }, () => ({ name: "job", data: "x".repeat(bytes), opts })));
  }
}

async function finish(count, result = "") {
  const done = [];
  const worker = new Worker("backlog", async () => result, { ...far, concurrency: 10 });
  // While the ring is full, the search for stalled jobs is refused, as by Redis.
  worker.on("error", (error) => assert.match(error.message, /^OOM/));
  worker.on("completed", (job) => done.push(job.id));
  while (done.length < count) await sleep(20);
  await worker.close();
  assert.deepEqual([done.length, new Set(done).size], [count, count]);
}

const cases = {
  async results() {
    await Promise.all([add(3000, 10), finish(3000, "r".repeat(8000))]);
  },
  async clean() {
    await add(1000, 12_000);
    assert.deepEqual((await queue.getWaiting()).map((job) => job.data.length), Array(1000).fill(12_000));
    assert.equal((await queue.clean(0, 1000, "wait")).length, 1000);
  },
  async due() {
    await add(1000, 70_000, { delay: 1 });
    await finish(1000);
  },
  async discard() {
    await add(6000, 10);
    await queue.drain();
  },
  // Prints "full" at the first refusal, and adds jobs until the input ends.
  async full() {
    let [accepted, refused] = [0, 0];
    process.stdin.resume();
    while (!process.stdin.readableEnded) {
      try {
        await queue.add("job", "x".repeat(6000));
        accepted += 1;
      } catch (error) {
        assert.match(error.message, /^OOM/);
        assert.equal(await queue.getWaitingCount(), accepted);
        if (refused++ === 0) console.log("full");
        await sleep(5);
      }
    }
    await finish(accepted);
  },
};

await cases[process.env.CASE]();
assert.equal(await queue.getJobCountByTypes("waiting", "active", "delayed", "failed"), 0);
await queue.close();
console.log("all passed");
