// The dialog that edits a value, and shows both versions if someone else has written meanwhile.

import { fromText, hexByte, toText } from "./bytes.js";
import { difference } from "./difference.js";
import { h, patch } from "./dom.js";
import { escapeBytes, isPlainText, unescapeBytes } from "./escapes.js";
import { button, errorText, field, note, openDialog } from "./widgets.js";

function parseHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^\da-f]/i.test(digits))
    throw new Error("hex needs two digits, 0 to 9 or a to f, for each byte");
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** A text field turns CRLF into LF, and hides controls. Values with those are edited with escapes. */
const NOTATIONS = {
  text: { label: "Text", write: toText, read: fromText },
  escaped: {
    label: "Text with escapes: \\r \\xff \\\\",
    write: (bytes) => escapeBytes(bytes, { multiline: true }),
    read: unescapeBytes,
  },
  hex: { label: "Hex", write: (bytes) => [...bytes].map(hexByte).join(" "), read: parseHex },
};

export const writeFailure = (error) =>
  note(
    "bad",
    errorText(error),
    error.outcome === "unknown" ? "The write may have taken effect. It is safe to try again." : "Nothing was changed.",
  );

function valueField(initial, onError) {
  let notation = isPlainText(initial) ? "text" : toText(initial) === null ? "hex" : "escaped";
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
  };
  const onchange = () => {
    try {
      const bytes = read();
      if (select.value === "text" && !isPlainText(bytes))
        throw new Error("plain text cannot hold all bytes of this value");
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
  return { area, notation: field("Notation", select), read };
}

function conflictView(mine, theirs, isNew) {
  const side = (title, content) => h("div", h("h3", title), h("pre.value", { "aria-label": title }, content));
  const what = isNew ? "This key exists already" : "Someone else changed this while you were editing";
  return [
    note("warn", h("b", `${what}. `), "Nothing was saved."),
    h(
      "div.conflict",
      side(
        theirs.revision ? `Stored now, revision ${theirs.revision}` : "Stored now",
        theirs.value === null ? h("i", theirs.instead) : difference(theirs.value, mine),
      ),
      side("Yours", difference(mine, theirs.value ?? "")),
    ),
  ];
}

/**
 * `base` is what the edit replaces: its `value` and, for a whole key, its `revision`. `save(value, base)` fails with 412 if that is outdated.
 * `current()` then returns the next base: without a value it says what there is `instead`.
 */
export function openEditor({ title, subject, after, base, save, current, onSaved }) {
  const [outcome, submit] = [h("div", { role: "alert" }), h("button.primary", "Save")];
  const showError = (error) => patch(outcome, writeFailure(error));
  const value = valueField(base.value, showError);
  const showConflict = async (mine) => {
    const isNew = base.revision === null;
    base = await current();
    patch(outcome, conflictView(mine, base, isNew));
    submit.textContent = "Overwrite with yours";
    submit.classList.add("danger");
  };
  const onsubmit = async (event) => {
    event.preventDefault();
    if (submit.disabled) return;
    submit.disabled = true;
    try {
      await save(value.read(), base);
      dialog.close();
      onSaved();
    } catch (error) {
      if (error.status === 412) await showConflict(value.read()).catch(showError);
      else showError(error);
      // Not on the button, where a second Enter would overwrite.
      value.area.focus();
    }
    submit.disabled = false;
  };
  const onkeydown = (event) =>
    event.key === "Enter" && (event.ctrlKey || event.metaKey) && !event.repeat && form.requestSubmit();
  const actions = h(
    "div.actions",
    button("Cancel", () => dialog.close()),
    submit,
  );
  const form = h(
    "form",
    { onsubmit },
    h("div.subject", subject),
    value.area,
    h("div.fields", value.notation, after),
    outcome,
    actions,
  );
  // Not as `onkeydown`, where a result of false would swallow the key.
  form.addEventListener("keydown", onkeydown);
  const dialog = openDialog(title, form);
  dialog.classList.add("editor");
}
