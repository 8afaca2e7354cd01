// The Topology page: where each shard's replicas are, the nodes, and what happened to them.

import { loadEvents } from "./activity.js";
import { get } from "./api.js";
import { devPanel } from "./dev.js";
import { h } from "./dom.js";
import { Feed } from "./feed.js";
import { count, duration, NONE, plural, size } from "./format.js";
import { history, moves } from "./history.js";
import { matrix, replicaLabel, replicaState } from "./matrix.js";
import { panel } from "./panel.js";
import { href, hrefWith } from "./route.js";
import { badge, empty, prose, table } from "./widgets.js";

function shardDetails(shard, nodes) {
  const replica = (node) => shard.replicas[node.id] ?? {};
  const columns = [
    ["Node", (node) => h("b", `n${node.id}`)],
    ["Replica", (node) => replicaLabel(replicaState(shard, node))],
    ["Term", (node) => replica(node).term ?? NONE, "number extra"],
    ["Last entry", (node) => count(replica(node).last_index), "number extra"],
    ["Applied", (node) => count(replica(node).applied_index), "number extra"],
    ["Behind", (node) => count(shard.behind[node.id]), "number"],
    ["Keys", (node) => count(replica(node).keys), "number"],
    ["Data", (node) => size(replica(node).bytes), "number extra"],
  ];
  const slots = shard.slots ? `; slots ${shard.slots.join("–")}` : "";
  const holds = shard.id === 0 ? "; it holds the cluster map, users and settings" : slots;
  const summary = `${shard.voters_up.length} of ${plural(shard.voters.length, "voter")} up${holds}`;
  return h(
    "div.shard",
    h(
      "header",
      h("h3", `Shard s${shard.id}`),
      h("small", summary),
      h("a", { href: hrefWith({ shard: null }) }, "Close"),
    ),
    table(
      columns,
      nodes.filter((node) => replicaState(shard, node)),
      "No replica is known.",
    ),
  );
}

function nodeTable(nodes, detailsOf) {
  const state = (node) => {
    const [tone, word] = !node.up ? ["bad", "down"] : node.well ? ["good", "up"] : ["warn", "up"];
    const why = node.state === "up" ? "" : node.state.replace(/^down: /, "");
    return [
      badge(tone, word),
      " ",
      node.phase !== "active" && [badge("info", node.phase), " "],
      h("small", prose(why)),
    ];
  };
  const columns = [
    ["Node", (node) => h("a", { href: href("topology/node", { id: node.id }) }, h("b", `n${node.id}`))],
    ["State", state, "wide"],
    ["Zone", (node) => detailsOf(node.id).zone ?? NONE, "extra"],
    ["Leads", (node) => count(node.leads), "number"],
    ["Replicas", (node) => count(detailsOf(node.id).replicas), "number extra"],
    ["Lag (entries)", (node) => count(node.up ? detailsOf(node.id).lag_entries : null), "number extra"],
    ["Data", (node) => size(detailsOf(node.id).data_bytes), "number"],
    ["Disk free", (node) => size(detailsOf(node.id).disk_free_bytes), "number extra"],
    ["Version", (node) => node.version ?? detailsOf(node.id).version ?? NONE, "extra"],
    ["Address", (node) => node.http ?? node.peer, "extra"],
    [
      "Last heard",
      (node) => (node.age_ms === null ? "never" : node.age_ms < 2000 ? "now" : `${duration(node.age_ms)} ago`),
      "number extra",
    ],
  ];
  return table(columns, nodes, "This node belongs to no cluster yet.");
}

async function loadHistory(status) {
  const [listed, events] = await Promise.all([get("/v1/operations"), loadEvents(status)]);
  return { operations: listed.operations, ...events };
}

export function topologyPage({ signal, params, status, me }) {
  const details = new Feed(signal, () => get("/v1/cluster/nodes"));
  const events = new Feed(signal, () => loadHistory(status));
  const detailsOf = (id) => details.data?.nodes.find((node) => node.id === id) ?? {};
  const renderShards = (report) => {
    if (!report.shards.length) return empty("No shard is known.");
    const shard = report.shards.find(({ id }) => String(id) === params.get("shard"));
    return [
      moves(events.data?.operations ?? []),
      matrix(report, (id) => detailsOf(id).zone ?? "", shard?.id),
      report.auto_shards && h("p.muted", "The shards split and merge by themselves. The history says when and why."),
      shard && shardDetails(shard, report.nodes),
    ];
  };
  const shards = panel("Replicas", status, renderShards, { signal, also: [details, events] });
  return {
    element: h(
      "div.stack",
      devPanel({ signal, status, me }),
      shards.element,
      panel("Nodes", details, () => status.data && nodeTable(status.data.nodes, detailsOf), { also: [status] }).element,
      panel("History", events, history).element,
    ),
    update(next) {
      params = next;
      shards.draw();
    },
  };
}
