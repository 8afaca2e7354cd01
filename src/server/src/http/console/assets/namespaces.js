// Namespaces against their quotas.

import { get } from "./api.js";
import { fromText } from "./bytes.js";
import { h } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { count, duration, NONE, percent, size } from "./format.js";
import { askEachNode, missingNote, sum, unledNote } from "./nodes.js";
import { adminsOnly, panel } from "./panel.js";
import { bytesParams, href } from "./route.js";
import { bar, prose, table } from "./widgets.js";

const NEARLY_FULL = 0.9;

function usage({ bytes, quota_bytes: quota }) {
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
  ["Keys", (it) => count(it.keys), "number"],
  ["Hit ratio", (it) => percent(it.hits + it.misses ? it.hits / (it.hits + it.misses) : null), "number"],
  ["Evicted", (it) => count(it.evicted), "number"],
  ["Policy", (it) => it.policy ?? NONE],
  ["Default TTL", (it) => duration(it.default_ttl_ms), "number"],
  ["Value limit", (it) => size(it.max_value_bytes), "number"],
];

async function load(status) {
  const [{ namespaces }, { answers, missing }] = await Promise.all([
    get("/v1/namespaces"),
    askEachNode(status, "/v1/cache"),
  ]);
  const rows = Object.entries(namespaces).map(([name, settings]) => {
    const stats = answers.map((answer) => answer.namespaces[name]);
    const totals = ["keys", "bytes", "hits", "misses", "evicted"].map((field) => [field, sum(stats, field)]);
    return { name, ...settings, ...Object.fromEntries(totals) };
  });
  return { rows, missing };
}

export function namespacesPage({ signal, status, me }) {
  if (!me.admin) return adminsOnly("Namespaces", me);
  const none = prose(
    "There are no namespaces. `steadfast namespace set` gives a prefix its own quota, eviction policy and default TTL.",
  );
  const render = ({ rows, missing }) => [
    h("div", unledNote(status) || missingNote(missing)),
    table(COLUMNS, rows, none),
  ];
  return { element: panel("Namespaces", new Feed(signal, () => load(status)), render).element };
}
