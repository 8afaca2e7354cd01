//! The TTL checker: keys expire by log time, neither early nor late, and stay expired.
//!
//! A write's response reports the log time at which it was applied, so its deadline is exactly that
//! time plus the ttl, whatever the wall clocks say. A read's response reports the log time of the
//! state that served it. So:
//!
//! 1. *not late*: no response, stale or not, shows a value at or after its deadline;
//! 2. *not early*: a key absent before the deadline of its latest write is a violation, unless a
//!    delete explains it. For an absence at count `a`, the latest write is the key's mutation with
//!    the highest revision up to `a`. A value written at log time `w` and absent at `l` may also
//!    have been removed by an open delete, or replaced by an open write with a ttl of at most
//!    `l - w`. If such an operation began before the read ended, the absence is counted but not
//!    checked; if that applies to more than half of them, the verdict is unknown;
//! 3. *no resurrection*: in the order of counts and log times, a value that was absent is not seen again;
//! 4. *as reported*: a reported remaining ttl is positive and ends by the deadline, and none is
//!    reported for a value without a deadline. This includes the write's own response.
//!
//! An unanswered write has no known deadline, so only rule 3 applies to its value. An open write
//! without a ttl explains no absence. Rules 2 to 4 rely on revisions, which
//! [`super::shards::check_revision_claims`] checks.

use std::collections::BTreeMap;

use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, OperationHistory,
};

#[derive(Clone, Copy, Debug)]
struct TtlMutation {
    value: Option<u64>,
    at_ms: Option<u64>,
    deadline_ms: Option<u64>,
    op_index: usize,
}

/// Count, log time, value, the value's revision, operation index.
type TtlReadObservation = (u64, u64, Option<u64>, Option<u64>, usize);

/// Remaining TTL, log time, revision, operation index.
type ReportedTtl = (Option<u64>, u64, u64, usize);

#[derive(Debug, Default)]
struct KeyTtlHistory {
    /// The key's mutations, by revision.
    mutations: BTreeMap<u64, TtlMutation>,
    reads: Vec<TtlReadObservation>,
    reported_ttls: Vec<ReportedTtl>,
    open: Vec<IndeterminateMutation>,
    expires: bool,
}

/// A mutation with an unknown outcome, which may explain an absence.
#[derive(Clone, Copy, Debug)]
struct IndeterminateMutation {
    /// The mutation's invocation index.
    call: u64,
    /// The TTL of what the mutation wrote; 0 for a deletion.
    ttl_ms: u64,
}

enum TtlMissVerdict {
    /// The latest write legitimately expired or was deleted, or there was none.
    Explained,
    /// An open mutation may explain the absence.
    Unchecked,
    /// Nothing explains the absence: why not, and the write that the read should have shown.
    TooEarly(String, usize),
}

/// Checks all keys that were written with a time to live.
pub(crate) fn check_ttl(history: &OperationHistory) -> Option<CheckerFinding> {
    let mut keys: BTreeMap<HistoryKeyId, KeyTtlHistory> = BTreeMap::new();
    for (place, operation) in history.operations.iter().enumerate() {
        // The TTL of a registration is its session's.
        if let Some(id) = operation.key.filter(|_| operation.function != JepsenOpFunction::Register) {
            keys.entry(id).or_default().add_operation(history, place);
        }
    }
    keys.retain(|_, key| key.expires);
    let mut verdict = CheckerVerdict::Valid;
    let (mut reads, mut expired) = (0_usize, 0_usize);
    let (mut absences, mut unchecked) = (0_usize, 0_usize);
    for key in keys.values_mut() {
        key.reads.sort_unstable();
        reads += key.reads.len();
        expired += key.reads.iter().filter(|seen| key.is_miss_after_deadline(seen)).count();
        let absent = key.reads.iter().filter(|seen| seen.2.is_none() && key.last_mutation_as_of(seen).is_some());
        for seen in absent {
            absences += 1;
            unchecked += usize::from(matches!(key.classify_miss(history, seen), TtlMissVerdict::Unchecked));
        }
        let wrong = key.find_violation(history).or_else(|| key.check_reported_ttl(history));
        let wrong = wrong.map_or(CheckerVerdict::Valid, CheckerVerdict::Invalid);
        verdict = verdict.most_severe(wrong);
    }
    if expired == 0 {
        let why = "no key was read after it had expired".to_owned();
        verdict = verdict.most_severe(CheckerVerdict::Unknown(why));
    }
    if absences < 2 * unchecked {
        let why = format!("of {absences} absences operations of unknown outcome may explain {unchecked}");
        verdict = verdict.most_severe(CheckerVerdict::Unknown(why));
    }
    let count = keys.len();
    let evidence = format!(
        "{reads} reads of {count} keys, {expired} of them past a deadline; of {absences} absences \
         {unchecked} not checked, for an operation of unknown outcome may explain them"
    );
    (count != 0).then_some(CheckerFinding { checker: "ttl", verdict, evidence })
}

