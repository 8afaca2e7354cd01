// What the buttons of the Keys page do. Each write is checked against what the user saw.

import { Attempts } from "./attempts.js";
import { fromWord, toWord } from "./bytes.js";
import { COLLECTIONS } from "./collections.js";
import { h } from "./dom.js";
import { answerButton, ESCAPES_HINT, openEditor, outcomeView, writeFailure } from "./editor.js";
import { escapeBytes, showBytes, unescapeBytes } from "./escapes.js";
import { Key } from "./key.js";
import { KeyWriter } from "./key-writer.js";
import { ttlField } from "./ttl-field.js";
import { button, errorText, field, note, openDialog } from "./widgets.js";

const NO_KEY = { type: "none", value: "", revision: null, expiresAtMs: null };
const hasExpired = ({ expiresAtMs }) => 0 < expiresAtMs && expiresAtMs <= Date.now();

/** Returns what has taken the place of `seen`, for the editor. */
async function currentString(key, seen) {
  const found = await key.read();
  if (found.type === "none")
    return {
      ...NO_KEY,
      value: null,
      instead: "There is no such key.",
      why: hasExpired(seen) ? "The key has expired" : "The key no longer exists",
      advice: "Creating it again makes a new key, without a session or memcached flags.",
      answer: "Create it again",
    };
  if (found.type !== "string") return { ...found, value: null, instead: `The key is a ${found.type}.` };
  return found.value.length < found.length
    ? { ...found, value: null, instead: "The value is too large to compare." }
    : found;
}

const saveString = (writer, value, base, ttl) =>
  base.type === "none" ? writer.create(value, ttl) : writer.replace(value, base.revision, ttl);

export function editString(key, found, onSaved) {
  const [writer, ttl] = [new KeyWriter(key), ttlField("New TTL", found)];
  let seen = found;
  openEditor({
    title: "Edit the value",
    subject: showBytes(key.name),
    after: ttl.element,
    base: found,
    attempts: writer,
    save: (value, base) => saveString(writer, value, base, ttl.read()),
    current: async () => {
      const theirs = await currentString(key, seen);
      if (theirs.type !== "none") seen = theirs;
      ttl.follow(theirs);
      return theirs;
    },
    onSaved,
  });
}

export function createString(db, prefix, onCreated) {
  const [attempts, ttl, hint] = [new Attempts(), ttlField("TTL", NO_KEY), h("small")];
  const showHint = () => (hint.textContent = name.value.includes("\\") ? ESCAPES_HINT : "");
  const name = h("input.data", {
    value: escapeBytes(prefix),
    required: true,
    autofocus: true,
    spellcheck: "false",
    autocapitalize: "off",
    // A conflict under one name says nothing about another.
    oninput: () => {
      withdrawQuestion();
      ttl.follow(NO_KEY);
      showHint();
    },
  });
  let key;
  const withdrawQuestion = openEditor({
    title: "New key",
    subject: [field("Key", name), hint],
    after: ttl.element,
    base: NO_KEY,
    attempts,
    save: (value, base) => {
      key = new Key(db, unescapeBytes(name.value));
      return saveString(new KeyWriter(key, attempts), value, base.name === key.name ? base : NO_KEY, ttl.read());
    },
    current: async () => {
      const theirs = await currentString(key, NO_KEY);
      ttl.follow(theirs);
      return { why: "This key exists already", ...theirs, name: key.name };
    },
    onSaved: () => onCreated(key.name),
  });
  showHint();
  name.setSelectionRange(name.value.length, name.value.length);
}

const rowName = (row) => (row.name === undefined ? (row.id ?? `element ${row.index}`) : showBytes(row.name));
const rowSubject = (key, row) => [rowName(row), " of ", showBytes(key.name)];

async function readElement(key, [command, element]) {
  const word = await key.query(command, key.word, element);
  return word === null ? null : fromWord(word);
}

export function editElement(key, type, row, onSaved) {
  const { read, write } = COLLECTIONS[type].edit(row);
  const writer = new KeyWriter(key);
  const current = async () => {
    const value = await readElement(key, read);
    if (value !== null) return { value };
    // To store it again would bring back the element, or even the key, without its TTL.
    const why = hasExpired(row) ? "The element has expired" : "The element no longer exists";
    return { value, instead: "There is no such element.", why, answer: null };
  };
  const save = (value, base) =>
    writer.changeIf(read, base.value, write(toWord(value))).catch((error) => {
      throw error.message.includes("not a valid float") ? new Error("a score must be a number, such as 1.5") : error;
    });
  openEditor({
    title: type === "zset" ? "Edit the score" : "Edit the value",
    subject: rowSubject(key, row),
    base: { value: row.value },
    attempts: writer,
    save,
    current,
    onSaved,
  });
}

export function editListElement(key, row, onSaved) {
  const writer = new KeyWriter(key);
  openEditor({
    title: "Edit the value",
    subject: rowSubject(key, row),
    base: { value: row.value },
    attempts: writer,
    save: (value) => writer.replaceInList(row, value),
    // What is at the index now may be another element, so the user is not offered to overwrite it.
    current: async () => ({
      value: await readElement(key, ["LINDEX", row.index]),
      instead: "There is no element at this index.",
      why: "The list has changed, and this element may have moved",
      advice: "Copy your text, cancel, and choose the element again.",
      answer: null,
    }),
    onSaved,
  });
}

/** `remove(isChecked)` fails with 412 if there was a change. The user may then insist, if it still `exists()`. */
function confirmRemoval({ verb, subject, writer, remove, exists, onDone }) {
  const outcome = outcomeView();
  let answer = null;
  const showError = (error) => outcome.show(writeFailure(error, writer.isInDoubt), answer);
  const showConflict = async () => {
    answer = (await exists()) && answerButton(`${verb} anyway`, () => attempt(false));
    const text = answer ? "It has changed since you saw it, so nothing was removed." : "It no longer exists.";
    outcome.show(note("warn", text, writer.isInDoubt && " Your earlier attempt may have taken effect."), answer);
  };
  const attempt = (isChecked) =>
    outcome.run(async () => {
      try {
        await remove(isChecked);
        dialog.close();
      } catch (error) {
        if (error.status === 412) await showConflict().catch(showError);
        else showError(error);
      }
      onDone();
    });
  const dialog = openDialog(
    `${verb} this?`,
    h("p", subject),
    h("p.muted", "It cannot be undone."),
    outcome.element,
    h(
      "div.actions",
      button("Cancel", () => dialog.close(), { autofocus: true }),
      button(verb, () => attempt(true), { class: "primary danger" }),
    ),
  );
}

export function deleteKey(key, { revision }, onDone) {
  const writer = new KeyWriter(key);
  const remove = (isChecked) => writer.delete(isChecked ? revision : null);
  confirmRemoval({ verb: "Delete", subject: showBytes(key.name), writer, remove, exists: () => key.exists(), onDone });
}

export function removeElement(key, type, row, onDone) {
  const writer = new KeyWriter(key);
  const [read, command] = [COLLECTIONS[type].edit?.(row).read, COLLECTIONS[type].remove(row)];
  confirmRemoval({
    verb: "Remove",
    subject: rowSubject(key, row),
    writer,
    // What cannot be edited has no value that could have changed.
    remove: (isChecked) => (isChecked && read ? writer.changeIf(read, row.value, command) : writer.change(command)),
    exists: async () => (read ? (await readElement(key, read)) !== null : key.exists()),
    onDone,
  });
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
