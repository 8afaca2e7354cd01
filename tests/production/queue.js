// A job queue on BullMQ, through Sentinel: `queue.js SETTINGS [drain]`. It runs until SIGTERM, and with `drain` adds no jobs.
// It records as clients.py does: `accepted`, `ran` and `completed` with a job's number, and `wait`.
const { appendFileSync, readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const settings = JSON.parse(readFileSync(process.argv[2], "utf8"));
const tls = { ca: readFileSync(settings.ca) };
const connection = {
  name: "mymaster",
  sentinels: settings.names.map((host) => ({ host, port: 7501 })),
  sentinelUsername: "web", sentinelPassword: settings.token, sentinelTLS: tls,
  username: "web", password: settings.token, tls, enableTLSForSentinelMode: true,
  connectTimeout: 1000, sentinelCommandTimeout: 2000, failoverDetector: true,
};
const options = { connection, prefix: "shop:bull" };
const now = () => Number(process.hrtime.bigint());
const record = (fields) => appendFileSync(`${settings.records}/${process.pid}.jsonl`, `${JSON.stringify({ time: now(), ...fields })}\n`);

const queue = new Queue("orders", options);
const worker = new Worker("orders", async (job) => record({ ran: job.id }), options);
worker.on("completed", (job) => record({ completed: job.id }));
for (const part of [queue, worker]) part.on("error", (error) => console.error(new Date(), error.message));

let since = null;
let lastError = null;
function endWait() {
  if (since !== null && now() - since > 1e9) record({ wait: "BullMQ through Sentinel", since, error: lastError });
  since = lastError = null;
}

async function produce() {
  for (let number = 0; ; await sleep(200)) {
    // The library resends commands, so a job needs an ID to be added once.
    const jobId = `${process.pid}-${number}`;
    since ??= now();
    try {
      await queue.add("order", {}, { jobId });
      record({ accepted: jobId });
      endWait();
      number++;
    } catch (error) {
      lastError = error.message;
    }
  }
}

process.on("SIGTERM", async () => {
  endWait();
  await Promise.race([worker.close(), sleep(2000)]);
  process.exit();
});
console.log("running");
if (process.argv[3] !== "drain") produce();
