// A field that filters the rows of a table, and is kept in the URL.

import { h } from "./dom.js";
import { replaceParams } from "./route.js";

export function filterBox(label, params) {
  const oninput = () => replaceParams({ filter: element.value || null });
  const element = h("input.filter", {
    type: "search",
    placeholder: label,
    "aria-label": label,
    spellcheck: "false",
    oninput,
  });
  const update = (next) => {
    // The URL lags behind fast typing.
    if (document.activeElement !== element) element.value = next.get("filter") ?? "";
  };
  update(params);
  const matches = (...texts) => {
    const row = texts.join(" ").toLowerCase();
    return element.value
      .toLowerCase()
      .split(" ")
      .every((word) => row.includes(word));
  };
  return { element, update, matches };
}
