// The changes under a prefix as they happen, from `/v1/watch`. EventSource cannot send a login, so this uses fetch.

import { ApiError, open } from "./api.js";
import { keyOf, toBase64 } from "./bytes.js";
import { h, patch } from "./dom.js";
import { showBytes } from "./escapes.js";
import { later, POLL_MS } from "./feed.js";
import { clock } from "./format.js";
import { keyHref } from "./key-list.js";
import { badge, errorText, note, table } from "./widgets.js";

const ROWS_MAX = 100;
const DRAW_MS = 250;
/** The node sends something every second. */
const SILENCE_MS_MAX = 8000;
/** Nobody can read more, and streaming them costs the cluster throughput. */
const CHANGES_PER_POLL_MAX = 2000;

/** Calls `onEvent` until the stream ends, and then throws why. */
async function stream(query, signal, onEvent) {
  const own = new AbortController();
  const stop = () => own.abort();
  const stopIfHidden = () => document.hidden && stop();
  document.addEventListener("visibilitychange", stopIfHidden, { signal: own.signal });
  let timer = setTimeout(stop, SILENCE_MS_MAX);
  try {
    const response = await open("/v1/watch", { query, signal: AbortSignal.any([signal, own.signal]) });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ;) {
      const { value } = await reader.read().catch(() => ({}));
      if (value === undefined) throw new ApiError({ status: 0, detail: "the stream was interrupted" });
      clearTimeout(timer);
      timer = setTimeout(stop, SILENCE_MS_MAX);
      const lines = (rest + value).split("\n");
      rest = lines.pop();
      for (const line of lines.filter(Boolean)) onEvent(JSON.parse(line));
    }
  } finally {
    clearTimeout(timer);
    stop();
  }
}

const COLUMNS = [
  ["Seen", (change) => clock(change.atMs)],
  ["Change", (change) => h("span.tag", change.operation ?? change.type)],
  [
    "Key",
    (change) =>
      change.type === "gap"
        ? `Changes ${change.shard === undefined ? "while the tab was hidden" : `of shard s${change.shard}`} may be missing here.`
        : h("a", { href: keyHref(keyOf(change)) }, showBytes(keyOf(change))),
    "wide",
  ],
  ["Revision", (change) => change.revision, "number extra"],
];

/** Returns the panel's element. `onChanges` is called at most once per poll interval. */
export function liveChanges({ db, prefix }, signal, onChanges) {
  const [state, failure, body] = [h("span.age"), h("div.failure", { role: "status" }), h("div.body")];
  let [changes, recent, position, isDrawn] = [[], 0, null, false];
  const showState = (tone, word, error) => {
    patch(state, badge(tone, word));
    patch(failure, error && note(tone, errorText(error)));
  };
  const onEvent = (event) => {
    if (event.type === "end") throw new ApiError({ status: 503, detail: event.reason });
    position = event.position;
    if (state.textContent !== "live") showState("good", "live");
    if (event.type === "progress") return;
    [changes, isDrawn] = [[{ ...event, atMs: Date.now() }, ...changes.slice(0, ROWS_MAX - 1)], false];
    if (CHANGES_PER_POLL_MAX < ++recent)
      throw new ApiError({
        status: 400,
        detail: "there are too many changes to follow",
        hint: "choose a longer prefix",
      });
  };
  const connect = () =>
    stream({ db, prefix64: prefix ? toBase64(prefix) : null, after: position }, signal, onEvent).catch((error) => {
      if (!(error instanceof ApiError)) reportError(error);
      // A tab can be hidden for hours, which is too much to catch up with.
      if (document.hidden) onEvent({ type: "gap", position: null });
      const isFinal = 400 <= error.status && error.status < 500;
      showState("warn", isFinal ? "stopped" : "reconnecting", error);
      if (!isFinal) later(POLL_MS, signal, connect);
    });
  const draw = () => {
    if (!isDrawn) patch(body, table(COLUMNS, changes, "No changes yet.", (change) => change));
    isDrawn = true;
    later(DRAW_MS, signal, draw);
  };
  const notify = () => {
    if (recent) onChanges();
    recent = 0;
    later(POLL_MS, signal, notify);
  };
  showState("info", "connecting");
  for (const start of [connect, draw, notify]) start();
  return h(
    "section.panel.live",
    { "aria-label": "Live changes" },
    h("header", h("h2", "Live changes"), state),
    failure,
    body,
  );
}
