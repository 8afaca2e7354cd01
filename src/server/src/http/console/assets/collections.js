// How each type of collection is read a page at a time, shown and changed.
//
//   length    the command that counts its elements
//   page      (key, at) => {rows, next}, where `at` and `next` are cursors, and null at either end
//   columns   of the table
//   edit      for a row: the command that reads its value, and the one that writes it, both without the key.
//             The elements of a list have no names to read them by, so they are replaced `inPlace` instead.
//   remove    for a row: the command that removes it

import { fromWord, toWord } from "./bytes.js";
import { h } from "./dom.js";
import { showBytes } from "./escapes.js";
import { moment, NONE } from "./format.js";

const PAGE_ELEMENTS = 50;

const pairs = (words) =>
  Array.from({ length: words.length / 2 }, (_, index) => [words[2 * index], words[2 * index + 1]].map(fromWord));
const offset = (at) => (/^\d+$/.test(at) ? Number(at) : 0);
const showName = (row) => showBytes(row.name);
const showValue = (row) => showBytes(row.value);

/** `toRows(words, deadlines, revision)` converts a page of ITEMS, whose size in bytes is bounded too. */
async function itemsPage(key, at, toRows) {
  const [, revision, next, words, deadlines] = (await key.query("ITEMS", key.word, at ?? 0, PAGE_ELEMENTS)) ?? [
    null,
    null,
    0,
    [],
  ];
  return { rows: toRows(words, deadlines, revision), next: next === 0 ? null : next };
}

function listRows(start, words, revision) {
  const values = words.map(fromWord);
  const hasTwin = (value) => values.indexOf(value) !== values.lastIndexOf(value);
  return values.map((value, index) => ({ index: start + index, value, revision, hasTwin: hasTwin(value) }));
}

async function sortedSetPage(key, at) {
  const start = offset(at);
  const members = pairs((await key.query("ZRANGE", key.word, start, start + PAGE_ELEMENTS, "WITHSCORES")).flat());
  const rows = members.slice(0, PAGE_ELEMENTS).map(([name, value], index) => ({ index: start + index, name, value }));
  return { rows, next: PAGE_ELEMENTS < members.length ? start + PAGE_ELEMENTS : null };
}

async function streamPage(key, at) {
  const [entries, groups] = await Promise.all([
    key.query("XREVRANGE", key.word, at ?? "+", "-", "COUNT", PAGE_ELEMENTS + 1),
    key.query("XINFO", "GROUPS", key.word),
  ]);
  const toObject = (words) => Object.fromEntries(pairs(words.map((word) => word ?? "")));
  const rows = entries.slice(0, PAGE_ELEMENTS).map(([id, fields]) => ({ id, fields: pairs(fields) }));
  return { rows, next: entries[PAGE_ELEMENTS]?.[0] ?? null, groups: groups.map(toObject) };
}

/** An ID begins with the time, unless the client chose it. */
function entryTime({ id }) {
  const ms = Number(id.split("-")[0]);
  return 1e12 < ms && ms < 1e13 ? moment(ms) : NONE;
}

export const GROUP_COLUMNS = [
  ["Consumer group", (group) => showBytes(group.name), "wide"],
  ["Consumers", (group) => group.consumers, "number"],
  ["Pending", (group) => group.pending, "number"],
  ["Lag", (group) => group.lag || NONE, "number"],
  ["Last delivered", (group) => group["last-delivered-id"], "number"],
];

export const COLLECTIONS = {
  hash: {
    length: "HLEN",
    page: (key, at) =>
      itemsPage(key, at, (words, deadlines) =>
        pairs(words).map(([name, value], index) => ({ name, value, expiresAtMs: deadlines?.[index] })),
      ),
    columns: [
      ["Field", showName, "third"],
      [
        "Value",
        (row) => [showValue(row), 0 < row.expiresAtMs && h("small", ` expires ${moment(Number(row.expiresAtMs))}`)],
        "wide",
      ],
    ],
    edit: ({ name }) => ({
      read: ["HGET", toWord(name)],
      write: (value) => ["HSETEX", "KEEPTTL", "FIELDS", 1, toWord(name), value],
    }),
    remove: ({ name }) => ["HDEL", toWord(name)],
  },
  list: {
    length: "LLEN",
    page: (key, at) => itemsPage(key, offset(at), (words, _, revision) => listRows(offset(at), words, revision)),
    columns: [
      ["Index", (row) => row.index, "number"],
      ["Element", showValue, "wide"],
    ],
    inPlace: true,
  },
  set: {
    length: "SCARD",
    page: (key, at) => itemsPage(key, at, (words) => words.map((word) => ({ name: fromWord(word) }))),
    columns: [["Member", showName, "wide"]],
    remove: ({ name }) => ["SREM", toWord(name)],
  },
  zset: {
    length: "ZCARD",
    page: sortedSetPage,
    columns: [
      ["Rank", (row) => row.index, "number"],
      ["Member", showName, "wide"],
      ["Score", (row) => row.value, "number"],
    ],
    edit: ({ name }) => ({ read: ["ZSCORE", toWord(name)], write: (score) => ["ZADD", score, toWord(name)] }),
    remove: ({ name }) => ["ZREM", toWord(name)],
  },
  stream: {
    length: "XLEN",
    page: streamPage,
    columns: [
      ["ID, newest first", (row) => row.id],
      ["Time", entryTime, "extra"],
      [
        "Fields",
        (row) =>
          row.fields
            .slice(0, 20)
            .map(([name, value]) => h("span.pair", h("span.muted", showBytes(name)), " ", showBytes(value)))
            .concat(20 < row.fields.length && "\u2026"),
        "wide",
      ],
    ],
    remove: ({ id }) => ["XDEL", id],
  },
  "MBbloom--": {
    length: "BF.CARD",
    page: async (key) => ({
      rows: pairs((await key.query("BF.INFO", key.word)).map((word) => word ?? "")),
      next: null,
    }),
    columns: [
      ["Property", ([name]) => name, "wide"],
      ["Value", ([, value]) => value, "number"],
    ],
  },
};
