// The bar on every page: sections, the verdict, the user and the theme.

import { login } from "./api.js";
import { h, patch } from "./dom.js";
import { plural } from "./format.js";
import { findSection, SECTIONS } from "./pages.js";
import { currentRoute, href } from "./route.js";
import { showShortcuts } from "./shortcuts.js";
import { verdictOf } from "./verdict.js";
import { badge, button, icon } from "./widgets.js";

const THEME = "steadfast.theme";

export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME) ?? "";
}

/** Switches between the system's theme and the other one. */
function switchTheme() {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  if (localStorage.getItem(THEME) === other) localStorage.removeItem(THEME);
  else localStorage.setItem(THEME, other);
  applyTheme();
}

function logOut() {
  login.clear();
  location.reload();
}

export function header(me, status, main) {
  const sections = h("nav", { "aria-label": "Sections" });
  const drawSections = () => {
    const current = findSection(currentRoute().path);
    const link = (section) =>
      h("a", { href: href(section.pages[0].path), "aria-current": section === current && "page" }, section.name);
    patch(sections, SECTIONS.map(link));
  };
  addEventListener("hashchange", drawSections);
  drawSections();

  const verdict = h("a.pulse", { href: href("overview"), "aria-live": "polite" });
  status.subscribe(() => {
    const { tone, word } = verdictOf(status);
    // Warnings leave a cluster healthy, but as in `steadfast cluster status` they show beside that word.
    const warnings = tone === "good" ? status.data.warnings.length : 0;
    patch(verdict, warnings ? badge("warn", `${word}, ${plural(warnings, "warning")}`) : badge(tone, word));
  });

  const iconButton = (name, label, onclick, classes = "") =>
    button(icon(name), onclick, { class: `quiet ${classes}`, "aria-label": label, title: label });
  return h(
    "header.top",
    button("Skip to the content", () => main.focus(), { class: "skip" }),
    h("span.brand", h("img", { src: "icon.svg", alt: "" }), h("span", "steadfast")),
    sections,
    h(
      "div.account",
      verdict,
      me.user !== null && [
        h("span.user.extra", me.user),
        button("Log out", logOut, { class: "quiet", title: `Logged in as ${me.user}` }),
      ],
      iconButton("keyboard", "Keyboard shortcuts", showShortcuts, "extra"),
      iconButton("theme", "Switch between light and dark", switchTheme),
    ),
  );
}
