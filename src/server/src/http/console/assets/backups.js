// How much a loss of the cluster would cost: its last backup, its change streams, its jobs, and the store that it follows.

import { get } from "./api.js";
import { h } from "./dom.js";
import { showText } from "./escapes.js";
import { Feed } from "./feed.js";
import { NONE, duration, moment } from "./format.js";
import { askEachNode, missingNote } from "./nodes.js";
import { adminsOnly, panel } from "./panel.js";
import { badge, commandLine, empty, icon, table } from "./widgets.js";

/** As in the alert BackupTooOld. */
const BACKUP_AGE_MS_MAX = 3 * 3_600_000;
/** Twice the longest time between two marks of a stream. */
const MARK_AGE_MS_MAX = 60_000;

const headline = (tone, text, detail) => h(`div.headline.${tone}`, icon(tone), h("div", h("p", text), h("small", detail)));
const known = (answers, field) => answers.filter((answer) => (answer[field] ?? null) !== null);

function backups({ answers, missing }) {
  const [latest] = known(answers, "last_backup_ms").sort((a, b) => b.last_backup_ms - a.last_backup_ms);
  const ageMs = latest && latest.now_ms - latest.last_backup_ms;
  return [
    h("div", missingNote(missing)),
    latest
      ? headline(
          ageMs < BACKUP_AGE_MS_MAX ? "good" : "warn",
          `The last backup is ${duration(ageMs)} old`,
          `as of ${moment(latest.last_backup_ms)}; a stream to files counts as one`,
        )
      : headline("warn", "No backup has been stored", "To store one in a directory or in S3:"),
    commandLine("steadfast backup --to /backups/cache --keep 30d"),
  ];
}

function streams({ answers }, jobs) {
  // The marks of a standby or of another stream must not hide it.
  const stopped = jobs.find((job) => job.overdue && job.kind !== "backup");
  if (stopped) return headline("warn", "A stream has stopped", ["the one to ", showText(stopped.place)]);
  const ageMs = Math.min(...known(answers, "last_mark_ms_ago").map((answer) => answer.last_mark_ms_ago));
  const last = `its last mark was ${duration(ageMs)} ago`;
  if (ageMs < MARK_AGE_MS_MAX) return headline("good", "A stream is running", last);
  return [
    ageMs < Infinity
      ? headline("warn", "A stream has stopped", last)
      : headline("info", "No stream is running", "With one, you can restore any point in time:"),
    commandLine("steadfast stream --to /backups/stream --keep 7d"),
  ];
}

function jobState(job) {
  if (job.overdue) return badge("warn", "overdue");
  if (job.interval_ms) return badge("good", `every ${duration(job.interval_ms)}`);
  return job.kind === "backup" ? badge("info", "no schedule yet") : badge("good", "running");
}

const JOB_COLUMNS = [
  ["Job", (job) => h("b", `${job.kind} ${job.id}`)],
  ["Place", (job) => showText(job.place), "wide"],
  ["State", jobState],
  ["Protects until", (job) => moment(job.protects_until_ms)],
  ["Behind", (job) => duration(job.lag_ms), "number"],
  ["Keeps", (job) => (job.keep_ms === null ? NONE : duration(job.keep_ms)), "number"],
];

function jobTable({ jobs }) {
  const overdue = jobs.find((job) => job.overdue);
  return [
    table(JOB_COLUMNS, jobs, "Backups, streams and standbys appear here once they have run."),
    overdue && h("p.muted", "Start an overdue job again, or retire it if it is no longer wanted:"),
    overdue && commandLine(`steadfast job retire ${overdue.id}`),
  ];
}

function source({ answers }) {
  const [answer] = known(answers, "follows");
  if (!answer) return empty("This cluster follows no Redis, and is no standby.");
  const lagMs = answer.follows_lag_ms;
  return headline(
    lagMs !== null && lagMs < MARK_AGE_MS_MAX ? "info" : "warn",
    ["This cluster follows ", showText(answer.follows)],
    `${lagMs === null ? "it has no whole copy yet" : `${duration(lagMs)} behind`}, and refuses writes`,
  );
}

export function backupsPage({ signal, status, me }) {
  if (!me.admin) return adminsOnly("Backups", me);
  const feed = new Feed(signal, () => askEachNode(status, "/v1/diagnostics"));
  const jobs = new Feed(signal, () => get("/v1/jobs"));
  const panels = [
    panel("Jobs", jobs, jobTable),
    panel("Backups", feed, backups),
    panel("Streams", feed, (data) => streams(data, jobs.data?.jobs ?? []), { also: [jobs] }),
    panel("Source", feed, source),
  ];
  return {
    element: h(
      "div.stack.protection",
      panels.map((it) => it.element),
    ),
  };
}
