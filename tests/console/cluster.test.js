// Every page on three nodes: healthy, during a failover, and without a quorum. The tests run in this order.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const net = require("node:net");
const { test } = require("node:test");
const { PAGES, setUp } = require("./browser.js");
const { until } = require("./cluster.js");

const LOST_NODE = /status of 50[34]|net::ERR_/;
const fixture = setUp({ nodes: 3, shards: 2, hasToken: true, env: { STEADFAST_ZONE: "east" } }, async (cluster) => {
  await cluster.send("PUT", "/v1/namespaces/carts?timeout=30s", { prefix: "cart/", quota: "2MiB" });
  await cluster.put("cart/1", "x".repeat(5000));
  await cluster.put("motto", "nothing is lost");
  for (const value of ["first", "second"]) {
    const { id } = await cluster.json("POST", "/v1/sessions?ttl=1h&timeout=30s");
    await cluster.send("POST", `/v1/locks/jobs%2Fnightly?session=${id}&keep_place=true&timeout=30s`, value);
  }
});

const sharedTab = (t) => fixture.sharedTab(t, { token: fixture.cluster.token });
const openTab = (t, options) => fixture.openTab(t, { token: fixture.cluster.token, ...options });

/** Opens a connection with a name, and runs a command that is slow enough for the log. */
async function connectRedisClient(t, { base, token }) {
  const socket = net.connect(base + 201, "127.0.0.1");
  t.after(() => socket.destroy());
  await once(socket, "connect");
  let replies = "";
  socket.on("data", (data) => (replies += data));
  socket.write(
    `AUTH ${token}\r\nCLIENT SETNAME <b>billing</b>\r\nCONFIG SET slowlog-log-slower-than 0\r\nSET slow<i> 1\r\n`,
  );
  await until("four replies", () => replies.split("\r\n").length === 5);
  assert.equal(replies, "+OK\r\n".repeat(4));
}

