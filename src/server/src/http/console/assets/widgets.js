// Small pieces that several pages show. A state always has a shape or a word, and never only a colour.

import { h, identified, svg } from "./dom.js";
import { NONE } from "./format.js";
import { hrefWith } from "./route.js";

const RING = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5z";
const ICONS = {
  good: `${RING}M5.25 8.25l2 2 3.5-4`,
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01",
  bad: "M5.4 1.75h5.2l3.65 3.65v5.2l-3.65 3.65H5.4L1.75 10.6V5.4zM6 6l4 4M10 6l-4 4",
  info: `${RING}M8 7.5v3.5M8 5.25v.01`,
  lock: "M3.5 7.5h9v6h-9zM5.5 7.5V5a2.5 2.5 0 0 1 5 0v2.5",
  folder: "M1.75 3.5h4.5l1.5 1.75h6.5v7.5H1.75z",
  theme: `${RING}M8 2v12M10 3v10M12 4v8`,
  keyboard: "M1.5 4h13v8h-13zM4.5 6.75v.01M8 6.75v.01M11.5 6.75v.01M5.5 9.5h5",
};

export const icon = (name) =>
  svg("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));

/** `tone` is good, warn, bad or info. */
export const badge = (tone, text) => h(`span.badge.${tone}`, icon(tone), text);
export const note = (tone, ...content) => h(`div.note.${tone}`, icon(tone), h("div", content));
export const empty = (...content) => h("p.empty", content);
export const button = (label, onclick, attributes = {}) =>
  h("button", { type: "button", onclick, ...attributes }, label);

/** Names such as n1 and memory_max stay as they are. */
export const capitalize = (text) => text.replace(/^[a-z](?![a-z]*[\d_])/, (letter) => letter.toUpperCase());

/** The server quotes commands in backticks. The number after a system's error says nothing that its words do not. */
export const prose = (text) =>
  text
    .replaceAll(/ \(os error \d+\)/g, "")
    .split("`")
    .map((part, index) => (index % 2 ? h("code", part) : part));

export function errorText(error) {
  const sentence = (text) => [prose(capitalize(text).replace(/\.?$/, ".")), " "];
  return [
    error.status === 403 && "You do not have permission. ",
    sentence(error.message),
    error.hint && sentence(error.hint),
  ];
}

/** Shows a command to paste into a terminal. Browsers offer the clipboard only over HTTPS and on localhost. */
export function commandLine(text) {
  const copy = async ({ currentTarget: target }) => {
    target.textContent = await navigator.clipboard.writeText(text).then(
      () => "Copied",
      () => "Not copied",
    );
  };
  return h("div.command", h("code", text), navigator.clipboard && button("Copy", copy, { class: "small" }));
}

/**
 * A column is `[heading, cell(row), classes]`. The class `number` aligns right, `wide` takes the spare width, and
 * `extra` is hidden on narrow screens, where each row is a block of labelled values. Rows with controls need
 * `identify(row)`, which keeps the focus on its row when others come and go.
 */
export function table(columns, rows, whenEmpty, identify = () => undefined) {
  if (!rows.length) return empty(whenEmpty);
  const head = h(
    "tr",
    columns.map(([heading, , classes]) => h("th", { scope: "col", class: classes }, heading)),
  );
  const toCell = (row, [heading, cell, classes = ""]) => {
    const content = cell(row);
    return h("td", { class: content === NONE ? `${classes} muted extra` : classes, "data-label": heading }, content);
  };
  const toCells = (row) => columns.map((column) => toCell(row, column));
  const body = rows.map((row) => identified(identify(row), h("tr", toCells(row))));
  return h("div.scroll", h("table.records", h("thead", head), h("tbody", body)));
}

/** Shows `[name, value]` pairs. */
export const facts = (pairs) =>
  h(
    "dl.facts",
    pairs.filter(Boolean).map(([name, value]) => h("div", h("dt", name), h("dd", value))),
  );

/** Links that set one parameter of the URL to one of `[value, label]`. */
export const choices = (name, options, chosen) =>
  h(
    "div.choices",
    options.map(([value, label]) =>
      h("a", { href: hrefWith({ [name]: value }), "aria-current": value === chosen && "true" }, label),
    ),
  );

/** A bar of `[ratio, class]` parts. It is SVG because the content security policy forbids style attributes. */
export function bar(parts) {
  let x = 0;
  const rectangles = parts.map(([ratio, kind]) => {
    const [start, width] = [x, Math.max(0, Math.min(100 - x, ratio * 100))];
    x += width;
    return svg(`rect.${kind}`, { x: `${start}%`, width: `${width}%`, height: "100%" });
  });
  return svg("svg.bar", { "aria-hidden": "true" }, rectangles);
}

export const field = (label, control) => h("label.field", h("span", label), control);

/** Opens a modal dialog, which is removed when it closes. */
export function openDialog(title, ...content) {
  const dialog = h("dialog", { "aria-label": title, onclose: () => dialog.remove() }, h("h2", title), content);
  // The second half of a double click was aimed at what was there before the first.
  const ignoreRepeat = (event) => {
    if (event.detail < 2 || !event.target.closest("button")) return;
    event.preventDefault();
    event.stopPropagation();
  };
  dialog.addEventListener("click", ignoreRepeat, { capture: true });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}
