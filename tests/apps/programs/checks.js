// What the JavaScript programs share. ../catalog.py and ../queues.py say what a program must do.
const assert = require("node:assert/strict");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const { isDeepStrictEqual } = require("node:util");

const HOST = "127.0.0.1";
const WAIT_MS = 20_000;
const CLUSTER_NODES = process.env.CLUSTER_PORTS?.split(" ").map((port) => ({ host: HOST, port: Number(port) }));

/** Runs the checks, and ends the process. */
async function run(checks) {
  for (const [name, check] of Object.entries(checks)) {
    try {
      await check();
      console.log(`passed: ${name}`);
    } catch (error) {
      console.error(error);
      console.log(`failed: ${name}: ${error.message.replace(/\s+/g, " ")}`);
    }
  }
  process.exit();
}

async function eventually(read, wanted) {
  const deadline = Date.now() + WAIT_MS;
  let got;
  while (!isDeepStrictEqual((got = await read()), wanted) && Date.now() < deadline) await sleep(50);
  assert.deepEqual(got, wanted);
}

/** Answers the requests of ../cluster_clients.py. */
async function serve(requests) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [verb, ...words] = line.split(" ");
    try {
      console.log(`reply: ${[await requests[verb](...words)].flat().join(" ")}`);
    } catch (error) {
      console.log(`error: ${error}`);
    }
  }
}

function hear(text) {
  console.log(`message: ${text}`);
}

module.exports = { CLUSTER_NODES, HOST, WAIT_MS, eventually, hear, run, serve };
