// What the JavaScript programs share. ../catalog.py and ../queues.py say what a program must do.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { isDeepStrictEqual } = require("node:util");

const HOST = "127.0.0.1";
const WAIT_MS = 20_000;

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

module.exports = { HOST, WAIT_MS, eventually, run };
