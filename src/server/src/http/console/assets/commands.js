// A command line for Redis's data commands. The server checks each against the user's permissions.

import { request } from "./api.js";
import { fromText, fromWord, toWord } from "./bytes.js";
import { h } from "./dom.js";
import { showBytes, showText, unescapeBytes } from "./escapes.js";
import { count } from "./format.js";
import { errorText, note } from "./widgets.js";

const DATABASES = 16;
const EXCHANGES_MAX = 50;
const ELEMENTS_MAX = 500;
const VALUE_BYTES_MAX = 16_384;
const WORD = /\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s"']\S*))(?=\s|$)/gsy;

/** What was typed, which lasts while the tab does not reload. */
const typed = [];
/** It lasts as long, or a recalled command would run in another database than before. */
let chosenDb = "0";

/** Splits a line as redis-cli does: escapes count only in double quotes. Returns null if a quote is not closed. */
function splitWords(line) {
  const matches = [...line.matchAll(WORD)];
  if (matches.map(([whole]) => whole).join("") !== line) return null;
  const unquote = (text, quote) => text.replaceAll(/\\./gs, (escape) => (escape[1] === quote ? quote : escape));
  return matches.map(([, double, single, bare]) =>
    double === undefined ? fromText(bare ?? unquote(single, "'")) : unescapeBytes(unquote(double, '"')),
  );
}

function showReply(reply) {
  if (reply === null) return h("span.muted", "(nil)");
  if (typeof reply === "number") return [h("span.muted", "(integer) "), String(reply)];
  if (reply === "") return h("span.muted", "(empty)");
  if (!Array.isArray(reply)) return showBytes(fromWord(reply), { multiline: true, bytesMax: VALUE_BYTES_MAX });
  if (!reply.length) return h("span.muted", "(empty list)");
  const items = reply.slice(0, ELEMENTS_MAX).map((element) => h("li", showReply(element)));
  return [h("ol", items), items.length < reply.length && h("p.muted", `${count(reply.length - items.length)} more`)];
}

async function run(line, db) {
  const words = splitWords(line);
  if (!words) return note("bad", "A quote is not closed, or no space follows it. Nothing was sent.");
  const options = { method: "POST", query: { db }, headers: { "content-type": "application/json" } };
  try {
    const { body } = await request("/v1/command", { ...options, body: JSON.stringify(words.map(toWord)) });
    return showReply(body.result);
  } catch (error) {
    // The server's hint is about JSON, which the user has not written.
    if (error.code === "bad-command")
      error.hint = /unknown command/.test(error.message) && "commands on the server or a connection need redis-cli";
    return note("bad", errorText(error), error.outcome === "unknown" && "The command may have taken effect.");
  }
}

export function commandsPage({ me }) {
  let recalled = typed.length;
  const onkeydown = (event) => {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    recalled = Math.max(0, Math.min(typed.length, recalled + step));
    input.value = typed[recalled] ?? "";
  };
  const input = h("input.filter.data", {
    "aria-label": "Command",
    placeholder: "HGETALL cart:42",
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
    onkeydown,
  });
  const db = h(
    "select",
    { "aria-label": "Database", onchange: () => (chosenDb = db.value) },
    Array.from({ length: DATABASES }, (_, value) => h("option", { value }, `db ${value}`)),
  );
  db.value = chosenDb;
  const exchanges = h("ul.exchanges", { "aria-live": "polite" });
  const onsubmit = async (event) => {
    event.preventDefault();
    const line = input.value.trim();
    if (!line) return;
    [recalled, input.value] = [typed.push(line), ""];
    const reply = h("div.reply", h("span.muted", "\u2026"));
    exchanges.prepend(h("li", h("p", h("span.tag", `db ${db.value}`), " ", h("b", showText(line))), reply));
    exchanges.children[EXCHANGES_MAX]?.remove();
    reply.replaceChildren(h("div", await run(line, db.value)));
  };
  const rights = me.user === null ? "" : ` with the permissions of ${me.user}`;
  return {
    element: h(
      "section.panel",
      { "aria-label": "Commands" },
      h("header", h("h2", "Commands")),
      h("form.toolbar", { onsubmit }, db, input, h("button.primary", { type: "submit" }, "Run")),
      h("p.footnote", `Redis's commands on keys run here${rights}, each by itself and at once. \u2191 recalls one.`),
      exchanges,
    ),
  };
}
