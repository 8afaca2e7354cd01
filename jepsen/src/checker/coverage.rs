//! The coverage checker: did the run do enough for a pass to mean anything?
//!
//! A run with no acknowledged operations, or whose faults had no effect, proves nothing. So there
//! are minimums for acknowledged operations (in total, per function, per shard, and before, during
//! and after the faults) and for leader changes, and each fault needs evidence from the nemesis
//! that it took effect (`bit`). With the membership nemesis, changes must have completed and other
//! faults must have overlapped one. Any shortfall makes the verdict unknown. A history cannot show
//! what it lacks, so the run stores its requirements beside it in `judge.json`: the requested
//! faults, the shards, the read modes, the nodes with replicas, and whether there must be an end
//! mark. In the `mixed` workload, no part may make up for another: each needs acknowledged operations
//! of its own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::checker::linearizable::effective_read_mode;
use crate::checker::{CheckerFinding, CheckerVerdict};
use crate::history::{
    FaultInterval, HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, ObservedTerm,
    OperationHistory, ReadMode, collect_fault_intervals,
};

/// The phase of a run from its first fault to its last healing.
const UNDER_FAULTS: &str = "under faults";

/// The minimum coverage required.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct JepsenCoverageMinimums {
    /// Acknowledged operations.
    pub(crate) ok: u64,
    /// Acknowledged operations of each function that was tried.
    pub(crate) ok_per_function: u64,
    /// Acknowledged operations in each phase that there was.
    pub(crate) ok_per_phase: u64,
    /// Acknowledged operations of each shard that answered.
    pub(crate) ok_per_shard: u64,
    /// The number of shards, each of which must have acknowledged something. 0: unknown.
    pub(crate) shards: u32,
    /// In which modes clients read: there must be an answer to a read in each.
    pub(crate) modes: BTreeSet<ReadMode>,
    /// The parts of the `mixed` workload. Each needs an acknowledged operation under faults, and `ok_per_function`.
    pub(crate) parts: BTreeSet<String>,
    /// Nodes whose replicas must report a state hash after the last heal.
    pub(crate) nodes: BTreeSet<u32>,
    /// Whether the history must have the mark of its end.
    pub(crate) ended: bool,
    /// Changes of leader, of all shards together.
    pub(crate) leader_changes: u64,
    /// Effective faults required, by kind. A run lists those it was asked for, so a skipped one is
    /// noticed.
    pub(crate) faults: BTreeMap<String, u64>,
    /// Reads that missed a written key that nobody removed, which proves an eviction.
    pub(crate) evictions: u64,
    /// Membership changes that the cluster made, drains aside.
    pub(crate) changes: u64,
    /// Membership changes, including drains, that overlapped another fault.
    pub(crate) changes_hit: u64,
}

impl Default for JepsenCoverageMinimums {
    fn default() -> Self {
        Self {
            ok: 100,
            ok_per_function: 1,
            ok_per_phase: 1,
            ok_per_shard: 1,
            shards: 0,
            modes: BTreeSet::new(),
            parts: BTreeSet::new(),
            nodes: BTreeSet::new(),
            ended: false,
            leader_changes: 0,
            faults: BTreeMap::new(),
            evictions: 0,
            changes: 0,
            changes_hit: 0,
        }
    }
}

#[derive(Debug, Default)]
struct JepsenCoverageCounts {
    ok: u64,
    functions: BTreeMap<JepsenOpFunction, u64>,
    phases: BTreeMap<&'static str, u64>,
    shards: BTreeMap<u32, u64>,
    modes: BTreeMap<ReadMode, u64>,
    parts: BTreeMap<String, PartCoverageCounts>,
    /// How often each node reported a hash after the last heal.
    hashes: BTreeMap<u32, u64>,
    terms: BTreeSet<(u32, ObservedTerm)>,
}

/// The acknowledged operations of one part of the `mixed` workload.
#[derive(Debug, Default)]
struct PartCoverageCounts {
    functions: BTreeMap<JepsenOpFunction, u64>,
    /// Those that began under faults; in a run without faults, all.
    under_faults: u64,
}

#[derive(Debug, Default)]
struct MembershipCoverageCounts<'a> {
    completed: BTreeMap<&'a str, u64>,
    hit: u64,
}

