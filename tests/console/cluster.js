// A `steadfast dev` cluster of the binary in CONSOLE_BINARY, and its API.

const { spawn } = require("node:child_process");
const { randomInt, randomUUID } = require("node:crypto");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const os = require("node:os");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");

/** Up to 17,599: apart from the ports of the other tests and scripts, and below the ephemeral range. */
const FIRST_PORT = 15_200;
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

/** Returns a server on this port, or null if it is taken. */
const listen = (port) =>
  new Promise((resolve) => {
    const server = net.createServer().on("error", () => resolve(null));
    server.listen(port, "127.0.0.1", () => resolve(server.unref()));
  });

async function isFree(port) {
  const server = await listen(port);
  return server && new Promise((resolve) => server.close(() => resolve(true)));
}

/** No two of these bases share a port. Holding one more port claims a base against tests that start meanwhile. */
const claimBasePort = (nodes) =>
  until("free ports", async () => {
    const base = FIRST_PORT + 500 * randomInt(5) + 10 * randomInt(10);
    const ports = [0, 100, 200, 300, 400].flatMap((offset) =>
      Array.from({ length: nodes + 1 }, (_, id) => base + offset + id),
    );
    return (await listen(base + 9)) && (await Promise.all(ports.map(isFree))).every(Boolean) && base;
  });

// The test runner ends a file that takes too long with this signal, which would skip the handlers of "exit".
process.once("SIGTERM", () => process.exit(1));

class Cluster {
  static async start({ nodes, shards, hasToken = false, env = {} }) {
    const cluster = new Cluster();
    const base = await claimBasePort(nodes);
    const folder = fs.mkdtempSync(path.join(os.tmpdir(), "steadfast-console-"));
    const args = ["dev", "--nodes", nodes, "--shards", shards, "--base-port", base];
    if (hasToken) {
      cluster.token = randomUUID();
      fs.writeFileSync(path.join(folder, "token"), cluster.token, { mode: 0o600 });
      args.push("--token-file", path.join(folder, "token"));
    }
    const child = spawn(process.env.CONSOLE_BINARY, args, {
      env: { ...process.env, ...env },
      stdio: ["ignore", "pipe", "pipe"],
    });
    process.on("exit", () => {
      child.kill();
      fs.rmSync(folder, { recursive: true, force: true });
    });
    Object.assign(cluster, { base, child, closed: once(child, "close"), url: `http://127.0.0.1:${base}` });
    let output = "";
    for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
    try {
      await until("the console's address", () => output.includes(`${cluster.url}/ui/`) || child.exitCode !== null);
      if (child.exitCode !== null) throw new Error(`it exited with ${child.exitCode}`);
    } catch (cause) {
      await cluster.stop();
      throw new Error(`steadfast dev did not start:\n${output}`, { cause });
    }
    return cluster;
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
