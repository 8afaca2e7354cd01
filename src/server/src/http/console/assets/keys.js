// The Keys page: a prefix and a database, the keys under them, one key in detail, and live changes.

import { fromText } from "./bytes.js";
import { h } from "./dom.js";
import { escapeBytes, unescapeBytes } from "./escapes.js";
import { createString } from "./key-actions.js";
import { keyHref, keyList, typeName } from "./key-list.js";
import { keyView } from "./key-view.js";
import { liveChanges } from "./live.js";
import { bytesParams, hrefWith, readBytesParam, replaceParams } from "./route.js";
import { button, empty } from "./widgets.js";

const DATABASES = 16;
const TYPING_MS = 200;
const TYPES = ["string", "hash", "list", "set", "zset", "stream", "MBbloom--"];

/** A place on the page. `show(inputs, open)` calls `open(signal)` for a new view only if the inputs have changed. */
function slot(pageSignal) {
  let [shownInputs, controller] = [null, null];
  const place = {
    element: h("div"),
    view: null,
    show(inputs, open) {
      if (JSON.stringify(inputs) === shownInputs) return place.view.draw?.();
      controller?.abort();
      [shownInputs, controller] = [JSON.stringify(inputs), new AbortController()];
      const hadFocus = place.element.contains(document.activeElement);
      place.view = open(AbortSignal.any([pageSignal, controller.signal]));
      place.element.replaceChildren(place.view.element ?? "");
      // So that the next Tab goes on from here, and not from the top of the page.
      if (hadFocus) place.element.focus({ preventScroll: true });
    },
  };
  place.element.tabIndex = -1;
  return place;
}

function toolbar(signal, onNew) {
  let timer;
  const applyPrefix = () => {
    timer = clearTimeout(timer);
    if (!signal.aborted) replaceParams(bytesParams("prefix", unescapeBytes(prefix.value) || null));
  };
  const oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(applyPrefix, TYPING_MS);
  };
  const onkeydown = (event) => {
    if (event.key !== "Enter") return;
    applyPrefix();
    if (prefix.value) location.assign(keyHref(unescapeBytes(prefix.value)));
  };
  const prefix = h("input.filter.data", {
    type: "search",
    "aria-label": "Prefix",
    placeholder: "Prefix; Enter opens a key",
    spellcheck: "false",
    autocapitalize: "off",
    oninput,
    onkeydown,
  });
  const pattern = h("input.pattern.data", {
    type: "search",
    "aria-label": "Pattern",
    placeholder: "Pattern, as *:2026-??",
    spellcheck: "false",
    autocapitalize: "off",
    oninput: () => replaceParams({ match: pattern.value || null }),
  });
  const type = h(
    "select",
    { "aria-label": "Type", onchange: () => replaceParams({ type: type.value || null }) },
    h("option", { value: "" }, "any type"),
    TYPES.map((value) => h("option", { value }, typeName(value))),
  );
  const chooseDb = () =>
    location.assign(hrefWith({ db: Number(db.value) || null, ...bytesParams("key", null), at: null }));
  const db = h(
    "select",
    { "aria-label": "Database", onchange: chooseDb },
    Array.from({ length: DATABASES }, (_, value) => h("option", { value }, `db ${value}`)),
  );
  const folders = h("input", { type: "checkbox", onchange: () => replaceParams({ flat: folders.checked ? null : 1 }) });
  const live = h("input", { type: "checkbox", onchange: () => replaceParams({ live: live.checked ? 1 : null }) });
  return {
    element: h(
      "form.toolbar",
      { onsubmit: (event) => event.preventDefault() },
      db,
      prefix,
      pattern,
      type,
      h("label.check", folders, "Folders"),
      h("label.check", live, "Live changes"),
      button("New key", onNew),
    ),
    show(scope, isLive, typedPattern) {
      // The URL lags behind fast typing.
      if (document.activeElement !== pattern) pattern.value = typedPattern;
      type.value = scope.type;
      if (!timer && unescapeBytes(prefix.value) !== scope.prefix) prefix.value = escapeBytes(scope.prefix);
      [db.value, folders.checked, live.checked] = [scope.db, !scope.isFlat, isLive];
    },
  };
}

export function keysPage({ signal: pageSignal, params, status, me }) {
  const [list, detail, changes] = [slot(pageSignal), slot(pageSignal), slot(pageSignal)];
  const refreshList = () => list.view.refresh();
  let scope;
  const onCreated = (name) => {
    location.assign(keyHref(name));
    refreshList();
  };
  const tools = toolbar(pageSignal, () => createString(scope.db, scope.prefix, onCreated));
  const browser = h("div.browser", list.element, h("div.side", detail.element, changes.element));
  const update = (next) => {
    const [db, prefix] = [Number(next.get("db")) || 0, readBytesParam(next, "prefix") ?? ""];
    const [name, at, isLive] = [readBytesParam(next, "key"), next.get("at"), next.has("live")];
    const [pattern, type] = [next.get("match") ?? "", next.get("type") ?? ""];
    scope = { db, prefix, pattern: fromText(pattern), type, isFlat: next.has("flat") };
    tools.show(scope, isLive, pattern);
    browser.classList.toggle("has-key", name !== null);
    list.show(scope, (signal) => keyList(scope, { signal, status, me }));
    detail.show([db, name, at], (signal) =>
      name === null
        ? { element: h("div.placeholder", empty("Choose a key to see its value.")) }
        : keyView({ db, name, at }, { signal, status }, refreshList),
    );
    changes.show([db, prefix, isLive], (signal) => ({
      element: isLive ? liveChanges(scope, signal, () => list.view.refreshIfIdle()) : null,
    }));
  };
  update(params);
  return { element: h("div.stack", tools.element, browser), update };
}
