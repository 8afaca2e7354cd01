//! Per-shard checkers: revisions and counts ([`check_revision_claims`]), time ([`check_shard_progress_monotonic`]), replica
//! convergence ([`check_replica_agreement`]), and recovery after healing ([`check_liveness`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::checker::linearizable::effective_read_mode;
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryEventPayload, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, ObservedTerm,
    OperationHistory, ReadMode,
};

/// The certificate checker: revisions and counts mean what the docs say.
///
/// Clients rely on them: a revision is a fencing token, and counts order a shard's responses. For
/// acknowledged responses:
///
/// 1. the order that they claim is legal (per key, by [`super::solvers::verify_claimed_order`]); a key that is
///    linearizable only in another order violates this, though not linearizability;
/// 2. no two mutations of a shard have one revision, deletions among them;
/// 3. a revision is at most its response's count, and equal to it for a mutation;
/// 4. a failed compare-and-swap reports a version other than the expected one.
///
/// Checks the claims of all answers. `false_claims` are those of linearizable keys.
pub(crate) fn check_revision_claims(history: &OperationHistory, false_claims: Vec<CounterExample>) -> CheckerFinding {
    use JepsenOpFunction::{Add, Cas, Count, Delete, Increment, Read, Transfer, Write};
    let mut mutations: BTreeMap<(u32, u64), usize> = BTreeMap::new();
    let mut found = false_claims;
    let mut claims = 0_usize;
    for (place, operation) in history.operations.iter().enumerate() {
        let Some((_, response)) = operation.response() else { continue };
        let refused = matches!(operation.outcome, JepsenOpOutcome::Fail(..));
        if refused && operation.function == Cas && response.revision == expected_version(operation) {
            let why = "it was refused, although the key had the very version that it counted on";
            found.push(CounterExample::new(history, why.to_owned(), vec![place]));
        }
        let Some((shard, revision)) = response.shard.zip(response.revision) else { continue };
        claims += 1;
        // A delete that found nothing is not a mutation and has no revision.
        let writes = matches!(operation.function, Write | Cas | Add | Delete | Increment | Transfer);
        if !writes && !matches!(operation.function, Read | Count) {
            continue;
        }
        let mutates = writes && !refused;
        let applied = response.applied.unwrap_or(revision);
        if applied < revision || (mutates && applied != revision) {
            let why = format!("its revision is {revision}, its shard's count {applied}");
            found.push(CounterExample::new(history, why, vec![place]));
        }
        if !mutates {
            continue;
        }
        if let Some(other) = mutations.insert((shard, revision), place) {
            let why = format!("two mutations of shard {shard} have the revision {revision}");
            found.push(CounterExample::new(history, why, vec![other, place]));
        }
    }
    let count = found.len();
    let verdict = match found.into_iter().next() {
        Some(first) => CheckerVerdict::Invalid(first),
        None if claims == 0 => CheckerVerdict::Unknown("no answer names a revision".to_owned()),
        None => CheckerVerdict::Valid,
    };
    let wrong = if count == 0 { String::new() } else { format!("; wrong: {count}") };
    CheckerFinding { checker: "certificate", verdict, evidence: format!("{claims} revisions{wrong}") }
}

/// The version that a compare-and-swap expected; `None`: no key. If unspecified, a version that
/// does not exist.
fn expected_version(operation: &JepsenClientOperation) -> Option<u64> {
    match operation.value {
        HistoryValue::Pair(None, _) => None,
        HistoryValue::Pair(Some(_), _) | HistoryValue::Null | HistoryValue::One(_) | HistoryValue::Many(_) => {
            operation.expected_version.or(Some(u64::MAX))
        }
    }
}

/// The highest values reported so far, and by which operation.
#[derive(Clone, Copy, Debug, Default)]
struct HighWaterMarks {
    applied: Option<(u64, usize)>,
    log_time_ms: Option<(u64, usize)>,
}

/// How far a shard had come, as a response reported.
struct ShardProgress {
    shard: u32,
    applied: Option<u64>,
    log_time_ms: Option<u64>,
}

/// Returns what a response reports of its shard; for a page of a list, of each of its shards.
fn reported_positions(response: &HistoryEventPayload) -> impl Iterator<Item = ShardProgress> {
    let (applied, log_time_ms) = (response.applied, response.log_time_ms);
    let one = response.shard.filter(|_| applied.is_some() || log_time_ms.is_some());
    let one = one.map(|shard| ShardProgress { shard, applied, log_time_ms });
    let listed = response.page.iter().flat_map(|page| &page.shards);
    let listed = listed.map(|&(shard, applied)| ShardProgress { shard, applied: Some(applied), log_time_ms: None });
    one.into_iter().chain(listed)
}

