// Lists the keys under a prefix as folders and keys. It skips over each folder, so that one of a million keys costs
// one request.

import { get } from "./api.js";
import { keyOf, toBase64 } from "./bytes.js";
import { compilePattern } from "./search.js";

export const PAGE_ROWS = 100;
/** For one page of rows. Only many large folders need that many. */
const REQUESTS_MAX = 20;
/** A search reads the largest pages, and stops after a hundred of them. */
const SEARCH_KEYS = 1000;
const SEARCH_REQUESTS_MAX = 100;
/** The longest prefix that a list takes. */
const PREFIX_BYTES_MAX = 1024;

/** Splits after each `/` and `:`. */
export const splitPath = (key) => key.split(/(?<=[/:])/).filter(Boolean);

function folderOf(key, prefix) {
  const found = key.slice(prefix.length, PREFIX_BYTES_MAX).search(/[/:]/);
  return found < 0 ? null : key.slice(0, prefix.length + found + 1);
}

/** Returns the first key after all in a folder. A delimiter is never the highest byte. */
const after = (folder) => folder.slice(0, -1) + String.fromCharCode(folder.charCodeAt(folder.length - 1) + 1);

const keyRow = (item) => ({
  key: keyOf(item),
  type: item.type ?? "string",
  expiresAtMs: item.expires_in_ms === undefined ? null : Date.now() + item.expires_in_ms,
});

export const isSearch = (scope) => Boolean(scope.pattern || scope.type);

/** Like `listStep`, for the keys under the prefix that match the scope's pattern and type. */
async function searchStep({ db, prefix, pattern, type, consistency }, position) {
  const compiled = compilePattern(pattern || "*");
  const narrowest = (compiled.prefix.startsWith(prefix) ? compiled.prefix : prefix).slice(0, PREFIX_BYTES_MAX);
  const query = { db, consistency, prefix64: narrowest ? toBase64(narrowest) : null, limit: SEARCH_KEYS, ...position };
  const { items, cursor } = await get("/v1/kv", query);
  const rows = items.map(keyRow).filter((row) => (!type || row.type === type) && compiled.matches(row.key));
  return { rows, next: cursor ? { cursor } : null };
}

/** Returns the rows of one request, and the query for the next, or null at the end. */
async function listStep({ db, prefix, isFlat, consistency }, position) {
  const query = { db, consistency, prefix64: prefix ? toBase64(prefix) : null, limit: PAGE_ROWS, ...position };
  const { items, cursor } = await get("/v1/kv", query);
  const groups = [];
  for (const item of items) {
    const folder = isFlat ? null : folderOf(keyOf(item), prefix);
    if (folder !== null && groups.at(-1)?.folder === folder) groups.at(-1).count++;
    else groups.push({ folder, count: 1, first: keyRow(item) });
  }
  const cut = cursor && groups.at(-1)?.folder ? groups.at(-1) : null;
  // A folder with a single key would only be in the way.
  const rows = groups.map((group) =>
    group.count === 1 && group !== cut
      ? group.first
      : { folder: group.folder, count: group.count, hasMore: group === cut },
  );
  return { rows, next: cut ? { start64: toBase64(after(cut.folder)) } : cursor ? { cursor } : null };
}

/**
 * Continues `{rows, next}`, or begins if that is null, until it has `rowCount` rows. `onStep` gets each partial
 * result. A row is `{key, type, expiresAtMs}` or `{folder, count, hasMore}`.
 */
export async function listRows(scope, listing, rowCount, signal, onStep) {
  let { rows, next } = listing ?? { rows: [], next: {} };
  const [nextStep, requestsPerPage] = isSearch(scope) ? [searchStep, SEARCH_REQUESTS_MAX] : [listStep, REQUESTS_MAX];
  const requestsMax = requestsPerPage * Math.ceil((rowCount - rows.length) / PAGE_ROWS);
  for (let requests = 0; next && rows.length < rowCount && requests < requestsMax && !signal.aborted; requests++) {
    const step = await nextStep(scope, next);
    [rows, next] = [[...rows, ...step.rows], step.next];
    if (rows.length) onStep({ rows, next });
  }
  return { rows, next };
}
