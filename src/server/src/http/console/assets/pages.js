// The pages, by section. `open({signal, params, status, me})` returns `{element, update}`. The signal aborts when the
// user leaves. `update(params)` follows the URL; a page without it is opened again.

import { backupsPage } from "./backups.js";
import { commandsPage } from "./commands.js";
import { connectionsPage } from "./connections.js";
import { doctorPage } from "./doctor.js";
import { h } from "./dom.js";
import { keysPage } from "./keys.js";
import { namespacesPage } from "./namespaces.js";
import { nodePage } from "./node.js";
import { overviewPage } from "./overview.js";
import { href } from "./route.js";
import { sessionsPage } from "./sessions.js";
import { slowLogPage } from "./slowlog.js";
import { topKeysPage } from "./top-keys.js";
import { topologyPage } from "./topology.js";

export const SECTIONS = [
  {
    name: "Overview",
    pages: [
      { path: "overview", title: "Overview", open: overviewPage },
      { path: "overview/doctor", title: "Doctor", open: doctorPage },
      { path: "overview/backups", title: "Backups and streams", open: backupsPage },
    ],
  },
  {
    name: "Topology",
    pages: [
      { path: "topology", title: "Topology", open: topologyPage },
      { path: "topology/node", title: "Node", open: nodePage },
    ],
  },
  {
    name: "Keys",
    pages: [
      { path: "keys", title: "Browse", open: keysPage },
      { path: "keys/big", title: "Big keys", open: (context) => topKeysPage(context, "bytes") },
      { path: "keys/hot", title: "Hot keys", open: (context) => topKeysPage(context, "uses") },
      { path: "keys/namespaces", title: "Namespaces", open: namespacesPage },
      { path: "keys/commands", title: "Commands", open: commandsPage },
    ],
  },
  {
    name: "Clients",
    pages: [
      { path: "clients", title: "Connections", open: connectionsPage },
      { path: "clients/slow", title: "Slow log", open: slowLogPage },
      { path: "clients/sessions", title: "Sessions and locks", open: sessionsPage },
    ],
  },
];

export const findSection = (path) => SECTIONS.find((section) => section.pages.some((page) => page.path === path));
export const findPage = (path) => findSection(path)?.pages.find((page) => page.path === path);

export function tabs(path) {
  const section = findSection(path);
  const tab = (page) => h("a", { href: href(page.path), "aria-current": page.path === path && "page" }, page.title);
  return [
    h("h1.unseen", findPage(path)?.title ?? "Not found"),
    1 < section?.pages.length && h("nav.tabs", { "aria-label": section.name }, section.pages.map(tab)),
  ];
}
