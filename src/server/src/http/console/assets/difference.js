// Shows a value with the words marked that another version lacks.

import { h } from "./dom.js";
import { showBytes } from "./escapes.js";

/** Of what both versions share, around the part that differs. */
const CONTEXT_WORDS = 100;
/** Comparing takes time and memory of this number squared. More words are all marked. */
const COMPARED_WORDS_MAX = 2000;
const RUN_BYTES_MAX = 4000;

/** Bytes above 127 count as letters, so that no character is split. */
const toWords = (bytes) => bytes.match(/[\w\x80-\xff]+|[^]/g) ?? [];

/** Returns, for each word, whether it is outside the longest subsequence that both lists share. */
function findChanged(words, others) {
  if (COMPARED_WORDS_MAX < Math.max(words.length, others.length)) return words.map(() => true);
  const shared = Array.from({ length: words.length + 1 }, () => new Uint16Array(others.length + 1));
  for (let i = words.length - 1; 0 <= i; i--) {
    for (let j = others.length - 1; 0 <= j; j--) {
      shared[i][j] = words[i] === others[j] ? shared[i + 1][j + 1] + 1 : Math.max(shared[i + 1][j], shared[i][j + 1]);
    }
  }
  let j = 0;
  return words.map((word, i) => {
    while (j < others.length && word !== others[j] && shared[i + 1][j] < shared[i][j + 1]) j++;
    if (word !== others[j]) return true;
    j++;
    return false;
  });
}

export function difference(value, other) {
  const [words, others] = [toWords(value), toWords(other)];
  const shortest = Math.min(words.length, others.length);
  let [start, end] = [0, 0];
  while (start < shortest && words[start] === others[start]) start++;
  while (end < shortest - start && words.at(-1 - end) === others.at(-1 - end)) end++;
  const changed = findChanged(words.slice(start, words.length - end), others.slice(start, others.length - end));

  const [from, to] = [Math.max(0, start - CONTEXT_WORDS), Math.min(words.length, words.length - end + CONTEXT_WORDS)];
  const runs = [];
  for (let at = from; at < to; at++) {
    const tag = changed[at - start] ? "mark" : "span";
    if (runs.at(-1)?.tag === tag) runs.at(-1).bytes += words[at];
    else runs.push({ tag, bytes: words[at] });
  }
  const show = ({ tag, bytes }) => h(tag, showBytes(bytes, { multiline: true, bytesMax: RUN_BYTES_MAX }));
  return [0 < from && "\u2026", runs.map(show), to < words.length && "\u2026"];
}
