// A panel shows a feed: how old its data is, and, if it cannot be refreshed, why, above the last that it had.

import { h, patch } from "./dom.js";
import { duration } from "./format.js";
import { POLL_MS } from "./feed.js";
import { errorText, icon, note } from "./widgets.js";

/**
 * Returns `{element, draw}`. `render(data)` returns the content, and is called for each change of the feed, and of
 * those in `also`. `tools` go beside the title.
 */
export function panel(title, feed, render, { signal = feed.signal, tools, also = [], kind = "" } = {}) {
  const [age, failure, body] = [h("span.age"), h("div.failure", { role: "status" }), h("div.body")];
  const element = h(
    `section.panel.${kind}`,
    { "aria-label": title },
    h("header", h("h2", title), tools, age),
    failure,
    body,
  );
  const drawAge = () => {
    const ageMs = Date.now() - feed.atMs;
    const text =
      ageMs < 1.5 * POLL_MS && !feed.error ? "updated just now" : `updated ${duration(Math.max(1000, ageMs))} ago`;
    patch(age, feed.atMs && text);
  };
  const draw = () => {
    const isWaiting = feed.data === undefined && !feed.error;
    element.setAttribute("aria-busy", isWaiting);
    element.classList.toggle("outdated", Boolean(feed.error));
    patch(
      failure,
      feed.error && note("bad", errorText(feed.error), feed.atMs && "This is the last data that arrived."),
    );
    patch(body, feed.data === undefined ? isWaiting && h("p.empty", "Loading\u2026") : render(feed.data));
    drawAge();
  };
  for (const source of [feed, ...also]) source.subscribe(draw, signal);
  const timer = setInterval(() => document.hidden || drawAge(), 1000);
  signal.addEventListener("abort", () => clearInterval(timer));
  draw();
  return { element, draw };
}

/** Stands in for a page whose requests the server would refuse. */
export const adminsOnly = (title, me) => ({
  element: h(
    "section.panel",
    { "aria-label": title },
    h("header", h("h2", title)),
    h("p.empty", icon("lock"), ` Only administrators may see this, and ${me.user} is not one.`),
  ),
});
