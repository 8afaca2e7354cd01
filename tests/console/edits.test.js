// The console changes what it was asked to, and keeps all else of a key.

const assert = require("node:assert/strict");
const { test } = require("node:test");
const { setUp } = require("./browser.js");
const { closed, editor, openKey, reopen, row, ttlField } = require("./editing.js");

const fixture = setUp({ nodes: 1, shards: 2 }, (cluster) =>
  cluster.send("PUT", "/v1/namespaces/pages?timeout=30s", { prefix: "page:", default_ttl: "1h" }),
);

const command = (...words) => fixture.cluster.command(...words);
const commandWith = (query, ...words) => fixture.cluster.json("POST", `/v1/command?timeout=30s&${query}`, words);
const openSession = async () => (await fixture.cluster.json("POST", "/v1/sessions?ttl=1h&timeout=30s")).id;
const closeSession = (id) => fixture.cluster.send("DELETE", `/v1/sessions/${id}?timeout=30s`);

/** Fills in the open editor, and saves. */
async function save(tab, { value, ttl }) {
  if (value !== undefined) await editor(tab).fill(value);
  if (ttl !== undefined) await ttlField(tab).fill(ttl);
  await tab.click("Save");
  await closed(tab);
}

/** Edits the string that is shown. */
async function edit(tab, changes) {
  await reopen(tab);
  await tab.click("Edit");
  await save(tab, changes);
}

test("an edit does not give a key its namespace's default TTL", async (t) => {
  await command("SET", "page:keep", "v");
  await command("PERSIST", "page:keep");
  const tab = await openKey(await fixture.sharedTab(t), "page:keep");
  await edit(tab, { value: "w" });
  assert.deepEqual([await command("GET", "page:keep"), await command("TTL", "page:keep")], ["w", -1]);

  await edit(tab, { ttl: "5m" });
  const deadline = await command("PEXPIRETIME", "page:keep");
  assert.ok(Math.abs(deadline - Date.now() - 300_000) < 60_000);
  await edit(tab, { value: "x" });
  assert.equal(await command("PEXPIRETIME", "page:keep"), deadline);
  await edit(tab, { value: "y", ttl: "none" });
  assert.equal(await command("TTL", "page:keep"), -1);
});

test("a new key gets its namespace's default TTL only as the field says", async (t) => {
  const tab = await openKey(await fixture.sharedTab(t), "page:none");
  for (const [key, ttl, hasTtl] of [
    ["page:default", "", true],
    ["page:none", "none", false],
  ]) {
    await tab.click("New key");
    assert.match(await ttlField(tab).getAttribute("placeholder"), /default/);
    await tab.dialog().getByLabel("Key", { exact: true }).fill(key);
    await save(tab, { value: "v", ttl });
    assert.equal(0 < (await command("TTL", key)), hasTtl);
    assert.equal(await command("GET", key), "v");
  }
});

test("an ephemeral key is shown as such, and still ends with its session after an edit", async (t) => {
  const [other, session] = [await openSession(), await openSession()];
  await commandWith(`session=${other}`, "SET", "web/b", "10.0.0.8:8080");
  await commandWith(`session=${session}`, "SET", "web/a", "10.0.0.7:8080");
  await commandWith(`session=${session}`, "HSET", "web/hash", "host", "a", "port", "1", "zone", "east");
  await commandWith(`session=${session}`, "SADD", "web/set", "red", "green");
  await command("SET", "web/", "ordinary");
  const tab = await openKey(await fixture.sharedTab(t), "web/a");
  await edit(tab, { value: "10.0.0.9:8080" });
  await tab.visit("keys?key=web/hash");
  await tab.click("Edit", row(tab, "port"));
  await save(tab, { value: "2" });
  for (const [key, element] of Object.entries({ "web/hash": "zone", "web/set": "green" })) {
    await tab.visit(`keys?key=${key}`);
    await tab.click("Remove", row(tab, element));
    await tab.click("Remove", tab.dialog());
    await closed(tab);
  }
  await tab.visit("keys?key=web/");
  assert.doesNotMatch(await tab.panel("Key").innerText(), /ephemeral/i);
  await tab.visit("keys?key=web/a");
  const shown = await tab.panel("Key").innerText();

  await closeSession(other);
  assert.equal(await command("GET", "web/a"), "10.0.0.9:8080");
  assert.deepEqual(await command("HMGET", "web/hash", "port", "zone"), ["2", null]);
  await closeSession(session);
  assert.equal(await command("EXISTS", "web/a", "web/hash", "web/set"), 0);
  assert.match(shown, /ephemeral/i);
});

