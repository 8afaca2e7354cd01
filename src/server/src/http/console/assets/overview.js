// The Overview page: the verdict, charts of the last hour, and the correctness probe.

import { clusterPoints, HOUR_MS, loadActivity } from "./activity.js";
import { chart } from "./chart.js";
import { devPanel } from "./dev.js";
import { h, patch } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { count, latency, percent, plural, shortCount, size } from "./format.js";
import { askEachNode, missingNote, sum } from "./nodes.js";
import { panel } from "./panel.js";
import { verdictPanel } from "./verdict.js";
import { choices, empty, facts, icon, note } from "./widgets.js";

const RANGES = [
  { name: "1m", label: "1 min", ms: 60_000 },
  { name: "5m", label: "5 min", ms: 300_000 },
  { name: "15m", label: "15 min", ms: 900_000 },
  { name: "1h", label: "1 hour", ms: HOUR_MS },
];

const line = (field, label, kind = "first") => ({ field, label, kind });
const chartSpecs = (memoryLimit) => [
  {
    title: "Requests",
    detail: "per second",
    format: shortCount,
    series: [line("requests", "all"), line("errors", "errors", "failed")],
  },
  {
    title: "Latency",
    detail: "slowest node",
    whenEmpty: "No requests in this period",
    format: latency,
    series: [line("p50Us", "median"), line("p99Us", "p99", "second")],
  },
  {
    title: "Hit ratio",
    detail: "of all reads",
    whenEmpty: "No reads in this period",
    format: percent,
    top: 1,
    series: [line("hitRatio", "hits")],
  },
  {
    title: "Memory",
    detail: `fullest node${memoryLimit ? `; data limit ${size(memoryLimit)}` : ""}`,
    format: size,
    isBytes: true,
    series: [line("dataBytes", "data"), line("residentBytes", "resident", "second")],
  },
  { title: "Evictions", detail: "per second", format: shortCount, series: [line("evicted", "keys")] },
];

/** Returns the lowest limit of any node, or null. */
async function loadMemoryLimit(status) {
  const { answers } = await askEachNode(status, "/v1/cache");
  const limits = answers.map((answer) => answer.memory_bytes_max).filter(Boolean);
  return limits.length ? Math.min(...limits) : null;
}

function probeResults(probes, status) {
  const [operations, failures, violations] = ["operations", "failures", "violations"].map((field) =>
    sum(probes, field),
  );
  if (!violations && !probes.some((probe) => probe.enabled)) return empty("The probe is off.");
  if (!operations) return empty("No operations yet.");
  // Without answers there can be no violations either, which is no good news.
  const isIdle = Boolean(status.error) || status.data?.verdict === "unavailable";
  const [tone, verdict] = violations
    ? ["bad", plural(violations, "violation")]
    : isIdle
      ? ["warn", "Cannot check now"]
      : ["good", "No violations"];
  // Rounded down, so that only no failure at all is 100%.
  const answered = Math.floor(10_000 * Math.max(0, 1 - failures / operations)) / 100;
  return [
    h(`div.headline.${tone}`, icon(tone), h("p", verdict)),
    h(
      "p.muted",
      "Nodes keep writing and reading a hidden counter in each shard, and check for stale reads and lost writes.",
    ),
    facts([
      ["Operations", count(operations)],
      ["Answered", `${answered}%`],
      ["p99", latency(Math.max(...probes.map((probe) => probe.latency_p99_us ?? 0)) || null)],
    ]),
  ];
}

const violationNotes = (probes) =>
  probes
    .filter((probe) => probe.last_violation)
    .map((probe) =>
      note("bad", h("b", `The probe on n${probe.node} found a violation: `), showText(probe.last_violation)),
    );

const probeTile = (probes, status) =>
  h(
    "figure.tile.probe",
    { "aria-label": "Correctness probe" },
    h("figcaption", h("h3", "Correctness probe"), h("small", "since each node started")),
    probeResults(probes, status),
  );

/** Returns the times of elections, without those too close to another to tell apart. */
function electionMarks(elections, rangeMs) {
  const marksMs = [];
  for (const atMs of elections.map((election) => election.at_ms).sort((a, b) => a - b)) {
    if (!marksMs.length || marksMs.at(-1) + rangeMs / 50 < atMs) marksMs.push(atMs);
  }
  return marksMs;
}

export function overviewPage({ signal, params, status, me }) {
  const feed = new Feed(signal, () => loadActivity(status));
  const limit = new Feed(signal, () => loadMemoryLimit(status), { everyMs: null });
  const ranges = h("div");
  let cursorMs = null;
  const moveCursor = (atMs) => {
    if (atMs === cursorMs) return;
    cursorMs = atMs;
    activity.draw();
  };
  const render = (data) => {
    // Unless one is chosen, the range grows with the data, so that a new cluster does not show an empty hour.
    const fitting = RANGES.find(({ ms }) => data.endMs - data.startMs <= ms) ?? RANGES.at(-1);
    const range = RANGES.find(({ name }) => name === params.get("range")) ?? fitting;
    patch(
      ranges,
      choices(
        "range",
        RANGES.map(({ name, label }) => [name, label]),
        range.name,
      ),
    );
    const points = clusterPoints(data, range.ms);
    const marksMs = electionMarks(data.elections, range.ms);
    const charts = chartSpecs(limit.data).map((spec) => chart(spec, { points, marksMs, cursorMs, moveCursor }));
    return [
      h("div", violationNotes(data.probes), missingNote(data.missing)),
      h("div.tiles", charts, probeTile(data.probes, status)),
      h("p.footnote", "Dotted vertical lines mark elections."),
    ];
  };
  const activity = panel("Activity", feed, render, { tools: ranges, also: [limit, status] });
  return {
    element: h("div.stack", verdictPanel(status, signal), devPanel({ signal, status, me }), activity.element),
    update(next) {
      params = next;
      activity.draw();
    },
  };
}
