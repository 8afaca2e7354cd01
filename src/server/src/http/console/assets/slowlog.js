// The slow requests of all nodes, and where each spent its time.

import { h, patch } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { filterBox } from "./filter.js";
import { latency, moment, NONE } from "./format.js";
import { askEachNode, gather, missingNote } from "./nodes.js";
import { adminsOnly, panel } from "./panel.js";
import { bar, choices, table } from "./widgets.js";

const ROWS_MAX = 200;
const STAGES = [
  ["second", "queue: waiting to be proposed"],
  ["first", "commit: disk and majority"],
  ["rest", "the rest, such as forwarding"],
];

function stages({ total_us: totalUs, queue_us: queueUs, commit_us: commitUs }) {
  if (commitUs === null) return NONE;
  const parts = [queueUs, commitUs, totalUs - queueUs - commitUs];
  return bar(parts.map((us, index) => [us / Math.max(1, totalUs), STAGES[index][0]]));
}

export function slowLogPage({ signal, params, status, me }) {
  if (!me.admin) return adminsOnly("Slow log", me);
  const feed = new Feed(signal, () => askEachNode(status, "/v1/slowlog"));
  const [filter, orders] = [filterBox("Filter requests", params), h("div")];
  const render = ({ answers, missing }) => {
    const order = params.get("order") === "slowest" ? "slowest" : "newest";
    patch(
      orders,
      choices(
        "order",
        [
          ["newest", "Newest"],
          ["slowest", "Slowest"],
        ],
        order,
      ),
    );
    const field = order === "slowest" ? "total_us" : "at_ms";
    const all = gather(answers, "requests");
    const matches = (it) => filter.matches(`n${it.node}`, it.protocol, it.client, ...it.request);
    const requests = all
      .filter(matches)
      .sort((a, b) => b[field] - a[field])
      .slice(0, ROWS_MAX);
    const columns = [
      ["Time", (it) => moment(it.at_ms)],
      ["Node", (it) => `n${it.node}`, "extra"],
      ["Client", (it) => [h("span.tag", it.protocol), " ", it.client], "extra"],
      ["Request", (it) => showText(it.request.join(" ")), "wide"],
      ["Total", (it) => h("b", latency(it.total_us)), "number"],
      ["Queue", (it) => latency(it.queue_us), "number"],
      ["Commit", (it) => latency(it.commit_us), "number"],
      ["Stages", stages, "extra"],
    ];
    return [
      h("div", missingNote(missing)),
      table(columns, requests, all.length ? "No request matches." : "No request has been slow."),
      0 < requests.length &&
        h(
          "p.footnote.extra",
          STAGES.map(([kind, label]) => h("span", h(`i.swatch.block.${kind}`), label)),
        ),
    ];
  };
  const { element, draw } = panel("Slow log", feed, render, { tools: [filter.element, orders] });
  return {
    element,
    update(next) {
      params = next;
      filter.update(next);
      draw();
    },
  };
}
