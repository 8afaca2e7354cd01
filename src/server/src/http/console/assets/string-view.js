// A string as JSON, text or a hex dump.

import { fromText, hexByte, toText } from "./bytes.js";
import { h } from "./dom.js";
import { showBytes, truncate } from "./escapes.js";
import { size } from "./format.js";
import { choices, empty } from "./widgets.js";

/** More would make too many elements. */
const SHOWN_BYTES_MAX = { json: 64 * 1024, text: 64 * 1024, hex: 16 * 1024 };
const DEPTH_MAX = 32;

function isJson(text) {
  try {
    return typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
}

/** Indents the tokens as they are. Parsing would round large numbers and drop repeated names. */
function showJson(bytes) {
  const tokens = toText(bytes).match(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g);
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  return tokens.map((token, index) => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
    if (["{", "[", ","].includes(token)) return token + newLine();
    if (["}", "]"].includes(token)) return newLine() + token;
    if (token === ":") return ": ";
    const kind = tokens[index + 1] === ":" ? "name" : token.startsWith('"') ? "string" : "literal";
    return h(`span.json-${kind}`, showBytes(fromText(token), { multiline: true, bytesMax: Infinity }));
  });
}

function showHex(bytes) {
  const width = matchMedia("(max-width: 720px)").matches ? 8 : 16;
  const lines = [];
  for (let at = 0; at < bytes.length; at += width) {
    const line = bytes.slice(at, at + width);
    const hex = [...line]
      .map(hexByte)
      .join(" ")
      .padEnd(3 * width - 1);
    lines.push(
      h("span.muted", at.toString(16).padStart(4, "0")),
      `  ${hex}  `,
      h("span.muted", line.replace(/[^ -~]/g, ".")),
      "\n",
    );
  }
  return lines;
}

const VIEWS = {
  json: { label: "JSON", show: showJson },
  text: { label: "Text", show: (bytes) => showBytes(bytes, { multiline: true, bytesMax: Infinity }) },
  hex: { label: "Hex", show: showHex },
};

/** `value` is the beginning of a string of `length` bytes. `chosen` names a view, or is null for the most fitting. */
export function stringView({ value, length }, chosen) {
  if (!length) return empty("The value is empty.");
  const text = toText(truncate(value, SHOWN_BYTES_MAX.text));
  const names =
    text !== null && length <= SHOWN_BYTES_MAX.json && isJson(text) ? ["json", "text", "hex"] : ["text", "hex"];
  const isBinary = text === null || text.includes("\0");
  const name = names.includes(chosen) ? chosen : isBinary ? "hex" : names[0];
  const shown = truncate(value, SHOWN_BYTES_MAX[name]);
  return [
    choices(
      "view",
      names.map((it) => [it, VIEWS[it].label]),
      name,
    ),
    h(`pre.value.${name}`, { tabindex: 0, "aria-label": "Value" }, VIEWS[name].show(shown)),
    shown.length < length && h("p.footnote", `The first ${size(shown.length)} of ${size(length)}.`),
  ];
}
