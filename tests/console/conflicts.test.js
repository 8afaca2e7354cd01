// What a dialog says and does when a key has changed or gone meanwhile, or a response is lost.

const assert = require("node:assert/strict");
const { test } = require("node:test");
const { setUp } = require("./browser.js");
const { until } = require("./cluster.js");
const { closed, editor, openKey, reopen, row, ttlField } = require("./editing.js");

const fixture = setUp({ nodes: 1, shards: 2 });

const command = (...words) => fixture.cluster.command(...words);
const overwrite = (tab) => tab.dialog().getByRole("button", { name: "Overwrite with yours" });

/** Lets the next write reach the node, and hands its route to `answer` instead of the response. */
async function loseNextResponse(tab, answer = (route) => route.abort("connectionreset")) {
  tab.expectedFailures.push(/ERR_CONNECTION_RESET|status of 50[23]/);
  let isDue = true;
  await tab.page.route(/\/v1\/(kv|command)/, async (route) => {
    const request = route.request();
    const isWrite = ["PUT", "DELETE"].includes(request.method()) || /^\["EVAL"/.test(request.postData());
    if (!isDue || !isWrite) return route.fallback();
    isDue = false;
    await route.fetch();
    await answer(route);
  });
}

test("a key that expires during an edit is said to, and returns only with a chosen TTL", async (t) => {
  await command("SET", "ex", "1", "EX", 600);
  const tab = await openKey(await fixture.openTab(t), "ex");
  await tab.click("Edit");
  await editor(tab).fill("2");
  // Ten minutes pass, for the node and for the page.
  await command("PEXPIRE", "ex", 1);
  await tab.page.evaluate(() => {
    const { now } = Date;
    Date.now = () => now() + 600_000;
  });
  await until("the key to expire", async () => (await command("EXISTS", "ex")) === 0);
  await tab.click("Save");
  await tab.sees(tab.dialog(), "Nothing was saved");
  assert.match(await tab.dialog().innerText(), /The key has expired/);
  assert.doesNotMatch(await ttlField(tab).getAttribute("placeholder"), /keep/);
  await tab.click("Create it again");
  assert.ok(await ttlField(tab).evaluate((input) => input.validity.valueMissing));
  assert.equal(await command("EXISTS", "ex"), 0);
  await ttlField(tab).fill("1h");
  await tab.click("Create it again");
  await closed(tab);
  assert.ok(3000 < (await command("TTL", "ex")));
});

test("what has gone is neither brought back by an edit of a field, nor said to have changed", async (t) => {
  await command("HSET", "gone", "field", "1");
  const tab = await openKey(await fixture.sharedTab(t), "gone");
  await tab.click("Edit");
  await command("DEL", "gone");
  await tab.click("Save");
  await tab.sees(tab.dialog(), "Nothing was saved");
  assert.equal(await overwrite(tab).count(), 0);
  await tab.click("Cancel");

  await command("SET", "gone", "1");
  await reopen(tab);
  await tab.click("Delete");
  await command("DEL", "gone");
  await tab.click("Delete", tab.dialog());
  await tab.sees(tab.dialog(), "It no longer exists");
  assert.doesNotMatch(await tab.dialog().innerText(), /anyway/);
});

test("an edit of a list that has moved replaces no other element", async (t) => {
  const tab = await openKey(await fixture.sharedTab(t), "ql");
  for (const [index, race, expected] of [
    [2, ["LPUSH", "ql", "new"], ["new", "x", "x", "y"]],
    [1, ["LPUSH", "ql", "new"], ["new", "x", "x", "y"]],
    [0, ["LPOP", "ql"], ["x", "y"]],
    [2, ["RPUSH", "ql", "new"], ["x", "x", "edited", "new"]],
    [1, ["LLEN", "ql"], ["x", "edited", "y"]],
  ]) {
    await command("DEL", "ql");
    await command("RPUSH", "ql", "x", "x", "y");
    await reopen(tab);
    await tab.click("Edit", row(tab, /./).nth(index));
    await editor(tab).fill("edited");
    await command(...race);
    await tab.click("Save");
    if (expected.includes("edited")) await closed(tab);
    else {
      await tab.sees(tab.dialog(), "Nothing was saved");
      assert.match(await tab.dialog().innerText(), /may have moved/);
      assert.equal(await overwrite(tab).count(), 0);
    }
    assert.deepEqual(await command("LRANGE", "ql", 0, -1), expected);
  }
});

test("a second press does not answer the question that the first has raised", async (t) => {
  const tab = await openKey(await fixture.sharedTab(t), "twice");
  const { keyboard, mouse } = tab.page;
  const dialogButton = (name) => tab.dialog().getByRole("button", { name });
  /** The dialog grows, so any of its buttons may be under the pointer by the second click. */
  const secondClick = async (name) => {
    await dialogButton(name).hover();
    await mouse.down({ clickCount: 2 });
    await mouse.up({ clickCount: 2 });
  };
  for (const [action, first, second] of [
    ["Edit", () => keyboard.press("Control+Enter"), () => keyboard.press("Control+Enter")],
    ["Edit", () => tab.click("Save"), () => secondClick("Overwrite")],
    ["Edit", () => dialogButton("Save").press("Enter"), () => keyboard.press("Enter")],
    ["Delete", () => tab.click("Delete", tab.dialog()), () => secondClick("Delete anyway")],
    ["Delete", () => dialogButton("Delete").press("Enter"), () => keyboard.press("Enter")],
  ]) {
    await command("SET", "twice", "seen");
    await reopen(tab);
    await tab.click(action);
    await command("SET", "twice", "theirs");
    await first();
    await tab.sees(tab.dialog(), /nothing was (saved|removed)/i);
    await second();
    await tab.dialog().and(tab.page.locator("[aria-busy=true]")).waitFor({ state: "detached" });
    assert.equal(await command("GET", "twice"), "theirs");
    assert.match(await tab.dialog().innerText(), /nothing was (saved|removed)/i);
  }
  await tab.click("Delete anyway");
  await closed(tab);
  assert.equal(await command("EXISTS", "twice"), 0);
});

test("a write whose response was lost succeeds when it is tried again, and applies once", async (t) => {
  await command("SET", "cut", "old");
  await command("HSET", "cut-hash", "field", "old");
  const tab = await openKey(await fixture.openTab(t), "cut");
  const pressTwice = async (name, between = () => {}) => {
    await tab.click(name, tab.dialog());
    await tab.sees(tab.dialog(), "It is safe to try again");
    await between();
    await tab.click(name, tab.dialog());
    await closed(tab);
  };
  await tab.click("Edit");
  await editor(tab).fill("new");
  await loseNextResponse(tab);
  await pressTwice("Save", () => command("APPEND", "cut", " and later"));
  assert.equal(await command("GET", "cut"), "new and later");

  await tab.visit("keys?key=cut-hash");
  await tab.click("Edit");
  await editor(tab).fill("new");
  await loseNextResponse(tab, (route) => route.fulfill({ status: 502, body: "a proxy's error" }));
  await pressTwice("Save");
  await tab.sees("Key", "fieldnew");
  await tab.click("Delete");
  await loseNextResponse(tab);
  await pressTwice("Delete", () => command("SET", "cut-hash", "another"));
  assert.equal(await command("GET", "cut-hash"), "another");
});

test("a save whose response was lost is not blamed on someone else after more typing", async (t) => {
  await command("SET", "retyped", "old");
  const tab = await openKey(await fixture.openTab(t), "retyped");
  await tab.click("Edit");
  await editor(tab).fill("first");
  await loseNextResponse(tab);
  await tab.click("Save");
  await tab.sees(tab.dialog(), "It is safe to try again");
  await editor(tab).fill("second");
  await tab.click("Save");
  await overwrite(tab).waitFor();
  assert.match(await tab.dialog().innerText(), /your earlier attempt/);
  await overwrite(tab).click();
  await closed(tab);
  assert.equal(await command("GET", "retyped"), "second");
});
