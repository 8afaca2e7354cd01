// Sessions, and the locks that they hold or wait for.

import { get } from "./api.js";
import { h } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed, POLL_MS } from "./feed.js";
import { count, duration, NONE } from "./format.js";
import { panel } from "./panel.js";
import { hrefWith } from "./route.js";
import { badge, empty, table } from "./widgets.js";

const PAGE_SESSIONS = 100;
const LOCKS_MAX = 50;
/** Without a quorum, the default would leave the page empty for 5 s. */
const TIMEOUT = "2s";
/** Locks are found only through their sessions, a request each. Polls are spaced to average ten requests a second. */
const MS_PER_REQUEST = 100;

/** Leaves out what has ended meanwhile, or what the user may not read. */
async function getEach(paths) {
  const skip = (error) => ([403, 404].includes(error.status) ? null : Promise.reject(error));
  const results = [];
  // A browser has six connections to a host, and other panels need some.
  for (let at = 0; at < paths.length; at += 4)
    results.push(
      ...(await Promise.all(paths.slice(at, at + 4).map((path) => get(path, { timeout: TIMEOUT }).catch(skip)))),
    );
  return results;
}

async function load(after, previous, publish) {
  const { sessions: listed } = await get("/v1/sessions", { after, timeout: TIMEOUT });
  const next = listed.length === PAGE_SESSIONS ? listed.at(-1).id : null;
  if (!previous && listed.length) publish({ sessions: listed, next });
  const sessions = (await getEach(listed.map(({ id }) => `/v1/sessions/${id}`))).filter(Boolean);
  const names = [...new Set(sessions.flatMap((session) => session.locks ?? []))].sort();
  // A browser would take these two names for steps of the path.
  const shown = names.filter((name) => name !== "." && name !== "..").slice(0, LOCKS_MAX);
  const views = await getEach(shown.map((name) => `/v1/locks/${encodeURIComponent(name)}`));
  const locks = views.map((view, index) => view && { name: shown[index], ...view }).filter(Boolean);
  return { sessions, next, locks, lockCount: names.length };
}

function lockQueue({ name, holders, waiters, holder_count: holderCount, waiter_count: waiterCount }) {
  const claims = [
    ...holders.map((claim) => ({ ...claim, place: badge("good", "holds") })),
    ...waiters.map((claim, index) => ({ ...claim, place: h("span.tag", `waits, place ${index + 1}`) })),
  ];
  const columns = [
    ["State", (claim) => claim.place],
    ["Session", (claim) => claim.session],
    ["Fencing token", (claim) => claim.fence ?? NONE],
    ["Permits", (claim) => count(claim.permits), "number extra"],
    ["Value", (claim) => (claim.value ? showText(claim.value) : NONE), "wide"],
  ];
  const summary = `${count(holderCount)} holding, ${count(waiterCount)} waiting`;
  return h(
    "div.lock",
    h("header", h("h3", showText(name)), h("small", summary)),
    table(columns, claims, "It is free."),
  );
}

function renderLocks({ locks, lockCount }) {
  if (!locks) return empty("Loading\u2026");
  if (!lockCount) return empty("None of the sessions below holds or awaits a lock.");
  return [
    locks.map(lockQueue),
    locks.length < lockCount && h("p.footnote", `${locks.length} of ${count(lockCount)} locks shown.`),
  ];
}

function renderSessions({ sessions, next }, after, me) {
  const names = (list = []) =>
    list.length
      ? [list.slice(0, 5).map((name, index) => [0 < index && ", ", showText(name)]), 5 < list.length && ", \u2026"]
      : NONE;
  const columns = [
    ["Session", (session) => session.id],
    ["User", (session) => (session.user ? showText(session.user) : NONE)],
    ["TTL", (session) => duration(session.ttl_ms), "number"],
    ["Expires in", (session) => duration(session.expires_in_ms), "number"],
    ["Locks", (session) => names(session.locks), "half"],
    ["Ephemeral keys", (session) => names(session.keys), "half"],
  ];
  return [
    table(columns, sessions, "No session is open."),
    !me.admin && h("p.footnote", "You see only your own sessions."),
    h(
      "div.pager",
      after && h("a", { href: hrefWith({ after: null }) }, "First page"),
      next && h("a", { href: hrefWith({ after: next }) }, "Next page"),
    ),
  ];
}

export function sessionsPage({ signal, params, me }) {
  const after = params.get("after");
  const everyMs = ({ sessions, locks }) => Math.max(POLL_MS, (sessions.length + locks.length) * MS_PER_REQUEST);
  const feed = new Feed(signal, (previous, publish) => load(after, previous, publish), { everyMs });
  const panels = [
    panel("Locks", feed, renderLocks),
    panel("Sessions", feed, (data) => renderSessions(data, after, me)),
  ];
  return {
    element: h(
      "div.stack",
      panels.map(({ element }) => element),
    ),
  };
}
