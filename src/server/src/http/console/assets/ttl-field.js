// The editor's field for a TTL, which says what leaving it empty will do.

import { h } from "./dom.js";
import { timeLeft } from "./format.js";
import { field } from "./widgets.js";

const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/**
 * Returns `{element, follow, read}`. `follow(found)` names the key that a save would replace, as `Key.read` returns it.
 * `read()` returns a TTL for a KeyWriter.
 */
export function ttlField(label, initial) {
  const input = h("input", {
    pattern: "0*[1-9][0-9]*(ms|s|m|h|d)|none",
    title: "A whole number above 0 and a unit: ms, s, m, h or d. Or: none",
    autocapitalize: "off",
  });
  let found = initial;
  const draw = () => {
    // An edit must not turn a key that was to expire into one that stays, unless the user says so.
    input.required = found.type === "none" && initial.type !== "none";
    if (input.required) input.placeholder = "required: the key is gone";
    else if (found.type === "none") input.placeholder = "its namespace's default, or else none";
    else input.placeholder = found.expiresAtMs === null ? "none" : `keep: ${timeLeft(found.expiresAtMs)}`;
  };
  const timer = setInterval(() => (input.isConnected ? draw() : clearInterval(timer)), 1000);
  draw();
  return {
    element: field(`${label}, such as 30m, or none`, input),
    follow(next) {
      found = next;
      draw();
    },
    read() {
      if (["", "none"].includes(input.value)) return input.value || null;
      const [, number, unit] = input.value.match(/(\d+)(\w+)/);
      const ms = number * UNIT_MS[unit];
      if (!Number.isSafeInteger(ms)) throw new Error("the TTL is too long");
      return ms;
    },
  };
}
