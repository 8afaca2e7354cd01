// Finds keys by a pattern and a type. The server lists only by prefix, so the keys are compared here.

import { hexByte } from "./bytes.js";

const PART = /\\[^]|\[\^?(?:\\[^]|[^\]\\])+\]|\*+|[^]/g;

const literal = (byte) => `\\x${hexByte(byte)}`;

function characterClass(part) {
  const [, negation, inner] = part.match(/^\[(\^?)([^]+)\]$/);
  const members = inner.replace(/\\([^])|([^])-([^])|([^])/g, (_, escaped, from, to, single) =>
    from === undefined ? literal(escaped ?? single) : [from, to].sort().map(literal).join("-"),
  );
  return `[${negation}${members}]`;
}

/**
 * Returns `{prefix, matches(key)}` for a pattern of Redis, in bytes: `*`, `?`, `[a-z]` and `\`. All matching keys begin
 * with `prefix`.
 */
export function compilePattern(pattern) {
  // Between two stars, the first match is as good as any, so nothing is tried twice.
  const pieces = [""];
  let [prefix, isLiteral] = ["", true];
  for (const part of pattern.match(PART) ?? []) {
    const wildcard = part === "?" ? "[^]" : 2 < part.length && part[0] === "[" ? characterClass(part) : null;
    if (part[0] === "*") pieces.push("");
    else pieces[pieces.length - 1] += wildcard ?? literal(part.at(-1));
    isLiteral &&= part[0] !== "*" && wildcard === null;
    if (isLiteral) prefix += part.at(-1);
  }
  const searches = pieces.map(
    (piece, index) => new RegExp(piece + (index === pieces.length - 1 ? "$" : ""), index ? "g" : "y"),
  );
  const matches = (key) => {
    let from = 0;
    return searches.every((search) => {
      search.lastIndex = from;
      const isFound = search.test(key);
      from = search.lastIndex;
      return isFound;
    });
  };
  return { prefix, matches };
}
