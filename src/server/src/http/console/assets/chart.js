// A line chart over time. Its legend shows the values at the cursor, or else the latest.

import { h, svg } from "./dom.js";
import { clock } from "./format.js";

/** Returns a round number that is at least `value`, and whose half is round too. */
function axisTop(value, isBytes) {
  if (isBytes) return 2 ** Math.ceil(Math.log2(Math.max(value, 1024)));
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * [1, 2, 3, 4, 6, 8, 10].find((factor) => value <= factor * power);
}

/** Returns the runs of `[x, y]` between gaps, in percent of the plot. */
function segments(points, field, top) {
  const runs = [[]];
  points.forEach((point, index) => {
    if (point[field] === undefined) runs.push([]);
    else
      runs
        .at(-1)
        .push([(100 * index) / (points.length - 1), 100 - (100 * point[field]) / top].map((it) => it.toFixed(2)));
  });
  return runs.filter((run) => run.length);
}

function plotLine(points, { field, kind }, top) {
  if (kind === "failed" && !points.some((point) => point[field])) return null;
  const runs = segments(points, field, top);
  const line = runs.map((run) => `M${run.join("L")}`).join("");
  // With "h0", a point between two gaps is a dot.
  const dots = runs.map((run) => (run.length === 1 ? `M${run[0]}h0` : "")).join("");
  const area = runs.map((run) => `M${run[0][0]},100L${run.join("L")}V100z`).join("");
  return [
    kind === "first" && svg("path.area", { d: area }),
    svg(`path.line.${kind}`, { d: line }),
    svg(`path.line.dots.${kind}`, { d: dots }),
  ];
}

function cursorHandlers(points, index, moveCursor) {
  const moveTo = (to) => moveCursor(points[Math.max(0, Math.min(points.length - 1, to))].atMs);
  return {
    onpointermove: ({ currentTarget, clientX }) => {
      const { left, width } = currentTarget.getBoundingClientRect();
      moveTo(Math.round(((clientX - left) / width) * (points.length - 1)));
    },
    onkeydown: (event) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (step && !event.altKey) moveTo(index + step);
    },
    onpointerleave: () => moveCursor(null),
    onblur: () => moveCursor(null),
  };
}

/** A series is `{field, label, kind}`, where the kind is first, second or failed. `marksMs` are times to mark. */
export function chart(
  { title, detail, series, format, top, isBytes, whenEmpty = "No samples yet" },
  { points, marksMs, cursorMs, moveCursor },
) {
  top ??= axisTop(Math.max(...series.flatMap(({ field }) => points.map((point) => point[field] ?? 0))), isBytes);
  const [startMs, endMs] = [points[0].atMs, points.at(-1).atMs];
  const cursor = points.findIndex((point) => point.atMs === cursorMs);
  const index = cursor < 0 ? points.length - 1 : cursor;
  const x = (atMs) => `${(100 * (atMs - startMs)) / (endMs - startMs)}%`;
  const vertical = (kind, atMs) => svg(`line.${kind}`, { x1: x(atMs), x2: x(atMs), y1: 0, y2: "100%" });
  const gridLine = (share) => {
    const y = `${100 - 100 * share}%`;
    return [
      svg("line.grid", { x1: 0, x2: "100%", y1: y, y2: y }),
      svg("text", { x: -8, y, dy: 4, "text-anchor": "end" }, share ? format(top * share) : "0"),
    ];
  };
  const time = (atMs, anchor) => svg("text", { x: x(atMs), y: "100%", dy: 17, "text-anchor": anchor }, clock(atMs));
  const legend = ({ field, label, kind }) => {
    const value = points[index][field];
    return h("span", h(`i.swatch.${kind}`), h("b", value === undefined ? "" : `${format(value)} `), label);
  };
  const isEmpty = points.every((point) => point[series[0].field] === undefined);
  return h(
    "figure.tile.chart",
    { "aria-label": title },
    h("figcaption", h("h3", title), h("small", cursor < 0 ? detail : `at ${clock(cursorMs)}`)),
    h("div.legend", series.map(legend)),
    svg(
      "svg.plot",
      { tabindex: 0, role: "img", "aria-label": `${title} over time`, ...cursorHandlers(points, index, moveCursor) },
      (isEmpty ? [0] : [0, 0.5, 1]).map(gridLine),
      isEmpty && svg("text", { x: "50%", y: "50%", "text-anchor": "middle" }, whenEmpty),
      time(startMs, "start"),
      time(endMs, "end"),
      svg(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        series.map((one) => plotLine(points, one, top)),
      ),
      svg(
        "g",
        marksMs.filter((atMs) => !isEmpty && startMs <= atMs && atMs <= endMs).map((atMs) => vertical("mark", atMs)),
      ),
      0 <= cursor && vertical("cursor", cursorMs),
    ),
  );
}
