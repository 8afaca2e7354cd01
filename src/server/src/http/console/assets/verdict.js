// The server's verdict on the cluster, and what to do about it.

import { h } from "./dom.js";
import { count, size } from "./format.js";
import { sum } from "./nodes.js";
import { panel } from "./panel.js";
import { capitalize, commandLine, facts, icon, note, prose } from "./widgets.js";

const TONES = { healthy: "good", degraded: "warn" };

/** An old verdict is never shown as the present one. */
export function verdictOf(status) {
  if (status.error) return { tone: "bad", word: "No answer" };
  const { verdict } = status.data;
  return { tone: TONES[verdict] ?? "bad", word: capitalize(verdict.replace("_", " ")) };
}

/** `next` is advice, a command, or both: "start it; if that fails: steadfast doctor". */
export function advice(tone, { what, next, evidence = [] }) {
  const parts = next.split(/(?<=^|[:;] )(steadfast [^`;,]*);?/);
  const steps = parts.map((part, index) =>
    index % 2 ? commandLine(part) : part.trim() && h("span", prose(capitalize(part.trim()))),
  );
  const seen = evidence.map((text) => h("div.steps.muted", h("span", prose(text))));
  return h("li", note(tone, h("b", prose(capitalize(what))), seen, h("div.steps", steps)));
}

function render(status) {
  const { headline, can_lose: canLose, nodes, shards, problems, notices, node } = status.data;
  const { tone } = verdictOf(status);
  // As in the headline, a node that is still joining does not count.
  const joined = nodes.filter((it) => it.phase !== "joining");
  const outOf = (items, isFine) => [count(items.filter(isFine).length), h("small", ` of ${items.length}`)];
  return [
    h(
      "div.summary",
      h(
        `div.headline.${status.error ? "info" : tone}`,
        icon(status.error ? "info" : tone),
        h(
          "div",
          h("p", status.error ? prose(`Last known: ${headline}`) : prose(capitalize(headline))),
          node && h("small", `as n${node} sees it`),
        ),
      ),
      facts([
        ["Can lose", [count(canLose), h("small", canLose === 1 ? " node" : " nodes")]],
        ["Nodes up", outOf(joined, (it) => it.up)],
        ["Shards led", outOf(shards, (it) => it.leader !== null)],
        ["Keys", count(sum(shards, "keys"))],
        ["Data", size(sum(shards, "bytes"))],
      ]),
    ),
    0 < problems.length + notices.length &&
      h(
        "ul.problems",
        problems.map((it) => advice(tone === "bad" ? "bad" : "warn", it)),
        notices.map((it) => advice("info", it)),
      ),
  ];
}

export const verdictPanel = (status, signal) =>
  panel("Cluster", status, () => render(status), { signal, kind: "verdict" }).element;
