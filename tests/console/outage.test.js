// What the console says about keys when only one of three nodes is left.

const assert = require("node:assert/strict");
const { test } = require("node:test");
const { setUp } = require("./browser.js");
const { until } = require("./cluster.js");

const fixture = setUp({ nodes: 3, shards: 2 }, async (cluster) => {
  await cluster.send("PUT", "/v1/namespaces/carts?timeout=30s", { prefix: "cart/", quota: "2MiB" });
  await cluster.put("cart/1", "x".repeat(5000));
});

test("figures that no leader reports are unknown rather than zero", async (t) => {
  const { cluster } = fixture;
  const { node } = await cluster.json("GET", "/v1/cluster/status");
  for (const id of [1, 2, 3]) if (id !== node) await cluster.send("POST", `/v1/dev/nodes/${id}/kill`);
  await until("no leaders", async () => {
    const { shards } = await cluster.json("GET", "/v1/cluster/status");
    return shards.every((shard) => !shard.leader);
  });
  const tab = await fixture.openTab(t);
  tab.expectedFailures = [/status of 50[34]/];
  for (const [view, title] of [
    ["keys/big", "Big keys"],
    ["keys/hot", "Hot keys"],
    ["keys/namespaces", "Namespaces"],
  ]) {
    await tab.visit(view);
    await tab.sees(title, "this is incomplete");
    const text = await tab.panel(title).innerText();
    assert.doesNotMatch(text, /no keys|No key was|\b0\sB|\b0%/);
    assert.match(text, /unknown/);
  }
});
