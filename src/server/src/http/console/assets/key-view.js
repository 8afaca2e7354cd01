// One key: its type, TTL, revision and content, kept up to date.

import { COLLECTIONS, GROUP_COLUMNS } from "./collections.js";
import { h, identified } from "./dom.js";
import { findSession } from "./ephemeral.js";
import { showBytes } from "./escapes.js";
import { Feed } from "./feed.js";
import { count, NONE, size, timeLeft } from "./format.js";
import { Key } from "./key.js";
import { deleteKey, downloadValue, editElement, editListElement, editString, removeElement } from "./key-actions.js";
import { keyHref, typeTag } from "./key-list.js";
import { panel } from "./panel.js";
import { readConsistency, staleNote } from "./quorum.js";
import { currentRoute, href, hrefWith } from "./route.js";
import { stringView } from "./string-view.js";
import { button, empty, facts, table } from "./widgets.js";

/** Only a version is polled. The content is read when that changes. */
async function load(key, at, previous) {
  const { consistency } = key;
  const version = await key.query("KEYVERSION", key.word);
  if (previous?.version === version && previous.consistency === consistency) return previous;
  const found = await key.read();
  const collection = COLLECTIONS[found.type];
  // A key can be readable when a listing is not, which needs all shards and another permission.
  found.isEphemeral = found.type !== "none" && (await findSession(key).then(Boolean, () => null));
  if (found.value?.startsWith("HYLL")) {
    // Any string may begin like a HyperLogLog.
    found.distinct = await key
      .query("PFCOUNT", key.word)
      .catch((error) => (error.status === 409 ? undefined : Promise.reject(error)));
  }
  if (!collection) return { ...found, version, consistency };
  const [page, elements, length] = await Promise.all([
    collection.page(key, at),
    key.query(collection.length, key.word),
    key.query("MEMORY", "USAGE", key.word),
  ]);
  return { ...found, ...page, elements, length, version, consistency };
}

function collectionView(key, found, at, onChange) {
  const { columns, edit, inPlace, remove } = COLLECTIONS[found.type];
  const small = { class: "small quiet" };
  const actions = (row) => [
    edit && button("Edit", () => editElement(key, found.type, row, onChange), small),
    inPlace && button("Edit", () => editListElement(key, row, onChange), small),
    remove && button("Remove", () => removeElement(key, found.type, row, onChange), small),
  ];
  const actionColumn = edit || inPlace || remove ? [["", actions, "number"]] : [];
  const identify = (row) => `${found.type} ${row.name ?? row.id ?? row.value}`;
  const pageLink = (to, label) => h("a", { href: hrefWith({ at: to }) }, label);
  return [
    table([...columns, ...actionColumn], found.rows, "There are no elements on this page.", identify),
    h(
      "div.pager",
      at !== null && pageLink(null, "First page"),
      found.next !== null && pageLink(found.next, "Next page"),
    ),
    0 < found.groups?.length && h("div.groups", table(GROUP_COLUMNS, found.groups)),
  ];
}

function keyFacts({ type, expiresAtMs, isEphemeral, revision, length, elements, distinct, shard }) {
  return facts([
    ["Type", typeTag(type)],
    ["TTL", expiresAtMs === null ? "none" : timeLeft(expiresAtMs)],
    isEphemeral !== false && ["Ephemeral", isEphemeral ? "ends with its session" : "unknown"],
    ["Revision", revision ?? NONE],
    ["Size", size(length)],
    elements !== undefined && ["Elements", count(elements)],
    distinct !== undefined && ["HyperLogLog count", count(distinct)],
    shard !== null && ["Shard", h("a", { href: href("topology", { shard }) }, `s${shard}`)],
  ]);
}

/** Returns `{element, draw}`. `at` is the page of a collection. `onWrite` is called after each edit. */
export function keyView({ db, name, at }, { signal, status }, onWrite) {
  const feed = new Feed(signal, async (previous) =>
    load(new Key(db, name, await readConsistency(status)), at, previous),
  );
  const key = new Key(db, name);
  const onChange = () => {
    feed.refresh();
    onWrite();
  };
  const render = (found) => {
    const title = h("h3.key-name", name ? showBytes(name, { bytesMax: 2048 }) : h("i", "the empty key"));
    if (found.type === "none")
      return [
        h("div", staleNote(found.consistency)),
        h("div.key-head", title),
        empty("There is no such key. It may have expired, or been deleted or evicted."),
      ];
    const isString = found.type === "string";
    const action = (label, ...rest) => identified(label, button(label, ...rest));
    const actions = key.hasUrl && [
      isString && found.value.length === found.length && action("Edit", () => editString(key, found, onChange)),
      isString && action("Download", () => downloadValue(new Key(db, name, found.consistency))),
      action("Delete", () => deleteKey(key, found, onChange), { class: "danger" }),
    ];
    return [
      h("div", staleNote(found.consistency)),
      h("div.key-head", title, h("div.actions", actions)),
      keyFacts(found),
      isString ? stringView(found, currentRoute().params.get("view")) : collectionView(key, found, at, onChange),
    ];
  };
  const close = button("Close", () => location.assign(keyHref(null)), { class: "small" });
  return panel("Key", feed, render, { tools: close, kind: "key-view" });
}
