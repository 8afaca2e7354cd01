// A `steadfast dev` cluster of the binary in CONSOLE_BINARY, and its API.

const { spawn } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const fs = require("node:fs");
const os = require("node:os");
const path = require("node:path");
const readline = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");

const DEV_CLUSTER = path.join(__dirname, "../drivers/dev-cluster");
const DEADLINE_MS = 60_000;

/** Returns the first truthy result of `attempt`. Until the deadline, an error counts as a miss. */
async function until(what, attempt) {
  const deadline = Date.now() + DEADLINE_MS;
  for (let cause; ; await sleep(100)) {
    try {
      const result = await attempt();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    if (deadline < Date.now()) throw new Error(`gave up waiting for ${what}`, { cause });
  }
}

// The test runner ends a file that takes too long with this signal, which would skip the handlers of "exit".
process.once("SIGTERM", () => process.exit(1));

class Cluster {
  static async start({ nodes, shards, hasToken = false, env = {} }) {
    const cluster = new Cluster();
    const folder = fs.mkdtempSync(path.join(os.tmpdir(), "steadfast-console-"));
    const args = [process.env.CONSOLE_BINARY, "--nodes", nodes, "--shards", shards];
    if (hasToken) {
      cluster.token = randomUUID();
      fs.writeFileSync(path.join(folder, "token"), cluster.token, { mode: 0o600 });
      args.push("--token-file", path.join(folder, "token"));
    }
    const child = spawn(DEV_CLUSTER, args, {
      env: { ...process.env, ...env },
      stdio: ["ignore", "pipe", "inherit"],
    });
    process.on("exit", () => {
      child.kill();
      fs.rmSync(folder, { recursive: true, force: true });
    });
    const closed = once(child, "close");
    for await (const line of readline.createInterface({ input: child.stdout })) {
      const base = Number(line);
      return Object.assign(cluster, { base, child, closed, url: `http://127.0.0.1:${base}` });
    }
    throw new Error("steadfast dev did not start");
  }

  async stop() {
    this.child.kill();
    await this.closed;
  }

  /** Sends a request as the administrator. A body other than a string or a Buffer is sent as JSON. */
  async send(method, target, body, url = this.url) {
    const isJson = typeof body === "object" && !Buffer.isBuffer(body);
    const headers = {
      ...(this.token && { authorization: `Bearer ${this.token}` }),
      ...(isJson && { "content-type": "application/json" }),
    };
    const signal = AbortSignal.timeout(DEADLINE_MS);
    const response = await fetch(url + target, { method, headers, body: isJson ? JSON.stringify(body) : body, signal });
    const bytes = Buffer.from(await response.arrayBuffer());
    if (!response.ok) throw new Error(`${method} ${target}: ${response.status} ${bytes}`);
    return bytes;
  }

  json = async (...request) => JSON.parse(await this.send(...request));
  put = (key, value, query = "") => this.send("PUT", `${keyTarget(key)}${query}`, value);
  get = (key) => this.send("GET", keyTarget(key));
  command = async (...words) => (await this.json("POST", "/v1/command?timeout=30s", words)).result;
}

const keyTarget = (key) => `/v1/kv?timeout=30s&key64=${Buffer.from(key).toString("base64url")}`;

module.exports = { Cluster, DEADLINE_MS, until };
