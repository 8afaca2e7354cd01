// The last hour of every node, fetched a piece at a time and added up. It is kept when the user changes pages.

import { askEachNode, gather, sum } from "./nodes.js";

export const HOUR_MS = 3_600_000;
const POINTS_MAX = 180;

/** By node, oldest first. Those of a node that has stopped stay. */
const samplesOf = new Map();
const elections = new Map();
/** By the node that has seen them. Those of a node that has stopped stay. */
const outagesOf = new Map();

function recordElections(answers) {
  for (const election of gather(answers, "elections")) {
    const id = `${election.shard} ${election.term} ${election.leader}`;
    // A node that restarts learns of an election long after it was held.
    if (!elections.has(id) || election.at_ms < elections.get(id).at_ms) elections.set(id, election);
  }
  return [...elections.values()];
}

export async function loadEvents(status) {
  const { answers } = await askEachNode(status, "/v1/activity", () => ({ after_ms: Number.MAX_SAFE_INTEGER }));
  for (const { node, outages = [] } of answers) outagesOf.set(node, { node, outages });
  return { elections: recordElections(answers), outages: gather([...outagesOf.values()], "outages") };
}

export async function loadActivity(status) {
  const lastMs = (node) => samplesOf.get(node)?.at(-1)?.at_ms;
  const { answers, missing } = await askEachNode(status, "/v1/activity", (node) => ({ after_ms: lastMs(node) }));
  for (const { node, samples, now_ms: nowMs } of answers) {
    const fresh = samples.filter((sample) => (lastMs(node) ?? 0) < sample.at_ms);
    samplesOf.set(
      node,
      [...(samplesOf.get(node) ?? []), ...fresh].filter((sample) => nowMs - HOUR_MS <= sample.at_ms),
    );
  }
  // A later interval lacks some node's share, and would look like a drop.
  const ends = answers.map(({ node }) => lastMs(node)).filter(Boolean);
  const endMs = ends.length ? Math.min(...ends) : Date.now();
  return {
    startMs: Math.min(endMs, ...[...samplesOf.values()].map((samples) => samples[0]?.at_ms ?? endMs)),
    endMs,
    intervalMs: answers[0]?.interval_ms ?? 2000,
    elections: recordElections(answers),
    probes: answers.map(({ node, probe }) => ({ node, ...probe })),
    missing,
  };
}

/** Returns evenly spaced points of one node, or of the whole cluster. Without a sample, a point has only its time. */
export function clusterPoints({ endMs, intervalMs }, rangeMs, node = null) {
  const stepMs = Math.ceil(rangeMs / POINTS_MAX / intervalMs) * intervalMs;
  const [last, steps] = [Math.ceil(endMs / stepMs), Math.round(rangeMs / stepMs)];
  const buckets = Array.from({ length: steps + 1 }, () => []);
  for (const samples of node === null ? samplesOf.values() : [samplesOf.get(node) ?? []]) {
    for (const sample of samples)
      if (sample.at_ms <= endMs) buckets[Math.ceil(sample.at_ms / stepMs) - last + steps]?.push(sample);
  }
  return buckets.map((samples, index) => ({
    atMs: (last - steps + index) * stepMs,
    ...(samples.length ? combine(samples, intervalMs) : {}),
  }));
}

function combine(samples, intervalMs) {
  const seconds = (new Set(samples.map((sample) => sample.at_ms)).size * intervalMs) / 1000;
  // Percentiles cannot be added, and memory limits apply to each node.
  const highest = (field) => {
    const values = samples.map((sample) => sample[field]).filter((value) => value !== null);
    return values.length ? Math.max(...values) : undefined;
  };
  const rate = (field, unit = 1) =>
    samples.some((sample) => Number.isFinite(sample[field])) ? sum(samples, field) / seconds / unit : undefined;
  const reads = sum(samples, "hits") + sum(samples, "misses");
  return {
    requests: sum(samples, "requests") / seconds,
    errors: sum(samples, "errors") / seconds,
    evicted: sum(samples, "evicted") / seconds,
    hitRatio: reads ? sum(samples, "hits") / reads : undefined,
    p50Us: highest("latency_p50_us"),
    p99Us: highest("latency_p99_us"),
    dataBytes: highest("data_bytes"),
    residentBytes: highest("resident_bytes"),
    cores: rate("cpu_us", 1e6),
    received: rate("received_bytes"),
    sent: rate("sent_bytes"),
  };
}
