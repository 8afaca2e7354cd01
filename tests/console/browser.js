// Chromium, and a tab that records what must not happen in it.

const assert = require("node:assert/strict");
const { after, before } = require("node:test");
const { chromium } = require("playwright-core");
const { Cluster, DEADLINE_MS } = require("./cluster.js");

const PAGES = [
  "overview",
  "overview/doctor",
  "overview/backups",
  "topology",
  "topology/node",
  "keys",
  "keys/big",
  "keys/hot",
  "keys/namespaces",
  "keys/commands",
  "clients",
  "clients/slow",
  "clients/sessions",
];

/** All tabs share a context, since each further one costs a second. Session storage is still per tab. */
async function launch() {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-gpu"] });
  const context = await browser.newContext({ viewport: { width: 1400, height: 900 } });
  // Keeps the window open between tabs.
  await context.newPage();
  return { newPage: () => context.newPage(), close: () => browser.close() };
}

class Tab {
  /** Errors, dialogs and requests to other origins. */
  faults = [];
  /** Chromium logs each failed request as an error. These match those that the test provokes. */
  expectedFailures = [];

  static async open(browser, url, { token } = {}) {
    const tab = new Tab();
    const page = await browser.newPage();
    Object.assign(tab, { page, url });
    page.setDefaultTimeout(DEADLINE_MS);
    page.on("pageerror", (error) => tab.faults.push(error.stack));
    page.on("dialog", (dialog) => tab.faults.push(`a dialog: ${dialog.message()}`) && dialog.dismiss());
    page.on(
      "request",
      (request) => new URL(request.url()).origin === url || tab.faults.push(`a request to ${request.url()}`),
    );
    page.on("console", (message) => {
      const line = `${message.text()} ${message.location().url}`;
      const isExpected =
        line.startsWith("Failed to load resource") && tab.expectedFailures.some((pattern) => pattern.test(line));
      if (["error", "warning"].includes(message.type()) && !isExpected) tab.faults.push(line);
    });
    if (token)
      await page.addInitScript(
        (secret) => sessionStorage.setItem("steadfast.authorization", `Bearer ${secret}`),
        token,
      );
    return tab;
  }

  /** Opens a view, and waits until each of its panels has data or an error. */
  async visit(view) {
    const url = `${this.url}/ui/#/${view}`;
    if (!this.page.url().startsWith(this.url)) await this.page.goto(url);
    else if (this.page.url() !== url) {
      const navigate = (to) =>
        new Promise(
          (resolve) => addEventListener("hashchange", () => resolve(), { once: true }) ?? location.assign(to),
        );
      await this.page.evaluate(navigate, url);
    }
    await this.page.waitForFunction(
      () => document.querySelector("main :is(.panel, form)") && !document.querySelector("[aria-busy=true]"),
    );
  }

  panel = (title) => this.page.locator(`section[aria-label="${title}"]`);
  dialog = () => this.page.locator("dialog");
  click = (name, within = this.page) => within.getByRole("button", { name, exact: true }).click();

  async type(label, text) {
    const field = this.page.getByLabel(label, { exact: true });
    await field.fill(text);
    await field.press("Enter");
  }

  /** Waits until a panel, or any locator, has this text. */
  async sees(where, text) {
    const locator = typeof where === "string" ? this.panel(where) : where;
    try {
      await locator.filter({ hasText: text }).first().waitFor();
    } catch (cause) {
      throw new Error(`no ${text} in ${where}; the page says:\n${await this.page.locator("body").innerText()}`, {
        cause,
      });
    }
  }

  async assertFitsWidth() {
    const spare = await this.page.evaluate(() => innerWidth - document.documentElement.scrollWidth);
    assert.ok(0 <= spare, `${this.page.url()} is ${-spare} pixels too wide`);
  }
}

/** Starts a cluster and a browser for a file of tests. A tab from `openTab(t)` fails its test if it records a fault. */
function setUp(clusterOptions, prepare = () => {}) {
  let shared;
  const fixture = {
    async openTab(t, options) {
      const tab = await Tab.open(fixture.browser, fixture.cluster.url, options);
      t.after(async () => {
        const faults = [...tab.faults];
        await tab.page.close();
        assert.deepEqual(faults, []);
      });
      return tab;
    },
    /** The same, but it is loaded only once, for tests that just go from view to view. */
    async sharedTab(t, options) {
      shared ??= await Tab.open(fixture.browser, fixture.cluster.url, options);
      t.after(() => assert.deepEqual(shared.faults.splice(0), []));
      return shared;
    },
  };
  before(async () => {
    fixture.cluster = await Cluster.start(clusterOptions);
    fixture.browser = await launch();
    await prepare(fixture.cluster);
  });
  after(() => Promise.all([fixture.browser?.close(), fixture.cluster?.stop()]));
  return fixture;
}

module.exports = { launch, PAGES, setUp, Tab };
