// Logs in, and then shows the page that the URL names.

import { get, login } from "./api.js";
import { h, patch } from "./dom.js";
import { Feed } from "./feed.js";
import { applyTheme, header } from "./header.js";
import { logIn } from "./login.js";
import { findPage, tabs } from "./pages.js";
import { currentRoute, href } from "./route.js";
import { listenForShortcuts } from "./shortcuts.js";
import { empty } from "./widgets.js";

applyTheme();
const me = await logIn();

// Loading the page again also forgets all that the user could see.
addEventListener("unauthorized", () => {
  login.clear();
  location.reload();
});

const status = new Feed(new AbortController().signal, () => get("/v1/cluster/status"));
const [tabBar, content] = [h("div"), h("div")];
const main = h("main", { tabindex: -1 }, tabBar, content);
document.body.replaceChildren(header(me, status, main), main);

const notFound = () => ({
  element: empty("There is no such page. ", h("a", { href: href("overview") }, "Go to the overview.")),
});
let shown;

function showRoute() {
  const { path, params } = currentRoute();
  if (shown?.path === path && shown.page.update) return shown.page.update(params);
  shown?.controller.abort();
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  const controller = new AbortController();
  const { title = "Not found", open = notFound } = findPage(path) ?? {};
  const page = open({ signal: controller.signal, params, status, me });
  document.title = `${title} \u00b7 steadfast`;
  patch(tabBar, tabs(path));
  content.replaceChildren(page.element);
  if (shown?.path !== path) scrollTo(0, 0);
  shown = { path, page, controller };
}

addEventListener("hashchange", showRoute);
showRoute();
listenForShortcuts();
