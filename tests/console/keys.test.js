// The Keys page, on a node that requires no login.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { test } = require("node:test");
const { setUp } = require("./browser.js");
const { until } = require("./cluster.js");

const MARKUP = `<img src="/planted" onerror="alert(1)"><script>alert(2)</script>&amp;'`;
const ALL_BYTES = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte));
const fixture = setUp({ nodes: 1, shards: 2 });

const keyView = (key) => `keys?key64=${Buffer.from(key).toString("base64url")}`;
const names = (tab) => tab.page.locator(".rows .name").allTextContents();
const shownValue = (tab) => tab.panel("Key").getByLabel("Value");
const editor = (tab) => tab.dialog().getByRole("textbox", { name: "Value" });
const closed = (tab) => tab.dialog().waitFor({ state: "detached" });

test("markup, control characters and binary are shown as text", async (t) => {
  const { cluster } = fixture;
  const cases = [
    [`odd/${MARKUP}`, MARKUP, `odd/${MARKUP}`, MARKUP],
    [
      "odd/\x1b[31m\r\n\u202egpj.exe",
      "a\x07\r\n\u2066b\u200b",
      "odd/\\x1b[31m\\r\\n\\u{202e}gpj.exe",
      "a\\x07\\r\n\\u{2066}b\\u{200b}",
    ],
    [
      "odd/../%2F?#&+ \u00e9",
      '{"n":12345678901234567890,"<b>":[]}',
      "odd/../%2F?#&+ \u00e9",
      '{\n  "n": 12345678901234567890,\n  "<b>": []\n}',
    ],
    [
      Buffer.from("odd/\xff\0\xc3\xa9\xc3", "latin1"),
      Buffer.from("\xfe<b>", "latin1"),
      "odd/\\xff\\x00\u00e9\\xc3",
      `0000  ${"fe 3c 62 3e".padEnd(47)}  .<b>\n`,
    ],
  ];
  for (const [key, value] of cases) await cluster.put(key, value);
  const tab = await fixture.sharedTab(t);
  await tab.visit("keys?prefix=odd/&flat=1");
  for (const [, , name, value] of cases) {
    await tab.page
      .locator(".rows a")
      .nth((await names(tab)).indexOf(name))
      .click();
    await tab.sees(tab.page.locator(".key-name"), name);
    assert.equal(await shownValue(tab).textContent(), value);
  }
  await tab.page.reload();
  await tab.sees(shownValue(tab), "fe 3c 62 3e");
  const [download] = await Promise.all([tab.page.waitForEvent("download"), tab.click("Download")]);
  assert.deepEqual(fs.readFileSync(await download.path()), cases.at(-1)[1]);

  await cluster.command("HSET", "odd/hash", MARKUP, { base64url: "_wA" });
  await tab.visit(keyView("odd/hash"));
  await tab.sees("Key", `${MARKUP}\\xff\\x00`);
  assert.equal(await tab.page.locator("main :is(img, script)").count(), 0);
});

test("each type is shown fittingly, a page at a time", async (t) => {
  const { cluster } = fixture;
  const numbers = Array.from({ length: 60 }, (_, index) => index);
  const cases = [
    [["HSET", "hash", "name", "Ann"], /hash.*Elements1.*FieldValue.*nameAnn/],
    [["SADD", "set", "red"], /set.*Member.*red/],
    [["XADD", "stream", "7-1", "kind", "click"], /stream.*7-1.*kind click/],
    [["BF.ADD", "bloom", "x"], /Bloom filter.*Capacity/],
    [["PFADD", "distinct", "a", "b", "c"], /HyperLogLog count3/],
    [["SET", "timed", "v", "EX", 7000], /TTL1 h 5\d minRevision\d+Size1 B/],
    [["SETRANGE", "large", 300_000, "x"], /The first 16 KiB of 293 KiB/],
    [["SET", "k".repeat(2000), "under a long key"], /under a long key/],
    [["RPUSH", "list", ...numbers.map((n) => `item${n}`)], /Elements60.*49item49/, /59item59/],
    [["ZADD", "zset", ...numbers.flatMap((n) => [`${n}.5`, `m${n}`])], /sorted set.*49m4949\.5/, /59m5959\.5/],
  ];
  const tab = await fixture.sharedTab(t);
  for (const [command, firstPage, secondPage] of cases) {
    await cluster.command(...command);
    await tab.visit(keyView(command[1]));
    await tab.sees("Key", firstPage);
    if (!secondPage) continue;
    assert.doesNotMatch(await tab.panel("Key").textContent(), secondPage);
    await tab.page.getByRole("link", { name: "Next page" }).click();
    await tab.sees("Key", secondPage);
  }
});

