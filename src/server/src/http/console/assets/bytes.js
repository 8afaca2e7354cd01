// Keys and values are bytes. Here they are strings with one character per byte, which compare, slice and search as
// the server's do.

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

export function fromArray(array) {
  let bytes = "";
  for (let at = 0; at < array.length; at += 8192) bytes += String.fromCharCode(...array.subarray(at, at + 8192));
  return bytes;
}

export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/** Returns null unless the bytes are UTF-8. */
export function toText(bytes) {
  try {
    return utf8.decode(toArray(bytes));
  } catch {
    return null;
  }
}

export const toBase64 = (bytes) => btoa(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
export const fromBase64 = (text) => atob(text.replaceAll("-", "+").replaceAll("_", "/"));

export const hexByte = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** Returns the key of a listed, ranked or watched item. */
export const keyOf = (item) => (item.key64 === undefined ? fromText(item.key) : fromBase64(item.key64));

/** Converts an argument and an element of a reply of `/v1/command`. */
export const toWord = (bytes) => ({ base64url: toBase64(bytes) });
export const fromWord = (word) => (word.base64url === undefined ? fromText(String(word)) : fromBase64(word.base64url));
