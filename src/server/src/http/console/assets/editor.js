// The dialog that edits a value, and shows both versions if someone else has written meanwhile.

import { fromText, hexByte, toText } from "./bytes.js";
import { difference } from "./difference.js";
import { h } from "./dom.js";
import { escapeBytes, isPlainText, unescapeBytes } from "./escapes.js";
import { button, errorText, field, note, openDialog } from "./widgets.js";

function parseHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^\da-f]/i.test(digits))
    throw new Error("hex needs two digits, 0 to 9 or a to f, for each byte");
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** A text field turns CR and CRLF into LF, and shows no control characters. */
const isText = (bytes) => !/(?![\n\t])\p{Cc}/u.test(toText(bytes) ?? "\0");
const isCrlfText = (bytes) => !/(?<!\r)\n/.test(bytes) && isText(bytes.replaceAll("\r\n", "\n"));

/** A value opens in the first that `holds` it. Escapes come late, because they change what a typed backslash means. */
const NOTATIONS = {
  text: { label: "Text", holds: isText, write: toText, read: fromText },
  crlf: {
    label: "Text with CRLF line ends",
    holds: isCrlfText,
    write: toText,
    read: (text) => fromText(text.replaceAll("\n", "\r\n")),
  },
  escaped: {
    label: "Text with escapes: \\r \\xff \\\\",
    holds: () => true,
    write: (bytes) => escapeBytes(bytes, { multiline: true }),
    read: unescapeBytes,
  },
  hex: { label: "Hex", holds: () => true, write: (bytes) => [...bytes].map(hexByte).join(" "), read: parseHex },
};

export const ESCAPES_HINT = "A backslash begins an escape here, such as \\t or \\xff. Type \\\\ for a backslash.";
const INVISIBLE_HINT = "This value has invisible characters, which are kept. The notation with escapes shows them.";

/** `isInDoubt` says whether this attempt or an earlier one may have taken effect. */
export const writeFailure = (error, isInDoubt) =>
  note(
    "bad",
    errorText(error),
    isInDoubt ? "The write may have taken effect. It is safe to try again." : "Nothing was changed.",
  );

/**
 * Returns `{element, show, run}`: the place where a dialog reports on its writes. `run(write)` does one at a time.
 * `show` takes the focus, so that a second Enter presses no button.
 */
export function outcomeView() {
  const element = h("div", { role: "alert", tabindex: -1 });
  return {
    element,
    show(...content) {
      element.replaceChildren(h("div", content));
      element.focus();
    },
    async run(write) {
      const dialog = element.closest("dialog");
      if (dialog.ariaBusy === "true") return;
      dialog.ariaBusy = "true";
      await write().finally(() => (dialog.ariaBusy = "false"));
    },
  };
}

/** The answer to a question has a button of its own, away from the one whose press has raised the question. */
export const answerButton = (label, onclick) => h("p.answer", button(label, onclick, { class: "primary danger" }));

function valueField(initial, onError) {
  let notation = toText(initial) === null ? "hex" : Object.keys(NOTATIONS).find((it) => NOTATIONS[it].holds(initial));
  const hint = h("small");
  const area = h("textarea.data", {
    rows: 10,
    spellcheck: "false",
    autocapitalize: "off",
    autofocus: true,
    "aria-label": "Value",
  });
  const read = () => NOTATIONS[notation].read(area.value);
  const show = (bytes) => {
    area.value = NOTATIONS[notation].write(bytes);
    select.value = notation;
    const hasInvisible = notation !== "hex" && !isPlainText(fromText(area.value));
    hint.textContent = notation === "escaped" ? ESCAPES_HINT : hasInvisible ? INVISIBLE_HINT : "";
  };
  const onchange = () => {
    try {
      const bytes = read();
      if (!NOTATIONS[select.value].holds(bytes)) throw new Error("that notation cannot hold all bytes of this value");
      notation = select.value;
      show(bytes);
    } catch (error) {
      select.value = notation;
      onError(error);
    }
  };
  const select = h(
    "select",
    { onchange },
    Object.entries(NOTATIONS).map(([value, { label }]) => h("option", { value }, label)),
  );
  show(initial);
  return { area, hint, notation: field("Notation", select), read };
}

