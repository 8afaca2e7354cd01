// Finds the session of an ephemeral key. A write without it would make the key outlive that session.

import { get } from "./api.js";
import { keyOf, toArray, toBase64 } from "./bytes.js";

/** The most sessions in a page, and the most keys that a session lists. */
const LISTED_MAX = 100;
const INSPECTIONS_AT_ONCE = 6;
const NAME_BYTES_MAX = 1024;

/** No read of a key tells, but a listing can leave such keys out. A key is the first of those that begin with it. */
export async function isEphemeral(key) {
  const { db, name, consistency } = key;
  if (NAME_BYTES_MAX < name.length) return false;
  const query = { db, consistency, prefix64: name ? toBase64(name) : null, limit: 1, skip_ephemeral: true };
  let page = await get("/v1/kv", query);
  while (!page.items.length && page.cursor) page = await get("/v1/kv", { ...query, cursor: page.cursor });
  return !page.items.some((item) => keyOf(item) === name) && (await key.exists());
}

/** Yields each session that the user may see, with the names of its keys. */
async function* sessions() {
  const inspect = ({ id }) =>
    get(`/v1/sessions/${id}`).catch((error) => (error.status === 404 ? { id } : Promise.reject(error)));
  for (let after = 0; ;) {
    const page = (await get("/v1/sessions", { after })).sessions;
    for (let at = 0; at < page.length; at += INSPECTIONS_AT_ONCE)
      yield* await Promise.all(page.slice(at, at + INSPECTIONS_AT_ONCE).map(inspect));
    if (page.length < LISTED_MAX) return;
    after = page.at(-1).id;
  }
}

/**
 * Returns the ID of the key's session, or null for an ordinary key. A session lists only some of its keys, and not
 * their databases, so this fails unless one lists the name and no other may have it.
 */
export async function findSession(key) {
  const needsSession = await isEphemeral(key).catch((error) => {
    throw new Error(`the console cannot tell whether this key is ephemeral: ${error.message}`);
  });
  if (!needsSession) return null;
  const name = new TextDecoder("utf-8", { ignoreBOM: true }).decode(toArray(key.name));
  const candidates = [];
  for await (const { id, keys = [] } of sessions())
    if (keys.includes(name) || LISTED_MAX <= keys.length) candidates.push({ id, isListed: keys.includes(name) });
  if (candidates.length === 1 && candidates[0].isListed) return candidates[0].id;
  if (!(await key.exists())) return null;
  throw new Error(
    "this key is ephemeral, and the console cannot tell which session it belongs to. " +
      "Change it with `steadfast do --session ID`, so that it still ends with that session",
  );
}
