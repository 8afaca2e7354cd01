// Under `steadfast dev`, buttons that kill, pause and restart nodes.

import { get, request } from "./api.js";
import { h } from "./dom.js";
import { Feed, POLL_MS } from "./feed.js";
import { plural } from "./format.js";
import { panel } from "./panel.js";
import { badge, button, capitalize, errorText, note } from "./widgets.js";

const STATES = {
  running: { tone: "good", actions: ["pause", "kill"] },
  paused: { tone: "warn", actions: ["resume", "kill"] },
  down: { tone: "bad", actions: ["restart"] },
};

/** Returns null where this is no development cluster. */
const loadNodes = () => get("/v1/dev/nodes").catch((error) => (error.status === 404 ? null : Promise.reject(error)));

export function devPanel({ signal, status, me }) {
  if (!me.admin || me.dev === false) return null;
  const feed = new Feed(signal, loadNodes, { everyMs: (data) => data && POLL_MS });
  let failure = null;
  const act = async (id, action) => {
    failure = null;
    try {
      await request(`/v1/dev/nodes/${id}/${action}`, { method: "POST" });
    } catch (error) {
      // A node that is told to stop may be the one that was to answer. The next poll shows what became of it.
      if (error.status !== 0) failure = error;
    }
    await Promise.all([feed.refresh(), status.refresh()]);
  };
  const card = ({ id, state }) => {
    const leads = status.data?.nodes.find((node) => node.id === id)?.leads;
    const control = (action) =>
      button(capitalize(action), () => act(id, action), { "aria-label": `${capitalize(action)} n${id}` });
    return h(
      "li",
      h("b", `n${id}`),
      badge(STATES[state].tone, state),
      h("small", state === "running" && leads !== undefined && `leads ${plural(leads, "shard")}`),
      h("div.actions", STATES[state].actions.map(control)),
    );
  };
  const render = (data) =>
    data && [h("ul.dev-nodes", data.nodes.map(card)), failure && note("bad", errorText(failure))];
  const tools = h("small.extra", "Kill a node, and watch the others take over its shards.");
  const { element } = panel("Try a failure", feed, render, { also: [status], tools });
  const reveal = () => (element.hidden = !(feed.data || me.dev));
  feed.subscribe(reveal);
  reveal();
  return element;
}