/// Does a shard's time go forward?
///
/// A shard's mutation count and clock are replicated state and never decrease. Responses to
/// mutations and to linearizable and lease reads reflect everything acknowledged before their
/// invocation. So if one completed before another began, on any nodes, the later shows no smaller
/// count or earlier clock. All pairs are checked at once by tracking the maximum. Stale reads are
/// exempt.
///
/// It relies on answers naming their shard, and on nothing else.
///
/// Checks all answers that name their shard.
pub(crate) fn check_shard_progress_monotonic(history: &OperationHistory) -> Option<CheckerFinding> {
    // The beginnings and ends of answered operations, in their order; an operation by its place.
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (place, operation) in history.operations.iter().enumerate() {
        let Some((end, response)) = operation.response() else { continue };
        if reported_positions(response).next().is_some() && effective_read_mode(operation) != Some(ReadMode::Stale) {
            events.push((operation.call.index, true, place));
            events.push((end.index, false, place));
        }
    }
    events.sort_unstable();
    let mut highest: BTreeMap<u32, HighWaterMarks> = BTreeMap::new();
    let mut floors: BTreeMap<(usize, u32), HighWaterMarks> = BTreeMap::new();
    let (mut verdict, mut count) = (CheckerVerdict::Valid, 0_usize);
    for (_, is_call, place) in events {
        let Some((_, response)) = history.operations[place].response() else { continue };
        count += usize::from(!is_call);
        for ShardProgress { shard, applied, log_time_ms } in reported_positions(response) {
            let highest = highest.entry(shard).or_default();
            if is_call {
                floors.insert((place, shard), *highest);
                continue;
            }
            let floor = floors.remove(&(place, shard)).unwrap_or_default();
            let pairs = [("count", floor.applied, applied), ("clock", floor.log_time_ms, log_time_ms)];
            for (what, before, after) in pairs {
                let Some(((before, earlier), after)) = before.zip(after) else { continue };
                if after < before {
                    let why = format!("the {what} of shard {shard} goes back from {before} to {after}");
                    let found = CounterExample::new(history, why, vec![earlier, place]);
                    verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
                }
            }
            highest.applied = highest.applied.max(applied.map(|applied| (applied, place)));
            highest.log_time_ms = highest.log_time_ms.max(log_time_ms.map(|time| (time, place)));
        }
    }
    let shards = highest.len();
    let evidence = format!("{count} answers of {shards} shards");
    (count != 0).then_some(CheckerFinding { checker: "monotonic", verdict, evidence })
}

/// By node: the entry's term and the state hash.
type ReplicaHashesAtEntry<'a> = BTreeMap<u32, (ObservedTerm, &'a str)>;

/// Do replicas of a shard that applied the same entries have the same state?
///
/// Replicas apply the same entries in the same order to the same beginning, so those whose last applied
/// entry has one index have that entry, of one term, in common, and one state. Each tells a hash of its
/// state and the entry that this is as of; answers are compared by that entry, whenever they came.
///
/// This finds divergence that no client may ever read, on a follower. A replica counts as verified
/// only once it was compared with another at the same entry after the last heal; otherwise the
/// verdict is unknown.
///
/// Checks all comparisons, if there are some.
pub(crate) fn check_replica_agreement(history: &OperationHistory) -> Option<CheckerFinding> {
    let healings = history.faults.iter().filter(|event| event.function == JepsenOpFunction::Heal);
    let healed = healings.map(|event| event.index).max();
    // By shard and entry.
    let mut states: BTreeMap<(u32, u64), ReplicaHashesAtEntry<'_>> = BTreeMap::new();
    // Those that ought to be compared, and those that were.
    let (mut meant, mut compared) = (BTreeSet::new(), BTreeSet::new());
    let (mut verdict, mut count) = (CheckerVerdict::Valid, 0_usize);
    for event in &history.comparisons {
        let is_last = healed.is_none_or(|healed| healed < event.index);
        let shard = event.answer.shard.unwrap_or_default();
        for replica in event.replicas.iter().flatten() {
            if is_last {
                meant.insert((shard, replica.node));
            }
            let Some(((index, term), hash)) = replica.as_of.zip(replica.hash.as_deref()) else {
                continue;
            };
            let same = states.entry((shard, index)).or_default();
            for (&other, &(other_term, other_hash)) in same.iter() {
                // Comparing it with itself across a restart is a valid check, but says nothing
                // about the others.
                let is_other = other != replica.node;
                count += usize::from(is_other);
                if is_last && is_other {
                    compared.extend([(shard, other), (shard, replica.node)]);
                }
                if (other_term, other_hash) != (term, hash) {
                    let why = format!(
                        "replicas of shard {shard} differ as of entry {index}: n{other} has \
                         {other_hash} of term {other_term}, n{} {hash} of term {term}",
                        replica.node
                    );
                    let found = CounterExample::new(history, why, Vec::new());
                    verdict = verdict.most_severe(CheckerVerdict::Invalid(found));
                }
            }
            same.entry(replica.node).or_insert((term, hash));
        }
    }
    let left: Vec<_> = meant.difference(&compared).collect();
    if let Some((shard, node)) = left.first() {
        let why = format!(
            "{} of {} replicas were compared with no other in the end, such as that of shard \
             {shard} on n{node}",
            left.len(),
            meant.len()
        );
        verdict = verdict.most_severe(CheckerVerdict::Unknown(why));
    } else if meant.is_empty() {
        verdict = verdict.most_severe(CheckerVerdict::Unknown("no replica was looked at in the end".to_owned()));
    }
    let evidence = format!("{count} comparisons, of {} replicas in the end", compared.len());
    let is_any = !history.comparisons.is_empty();
    is_any.then_some(CheckerFinding { checker: "replicas", verdict, evidence })
}