impl KeyTtlHistory {
    fn add_operation(&mut self, history: &OperationHistory, op_index: usize) {
        let operation = &history.operations[op_index];
        let mutates = operation.function != JepsenOpFunction::Read;
        self.expires |= mutates && operation.ttl_ms.is_some();
        let response = match &operation.outcome {
            JepsenOpOutcome::Ok(_, response) => response,
            JepsenOpOutcome::Open(..) => {
                let ttl_ms = mutation_ttl_or_zero_if_delete(operation);
                let call = operation.call.index;
                self.open.extend(ttl_ms.map(|ttl_ms| IndeterminateMutation { call, ttl_ms }));
                return;
            }
            JepsenOpOutcome::Fail(..) => return,
        };
        let value = match (&operation.value, &response.value) {
            (_, HistoryValue::One(value)) if !mutates => Some(*value),
            (HistoryValue::One(value) | HistoryValue::Pair(_, value), _) if mutates => Some(*value),
            _ => None,
        };
        if let Some(((at, revision), _)) = response.log_time_ms.zip(response.revision).zip(value) {
            self.reported_ttls.push((response.ttl_ms, at, revision, op_index));
        }
        if mutates {
            let deadline_ms = operation.ttl_ms.zip(response.log_time_ms).map(|(ttl, at)| ttl + at);
            if let Some(revision) = response.revision {
                let at_ms = response.log_time_ms;
                self.mutations.insert(revision, TtlMutation { value, at_ms, deadline_ms, op_index });
            }
        } else if let Some((applied, at)) = response.applied.zip(response.log_time_ms) {
            self.reads.push((applied, at, value, response.revision, op_index));
        }
    }

    /// Finds a response that reports an impossible remaining ttl.
    fn check_reported_ttl(&self, history: &OperationHistory) -> Option<CounterExample> {
        self.reported_ttls.iter().find_map(|&(left_ms, at, revision, place)| {
            let stored = self.mutations.get(&revision)?;
            let why = match (left_ms, stored.deadline_ms) {
                (None, _) => return None,
                (Some(1..), Some(deadline_ms)) if at + left_ms? <= deadline_ms => return None,
                (Some(left_ms), Some(deadline_ms)) => format!(
                    "{left_ms} ms are said to be left, where by log time it is {} ms",
                    deadline_ms.saturating_sub(at)
                ),
                (Some(left_ms), None) => {
                    format!("{left_ms} ms are said to be left of what has no deadline")
                }
            };
            Some(CounterExample::new(history, why, vec![stored.op_index, place]))
        })
    }

    fn last_mutation_as_of(&self, &(applied, ..): &TtlReadObservation) -> Option<&TtlMutation> {
        self.mutations.range(..=applied).next_back().map(|(_, stored)| stored)
    }

    fn is_miss_after_deadline(&self, seen: &TtlReadObservation) -> bool {
        let deadline_ms = self.last_mutation_as_of(seen).and_then(|stored| stored.deadline_ms);
        seen.2.is_none() && deadline_ms.is_some_and(|deadline_ms| deadline_ms <= seen.1)
    }

    fn find_violation(&self, history: &OperationHistory) -> Option<CounterExample> {
        self.reads.iter().enumerate().find_map(|(i, seen)| {
            let (why, other) = match seen.2 {
                Some(value) => self.find_read_after_expiry(seen, value).or_else(|| self.find_resurrection(i))?,
                None => match self.classify_miss(history, seen) {
                    TtlMissVerdict::TooEarly(why, place) => (why, place),
                    TtlMissVerdict::Explained | TtlMissVerdict::Unchecked => return None,
                },
            };
            Some(CounterExample::new(history, why, vec![other, seen.4]))
        })
    }

    fn find_read_after_expiry(&self, seen: &TtlReadObservation, value: u64) -> Option<(String, usize)> {
        let stored = self.mutations.get(&seen.3?).filter(|stored| stored.value == Some(value))?;
        let late_ms = seen.1.checked_sub(stored.deadline_ms?)?;
        Some((format!("it was read {late_ms} ms past its deadline, by log time"), stored.op_index))
    }

    fn classify_miss(&self, history: &OperationHistory, seen: &TtlReadObservation) -> TtlMissVerdict {
        let &(_, at, _, _, place) = seen;
        let Some(stored) = self.last_mutation_as_of(seen).filter(|stored| stored.value.is_some()) else {
            return TtlMissVerdict::Explained;
        };
        if stored.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= at) {
            return TtlMissVerdict::Explained;
        }
        let end = history.operations[place].end_index();
        // If the write time is unknown, any of them may have expired by now.
        let since_ms = stored.at_ms.map_or(u64::MAX, |written| at.saturating_sub(written));
        let explains = |open: &IndeterminateMutation| open.call < end && open.ttl_ms <= since_ms;
        if self.open.iter().any(explains) {
            return TtlMissVerdict::Unchecked;
        }
        let why = match stored.deadline_ms {
            Some(deadline_ms) => {
                format!("it was gone {} ms before its deadline, by log time", deadline_ms - at)
            }
            None => "it was gone, although it had no deadline".to_owned(),
        };
        TtlMissVerdict::TooEarly(why, stored.op_index)
    }

    /// Finds an earlier read that saw no value although the revision that read `i` saw had been written.
    fn find_resurrection(&self, i: usize) -> Option<(String, usize)> {
        let (.., revision, _) = self.reads[i];
        let revision = revision?;
        let earlier = self.reads[..i].iter().rev();
        let mut since = earlier.take_while(|seen| revision <= seen.0);
        let absent = since.find(|seen| seen.2.is_none())?;
        Some(("it was absent, and then it was there again".to_owned(), absent.4))
    }
}

/// The TTL of a mutation's result. `None`: no TTL, or a read.
fn mutation_ttl_or_zero_if_delete(operation: &JepsenClientOperation) -> Option<u64> {
    let is_read = operation.function == JepsenOpFunction::Read;
    let lasts_ms = if operation.function == JepsenOpFunction::Delete { Some(0) } else { operation.ttl_ms };
    lasts_ms.filter(|_| !is_read)
}