function comparison(mine, theirs) {
  const side = (title, content) => h("div", h("h3", title), h("pre.value", { "aria-label": title }, content));
  return h(
    "div.conflict",
    side(
      theirs.revision ? `Stored now, revision ${theirs.revision}` : "Stored now",
      theirs.value === null ? h("i", theirs.instead) : difference(theirs.value, mine),
    ),
    side("Yours", difference(mine, theirs.value ?? "")),
  );
}

/** `attempted` has the values that were sent and not answered. */
function conflictNote(theirs, attempted) {
  const say = (what, ...rest) => note("warn", h("b", `${what}. `), rest);
  const advice = theirs.advice && ` ${theirs.advice}`;
  if (!attempted.size)
    return say(theirs.why ?? "Someone else changed this while you were editing", "Nothing was saved.", advice);
  if (attempted.has(theirs.value))
    return say("The value of your earlier attempt is stored", "This attempt has changed nothing.", advice);
  return say(theirs.why ?? "This has changed", "Your earlier attempt may have been saved, but not this one.", advice);
}

/**
 * `base` is what the edit replaces: its `value` and, for a whole key, its `revision`. `save(value, base)` fails with
 * 412 if that is outdated. `current()` then returns what is there now, as a base that the user may choose to replace.
 * It may also have:
 *
 *   instead   what there is, if its value is null
 *   why       what has happened, unless someone has just changed the value
 *   advice    what the user should know before going on
 *   answer    the label of the button that replaces it, or null if it must not be replaced
 *
 * `attempts.isInDoubt` says whether a save may have taken effect. Returns a function that withdraws the question.
 */
export function openEditor({ title, subject, after, base, attempts, save, current, onSaved }) {
  const outcome = outcomeView();
  const attempted = new Set();
  let answer = null;
  // The answer stays, since trying it again needs it.
  const showError = (error) => outcome.show(writeFailure(error, attempts.isInDoubt), answer);
  const value = valueField(base.value, showError);
  const showConflict = async (mine) => {
    const theirs = await current();
    const { answer: label = "Overwrite with yours" } = theirs;
    answer = label && answerButton(label, () => form.reportValidity() && outcome.run(() => replace(theirs)));
    outcome.show(conflictNote(theirs, attempted), comparison(mine, theirs), answer);
  };
  const replace = async (replaced) => {
    let mine;
    try {
      mine = value.read();
      await save(mine, replaced);
      dialog.close();
      onSaved();
    } catch (error) {
      if (error.outcome === "unknown" && attempts.isInDoubt) attempted.add(mine);
      if (error.status === 412) await showConflict(mine).catch(showError);
      else showError(error);
    }
  };
  // Save only ever replaces what the editor was opened on, however often it is pressed.
  const onsubmit = (event) => {
    event.preventDefault();
    outcome.run(() => replace(base));
  };
  const onkeydown = (event) =>
    event.key === "Enter" && (event.ctrlKey || event.metaKey) && !event.repeat && form.requestSubmit();
  const actions = h(
    "div.actions",
    button("Cancel", () => dialog.close()),
    h("button.primary", "Save"),
  );
  const form = h(
    "form",
    { onsubmit },
    h("div.subject", subject),
    value.area,
    value.hint,
    h("div.fields", value.notation, after),
    outcome.element,
    actions,
  );
  // Not as `onkeydown`, where a result of false would swallow the key.
  form.addEventListener("keydown", onkeydown);
  const dialog = openDialog(title, form);
  dialog.classList.add("editor");
  return () => {
    answer = null;
    outcome.element.replaceChildren();
  };
}