/// Does every shard serve again once everything is healed?
///
/// After the last heal, each shard in the history must serve one quorum operation (a mutation or a
/// non-stale read) within a time limit. Failing that is a violation if requests still went unanswered
/// after the limit. If the history ends too early, or the clients were idle, the verdict is unknown.
/// A shard that has been split or merged need not.
///
/// It has no verdict if nothing was broken, or if no answer names its shard, as those of Redis libraries do not.
pub(crate) fn check_liveness(history: &OperationHistory, timeout: Duration) -> Option<CheckerFinding> {
    if history.faults.is_empty() {
        return None;
    }
    let healings = history.faults.iter().filter(|event| event.function == JepsenOpFunction::Heal);
    let Some(healed_ns) = healings.map(|event| event.time_ns).max() else {
        let verdict = CheckerVerdict::Unknown("nothing was healed".to_owned());
        return Some(CheckerFinding { checker: "liveness", verdict, evidence: String::new() });
    };
    // Of each shard: when it answered first after the heal.
    let mut shards: BTreeMap<u32, Option<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let JepsenOpOutcome::Ok(end, answer) = &operation.outcome else { continue };
        let Some(shard) = answer.shard else { continue };
        let first = shards.entry(shard).or_default();
        let needs_majority = effective_read_mode(operation) != Some(ReadMode::Stale);
        if needs_majority && healed_ns < operation.call.time_ns {
            *first = Some(first.unwrap_or(end.time_ns).min(end.time_ns));
        }
    }
    if shards.is_empty() {
        return None;
    }
    let ended = history.faults.iter().filter_map(|event| event.fault.as_ref()?.get("ended")?.as_array()).flatten();
    shards.retain(|shard, first| first.is_some() || !ended.clone().any(|id| id == shard));
    let patience_ms = timeout.as_millis();
    let mut verdict = CheckerVerdict::Valid;
    let mut slowest_ns = 0;
    for (shard, first) in &shards {
        let until_ns = first.unwrap_or(history.last_ns);
        let took_ns = until_ns.saturating_sub(healed_ns);
        slowest_ns = slowest_ns.max(took_ns);
        let is_late = timeout < Duration::from_nanos(took_ns);
        verdict = verdict.most_severe(match (is_late, first) {
            (false, Some(_)) => CheckerVerdict::Valid,
            (false, None) => CheckerVerdict::Unknown(format!(
                "shard {shard} answered nothing after the healing, but the history ends before \
                 the {patience_ms} ms that it has"
            )),
            (true, _) if !has_late_failure(history, healed_ns..=until_ns, timeout) => CheckerVerdict::Unknown(format!(
                "shard {shard} answered nothing within {patience_ms} ms of healing, but no request failed after that"
            )),
            (true, _) => {
                let why = format!("shard {shard} did not answer within {patience_ms} ms of healing");
                CheckerVerdict::Invalid(CounterExample::new(history, why, Vec::new()))
            }
        });
    }
    let slowest_ms = slowest_ns / 1_000_000;
    let evidence = format!("{} shards, the slowest after {slowest_ms} ms", shards.len());
    Some(CheckerFinding { checker: "liveness", verdict, evidence })
}

/// Whether a request ended without an answer during a shard's silence, once that had lasted for more than `timeout`.
fn has_late_failure(history: &OperationHistory, silence_ns: RangeInclusive<u64>, timeout: Duration) -> bool {
    // Backups are restored and read elsewhere.
    let unanswered = history.operations.iter().filter(|it| it.response().is_none() && it.backup.is_none());
    let mut ends_ns = unanswered.map(|it| it.end_time().map_or(*silence_ns.end(), |end| end.time_ns));
    ends_ns.any(|end_ns| silence_ns.contains(&end_ns) && timeout < Duration::from_nanos(end_ns - silence_ns.start()))
}
