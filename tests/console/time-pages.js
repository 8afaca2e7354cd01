// See `time-pages`. A page is open when each of its panels has data or an error.

const fs = require("node:fs");
const { launch, PAGES, Tab } = require("./browser.js");

const RUNS = 5;

/** Runs in the page, so that the time is that since the navigation began, without the driver's delays. */
function recordOpening() {
  new MutationObserver(() => {
    if (document.querySelector("main .panel") && !document.querySelector("[aria-busy=true]")) {
      requestAnimationFrame(() => (globalThis.openMs ??= performance.now()));
    }
  }).observe(document, { subtree: true, childList: true, attributes: true });
}

async function main([url, ...views]) {
  const tokenFile = process.env.STEADFAST_TOKEN_FILE;
  const token = tokenFile && fs.readFileSync(tokenFile, "utf8").split("\n")[0].trim();
  const browser = await launch();
  console.log(`${"view".padEnd(30)}median ms  worst ms`);
  for (const view of views.length ? views : PAGES) {
    const [times, errors] = [[], new Set()];
    for (let run = 0; run < RUNS; run++) {
      const tab = await Tab.open(browser, new URL(url).origin, { token });
      await (await tab.page.context().newCDPSession(tab.page)).send("Network.clearBrowserCache");
      await tab.page.addInitScript(recordOpening);
      await tab.visit(view);
      if (await tab.page.locator(".login").count())
        throw new Error("the cluster requires a login: set STEADFAST_TOKEN_FILE");
      times.push(await (await tab.page.waitForFunction(() => globalThis.openMs)).jsonValue());
      for (const text of await tab.page.locator(".failure .note").allTextContents()) errors.add(text);
      await tab.page.close();
    }
    times.sort((a, b) => a - b);
    console.log(
      view.padEnd(29) + [times[RUNS >> 1], times.at(-1)].map((ms) => ms.toFixed(0).padStart(10)).join(""),
      ...errors,
    );
    if (errors.size) process.exitCode = 1;
  }
  await browser.close();
}

main(process.argv.slice(2));
