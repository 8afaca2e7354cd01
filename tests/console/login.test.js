// Logging in, and what a user who is confined to one prefix sees.

const assert = require("node:assert/strict");
const { test } = require("node:test");
const { PAGES, setUp } = require("./browser.js");

const PASSWORD = "p\u00e4ss:word with spaces";
const fixture = setUp({ nodes: 1, shards: 2, hasToken: true }, async (cluster) => {
  await cluster.send("PUT", "/v1/roles/shop?timeout=30s", { read: ["shop/"], write: ["shop/cart/"], watch: ["shop/"] });
  await cluster.send("POST", "/v1/users/ann?timeout=30s", { roles: ["shop"], password: PASSWORD });
  for (const key of ["shop/price", "shop/cart/1", "payroll/bob"]) await cluster.put(key, `value of ${key}`);
});

async function logIn(tab, user, secret) {
  await tab.page.getByLabel("User").fill(user);
  await tab.page.getByLabel("Token or password").fill(secret);
  await tab.page.keyboard.press("Enter");
}

test("a token logs in until the user logs out, and is in no cookie or URL", async (t) => {
  const tab = await fixture.openTab(t);
  const { page } = tab;
  const { token } = fixture.cluster;
  tab.expectedFailures = [/401.*whoami/];
  page.on("request", (request) => request.url().includes(token) && tab.faults.push(request.url()));
  await tab.visit("keys?key=payroll/bob");
  await logIn(tab, "", "not the token");
  await tab.sees(page.getByRole("alert"), /token|password/i);
  await logIn(tab, "", token);
  await tab.sees("Key", "value of payroll/bob");
  await page.reload();
  await tab.sees("Key", "value of payroll/bob");
  assert.deepEqual(await page.context().cookies(), []);
  await tab.click("Log out");
  await page.getByLabel("Token or password").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length), 0);
});

test("a confined user sees and changes only their prefix, and is told why", async (t) => {
  const { cluster } = fixture;
  const tab = await fixture.openTab(t);
  tab.expectedFailures = [/401.*whoami/];
  await tab.visit("overview");
  await logIn(tab, "ann", PASSWORD);
  await tab.sees("Cluster", "Healthy");
  assert.equal(await tab.panel("Try a failure").count(), 0);
  // No page asks for what would be refused.
  for (const view of PAGES) {
    await tab.visit(view);
    const isForAdmins = /^(overview\/|topology\/|keys\/(big|hot|namespaces)|clients(\/slow)?$)/.test(view);
    assert.equal(
      (await tab.page.locator("main").innerText()).includes("Only administrators may see this"),
      isForAdmins,
      view,
    );
  }
  await tab.visit("keys?flat=1");
  await tab.sees("Keys", "shop/price");
  assert.deepEqual(await tab.page.locator(".rows .name").allTextContents(), ["shop/cart/1", "shop/price"]);

  const edit = async (key) => {
    await tab.visit(`keys?key=${key}`);
    await tab.click("Edit");
    await tab.dialog().getByLabel("Value").fill("edited");
    await tab.click("Save");
  };
  await edit("shop/cart/1");
  await tab.sees("Key", "edited");
  tab.expectedFailures.push(/status of 40[39]/);
  await edit("shop/price");
  await tab.sees(tab.dialog(), /You do not have permission.*Nothing was changed/);
  await tab.click("Cancel");
  await tab.visit("keys?key=payroll/bob");
  await tab.sees("Key", "You do not have permission");
  assert.doesNotMatch(await tab.page.locator("main").innerText(), /value of payroll/);
  await tab.visit("keys/commands");
  await tab.type("Command", "GET payroll/bob");
  await tab.sees("Commands", /permissions of ann.*You do not have permission/);
  await tab.type("Command", "GET shop/cart/1");
  await tab.sees("Commands", "edited");

  tab.expectedFailures.push(/status of 401/);
  await cluster.send("DELETE", "/v1/users/ann?timeout=30s");
  await tab.page.getByLabel("Token or password").waitFor();
});

test("a user who may not run scripts edits a string, which keeps its flags and its TTL", async (t) => {
  const { cluster } = fixture;
  const role = { read: ["plain/"], write: ["plain/"], commands: ["-@scripting"] };
  await cluster.send("PUT", "/v1/roles/plain?timeout=30s", role);
  await cluster.send("POST", "/v1/users/bob?timeout=30s", { roles: ["plain"], password: PASSWORD });
  await cluster.command("MC.SET", "plain/a", "old", "FLAGS", 0x8000_0004, "EX", 3600);
  const deadline = await cluster.command("PEXPIRETIME", "plain/a");
  const tab = await fixture.openTab(t);
  tab.expectedFailures = [/401.*whoami/, /status of 403/];
  await tab.visit("keys?key=plain/a");
  await logIn(tab, "bob", PASSWORD);
  await tab.click("Edit");
  await tab.dialog().getByLabel("Value").fill("edited");
  await tab.click("Save");
  await tab.sees("Key", "edited");
  assert.ok(Math.abs((await cluster.command("PEXPIRETIME", "plain/a")) - deadline) <= 1000);
  const { base64url } = await cluster.command("MC.GET", "plain/a");
  assert.equal(Buffer.from(base64url, "base64url").readUInt32BE(), 0x8000_0004);
});
