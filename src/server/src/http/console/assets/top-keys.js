// The biggest or the most used keys. Each leader scans all its keys for them, so this page does not poll.

import { keyOf } from "./bytes.js";
import { h } from "./dom.js";
import { showBytes } from "./escapes.js";
import { Feed } from "./feed.js";
import { size } from "./format.js";
import { askEachNode, gather, leadersGap } from "./nodes.js";
import { adminsOnly, panel } from "./panel.js";
import { bytesParams, href } from "./route.js";
import { bar, button, note, table } from "./widgets.js";

const ROWS_MAX = 50;
const SCAN_TIMEOUT_MS = 60_000;

/** `by` is bytes or uses. */
export function topKeysPage({ signal, status, me }, by) {
  const title = by === "bytes" ? "Big keys" : "Hot keys";
  if (!me.admin) return adminsOnly(title, me);
  const load = async () => {
    const deadline = AbortSignal.any([signal, AbortSignal.timeout(SCAN_TIMEOUT_MS)]);
    const { answers, missing } = await askEachNode(status, "/v1/cache/keys", () => ({ by, limit: ROWS_MAX }), deadline);
    return { answers, gap: leadersGap(status, missing) };
  };
  const feed = new Feed(signal, load, { everyMs: null });
  const render = ({ answers, gap }) => {
    const all = gather(answers, "keys").map((it) => ({ ...it, uses: Math.max(it.recent_uses, it.uses) }));
    const ranked = all.filter((it) => 0 < it[by]);
    const keys = ranked.sort((a, b) => b[by] - a[by] || b.bytes - a.bytes).slice(0, ROWS_MAX);
    const link = (it) =>
      h("a", { href: href("keys", { db: it.db, ...bytesParams("key", keyOf(it)) }) }, showBytes(keyOf(it)));
    const columns = [
      ["Key", link, "wide"],
      ["Database", (it) => it.db ?? 0, "number extra"],
      ["Leader", (it) => `n${it.node}`, "extra"],
      ["Memory", (it) => size(it.bytes), "number"],
      by === "uses" && ["Uses", (it) => `${it.uses}`, "number"],
      ["Relative", (it) => bar([[it[by] / keys[0][by], "first"]]), "extra"],
    ];
    const none = by === "bytes" ? "There are no keys." : "No key was read or written in the last minute.";
    const whenEmpty = gap ? `The ${title.toLowerCase()} are unknown.` : none;
    const identify = (it) => `${it.db} ${keyOf(it)}`;
    return [h("div", gap && note("warn", gap)), table(columns.filter(Boolean), keys, whenEmpty, identify)];
  };
  const rescan = button("Scan again", async () => {
    rescan.disabled = true;
    await feed.refresh();
    rescan.disabled = false;
  });
  return { element: panel(title, feed, render, { tools: rescan }).element };
}
