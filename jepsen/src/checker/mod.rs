//! Checkers: functions from a history to a [`CheckerVerdict`] and its justification.
//!
//! ```text
//!   linearizable   per key: witness -> zones -> search            every read but a stale one
//!     witness        an order that the answers claim, checked     O(n log n), a proof
//!     zones          unique values, reads and writes alone        O(n log n), decides
//!     search         any register: Wing, Gong and Lowe            exponential, may give up
//!   certificate    revisions and counts order what they say they order
//!   monotonic      a shard's count and time never go back
//!   stale          an answer is as old as it admits, and no older
//!   ttl            a key expires by log time, neither early nor late, and stays expired
//!   counter        each increment is counted once
//!   set            what was added is in each later read of the set
//!   bank           no money is made or lost, and each read of a bank is a snapshot
//!   append         appends and reads of a list are linearizable
//!   queue          each item is delivered once and in order, unless a pop had an unknown outcome
//!   txn            transactions on lists are strictly serializable, and pipelines keep their order
//!     dependencies   a cycle of ww, wr, rw and real-time edges    O(n log n), decides
//!   lock           one holder at a time, each with a greater token, and observers see that one
//!   ephemeral      keys exist as long as their session, and vanish together
//!   near-cache     no read is older than its bound, and a client reads its own writes
//!   backup         each backup can be restored, and holds one instant
//!   failover       a client of a surviving node learns the outcome of each write
//!   replicas       those of a shard that applied the same entries have the same state
//!   progress       while one node is half alive, the others take writes for every shard
//!   liveness       after the last heal, every shard serves again
//!   coverage       enough operations and effective faults for a pass to mean anything
//!   minimise       the shortest part of a history that is still a violation
//! ```
//!
//! # Invariants
//!
//! 1. *No false positives*: `Invalid` means that no correct system can produce the history. It
//!    carries a counter-example that can be checked by hand.
//! 2. *No false negatives*: `Valid` means proven, without trusting the server. Whatever cannot be
//!    decided within the time and memory budget is `Unknown`, which never passes.
//! 3. A failed operation (`fail`) never took effect. An open (indeterminate) one may take effect at
//!    any time after its invocation, or never. An open read carries no information.
//! 4. *Before* refers to event indexes, which are unique, not to time stamps. Milliseconds are
//!    compared only where a response reports them (staleness, log time).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::history::{HistoryValue, JepsenClientOperation, JepsenOpFunction, OperationHistory};

mod backups;
mod bank;
mod counter;
pub(crate) mod coverage;
mod dependencies;
mod ephemeral;
mod failover;
mod linearizable;
mod lists;
mod locks;
mod near_cache;
mod op;
mod progress;
mod set;
mod shards;
mod solvers;
mod stale;
mod transactions;
mod ttl;

#[cfg(test)]
mod tests;

use bank::check_banks;
use counter::check_counters;
use coverage::{JepsenCoverageMinimums, check_coverage};
use linearizable::{build_registers, check_linearizability};
use set::check_set;
use shards::{check_liveness, check_replica_agreement, check_revision_claims, check_shard_progress_monotonic};
use solvers::LinearizationSearchBudget;
use stale::check_stale_reads;
use ttl::check_ttl;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckerVerdict {
    Valid,
    Invalid(CounterExample),
    /// Nothing wrong was answered, but healthy nodes did not serve although they were a majority.
    Outage(String),
    /// Undecided, with the reason.
    Unknown(String),
}

/// What no correct system can produce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CounterExample {
    pub(crate) why: String,
    pub(crate) key: Option<String>,
    /// The operations that show the violation, as ascending indexes into [`OperationHistory::operations`].
    pub(crate) operations: Vec<usize>,
    /// None of the operations can be left out.
    pub(crate) minimal: bool,
}

/// A verdict, and what it rests on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckerFinding {
    pub checker: &'static str,
    pub verdict: CheckerVerdict,
    /// Supporting counts, for people.
    pub evidence: String,
}

impl CheckerVerdict {
    /// Returns the more severe verdict: invalid, then outage, then unknown, then valid. Of equals, it is the first.
    #[must_use]
    pub(crate) fn most_severe(self, other: Self) -> Self {
        let severity = |verdict: &Self| match verdict {
            Self::Valid => 0,
            Self::Unknown(_) => 1,
            Self::Outage(_) => 2,
            Self::Invalid(_) => 3,
        };
        if severity(&self) < severity(&other) { other } else { self }
    }

    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Invalid(_) => "invalid",
            Self::Outage(_) => "outage",
            Self::Unknown(_) => "unknown",
        }
    }
}