test("each page shows a healthy cluster", async (t) => {
  const { cluster } = fixture;
  await connectRedisClient(t, cluster);
  const tab = await sharedTab(t);
  await tab.visit("overview");
  await tab.sees("Cluster", /Healthy: 3\/3 nodes.*can lose 1 more node/);
  await tab.sees("Cluster", "updated just now");
  await tab.sees(tab.page.getByRole("figure", { name: "Memory" }), /MiB resident/);
  await tab.sees(tab.page.getByRole("figure", { name: "Correctness probe" }), "No violations");

  await cluster.send("POST", "/v1/placement/pause?reason=%3Cb%3Enew%20disks&timeout=30s");
  await tab.sees("Cluster", "steadfast placement resume");
  await cluster.send("POST", "/v1/placement/resume?timeout=30s");
  await tab.visit("topology?shard=1");
  await tab.sees("Replicas", /Zone east.*Shard s1.*3 of 3 voters up/);
  await until("a leader of each shard", async () => (await tab.page.locator(".matrix .leader").count()) === 3);
  await tab.sees("History", /became leader of s\d/);
  await tab.sees("History", /Pause placement +<b>new disks/);

  await tab.visit("keys?key=motto");
  await tab.sees("Key", "nothing is lost");
  await tab.visit("keys/big");
  await tab.sees(tab.panel("Big keys").locator("tbody tr").first(), "cart/1");
  await tab.visit("keys/hot");
  await tab.sees("Hot keys", "motto");
  await tab.visit("keys/namespaces");
  await tab.sees("Namespaces", /carts.*KiB of 2 MiB/);
  await tab.visit("clients?filter=billing");
  await tab.sees("Connections", "<b>billing</b>");
  assert.equal(await tab.panel("Connections").locator("tbody tr").count(), 1);
  await tab.visit("clients?filter=http");
  await tab.sees("Connections", /default.*GET \/v1\//);
  await tab.visit("topology/node?id=2");
  await tab.sees("Node", /no TLS.*Disk free.*Round trip to n1/);
  await tab.sees("Settings", /zoneeast/);
  await tab.sees(tab.page.getByRole("figure", { name: "CPU" }), /[\d.]+% used/);
  await tab.sees(tab.page.getByRole("figure", { name: "Network" }), /B in.*B out/);
  await tab.visit("overview/doctor");
  await tab.sees("Checks", /Disk/);
  assert.doesNotMatch(await tab.panel("Findings").innerText(), /does not respond/);
  await tab.visit("overview/backups");
  await tab.sees("Backups", "No backup has been stored");
  await tab.sees("Streams", "No stream is running");
  await cluster.send("POST", "/v1/backup/changes", { previous: null, is_whole: true });
  await cluster.send("POST", "/v1/backup/stored", { taken_at_ms: Date.now() - 7_200_000 });
  await tab.sees("Backups", "The last backup is 2 h old");
  await tab.sees("Streams", "A stream is running");
  const job = { kind: "stream", place: "/<i>backups", keep_ms: 604_800_000, taken_at_ms: Date.now() - 7_200_000 };
  const [{ id }] = (await cluster.json("POST", "/v1/jobs", job)).jobs;
  await tab.sees("Jobs", /stream \d+.*\/<i>backups.*overdue.*job retire/);
  await tab.sees("Streams", "A stream has stopped");
  await tab.sees(tab.page.getByRole("banner"), /Healthy, \d+ warning/);
  await cluster.send("DELETE", `/v1/jobs/${id}`);
  await tab.sees("Jobs", "once they have run");
  await tab.visit("clients/slow");
  await tab.sees("Slow log", "SET slow<i> 1");
  await tab.visit("clients/sessions");
  await tab.sees("Locks", /jobs\/nightly.*holds.*first.*waits, place 1.*second/);
});

test("lag, a move, a hot key and a violation, planted in the responses, are shown", async (t) => {
  const tab = await openTab(t);
  const plant = (path, change) =>
    tab.page.route(`**${path}*`, async (route) => {
      const json = await fixture.cluster.json("GET", route.request().url().slice(tab.url.length));
      change(json);
      await route.fulfill({ json });
    });
  await plant("/v1/cluster/status", ({ shards: [, shard] }) =>
    Object.assign(shard, { leader: 1, voters: [1, 2], behind: { 2: 5200 } }),
  );
  await plant("/v1/operations", ({ operations }) =>
    operations.push({ kind: "add", node: 3, state: "running", begun_ms: Date.now(), changes_made: 1, changes_left: 2 }),
  );
  await plant("/v1/activity", ({ probe }) => Object.assign(probe, { violations: 1, last_violation: "a lost write" }));
  await plant("/v1/cache/keys", ({ keys }) => keys.push({ key: "popular", bytes: 100, uses: 0, recent_uses: 9 }));
  await tab.visit("keys/hot");
  await tab.sees("Hot keys", /popular.*100\sB\s*9/);
  await tab.visit("topology?shard=1");
  await tab.sees("Replicas", /Add n31 of 3 changes.*n2behind by 5\.2K entries.*n3being copied here/);
  await tab.visit("overview");
  await tab.sees("Activity", /found a violation: a lost write.*3 violations/);
  await tab.page.unrouteAll({ behavior: "ignoreErrors" });
});

test("each page fits a narrow, dark screen", async (t) => {
  const tab = await sharedTab(t);
  await tab.page.setViewportSize({ width: 375, height: 700 });
  await tab.page.emulateMedia({ colorScheme: "dark" });
  for (const view of [...PAGES, "keys?key=cart/1&live=1", "topology?shard=0"]) {
    await tab.visit(view);
    await tab.assertFitsWidth();
  }
  const background = () => tab.page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  assert.equal(await background(), "rgb(14, 17, 23)");
  await tab.click("Switch between light and dark");
  assert.equal(await background(), "rgb(244, 245, 248)");
  await tab.page.setViewportSize({ width: 1400, height: 900 });
});

test("each page works during a failover, which loses nothing", async (t) => {
  const { cluster } = fixture;
  const tab = await sharedTab(t);
  tab.expectedFailures = [LOST_NODE];
  // The node that serves the page, which must outlive it.
  const { node } = await cluster.json("GET", "/v1/cluster/status");
  await tab.visit("overview");
  await tab.click(`Kill n${node}`);
  await tab.sees("Try a failure", `n${node}down`);
  for (const view of PAGES) await tab.visit(view);

  await tab.visit("overview");
  await tab.sees("Cluster", /Degraded: 2\/3 nodes.*can lose no more nodes/);
  await tab.sees(tab.page.locator(".problems"), `n${node}`);
  await tab.sees("Activity", `No answer from n${node}`);
  await tab.sees("Activity", "No violations");
  await tab.visit("topology");
  await tab.page.getByRole("cell", { name: `s0 on n${node}: down` }).waitFor();
  await tab.sees("History", `n${node} stopped answering`);
  assert.doesNotMatch(await tab.page.locator("main").innerText(), /os error/);
  await tab.visit("overview/doctor");
  await tab.sees("Findings", `n${node}`);
  assert.doesNotMatch(await tab.page.locator("main").innerText(), /os error/);
  await tab.visit(`topology/node?id=${node}`);
  await tab.sees("Node", `n${node} is down`);
  await tab.visit("keys?key=motto");
  await tab.sees("Key", "nothing is lost");
  await tab.sees("Keys", "motto");
  await tab.visit("clients");
  await tab.sees("Connections", `No answer from n${node}`);
  await tab.visit("clients/sessions");
  await tab.sees("Locks", /holds.*first/);
});

test("login and each page work without a quorum, and recover with it", async (t) => {
  const { cluster } = fixture;
  const { nodes } = await cluster.json("GET", "/v1/dev/nodes");
  const [dead] = nodes.filter(({ state }) => state === "down");
  const [paused] = nodes.filter(({ state }) => state === "running");
  const tab = await openTab(t, { token: null });
  tab.expectedFailures = [LOST_NODE, /401.*whoami/];
  const before = await sharedTab(t);
  await before.visit("topology");
  await before.click(`Pause n${paused.id}`);
  await before.page.getByRole("cell", { name: "without a leader" }).first().waitFor();

  await tab.visit("overview");
  await tab.page.getByLabel("Token or password").fill(cluster.token);
  await tab.click("Log in");
  await tab.sees("Cluster", /Unavailable: .* 0\/3 shards led/);
  await tab.sees("Activity", "Cannot check now");
  await tab.visit("topology");
  await tab.sees("History", "Quorum lost in s0, s1, s2");
  await tab.visit("overview");
  await tab.sees(tab.page.getByRole("figure", { name: "Memory" }), /MiB resident/);
  await tab.visit("keys?key=motto");
  await tab.sees("Key", /without a quorum.*nothing is lost/);
  await tab.sees("Keys", /without a quorum.*motto/);
  for (const [view, title] of [
    ["keys/big", "Big keys"],
    ["keys/hot", "Hot keys"],
    ["keys/namespaces", "Namespaces"],
    ["clients", "Connections"],
    ["clients/slow", "Slow log"],
  ]) {
    await tab.visit(view);
    await tab.sees(title, "this is incomplete");
  }
  await tab.visit("clients/sessions");
  await tab.sees("Sessions", /leader/);

  await tab.visit("overview");
  await tab.click(`Resume n${paused.id}`);
  await tab.click(`Restart n${dead.id}`);
  await tab.sees("Cluster", "Healthy: 3/3 nodes");
  await tab.sees("Activity", "No violations");
});

test("a page keeps its last data, with its age, when no node answers", async (t) => {
  const tab = await sharedTab(t);
  tab.expectedFailures = [LOST_NODE];
  await tab.visit("overview");
  await tab.sees("Cluster", "3/3 nodes");
  await fixture.cluster.stop();
  await tab.sees("Cluster", /updated \d+ s ago.*cannot be reached.*Last known: /);
  await tab.sees(tab.page.getByRole("banner"), "No answer");
});
