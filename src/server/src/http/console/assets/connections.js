// The clients that are connected to each node.

import { h } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { filterBox } from "./filter.js";
import { count, duration, NONE, plural } from "./format.js";
import { askEachNode, gather, missingNote, sum } from "./nodes.js";
import { adminsOnly, panel } from "./panel.js";
import { table } from "./widgets.js";

const ROWS_MAX = 200;

const text = (value) => (value ? showText(value) : NONE);
const COLUMNS = [
  ["Node", (client) => `n${client.node}`],
  ["Protocol", (client) => h("span.tag", client.protocol)],
  ["Address", (client) => client.address],
  ["User", (client) => text(client.user)],
  ["Name", (client) => text(client.name)],
  ["Last request", (client) => text(client.command), "wide"],
  ["Database", (client) => count(client.db), "number"],
  ["Idle", (client) => (client.idle_ms === null ? "busy" : duration(client.idle_ms)), "number"],
  ["Age", (client) => duration(client.age_ms), "number"],
];

export function connectionsPage({ signal, params, status, me }) {
  if (!me.admin) return adminsOnly("Connections", me);
  const feed = new Feed(signal, () => askEachNode(status, "/v1/clients"));
  const filter = filterBox("Filter connections", params);
  const render = ({ answers, missing }) => {
    const matches = (it) => filter.matches(`n${it.node}`, it.protocol, it.address, it.user, it.name, it.command);
    const clients = gather(answers, "clients")
      .filter(matches)
      .sort((a, b) => a.node - b.node || b.age_ms - a.age_ms);
    const [total, shown] = [sum(answers, "total"), clients.slice(0, ROWS_MAX)];
    const perNode = answers.map((answer) => `${count(answer.total)} on n${answer.node}`).join(", ");
    return [
      h("div", missingNote(missing)),
      table(COLUMNS, shown, "No connection matches."),
      h(
        "p.footnote",
        `${plural(total, "connection")}: ${perNode}.`,
        shown.length < total && ` ${count(shown.length)} shown.`,
      ),
    ];
  };
  const { element, draw } = panel("Connections", feed, render, { tools: filter.element });
  return {
    element,
    update(next) {
      filter.update(next);
      draw();
    },
  };
}
