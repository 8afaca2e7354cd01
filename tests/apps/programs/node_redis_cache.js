// node-redis's client-side cache. The writes come through another node.
const assert = require("node:assert/strict");
const { BasicClientSideCache, createClient } = require("redis");
const { HOST, eventually, run } = require("./checks");

const cache = new BasicClientSideCache();
const reader = createClient({ url: `redis://${HOST}:${process.env.PORT}`, RESP: 3, clientSideCache: cache });
const writer = createClient({ url: `redis://${HOST}:${process.env.OTHER_PORT}` });

const checks = {
  async hit() {
    await writer.set("hit", "one");
    await eventually(async () => [await reader.get("hit"), cache.stats().hitCount > 0], ["one", true]);
  },
  async writesInvalidate() {
    for (let n = 0; n < 20; n++) {
      await writer.hSet("user", "visits", n);
      await eventually(() => reader.hGet("user", "visits"), `${n}`);
    }
  },
  async creationInvalidates() {
    assert.equal(await reader.get("new"), null);
    await writer.set("new", "one");
    await eventually(() => reader.get("new"), "one");
  },
  async expiryInvalidates() {
    await writer.setEx("brief", 2, "one");
    assert.equal(await reader.get("brief"), "one");
    await eventually(() => reader.get("brief"), null);
  },
  async flushInvalidates() {
    await writer.set("flushed", "one");
    assert.equal(await reader.get("flushed"), "one");
    await writer.flushAll();
    await eventually(() => reader.get("flushed"), null);
  },
};

Promise.all([reader.connect(), writer.connect()]).then(() => run(checks));