test("folders are skipped rather than listed, and the keyboard browses them", async (t) => {
  const keys = [
    ...Array.from({ length: 900 }, (_, index) => `big:${String(index).padStart(3, "0")}`),
    "few/a",
    "few/b",
    "lone/a",
  ];
  await fixture.cluster.send("POST", "/v1/batch?db=3&timeout=30s", {
    ops: keys.map((key) => ({ put: { key, value: `value of ${key}` } })),
  });
  const tab = await fixture.sharedTab(t);
  const { keyboard } = tab.page;
  let lists = 0;
  tab.page.on("request", (request) => (lists += request.url().includes("limit=")));
  await tab.visit("overview");
  await keyboard.press("3");
  await tab.sees("Keys", "All keys");
  await tab.visit("keys?db=3");
  await tab.sees("Keys", "lone/a");
  assert.deepEqual(await names(tab), ["big:", "few/", "lone/a"]);
  assert.ok(lists <= 4, `${lists} lists`);
  await tab.sees("Keys", /All keys903 keys, .*big:900 keys, [\d.]+ KiB/);

  await keyboard.press("/");
  await keyboard.type("big:");
  await tab.sees("Keys", "099");
  await tab.click("Load more");
  await tab.sees("Keys", "199");
  assert.deepEqual(
    await names(tab),
    keys.slice(0, 200).map((key) => key.slice(4)),
  );
  await tab.page.locator(".rows a").first().focus();
  await keyboard.press("ArrowDown");
  await keyboard.press("Enter");
  await tab.sees("Key", "value of big:001");
  assert.match(tab.page.url(), /#\/keys\?db=3&prefix=big:&key=big:001$/);
});

test("keys are found by pattern and by type", async (t) => {
  for (const key of ["a:1", "a:<i>2", "b:1", "b:*", "b:12"]) await fixture.cluster.put(key, "1", "&db=5");
  await fixture.cluster.send("POST", "/v1/command?db=5&timeout=30s", ["SADD", "a:set", "1"]);
  const tab = await fixture.sharedTab(t);
  for (const [search, expected] of [
    ["match=*1", ["a:1", "b:1"]],
    ["match=?:*2", ["a:<i>2", "b:12"]],
    ["match=[^a]:[9-0]*", ["b:1", "b:12"]],
    ["match=b:\\*", ["b:*"]],
    ["match=*1*&prefix=b", ["b:1", "b:12"]],
    ["type=set", ["a:set"]],
    ["match=a&type=set", []],
  ]) {
    await tab.visit(`keys?db=5&${search}`);
    assert.deepEqual(await names(tab), expected, search);
  }
});

test("commands are split as in redis-cli, and their replies are shown as text", async (t) => {
  const tab = await fixture.openTab(t);
  await tab.visit("keys/commands");
  await tab.type("Command", String.raw`RPUSH <b>list "a \"b\"\xff" '<img src=x onerror=alert(1)>\n'`);
  await tab.sees("Commands", "(integer) 2");
  await tab.type("Command", "LRANGE <b>list 0 -1");
  await tab.sees(tab.page.locator(".reply li").first(), String.raw`a "b"\xff`);
  const [, markup] = await fixture.cluster.command("LRANGE", "<b>list", 0, -1);
  assert.equal(markup, String.raw`<img src=x onerror=alert(1)>\n`);
  await tab.sees(tab.page.locator(".reply li").last(), markup);
  await tab.type("Command", 'GET "open');
  await tab.sees("Commands", "A quote is not closed");
  tab.expectedFailures = [/status of 4/];
  await tab.type("Command", "GET <b>list");
  await tab.sees(tab.page.locator(".reply .note").first(), /list|type/i);
  await tab.page.keyboard.press("ArrowUp");
  assert.equal(await tab.page.getByLabel("Command", { exact: true }).inputValue(), "GET <b>list");
  await fixture.cluster.command("DEL", "<b>list");
});

test("an edit keeps the TTL, and every byte that it does not change", async (t) => {
  const { cluster } = fixture;
  const tab = await fixture.sharedTab(t);
  for (const [value, typed, added] of [
    ["\ufeffa\r\nb\\n\r\n", "c", "c"],
    [ALL_BYTES, " 0d", "\r"],
    ["\nplain \\x41\t\u00e9", "!", "!"],
  ]) {
    const key = `edit/${added.charCodeAt(0)}`;
    await cluster.put(key, value, "&ttl=1h");
    await tab.visit(keyView(key));
    await tab.click("Edit");
    await tab.page.keyboard.press("Control+End");
    await tab.page.keyboard.type(typed);
    await tab.page.keyboard.press("Control+Enter");
    await closed(tab);
    assert.deepEqual(await cluster.get(key), Buffer.concat([value, added].map((part) => Buffer.from(part))));
    const ttl = await cluster.command("TTL", key);
    assert.ok(3000 < ttl && ttl <= 3660, `a TTL of ${ttl} s`);
  }
});

test("a conflict shows both values, and overwrites or deletes nothing unasked", async (t) => {
  const { cluster } = fixture;
  const tab = await fixture.sharedTab(t);
  tab.expectedFailures = [/status of 412/];
  await cluster.put("raced", "colour: red");
  await tab.visit(keyView("raced"));
  await tab.click("Edit");
  await editor(tab).fill("colour: blue");
  await cluster.put("raced", "colour: pink");
  await tab.click("Save");
  await tab.sees(tab.dialog(), /Someone else changed.*Stored now.*colour: pink.*Yours.*colour: blue/);
  assert.deepEqual(await tab.dialog().locator("mark").allTextContents(), ["pink", "blue"]);
  assert.equal(String(await cluster.get("raced")), "colour: pink");
  await tab.click("Overwrite with yours");
  await closed(tab);
  await tab.sees(shownValue(tab), "colour: blue");

  await tab.click("Delete");
  await cluster.put("raced", "colour: gold");
  await tab.click("Delete", tab.dialog());
  await tab.sees(tab.dialog(), "nothing was removed");
  await tab.click("Cancel");
  await tab.sees(shownValue(tab), "colour: gold");

  await tab.click("New key");
  await tab.dialog().getByLabel("Key", { exact: true }).fill("raced");
  await tab.click("Save");
  await tab.sees(tab.dialog(), /exists already.*colour: gold/);
  await tab.dialog().getByLabel("Key", { exact: true }).fill("new\\xff");
  await editor(tab).fill("fresh");
  await editor(tab).press("Control+Enter");
  await tab.sees("Key", /new\\xff.*fresh/);
  assert.equal(String(await cluster.get(Buffer.from("new\xff", "latin1"))), "fresh");
});

test("elements of collections are edited and removed with a check too", async (t) => {
  const { cluster } = fixture;
  const tab = await fixture.sharedTab(t);
  const cases = [
    [
      ["HSET", "user", "age", "1"],
      ["HSET", "user", "age", "2"],
      ["HGET", "user", "age"],
    ],
    [
      ["ZADD", "ranks", "1", "ann"],
      ["ZADD", "ranks", "2", "ann"],
      ["ZSCORE", "ranks", "ann"],
    ],
  ];
  for (const [create, race, read] of cases) {
    await cluster.command(...create);
    await tab.visit(keyView(create[1]));
    await tab.click("Edit");
    await editor(tab).fill("3");
    await cluster.command(...race);
    await tab.click("Save");
    await tab.sees(tab.dialog(), /Stored now2Yours3/);
    await tab.click("Overwrite with yours");
    await closed(tab);
    assert.equal(await cluster.command(...read), "3");
  }
  await tab.sees("Key", "ann3");
  await tab.click("Remove");
  await tab.click("Remove", tab.dialog());
  await tab.sees("Key", "There is no such key");
  await tab.visit(keyView("user"));
  await tab.click("Delete");
  await tab.click("Delete", tab.dialog());
  await tab.sees("Key", "There is no such key");
});

test("live changes reach the feed, the list and the open key", async (t) => {
  const { cluster } = fixture;
  const tab = await fixture.sharedTab(t);
  await tab.visit("keys?prefix=live/&key=live/%3Cb%3E&live=1");
  await tab.sees(tab.panel("Live changes").locator(".badge"), "live");
  await cluster.put("elsewhere", "no");
  await cluster.put("live/<b>", "arrived");
  await tab.sees("Live changes", "SETlive/<b>");
  await tab.sees("Keys", "<b>");
  await tab.sees("Key", "arrived");
  assert.equal(await tab.panel("Live changes").locator("tbody tr").count(), 1);
});

test("a hidden tab and a page that was left send no requests", async (t) => {
  const tab = await fixture.openTab(t);
  const { page } = tab;
  // The clock is faked, so that minutes pass at once. That affects all tabs, so this test is the last.
  // The page counts its own requests, so that none is seen late.
  await page.clock.install();
  await page.addInitScript(() => {
    const send = fetch;
    globalThis.sent = [];
    globalThis.fetch = (url, options) => globalThis.sent.push(url.pathname) && send(url, options);
  });
  const sentInAMinute = async () => {
    await page.evaluate(() => (globalThis.sent = []));
    await page.clock.fastForward(60_000);
    return page.evaluate(() => globalThis.sent);
  };
  const setHidden = (value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  };
  await tab.visit("topology");
  await tab.visit("clients");
  await page.evaluate(setHidden, true);
  assert.deepEqual(
    (await sentInAMinute()).filter((path) => path !== "/v1/clients"),
    [],
  );
  assert.deepEqual(await sentInAMinute(), []);
  await page.evaluate(setHidden, false);
  const sent = new Set();
  await until("polls", async () => {
    for (const path of await page.evaluate(() => globalThis.sent)) sent.add(path);
    return 2 <= sent.size;
  });
  assert.deepEqual([...sent].sort(), ["/v1/clients", "/v1/cluster/status"]);
});
