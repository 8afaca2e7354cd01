// Keyboard shortcuts. All that they do can also be done with Tab and Enter.

import { h } from "./dom.js";
import { SECTIONS } from "./pages.js";
import { href } from "./route.js";
import { button, openDialog, table } from "./widgets.js";

const HELP = [
  ["1 2 3 4", SECTIONS.map((section) => section.name).join(", ")],
  ["/", "Go to the filter"],
  ["\u2191 \u2193", "Move through the list of keys"],
  ["\u2190 \u2192", "Move through time in a chart"],
  ["Ctrl Enter", "Save in the editor"],
  ["Esc", "Leave a field, or close a dialog"],
  ["?", "Show this list"],
];

export function showShortcuts() {
  const columns = [
    ["Keys", ([keys]) => keys.split(" ").map((key) => h("kbd", key))],
    ["Action", ([, action]) => action, "wide"],
  ];
  const dialog = openDialog(
    "Keyboard shortcuts",
    table(columns, HELP),
    h(
      "div.actions",
      button("Close", () => dialog.close()),
    ),
  );
}

export function listenForShortcuts() {
  addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog")) return;
    if (event.target.matches("input:not([type=checkbox]), textarea, select")) {
      if (event.key === "Escape") event.target.blur();
      return;
    }
    const [section, filter] = [SECTIONS[Number(event.key) - 1], document.querySelector("input.filter")];
    if (section) location.assign(href(section.pages[0].path));
    else if (event.key === "/" && filter) filter.focus();
    else if (event.key === "?") showShortcuts();
    else return;
    event.preventDefault();
  });
}
