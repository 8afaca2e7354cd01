// One node: what it uses, its machine, its certificate and its settings.

import { clusterPoints, HOUR_MS, loadActivity } from "./activity.js";
import { ApiError, get } from "./api.js";
import { chart } from "./chart.js";
import { h, patch } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { count, latency, NONE, percent, plural, shortCount, size } from "./format.js";
import { adminsOnly, panel } from "./panel.js";
import { badge, choices, facts, table } from "./widgets.js";

const RANGES_MS = [60_000, 300_000, 900_000, HOUR_MS];
/** As in the node's own warning. */
const CERTIFICATE_DAYS_MIN = 30;

const pair = ([first, firstLabel], second) => [
  { field: first, label: firstLabel, kind: "first" },
  ...(second ? [{ field: second[0], label: second[1], kind: "second" }] : []),
];
const CHARTS = [
  { title: "CPU", detail: "of one core", format: percent, series: pair(["cores", "used"]) },
  {
    title: "Memory",
    detail: "of the process",
    format: size,
    isBytes: true,
    series: pair(["dataBytes", "data"], ["residentBytes", "resident"]),
  },
  {
    title: "Network",
    detail: "of its host or pod, per second",
    format: size,
    isBytes: true,
    series: pair(["received", "in"], ["sent", "out"]),
  },
  { title: "Requests", detail: "per second", format: shortCount, series: pair(["requests", "all"]) },
];

const outOf = (used, limit) => [used, limit !== NONE && h("small", ` of ${limit}`)];

function machine({ view, diagnostics: { disk, mount, syncs, memory, files, machine, round_trips: roundTrips } }) {
  const days = view.certificate_days;
  const certificate = () => badge(days < CERTIFICATE_DAYS_MIN ? "warn" : "good", `expires in ${plural(days, "day")}`);
  return facts([
    ["Version", view.version],
    ["System", [machine.kernel, machine.architecture].filter(Boolean).join(", ")],
    ["Certificate", days === null ? "no TLS" : certificate()],
    ["Disk free", [outOf(size(disk.free_bytes), size(disk.total_bytes)), disk.full && [" ", badge("bad", "full")]]],
    mount && ["File system", [showText(mount.file_system), h("small", " at ", showText(mount.path))]],
    syncs && ["Log sync", [latency(syncs.p50_us), h("small", `, p99 ${latency(syncs.p99_us)}`)]],
    ["Data", outOf(size(memory.data_bytes), size(memory.data_bytes_max))],
    ["Resident", outOf(size(memory.resident_bytes), size(memory.limit_bytes ?? machine.memory_bytes))],
    ["Open files", outOf(count(files.open), count(files.limit))],
    ...roundTrips.map((trip) => [`Round trip to n${trip.node}`, latency(trip.round_trip_us)]),
  ]);
}

function settings({ diagnostics }) {
  const columns = [
    ["Setting", ([name]) => h("code", name)],
    ["Value", ([, value]) => showText(value), "wide"],
  ];
  const set = Object.entries(diagnostics.settings).filter(([, value]) => value !== "");
  return [table(columns, set), h("p.footnote", "Sizes are in bytes. Settings without a value are left out.")];
}

function usagePanel(signal, status, shownId) {
  let cursorMs = null;
  const moveCursor = (atMs) => {
    cursorMs = atMs;
    usage.draw();
  };
  const render = (data) => {
    const rangeMs = RANGES_MS.find((ms) => data.endMs - data.startMs <= ms) ?? HOUR_MS;
    const points = clusterPoints(data, rangeMs, shownId());
    return h(
      "div.tiles.pairs",
      CHARTS.map((spec) => chart(spec, { points, marksMs: [], cursorMs, moveCursor })),
    );
  };
  const usage = panel("Usage", new Feed(signal, () => loadActivity(status)), render);
  return usage;
}

export function nodePage({ signal, params, status, me }) {
  if (!me.admin) return adminsOnly("Node", me);
  const shownId = () => Number(params.get("id")) || status.data?.node;
  const nodes = h("div");
  const feed = new Feed(signal, async () => {
    await status.settled;
    if (!status.data) throw status.error;
    const node = shownId();
    const named = status.data.nodes.map(({ id }) => [id, `n${id}`]);
    patch(nodes, choices("id", named, node));
    if (status.data.nodes.some((it) => it.id === node && !it.up))
      throw new ApiError({ status: 503, detail: `n${node} is down` });
    const [view, diagnostics] = await Promise.all(["/v1/cluster", "/v1/diagnostics"].map((it) => get(it, { node })));
    return { view, diagnostics };
  });
  return {
    element: h(
      "div.stack",
      panel("Node", feed, machine, { tools: nodes }).element,
      usagePanel(signal, status, shownId).element,
      panel("Settings", feed, settings).element,
    ),
  };
}
