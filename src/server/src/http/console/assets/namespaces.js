// Namespaces against their quotas.

import { get } from "./api.js";
import { fromText } from "./bytes.js";
import { h } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { count, duration, NONE, percent, size } from "./format.js";
import { askEachNode, leadersGap, sum } from "./nodes.js";
import { adminsOnly, panel } from "./panel.js";
import { bytesParams, href } from "./route.js";
import { bar, note, prose, table } from "./widgets.js";

const NEARLY_FULL = 0.9;

/** A sum that lacks some nodes or shards is only a lower bound, and says nothing if it is zero. */
const atLeast = (total, format) => (total ? `at least ${format(total)}` : "unknown");
const counted = (field) => (it) => (it.isPartial ? atLeast(it[field], count) : count(it[field]));

function usage({ bytes, quota_bytes: quota, isPartial }) {
  if (isPartial) return [atLeast(bytes, size), h("small", quota ? ` of ${size(quota)}` : " without a quota")];
  if (!quota) return [size(bytes), h("small", " without a quota")];
  const ratio = bytes / quota;
  return h(
    "div.usage",
    bar([[ratio, ratio < NEARLY_FULL ? "first" : "second"]]),
    h("span", h("b", `${Math.round(100 * ratio)}%`), ` ${size(bytes)} of ${size(quota)}`),
  );
}

const COLUMNS = [
  ["Name", (it) => h("b", it.name)],
  [
    "Prefix",
    (it) =>
      h("a", { href: href("keys", bytesParams("prefix", fromText(it.prefix.slice(0, -1)))) }, showText(it.prefix)),
    "extra",
  ],
  ["Memory", usage, "wide"],
  ["Keys", counted("keys"), "number"],
  ["Hit ratio", (it) => percent(it.hits + it.misses ? it.hits / (it.hits + it.misses) : null), "number"],
  ["Evicted", counted("evicted"), "number"],
  ["Policy", (it) => it.policy ?? NONE],
  ["Default TTL", (it) => duration(it.default_ttl_ms), "number"],
  ["Value limit", (it) => size(it.max_value_bytes), "number"],
];

async function load(status) {
  const [{ namespaces }, { answers, missing }] = await Promise.all([
    get("/v1/namespaces"),
    askEachNode(status, "/v1/cache"),
  ]);
  const gap = leadersGap(status, missing);
  const rows = Object.entries(namespaces).map(([name, settings]) => {
    const stats = answers.map((answer) => answer.namespaces[name]);
    const totals = ["keys", "bytes", "hits", "misses", "evicted"].map((field) => [field, sum(stats, field)]);
    return { name, ...settings, ...Object.fromEntries(totals), isPartial: gap !== null };
  });
  return { rows, gap };
}

export function namespacesPage({ signal, status, me }) {
  if (!me.admin) return adminsOnly("Namespaces", me);
  const none = prose(
    "There are no namespaces. `steadfast namespace set` gives a prefix its own quota, eviction policy and default TTL.",
  );
  const render = ({ rows, gap }) => [h("div", gap && note("warn", gap)), table(COLUMNS, rows, none, (it) => it.name)];
  return { element: panel("Namespaces", new Feed(signal, () => load(status)), render).element };
}
