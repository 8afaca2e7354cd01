// The list of folders and keys under a prefix.

import { h, identified } from "./dom.js";
import { showBytes } from "./escapes.js";
import { Feed } from "./feed.js";
import { count, plural, size, timeLeft } from "./format.js";
import { followQuorum, readConsistency, staleNote } from "./quorum.js";
import { isSearch, listRows, PAGE_ROWS, splitPath } from "./listing.js";
import { panel } from "./panel.js";
import { loadPrefixTotals } from "./prefix-totals.js";
import { bytesParams, currentRoute, hrefWith, readBytesParam } from "./route.js";
import { button, empty, icon } from "./widgets.js";

export const typeName = (type) => ({ zset: "sorted set", "MBbloom--": "Bloom filter" })[type] ?? type;
export const typeTag = (type) => h("span.tag", typeName(type));

const totalsText = (totals) => totals && `${plural(totals.keys, "key")}, ${size(totals.bytes)}`;

/** Returns the current URL with another key, or none, and without the view of the previous one. */
export const keyHref = (key) => hrefWith({ ...bytesParams("key", key), at: null, view: null });
const prefixHref = (prefix) => hrefWith(bytesParams("prefix", prefix || null));

function breadcrumbs(prefix, totals) {
  const parts = splitPath(prefix);
  const crumb = (part, index) => h("a", { href: prefixHref(parts.slice(0, index + 1).join("")) }, showBytes(part));
  const all = h("a", { href: prefixHref("") }, "All keys");
  return h("nav.crumbs", { "aria-label": "Prefix" }, all, parts.map(crumb), h("small", totalsText(totals)));
}

function rowLink(row, parent, selected, totals) {
  const name = (bytes) =>
    h("span.name", bytes ? showBytes(bytes.slice(parent.length) || bytes) : h("i", "the empty key"));
  if (row.folder) {
    return h(
      "a",
      { href: prefixHref(row.folder) },
      icon("folder"),
      name(row.folder),
      h("small", totalsText(totals?.get(row.folder)) ?? `${count(row.count)}${row.hasMore ? "+" : ""} keys`),
    );
  }
  const ttl = row.expiresAtMs !== null && h("small", { title: "Time to live" }, timeLeft(row.expiresAtMs));
  return h(
    "a",
    { href: keyHref(row.key), "aria-current": row.key === selected && "true" },
    name(row.key),
    ttl,
    typeTag(row.type),
  );
}

function moveFocus(event) {
  const item = event.target.closest("li");
  const next = { ArrowDown: item.nextElementSibling, ArrowUp: item.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.firstChild.focus();
}

/** Returns `{element, draw, refresh, refreshIfIdle}`. A list asks every shard, so it is loaded again only on request. */
export function keyList(scope, { signal, status, me }) {
  let wantsMore = false;
  const load = async (previous, publish) => {
    const continues = wantsMore;
    wantsMore = false;
    const consistency = await readConsistency(status);
    const known = previous?.rows.length ?? 0;
    const rowCount = continues ? known + PAGE_ROWS : Math.max(PAGE_ROWS, known);
    // A refresh shows no partial results, or the list would shrink for a moment.
    const onStep = (partial) => (continues || !previous) && publish({ ...partial, consistency });
    const listed = await listRows({ ...scope, consistency }, continues ? previous : null, rowCount, signal, onStep);
    const prefixes = [scope.prefix, ...listed.rows.map((row) => row.folder).filter(Boolean)];
    // Without the totals, a folder shows how many of its keys were listed.
    const totals = me.admin ? await loadPrefixTotals(status, scope.db, prefixes).catch(() => null) : null;
    return { ...listed, consistency, totals };
  };
  const feed = new Feed(signal, load, { everyMs: null });
  followQuorum(status, feed);
  const loadMore = () => {
    wantsMore = true;
    feed.refresh();
    view.draw();
  };
  const parent = scope.isFlat || isSearch(scope) ? "" : scope.prefix.replace(/[^/:]*$/, "");
  const render = ({ rows, next, consistency, totals }) => {
    const selected = readBytesParam(currentRoute().params, "key");
    const nothing = scope.prefix ? "No key begins with this prefix" : "This database has no keys";
    const none = `${isSearch(scope) ? "The search has found no key" : nothing}${me.admin ? "" : " that you may read"}.`;
    return [
      h("div", staleNote(consistency), breadcrumbs(scope.prefix, totals?.get(scope.prefix))),
      h(
        "ul.rows",
        { onkeydown: moveFocus },
        rows.map((row) => identified(row.folder ?? row.key, h("li", rowLink(row, parent, selected, totals)))),
      ),
      !rows.length && !next && empty(none),
      next &&
        h(
          "div.pager",
          button(feed.isLoading ? "Loading\u2026" : isSearch(scope) ? "Search further" : "Load more", () => feed.isLoading || loadMore()),
        ),
    ];
  };
  const view = panel("Keys", feed, render, {
    tools: button("Refresh", () => feed.refresh(), { class: "small" }),
    // So that TTLs count down.
    also: [status],
    kind: "key-list",
  });
  return { ...view, refresh: () => feed.refresh(), refreshIfIdle: () => feed.isLoading || feed.refresh() };
}