impl CounterExample {
    /// A violation that these few operations show by themselves.
    pub(crate) fn new(history: &OperationHistory, why: String, mut operations: Vec<usize>) -> Self {
        operations.sort_unstable();
        operations.dedup();
        let first = operations.first().and_then(|&place| history.operations[place].key);
        let same = |&place: &usize| history.operations[place].key == first;
        let key = first.filter(|_| operations.iter().all(same));
        let key = key.map(|key| history.key_name(key).to_owned());
        Self { why, key, operations, minimal: true }
    }
}

/// Why some operations, as indexes into [`OperationHistory::operations`], cannot all be as they are.
type Violation = (String, Vec<usize>);

/// Checks the operations of these functions key by key. Returns the verdict and how many keys they have, if any.
fn check_each_key(
    history: &OperationHistory,
    functions: &[JepsenOpFunction],
    check: impl Fn(&[(usize, &JepsenClientOperation)]) -> Result<(), Violation>,
) -> Option<(CheckerVerdict, usize)> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for (place, operation) in history.operations.iter().enumerate().filter(|(_, it)| functions.contains(&it.function)) {
        keys.entry(operation.key).or_default().push((place, operation));
    }
    let verdict = match keys.values().try_for_each(|operations| check(operations)) {
        Ok(()) => CheckerVerdict::Valid,
        Err((why, places)) => CheckerVerdict::Invalid(CounterExample::new(history, why, places)),
    };
    (!keys.is_empty()).then_some((verdict, keys.len()))
}

/// Checker settings, stored beside the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CheckerSettings {
    /// How long the search for an order may take, over all keys.
    pub(crate) search_ms: u64,
    /// How much memory the search for an order may take.
    pub(crate) search_bytes: usize,
    /// How much two clocks may differ over the age of a stale answer.
    pub(crate) clock_allowance_ms: u64,
    /// How long a shard has to serve again after the heal.
    pub(crate) patience_ms: u64,
    /// How long a healthy node may take no write while another is half alive. The default leaves room for an
    /// unoptimised server on a busy machine.
    pub(crate) progress_ms: u64,
    /// Whether answers name versions, as those over HTTP do: then they are checked, too.
    pub(crate) versions: bool,
    /// Whether the cluster evicts, so any key may vanish at any time.
    pub(crate) evicts: bool,
    /// Whether one node failed at a time, and clients waited out elections.
    pub(crate) failover: bool,
    pub(crate) minima: JepsenCoverageMinimums,
}

impl Default for CheckerSettings {
    fn default() -> Self {
        Self {
            search_ms: 30_000,
            search_bytes: 1 << 30,
            clock_allowance_ms: 20,
            patience_ms: 30_000,
            progress_ms: 8_000,
            versions: true,
            evicts: false,
            failover: false,
            minima: JepsenCoverageMinimums::default(),
        }
    }
}

#[derive(Clone, Debug)]
pub struct CheckerResults {
    /// The most severe verdict.
    pub verdict: CheckerVerdict,
    pub findings: Vec<CheckerFinding>,
}

