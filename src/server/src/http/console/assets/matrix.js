// Nodes, by zone, against shards: who leads, who lags, and which replicas are on the move.

import { h, svg } from "./dom.js";
import { plural, shortCount } from "./format.js";
import { hrefWith } from "./route.js";

/** Nodes are asked a moment apart, so under load every follower seems a few entries behind. */
const LAG_ENTRIES_MIN = 100;

const CIRCLE = "M8 2.5a5.5 5.5 0 1 0 0 11 5.5 5.5 0 0 0 0-11z";
const MARKS = {
  leader: { label: "leader", path: CIRCLE },
  follower: { label: "follower", path: CIRCLE },
  lagging: { label: "behind", path: "M2.5 3.5h11L8 13.5z" },
  learner: { label: "being copied here", path: "M2 8h11M9 4l4 4-4 4" },
  waiting: { label: "without a leader", path: "M8 2l6 6-6 6-6-6z" },
  down: { label: "down or halted", path: "M3.5 3.5l9 9M12.5 3.5l-9 9" },
};

const mark = (kind) =>
  svg(`svg.replica.${kind}`, { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: MARKS[kind].path }));

/** Returns `{kind, text}` for a node's replica of a shard, or null if it has none. */
export function replicaState(shard, node) {
  const [replica, votes] = [shard.replicas[node.id], shard.voters.includes(node.id)];
  if (!replica && !votes) return null;
  if (!node.up) return { kind: "down", text: "down" };
  if (replica?.role === "halted") return { kind: "down", text: "halted" };
  if (shard.leader === node.id) return { kind: "leader", text: "leader" };
  if (!votes) return { kind: "learner", text: "being copied here" };
  if (shard.leader === null) return { kind: "waiting", text: "without a leader" };
  const behind = shard.behind[node.id] ?? 0;
  return behind < LAG_ENTRIES_MIN
    ? { kind: "follower", text: "follower" }
    : { kind: "lagging", text: `behind by ${shortCount(behind)} entries` };
}

export const replicaLabel = ({ kind, text }) => h("span.replica-label", mark(kind), text);

/** `zoneOf(id)` returns a node's zone, if it has one. */
export function matrix({ nodes, shards }, zoneOf, selected) {
  const isCompact = 16 < shards.length;
  const classOf = (shard) => `${shard.id === selected ? "selected" : ""} ${shard.leader === null ? "unled" : ""}`;
  const heading = (shard) => {
    const link = {
      href: hrefWith({ shard: shard.id === selected ? null : shard.id }),
      "aria-label": `Shard s${shard.id}`,
    };
    return h("th", { scope: "col", class: classOf(shard) }, h("a", link, isCompact ? shard.id : `s${shard.id}`));
  };
  const cell = (shard, node) => {
    const state = replicaState(shard, node);
    const title = state && `s${shard.id} on n${node.id}: ${state.text}`;
    const onclick = () => location.assign(hrefWith({ shard: shard.id }));
    return h("td", { class: classOf(shard), title, "aria-label": title, onclick }, state && mark(state.kind));
  };
  const row = (node) => {
    const detail = !node.up ? "down" : node.phase === "active" ? `leads ${node.leads}` : node.phase;
    return h(
      "tr",
      h("th", { scope: "row" }, h("b", `n${node.id}`), h("small", ` ${detail}`)),
      shards.map((shard) => cell(shard, node)),
    );
  };
  const zones = [...new Set(nodes.map((node) => zoneOf(node.id)))].sort();
  const group = (zone) => {
    const members = nodes.filter((node) => zoneOf(node.id) === zone);
    const title = h("span", zone ? `Zone ${zone}` : "No zone", h("small", ` ${plural(members.length, "node")}`));
    return h(
      "tbody",
      zones.some(Boolean) && h("tr.zone", h("th", { scope: "rowgroup", colspan: shards.length + 1 }, title)),
      members.map(row),
    );
  };
  return [
    h(
      "div.scroll",
      h(
        "table.matrix",
        h("thead", h("tr", h("th", { scope: "col" }, plural(shards.length, "shard")), shards.map(heading))),
        zones.map(group),
      ),
    ),
    h(
      "p.footnote",
      Object.entries(MARKS).map(([kind, { label }]) => replicaLabel({ kind, text: label })),
    ),
  ];
}