pub(crate) fn check_coverage(history: &OperationHistory, minima: &JepsenCoverageMinimums) -> CheckerFinding {
    let counts = JepsenCoverageCounts::from_history(history);
    let leader_changes = counts.leader_changes();
    let mut missed = Vec::new();
    let mut least = |what: String, count: u64, least: u64| {
        if count < least {
            missed.push(format!("{what}: {count} where {least} are the least"));
        }
    };
    least("acknowledged operations".to_owned(), counts.ok, minima.ok);
    for (function, count) in &counts.functions {
        least(format!("acknowledged {}", function.as_str()), *count, minima.ok_per_function);
    }
    for (phase, count) in &counts.phases {
        least(format!("acknowledged {phase}"), *count, minima.ok_per_phase);
    }
    for (shard, count) in &counts.shards {
        least(format!("acknowledged by shard {shard}"), *count, minima.ok_per_shard);
    }
    for shard in (1..=minima.shards).filter(|shard| !counts.shards.contains_key(shard)) {
        least(format!("acknowledged by shard {shard}"), 0, 1);
    }
    for mode in &minima.modes {
        let count = counts.modes.get(mode).copied().unwrap_or_default();
        least(format!("answered {mode:?} reads").to_lowercase(), count, 1);
    }
    counts.demand_each_part(minima, &mut least);
    for node in &minima.nodes {
        let count = counts.hashes.get(node).copied().unwrap_or_default();
        least(format!("hashes of states told by n{node} in the end"), count, 1);
    }
    least("changes of leader".to_owned(), leader_changes, minima.leader_changes);
    let faults = collect_fault_intervals(history);
    for (name, count) in &minima.faults {
        let bit = faults.iter().filter(|fault| fault.name == *name && fault.took_effect == Some(true));
        least(format!("{name} with evidence"), bit.count() as u64, *count);
    }
    if 0 < minima.evictions {
        least("keys evicted".to_owned(), count_evictions(history), minima.evictions);
    }
    let changes = MembershipCoverageCounts::from_faults(&faults);
    least("changes of members".to_owned(), changes.replica_moving_count(), minima.changes);
    least("changes of members hit midway".to_owned(), changes.hit, minima.changes_hit);
    // A change known to have been rejected counts neither way.
    for fault in faults.iter().filter(|fault| fault.took_effect != Some(true) && !fault.is_excused) {
        let (name, at_ms) = (&fault.name, fault.from_ns / 1_000_000);
        missed.push(format!("nothing shows that the {name} at {at_ms} ms did anything"));
    }
    missed.extend(truncation_reason(history, minima));
    let more = missed.len().saturating_sub(3);
    let verdict = if missed.is_empty() {
        CheckerVerdict::Valid
    } else {
        missed.truncate(3);
        let rest = if more == 0 { String::new() } else { format!("; and {more} more") };
        CheckerVerdict::Unknown(format!("{}{rest}", missed.join("; ")))
    };
    let of_shards = match counts.shards.len() {
        0 => String::new(),
        shards => format!(", by {shards} shards, {leader_changes} changes of leader"),
    };
    let evidence = format!(
        "{} acknowledged of {}{of_shards}, {} faults{}{}",
        counts.ok,
        history.operations.len(),
        faults.len(),
        changes.summary(),
        counts.part_summary()
    );
    CheckerFinding { checker: "coverage", verdict, evidence }
}

/// Counts definite evictions: a read missed a key written without a ttl, and no removal was invoked
/// before it completed.
fn count_evictions(history: &OperationHistory) -> u64 {
    let mut written: BTreeMap<HistoryKeyId, u64> = BTreeMap::new();
    let mut removed: BTreeMap<HistoryKeyId, u64> = BTreeMap::new();
    let of_keys = || history.operations.iter().filter_map(|it| Some((it.key?, it)));
    for (key, operation) in of_keys() {
        let writes = matches!(operation.function, JepsenOpFunction::Write | JepsenOpFunction::Cas);
        if operation.function == JepsenOpFunction::Delete || writes && operation.ttl_ms.is_some() {
            removed.entry(key).or_insert(operation.call.index);
        } else if writes && operation.ok_payload().is_some() {
            let end = written.entry(key).or_insert(u64::MAX);
            *end = operation.end_index().min(*end);
        }
    }
    let misses = |(key, read): &(HistoryKeyId, &JepsenClientOperation)| {
        let is_read = read.function == JepsenOpFunction::Read && effective_read_mode(read) != Some(ReadMode::Stale);
        is_read
            && read.ok_payload().is_some_and(|response| response.value == HistoryValue::Null)
            && written.get(key).is_some_and(|end| *end < read.call.index)
            && removed.get(key).is_none_or(|call| read.end_index() < *call)
    };
    of_keys().filter(misses).map(|(key, _)| key).collect::<BTreeSet<_>>().len() as u64
}

fn truncation_reason(history: &OperationHistory, minima: &JepsenCoverageMinimums) -> Option<String> {
    match history.truncated_bytes {
        Some(bytes) => {
            Some(format!("the history was cut: its last line is unfinished, and {bytes} bytes of it are left out"))
        }
        None if minima.ended && !history.has_end_marker => {
            Some("the history was cut: it lacks the mark of its end".to_owned())
        }
        None => None,
    }
}

