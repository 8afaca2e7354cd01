// What happened to the cluster, newest first: outages, elections, and changes of its nodes and shards.

import { h } from "./dom.js";
import { showText } from "./escapes.js";
import { duration, moment, nodeNames, plural, size } from "./format.js";
import { badge, bar, prose, table } from "./widgets.js";

const ROWS_MAX = 100;
/** One failure causes an election in many shards, within about this time. */
const BURST_MS = 3000;

function operationTitle({ kind, node, replaces, replicas, parents = [], children = [] }) {
  const names = (shards) => shards.map((id) => `s${id}`).join(" and ");
  const shards = children.length ? `${names(parents)} into ${names(children)}` : names(parents);
  const titles = {
    add: `Add n${node}`,
    replace: `Replace n${replaces} with n${node}`,
    remove: `Remove n${node}`,
    drain: `Drain n${node}`,
    undrain: `Return n${node} to service`,
    pause: "Pause placement",
    resume: "Resume placement",
    replicas: `Keep ${replicas} replicas of each shard`,
    split: `Split ${shards}`,
    merge: `Merge ${shards}`,
    auto_shards: "Let the shards split and merge by themselves",
    fixed_shards: "Keep the shards as they are",
  };
  return titles[kind] ?? kind;
}

function describeOperation(operation) {
  const { state, reason, by, failed, begun_ms: begunMs, ended_ms: endedMs } = operation;
  const outcome = { running: badge("info", "running"), failed: badge("bad", "failed") }[state];
  const took = state === "done" && endedMs !== null && `, took ${duration(endedMs - begunMs)}`;
  return [
    h("b", operationTitle(operation)),
    " ",
    outcome,
    " ",
    reason && showText(reason),
    h("small", by === "policy" ? " by the cluster" : ` from ${by}`, took),
    failed && h("p", prose(failed)),
  ];
}

function electionBursts(elections) {
  const bursts = [];
  for (const { at_ms: atMs, leader, shard } of elections.toSorted((a, b) => a.at_ms - b.at_ms)) {
    const burst = bursts.findLast((it) => it.leader === leader);
    if (burst && atMs - burst.atMs < BURST_MS) burst.shards.add(shard);
    else bursts.push({ atMs, leader, shards: new Set([shard]) });
  }
  return bursts;
}

/** Merges what several nodes have seen of one event. */
function outageBursts(outages) {
  const bursts = [];
  for (const { at_ms: atMs, is_over: isOver, peer, shards, node } of outages.toSorted((a, b) => a.at_ms - b.at_ms)) {
    const burst = bursts.findLast((it) => it.peer === peer);
    if (burst?.isOver !== isOver || BURST_MS <= atMs - burst.atMs)
      bursts.push({ atMs, isOver, peer, shards: new Set(shards), seenBy: new Set([node]) });
    else Object.assign(burst, { shards: new Set([...burst.shards, ...shards]), seenBy: burst.seenBy.add(node) });
  }
  return bursts;
}

export function history({ elections, outages, operations }) {
  const names = (shards) =>
    [...shards]
      .sort((a, b) => a - b)
      .map((id) => `s${id}`)
      .join(", ");
  const rows = [
    ...electionBursts(elections).map(({ atMs, leader, shards }) => ({
      atMs,
      kind: "election",
      what: [h("b", `n${leader}`), ` became leader of ${names(shards)}`],
    })),
    ...outageBursts(outages).map(({ atMs, isOver, peer, shards, seenBy }) => ({
      atMs,
      kind: "outage",
      what: [
        peer === null
          ? badge(isOver ? "good" : "bad", `Quorum ${isOver ? "back" : "lost"} in ${names(shards)}`)
          : badge(isOver ? "good" : "warn", `n${peer} ${isOver ? "came back" : "stopped answering"}`),
        h("small", ` as seen by ${nodeNames([...seenBy].sort((a, b) => a - b))}`),
      ],
    })),
    ...operations.map((operation) => ({
      atMs: operation.begun_ms,
      kind: "change",
      what: describeOperation(operation),
    })),
  ];
  const columns = [
    ["Time", (row) => moment(row.atMs)],
    ["Kind", (row) => h("span.tag", row.kind), "extra"],
    ["Event", (row) => row.what, "wide"],
  ];
  return table(columns, rows.sort((a, b) => b.atMs - a.atMs).slice(0, ROWS_MAX), "Nothing has happened yet.");
}

/** Shows the progress of the changes that are running. */
export function moves(operations) {
  const move = (operation) => {
    const { changes_made: made, changes_left: left, bytes_left: bytes, waits_for: waitsFor } = operation;
    return h(
      "li",
      h("b", operationTitle(operation)),
      bar([[made / Math.max(1, made + left), "first"]]),
      h("span", `${made} of ${plural(made + left, "change")}`, 0 < bytes && `, ${size(bytes)} to send`),
      waitsFor && h("span.muted", "It waits: ", prose(waitsFor)),
    );
  };
  return h("ul.moves", operations.filter((operation) => operation.state === "running").map(move));
}
