// Shows what would be invisible, reorder its neighbours, or is not UTF-8, as escapes such as \r, \u{202e} and \xff.

import { fromText, hexByte, toText } from "./bytes.js";
import { h } from "./dom.js";

const HIDDEN = /([\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]|(?! )\p{Zs})/u;
/** A run of well-formed UTF-8 (RFC 3629, section 4), or else one byte. */
const UTF8_OR_STRAY =
  /(?:[^\x80-\xff]|(?:[\xc2-\xdf]|\xe0[\xa0-\xbf]|\xed[\x80-\x9f]|(?:[\xe1-\xec\xee\xef]|\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf])[\x80-\xbf])+|([^])/g;
const NAMED = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

function escapeCharacter(character) {
  const code = character.codePointAt(0);
  return NAMED[character] ?? (code < 0x80 ? `\\x${hexByte(character)}` : `\\u{${code.toString(16)}}`);
}

/** Splits bytes into alternating runs of plain text and of escapes, beginning with text. */
function runs(bytes, multiline) {
  const parts = [""];
  const add = (text, isEscape) => {
    if (isEscape === (parts.length % 2 === 0)) parts[parts.length - 1] += text;
    else if (text) parts.push(text);
  };
  const addText = (text) =>
    text.split(HIDDEN).forEach((part, index) => {
      const isEscape = index % 2 === 1 && !(multiline && (part === "\n" || part === "\t"));
      add(isEscape ? escapeCharacter(part) : part, isEscape);
    });
  const whole = toText(bytes);
  if (whole !== null) addText(whole);
  else {
    for (const [piece, stray] of bytes.matchAll(UTF8_OR_STRAY)) {
      if (stray) add(`\\x${hexByte(stray)}`, true);
      else addText(toText(piece));
    }
  }
  return parts;
}

/** Returns the first `bytesMax` bytes, or up to 3 fewer so as not to split a character. */
export function truncate(bytes, bytesMax) {
  let end = bytesMax;
  while (bytesMax - 3 < end && (bytes.charCodeAt(end) & 0xc0) === 0x80) end--;
  return bytes.slice(0, end);
}

/** Returns an element that shows bytes. Escapes are marked, so that they differ from a literal backslash. */
export function showBytes(bytes, { multiline = false, bytesMax = 300 } = {}) {
  const parts = runs(truncate(bytes, bytesMax), multiline);
  return h(
    "bdi.data",
    { dir: "ltr" },
    parts.map((part, index) => (index % 2 ? h("span.escape", part) : part)),
    bytesMax < bytes.length && h("span.muted", "\u2026"),
  );
}

/** The same for text that a client chose, such as its name. */
export const showText = (text) => showBytes(fromText(text));

/** Whether these bytes are shown without any escape. */
export const isPlainText = (bytes) => runs(bytes, true).length === 1;

/** Returns bytes as text for a field, which `unescapeBytes` reads. */
export const escapeBytes = (bytes, { multiline = false } = {}) =>
  runs(bytes, multiline)
    .map((part, index) => (index % 2 ? part : part.replaceAll("\\", "\\\\")))
    .join("");

/** A backslash that begins no escape stands for itself. */
export const unescapeBytes = (text) =>
  fromText(text).replace(
    /\\(?:[nrt\\]|x([\da-fA-F]{2})|u\{((?:10|[\da-fA-F])?[\da-fA-F]{1,4})\})/g,
    (escape, byte, code) => {
      if (byte) return String.fromCharCode(parseInt(byte, 16));
      if (code) return fromText(String.fromCodePoint(parseInt(code, 16)));
      return Object.keys(NAMED).find((character) => NAMED[character] === escape) ?? "\\";
    },
  );
