// The state of a view is in the URL's fragment, which the browser never sends: #/keys?db=1&prefix=cart/

import { fromBase64, fromText, toBase64, toText } from "./bytes.js";

export function currentRoute() {
  const [, path, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/s);
  return { path: path || "overview", params: new URLSearchParams(query) };
}

/** Parameters of null are left out. */
export function href(path, params = {}) {
  const present = Object.entries(params).filter(([, value]) => value !== null && value !== undefined);
  const query = String(new URLSearchParams(present)).replaceAll("%2F", "/").replaceAll("%3A", ":");
  return `#/${path}${query && "?"}${query}`;
}

/** Returns the current URL with some parameters changed. */
export function hrefWith(changes) {
  const { path, params } = currentRoute();
  return href(path, { ...Object.fromEntries(params), ...changes });
}

/** Changes parameters without adding to the history, as suits typing. */
export const replaceParams = (changes) => location.replace(hrefWith(changes));

/** As in the API, bytes are in `name` if they are UTF-8, and otherwise in `name64`. Null removes both. */
export function bytesParams(name, bytes) {
  const text = bytes === null ? null : toText(bytes);
  return { [name]: text, [`${name}64`]: bytes !== null && text === null ? toBase64(bytes) : null };
}

export function readBytesParam(params, name) {
  if (params.has(name)) return fromText(params.get(name));
  const encoded = params.get(`${name}64`);
  return encoded && /^[\w-]+$/.test(encoded) && encoded.length % 4 !== 1 ? fromBase64(encoded) : null;
}
