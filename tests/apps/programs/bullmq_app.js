// BullMQ, on ioredis. With the argument `work`, this is its worker.
const assert = require("node:assert/strict");
const { appendFileSync, readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { HOST, WAIT_MS, eventually, run } = require("./checks");

const address = (port) => ({ host: HOST, port: Number(port) });
const sentinels = process.env.SENTINEL_PORTS?.split(" ").map(address);
const connection = sentinels ? { sentinels, name: "mymaster" } : address(process.env.PORT);
const queue = new Queue("jobs", { connection });
const largeText = "0123456789".repeat(120_000);

const handlers = {
  record: (job) => appendFileSync("ran", `${job.data.n}\n`),
  square: (job) => job.data.n ** 2,
  report: () => largeText,
  total: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  flaky(job) {
    if (job.attemptsMade < 2) throw new Error("not yet");
    return job.attemptsMade;
  },
};

async function check() {
  const events = new QueueEvents("jobs", { connection, lastEventId: "0" });
  const result = async (job) => (await job).waitUntilFinished(events, WAIT_MS);
  await run({
    async results() {
      const numbers = [...Array(8).keys()];
      const jobs = await queue.addBulk(numbers.map((n) => ({ name: "square", data: { n } })));
      assert.deepEqual(await Promise.all(jobs.map(result)), numbers.map((n) => n * n));
    },
    async largeResult() {
      assert.ok((await result(queue.add("report", {}))) === largeText, "the result differs");
    },
    async delayedRetries() {
      assert.equal(await result(queue.add("flaky", {}, { attempts: 3, backoff: 100, delay: 100 })), 2);
    },
    async flow() {
      const children = [2, 3].map((n) => ({ name: "square", queueName: "jobs", data: { n } }));
      const flow = await new FlowProducer({ connection }).add({ name: "total", queueName: "jobs", children });
      assert.equal(await result(flow.job), 13);
    },
    async pauseAndPriorities() {
      await queue.pause();
      const jobs = await queue.addBulk([3, 1, 2].map((n) => ({ name: "record", data: { n }, opts: { priority: n } })));
      await queue.resume();
      await Promise.all(jobs.map(result));
      assert.equal(readFileSync("ran", "utf8"), "1\n2\n3\n");
    },
    workerList: () => eventually(() => queue.getWorkersCount(), 1),
  });
}

async function produce() {
  for await (const n of createInterface({ input: process.stdin })) {
    try {
      await queue.add("record", { n });
      appendFileSync("accepted", `${n}\n`);
    } catch (error) {
      console.error(error);
      appendFileSync("refused", `${n}\n`);
      await sleep(500);
    }
  }
}

async function count() {
  console.log(await queue.getJobCountByTypes("waiting", "active", "delayed", "failed"));
  process.exit();
}

const work = () => new Worker("jobs", async (job) => handlers[job.name](job), { connection });

({ check, produce, count, work })[process.argv[2]]();