test("an ephemeral key keeps its own session beside its namesake in another database", async (t) => {
  const sessions = [await openSession(), await openSession()];
  for (const db of [0, 1]) await commandWith(`db=${db}&session=${sessions[db]}`, "SET", "twin", "old");
  const tab = await openKey(await fixture.openTab(t), "twin");
  await edit(tab, { value: "new" });
  // The key's view would go on asking for it once it is gone.
  await tab.page.close();
  await closeSession(sessions[1]);
  assert.equal(await command("GET", "twin"), "new");
  await closeSession(sessions[0]);
  assert.equal(await command("EXISTS", "twin"), 0);
});

test("an edit keeps memcached's flags", async (t) => {
  const flags = async () => Buffer.from((await command("MC.GET", "mckey")).base64url, "base64url").readUInt32BE();
  // The highest flag keeps the reply from being text.
  await command("MC.SET", "mckey", "hi", "FLAGS", 0x8000_0004);
  const tab = await openKey(await fixture.sharedTab(t), "mckey");
  await edit(tab, { ttl: "1h" });
  assert.ok(3000 < (await command("TTL", "mckey")));
  await edit(tab, { value: "ho", ttl: "none" });
  assert.deepEqual([await command("GET", "mckey"), await flags()], ["ho", 0x8000_0004]);
});

test("Commands keeps its database as long as its history", async (t) => {
  const tab = await fixture.sharedTab(t);
  await tab.visit("keys/commands");
  await tab.page.getByLabel("Database").selectOption("3");
  await tab.type("Command", "INCR repeated");
  await tab.sees("Commands", "(integer) 1");
  await tab.visit("keys/big");
  await tab.visit("keys/commands");
  for (const key of ["ArrowUp", "Enter"]) await tab.page.getByLabel("Command", { exact: true }).press(key);
  await tab.sees("Commands", "(integer)");
  assert.equal((await commandWith("db=3", "GET", "repeated")).result, "2");
});

test("text is stored as it was typed, whatever characters the value has", async (t) => {
  const typed = String.raw`C:\temp\new\root\\x41`;
  const tab = await openKey(await fixture.sharedTab(t), "text");
  for (const value of ["\u59d3\u540d\u3000\u5f20\u4e09", "\u2764\ufe0f", "\ufeffa\u00a0b\u200d", "one\r\ntwo\r\n"]) {
    await command("SET", "text", value);
    await reopen(tab);
    await tab.click("Edit");
    await tab.page.keyboard.press("Control+End");
    await tab.page.keyboard.type(typed);
    await save(tab, {});
    assert.equal(String(await fixture.cluster.get("text")), value + typed);
  }
  await command("SET", "text", "a\rb");
  await reopen(tab);
  await tab.click("Edit");
  await tab.sees(tab.dialog(), "A backslash begins an escape");
});

test("the focus stays on its member when the rows move", async (t) => {
  await command("ZADD", "board", 2, "ann", 3, "bob", 4, "eve");
  const tab = await openKey(await fixture.sharedTab(t), "board");
  await row(tab, "bob").getByRole("button", { name: "Remove" }).focus();
  for (const [score, member, order] of [
    [1, "zoe", /zoe.*ann.*bob.*eve/],
    [0, "bob", /bob.*zoe.*ann.*eve/],
    [-1, "eve", /eve.*bob.*zoe.*ann/],
  ]) {
    await command("ZADD", "board", score, member);
    await tab.sees("Key", order);
    await tab.page.keyboard.press("Enter");
    assert.match(await tab.dialog().innerText(), /bob of board/);
    await tab.click("Cancel");
    await closed(tab);
  }

  await command("ZREM", "board", "bob");
  await row(tab, "bob").waitFor({ state: "detached" });
  await tab.page.keyboard.press("Enter");
  assert.equal(await tab.dialog().count(), 0);
});
