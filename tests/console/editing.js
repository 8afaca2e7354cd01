// The steps of editing a key on the Keys page.

const editor = (tab) => tab.dialog().getByRole("textbox", { name: "Value" });
const ttlField = (tab) => tab.dialog().getByLabel("TTL");
const closed = (tab) => tab.dialog().waitFor({ state: "detached" });
const row = (tab, text) => tab.panel("Key").locator("tbody tr").filter({ hasText: text });

/** Comes from another page, so that no dialog is open and the view shows the key's last write. */
async function openKey(tab, key) {
  tab.expectedFailures = [/status of 412/];
  await tab.visit("keys/commands");
  await tab.visit(`keys?key=${key}`);
  return tab;
}

const reopen = (tab) => openKey(tab, tab.page.url().split("key=")[1]);

module.exports = { closed, editor, openKey, reopen, row, ttlField };
