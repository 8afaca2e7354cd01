// The exact number and size of the keys with each of some prefixes, from the leaders of all shards.

import { toBase64 } from "./bytes.js";
import { askEachNode, sum } from "./nodes.js";

/** Half of what a URL may have. */
const QUERY_CHARS_MAX = 8000;
const PREFIXES_MAX = 500;

function batches(prefixes) {
  const all = [];
  let chars = Infinity;
  for (const prefix of prefixes) {
    const length = toBase64(prefix).length + "%2C".length;
    chars += length;
    if (QUERY_CHARS_MAX < chars || all.at(-1).length === PREFIXES_MAX) {
      all.push([]);
      chars = length;
    }
    all.at(-1).push(prefix);
  }
  return all;
}

/** Returns `{keys, bytes}` by prefix. It leaves out what has not been counted once in every shard. */
export async function loadPrefixTotals(status, db, prefixes) {
  const totals = new Map();
  for (const batch of batches(prefixes)) {
    const query = { db, prefixes64: batch.map(toBase64).join(",") };
    const { answers } = await askEachNode(status, "/v1/cache/prefixes", () => query);
    const counted = answers.flatMap((answer) => answer.shards).sort((a, b) => a - b);
    const shards = status.data.shards.map((shard) => shard.id).filter((id) => id !== 0);
    if (String(counted) !== String(shards.sort((a, b) => a - b))) continue;
    batch.forEach((prefix, index) => {
      const parts = answers.map((answer) => answer.prefixes[index]);
      totals.set(prefix, { keys: sum(parts, "keys"), bytes: sum(parts, "bytes") });
    });
  }
  return totals;
}