pub fn check_history(history: &OperationHistory, settings: &CheckerSettings) -> CheckerResults {
    let time = Duration::from_millis(settings.search_ms);
    let budget = LinearizationSearchBudget { time, memory_bytes: settings.search_bytes };
    let registers = build_registers(history, settings.evicts);
    let mut findings = Vec::new();
    let mut false_claims = Vec::new();
    // Counters and banks are checked by themselves.
    let is_registers = |it: &JepsenClientOperation| {
        use JepsenOpFunction::{Add, Cas, Delete, Read, Write};
        it.key.is_some() && matches!(it.function, Read | Write | Cas | Delete | Add)
    };
    if history.operations.iter().any(is_registers) {
        let (finding, more) = check_linearizability(history, &registers, false, budget);
        findings.push(finding);
        false_claims.extend(more);
    }
    if registers.iter().any(|register| register.has_lease_reads) {
        let (finding, more) = check_linearizability(history, &registers, true, budget);
        findings.push(finding);
        false_claims.extend(more);
    }
    if settings.versions && history.operations.iter().any(|it| it.key.is_some()) {
        findings.push(check_revision_claims(history, false_claims));
    }
    findings.extend(check_stale_reads(history, Duration::from_millis(settings.clock_allowance_ms), settings.evicts));
    findings.extend(check_shard_progress_monotonic(history));
    findings.extend(check_ttl(history));
    findings.extend(check_counters(history));
    findings.extend(check_set(history));
    findings.extend(check_banks(history));
    findings.extend(lists::check_append_lists(history));
    findings.extend(lists::check_queues(history));
    findings.extend(transactions::check_transactions(history));
    findings.extend(locks::check_locks(history));
    findings.extend(ephemeral::check_ephemeral_keys(history));
    findings.extend(near_cache::check_near_caches(history));
    findings.extend(backups::check_backups(history));
    findings.extend(settings.failover.then(|| failover::check_failovers(history)));
    findings.extend(check_replica_agreement(history));
    findings.extend(progress::check_progress(history, settings.progress_ms));
    findings.extend(check_liveness(history, Duration::from_millis(settings.patience_ms)));
    findings.push(check_coverage(history, &settings.minima));
    let verdicts = findings.iter().map(|finding| finding.verdict.clone());
    let verdict = verdicts.fold(CheckerVerdict::Valid, CheckerVerdict::most_severe);
    CheckerResults { verdict, findings }
}

impl CheckerResults {
    /// Returns what `results.json` holds.
    pub(crate) fn to_json(&self, history: &OperationHistory, settings: &CheckerSettings) -> Value {
        let findings = self.findings.iter().map(|finding| finding_json(history, finding));
        json!({
            "verdict": self.verdict.as_str(),
            "checkers": findings.collect::<Vec<_>>(),
            "events": history.event_count,
            "operations": history.operations.len(),
            "cut_bytes": history.truncated_bytes,
            "settings": settings,
        })
    }
}

fn finding_json(history: &OperationHistory, finding: &CheckerFinding) -> Value {
    let mut json = json!({
        "checker": finding.checker,
        "verdict": finding.verdict.as_str(),
        "grounds": finding.evidence,
    });
    match &finding.verdict {
        CheckerVerdict::Valid => {}
        CheckerVerdict::Outage(why) | CheckerVerdict::Unknown(why) => json["why"] = json!(why),
        CheckerVerdict::Invalid(found) => {
            let operations = found.operations.iter().map(|&place| &history.operations[place]);
            let operations = operations.map(|operation| operation_json(history, operation));
            json["why"] = json!(found.why);
            json["key"] = json!(found.key);
            json["minimal"] = json!(found.minimal);
            json["operations"] = operations.collect();
        }
    }
    json
}

/// An operation as one object: its invocation's index and time, and its outcome.
fn operation_json(history: &OperationHistory, operation: &JepsenClientOperation) -> Value {
    let mut json = json!({
        "process": operation.process,
        "f": operation.function,
        "key": operation.key.map(|key| history.key_name(key)),
        "call": operation.call.index,
        "call_ns": operation.call.time_ns,
    });
    let mut set = |name: &str, value: Value| {
        if !value.is_null() {
            json[name] = value;
        }
    };
    set("value", json!(operation.value));
    set("steps", json!(Some(operation.steps_with_results()).filter(|steps| !steps.is_empty())));
    set("follows", json!(operation.follows));
    set("backup", json!(operation.backup));
    set("mode", json!(operation.mode));
    set("ttl_ms", json!(operation.ttl_ms));
    set("end", json!(operation.end_time().map(|end| end.index)));
    set("end_ns", json!(operation.end_time().map(|end| end.time_ns)));
    set("error", json!(operation.error()));
    set("type", json!(operation.outcome.completion_type()));
    if let Some(response) = operation.ok_payload() {
        let whole = matches!(response.value, HistoryValue::Many(_));
        if operation.function.returns_value() && !whole {
            json["value"] = json!(response.value);
        }
        let facts = [
            ("node", json!(response.node)),
            ("shard", json!(response.shard)),
            ("revision", json!(response.revision)),
            ("applied", json!(response.applied)),
            ("term", json!(response.term)),
            ("log_time_ms", json!(response.log_time_ms)),
            ("staleness_ms", json!(response.staleness_ms)),
        ];
        for (name, value) in facts.into_iter().filter(|(_, value)| !value.is_null()) {
            json[name] = value;
        }
    }
    json
}
