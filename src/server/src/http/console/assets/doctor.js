// What `steadfast doctor` finds, and what each of its checks has seen.

import { get } from "./api.js";
import { h } from "./dom.js";
import { Feed } from "./feed.js";
import { plural } from "./format.js";
import { adminsOnly, panel } from "./panel.js";
import { advice } from "./verdict.js";
import { badge, capitalize, empty, prose, table } from "./widgets.js";

/** Each examination asks every node twice. */
const EXAMINE_MS = 10_000;
const TONES = { serious: "bad", warning: "warn", note: "info" };

const outcome = ({ severity, measured }) =>
  severity ? badge(TONES[severity], severity) : measured === null ? badge("info", "skipped") : badge("good", "ok");

const COLUMNS = [
  ["Check", (check) => h("b", capitalize(check.name))],
  ["Result", outcome],
  ["Seen", (check) => prose(check.measured ?? ""), "wide"],
];

function findings({ findings, production_only: productionOnly }) {
  const item = (finding) => advice(TONES[finding.severity], { ...finding, next: finding.fix });
  return [
    findings.length ? h("ul.problems", findings.map(item)) : empty("Doctor has found nothing."),
    0 < productionOnly.length &&
      h("p.footnote", `Left out, since all nodes are on loopback: ${plural(productionOnly.length, "finding")}.`),
  ];
}

export function doctorPage({ signal, me }) {
  if (!me.admin) return adminsOnly("Findings", me);
  const feed = new Feed(signal, () => get("/v1/doctor"), { everyMs: EXAMINE_MS });
  const checks = panel("Checks", feed, (examination) => table(COLUMNS, examination.checks));
  return { element: h("div.stack", panel("Findings", feed, findings).element, checks.element) };
}