impl JepsenCoverageCounts {
    fn from_history(history: &OperationHistory) -> Self {
        let mut counts = Self::default();
        let broken_ns = history.faults.first().map(|event| event.time_ns);
        let healings = history.faults.iter().filter(|event| event.function == JepsenOpFunction::Heal);
        let healed_ns = healings.map(|event| event.time_ns).max();
        for operation in &history.operations {
            let of_function = counts.functions.entry(operation.function).or_default();
            let call_ns = operation.call.time_ns;
            let phase = match (broken_ns, healed_ns) {
                (_, Some(healed_ns)) if healed_ns <= call_ns => "after the healing",
                (Some(broken_ns), _) if broken_ns <= call_ns => UNDER_FAULTS,
                _ => "before the first fault",
            };
            let of_phase = counts.phases.entry(phase).or_default();
            if let Some(name) = &operation.part {
                let (part, ok) = (counts.parts.entry(name.clone()).or_default(), operation.ok_payload().is_some());
                *part.functions.entry(operation.function).or_default() += u64::from(ok);
                part.under_faults += u64::from(ok && (phase == UNDER_FAULTS || broken_ns.is_none()));
            }
            let JepsenOpOutcome::Ok(_, response) = &operation.outcome else { continue };
            counts.ok += 1;
            *of_function += 1;
            *of_phase += 1;
            if let Some(mode) = operation.mode {
                *counts.modes.entry(mode).or_default() += 1;
            }
            let Some(shard) = response.shard else { continue };
            *counts.shards.entry(shard).or_default() += 1;
            counts.terms.extend(response.term.map(|term| (shard, term)));
        }
        let is_last = |time_ns: u64| healed_ns.is_none_or(|healed_ns| healed_ns <= time_ns);
        for event in history.comparisons.iter().filter(|event| is_last(event.time_ns)) {
            for replica in event.replicas.iter().flatten().filter(|it| it.hash.is_some()) {
                *counts.hashes.entry(replica.node).or_default() += 1;
            }
        }
        // Over Redis it is replicas alone that name terms.
        for event in &history.comparisons {
            let terms = event.replicas.iter().flatten().filter_map(|it| it.as_of);
            let shard = event.answer.shard.unwrap_or_default();
            counts.terms.extend(terms.map(|(_, term)| (shard, term)));
        }
        counts
    }

    /// Calls `least` with what is counted, its count and its minimum, for each demand on a part.
    fn demand_each_part(&self, minima: &JepsenCoverageMinimums, mut least: impl FnMut(String, u64, u64)) {
        for name in &minima.parts {
            let part = self.parts.get(name);
            least(format!("acknowledged {UNDER_FAULTS} in part {name}"), part.map_or(0, |it| it.under_faults), 1);
            for (function, count) in part.iter().flat_map(|it| &it.functions) {
                least(format!("acknowledged {} in part {name}", function.as_str()), *count, minima.ok_per_function);
            }
        }
    }

    fn part_summary(&self) -> String {
        let fewest = self.parts.iter().map(|(name, part)| (part.under_faults, name)).min();
        let parts = self.parts.len();
        fewest.map(|(count, name)| format!("; {parts} parts, of which {name} did least: {count}")).unwrap_or_default()
    }

    /// Counts the changes of leader: each term of a shard beyond its first is one.
    fn leader_changes(&self) -> u64 {
        let led: BTreeSet<u32> = self.terms.iter().map(|(shard, _)| *shard).collect();
        (self.terms.len() - led.len()) as u64
    }
}

impl<'a> MembershipCoverageCounts<'a> {
    fn from_faults(faults: &'a [FaultInterval]) -> Self {
        let mut changes = Self::default();
        let broken: Vec<_> = faults.iter().filter(|it| it.took_effect == Some(true)).collect();
        for (fault, change) in broken.iter().filter_map(|it| Some((it, it.change.as_ref()?))) {
            *changes.completed.entry(&change.kind).or_default() += 1;
            let hits = |it: &&FaultInterval| it.name != fault.name && change.during_ns.contains(&it.from_ns);
            changes.hit += u64::from(broken.iter().copied().any(|it| hits(&it)));
        }
        changes
    }

    fn replica_moving_count(&self) -> u64 {
        self.completed
            .iter()
            .filter(|(kind, _)| !["drain", "split", "merge"].contains(kind))
            .map(|(_, count)| count)
            .sum()
    }

    fn summary(&self) -> String {
        let made: Vec<_> = self.completed.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let all: u64 = self.completed.values().sum();
        match all {
            0 => String::new(),
            _ => {
                format!("; {all} changes of members ({}), {} hit midway", made.join(", "), self.hit)
            }
        }
    }
}
