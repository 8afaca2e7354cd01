// What the buttons of the Keys page do. Each write is checked against what the user saw.

import { fromWord, toWord } from "./bytes.js";
import { COLLECTIONS } from "./collections.js";
import { h, patch } from "./dom.js";
import { openEditor, writeFailure } from "./editor.js";
import { escapeBytes, showBytes, unescapeBytes } from "./escapes.js";
import { duration } from "./format.js";
import { Key } from "./key.js";
import { button, errorText, field, note, openDialog } from "./widgets.js";

const TTL = {
  pattern: "[0-9]+(ms|s|m|h|d)",
  title: "A whole number and a unit: ms, s, m, h or d",
  autocapitalize: "off",
};

async function currentString(key) {
  const found = await key.read();
  if (found.type === "none") return { ...found, value: null, instead: "The key no longer exists." };
  if (found.type !== "string") return { ...found, value: null, instead: `The key is a ${found.type}.` };
  return found.value.length < found.length
    ? { ...found, value: null, instead: "The value is too large to compare." }
    : found;
}

/** A PUT would clear the TTL, so what is left of it is sent along. */
function remainingTtl({ expiresAtMs }) {
  return expiresAtMs === null ? null : `${Math.max(1, expiresAtMs - Date.now())}ms`;
}

export function editString(key, found, onSaved) {
  const hasTtl = found.expiresAtMs !== null;
  const placeholder = hasTtl ? `keep: ${duration(found.expiresAtMs - Date.now())} left` : "none";
  const ttl = h("input", { ...TTL, pattern: `${TTL.pattern}|none`, placeholder });
  openEditor({
    title: "Edit the value",
    subject: showBytes(key.name),
    after: field(`New TTL, such as 30m${hasTtl ? ", or none" : ""}`, ttl),
    base: found,
    save: (value, base) => key.put(value, base.revision, ttl.value === "none" ? null : ttl.value || remainingTtl(base)),
    current: () => currentString(key),
    onSaved,
  });
}

export function createString(db, prefix, onCreated) {
  const name = h("input.data", {
    value: escapeBytes(prefix),
    required: true,
    autofocus: true,
    spellcheck: "false",
    autocapitalize: "off",
  });
  const ttl = h("input", { ...TTL, placeholder: "none" });
  const key = () => new Key(db, unescapeBytes(name.value));
  let compared = null;
  openEditor({
    title: "New key",
    subject: field("Key", name),
    after: field("TTL, such as 30m", ttl),
    base: { value: "", revision: null },
    // A conflict under one name says nothing about another.
    save: (value, base) => key().put(value, compared === name.value ? base.revision : null, ttl.value || null),
    current: () => {
      compared = name.value;
      return currentString(key());
    },
    onSaved: () => onCreated(key().name),
  });
  name.setSelectionRange(name.value.length, name.value.length);
}

const rowName = (row) => (row.name === undefined ? (row.id ?? `element ${row.index}`) : showBytes(row.name));

export function editElement(key, type, row, onSaved) {
  const { read, write } = COLLECTIONS[type].edit(row);
  const current = async () => {
    const word = await key.query(read[0], key.word, read[1]);
    return { value: word === null ? null : fromWord(word), instead: "The element no longer exists." };
  };
  const save = (value, base) =>
    key.changeIf(read, base.value, write(toWord(value))).catch((error) => {
      throw error.message.includes("not a valid float") ? new Error("a score must be a number, such as 1.5") : error;
    });
  openEditor({
    title: type === "zset" ? "Edit the score" : "Edit the value",
    subject: [rowName(row), " of ", showBytes(key.name)],
    base: { value: row.value },
    save,
    current,
    onSaved,
  });
}

/** `remove(isChecked)` fails with 412 if there was a change. The user may then insist. */
function confirmRemoval(verb, subject, remove, onDone) {
  const failure = h("div", { role: "alert" });
  let isChecked = true;
  const onConfirm = async () => {
    confirm.disabled = true;
    try {
      await remove(isChecked);
      dialog.close();
    } catch (error) {
      if (error.status === 412) [isChecked, confirm.textContent] = [false, `${verb} anyway`];
      patch(
        failure,
        error.status === 412
          ? note("warn", "It has changed since you saw it, so nothing was removed.")
          : writeFailure(error),
      );
      cancel.focus();
    }
    confirm.disabled = false;
    onDone();
  };
  const [cancel, confirm] = [
    button("Cancel", () => dialog.close()),
    button(verb, onConfirm, { class: "primary danger" }),
  ];
  const dialog = openDialog(
    `${verb} this?`,
    h("p", subject),
    h("p.muted", "It cannot be undone."),
    failure,
    h("div.actions", cancel, confirm),
  );
}

export function deleteKey(key, { revision }, onDone) {
  confirmRemoval("Delete", showBytes(key.name), (isChecked) => key.delete(isChecked ? revision : null), onDone);
}

export function removeElement(key, type, row, onDone) {
  const { edit, remove } = COLLECTIONS[type];
  // What cannot be edited has no value that could have changed.
  const run = (isChecked) =>
    isChecked && edit ? key.changeIf(edit(row).read, row.value, remove(row)) : key.change(remove(row));
  confirmRemoval("Remove", [rowName(row), " of ", showBytes(key.name)], run, onDone);
}

export async function downloadValue(key) {
  try {
    const url = URL.createObjectURL(await key.download());
    h("a", { href: url, download: `${key.name.replace(/[^\w-]+/g, "_").slice(0, 100)}.bin` }).click();
    URL.revokeObjectURL(url);
  } catch (error) {
    const dialog = openDialog(
      "The download failed",
      note("bad", errorText(error)),
      h(
        "div.actions",
        button("Close", () => dialog.close()),
      ),
    );
  }
}
