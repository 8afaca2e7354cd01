//! The stale-read checker: a response is no older than it declares, and not from the future.
//!
//! A stale read promises every write acknowledged at least `staleness_ms` before the response.
//! Given the response's mutation count `applied` and an allowance for clock drift:
//!
//! 1. every mutation of the shard that was acknowledged before `invoked - staleness_ms - allowance` has a
//!    revision of at most `applied`;
//! 2. regardless of counts, the value was not definitely overwritten by then, that is by a mutation
//!    invoked after the value's own write completed;
//! 3. the value's write began before the read ended;
//! 4. an absence is a violation if a write without a ttl was acknowledged by then and nothing can
//!    have removed it: every delete and every write with a ttl, acknowledged or open, completed
//!    before that write began or began after the read ended. Absences that these may explain are
//!    counted but not checked.
//!
//! The invocation time stands in for the unobservable moment of the response, because a delayed
//! response is legitimately older on arrival. So there are no false positives. A response that
//! declares no staleness cannot be checked, and is counted.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::checker::linearizable::effective_read_mode;
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, OperationHistory, ReadMode,
};

#[derive(Clone, Copy, Debug)]
struct AcknowledgedMutation {
    call: u64,
    end: u64,
    end_ns: u64,
    revision: Option<u64>,
    /// The mutation stored a value without a ttl.
    without_ttl: bool,
    /// The mutation removed a value.
    deletes: bool,
    op_index: usize,
}

#[derive(Debug, Default)]
struct StaleCheckerWriteIndex {
    /// Per shard, by completion: the highest revision so far, and its operation.
    shards: BTreeMap<u32, Vec<(u64, u64, usize)>>,
    /// Per key, by completion: the latest invocation so far.
    keys: BTreeMap<HistoryKeyId, Vec<AcknowledgedMutation>>,
    /// Per key: start and end of each operation that may remove it.
    removals: BTreeMap<HistoryKeyId, Vec<(u64, u64)>>,
    /// The writer of each value, acknowledged or not.
    writers: BTreeMap<(HistoryKeyId, u64), usize>,
    evicts: bool,
}

/// How to judge a stale read that found no value.
enum StaleReadMissVerdict {
    /// No value was written in time.
    Explained,
    /// A value was written, but may have been removed legitimately.
    Undecided,
    /// This operation wrote a value, and nothing can have removed it.
    MissedWrite(usize),
}

/// Checks all stale reads. `evicts`: any key may vanish, so no absence says anything.
pub(crate) fn check_stale_reads(
    history: &OperationHistory,
    allowance: Duration,
    evicts: bool,
) -> Option<CheckerFinding> {
    let mutations = StaleCheckerWriteIndex { evicts, ..StaleCheckerWriteIndex::from_history(history) };
    let (mut verdict, mut count) = (CheckerVerdict::Valid, 0_usize);
    let (mut ageless, mut unchecked) = (0_usize, 0_usize);
    for (place, operation) in history.operations.iter().enumerate() {
        let is_stale = effective_read_mode(operation) == Some(ReadMode::Stale);
        let Some(response) = operation.ok_payload().filter(|_| is_stale) else { continue };
        if operation.function != JepsenOpFunction::Read {
            continue;
        }
        count += 1;
        ageless += usize::from(response.staleness_ms.is_none());
        let wrong = mutations.find_future_read(history, place).or_else(|| {
            let age = Duration::from_millis(response.staleness_ms?).saturating_add(allowance);
            let age_ns = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
            let since_ns = operation.call.time_ns.checked_sub(age_ns)?;
            unchecked += usize::from(mutations.is_miss_undecidable(history, place, since_ns));
            mutations.find_too_stale_read(history, place, since_ns)
        });
        verdict = verdict.most_severe(wrong.map_or(CheckerVerdict::Valid, CheckerVerdict::Invalid));
    }
    if ageless != 0 {
        let why = format!("{ageless} stale answers do not say how old they are");
        verdict = verdict.most_severe(CheckerVerdict::Unknown(why));
    }
    let allowance_ms = allowance.as_millis();
    let evidence = format!(
        "{count} stale answers, with {allowance_ms} ms for clocks; {unchecked} absences that a \
         deletion or a ttl may explain"
    );
    (count != 0).then_some(CheckerFinding { checker: "stale", verdict, evidence })
}

impl StaleCheckerWriteIndex {
    fn from_history(history: &OperationHistory) -> Self {
        let mut all = Self::default();
        let mut done: Vec<(Option<u32>, HistoryKeyId, AcknowledgedMutation)> = Vec::new();
        for (op_index, operation) in history.operations.iter().enumerate() {
            let Some(key) = operation.key else { continue };
            if let Some(made) = written_value(operation) {
                all.writers.insert((key, made), op_index);
            } else if operation.function != JepsenOpFunction::Delete {
                continue;
            }
            let deletes = operation.function == JepsenOpFunction::Delete;
            let without_ttl = !deletes && operation.ttl_ms.is_none();
            let is_done = !matches!(operation.outcome, JepsenOpOutcome::Fail(..));
            if is_done && !without_ttl {
                let span = (operation.call.index, operation.end_index());
                all.removals.entry(key).or_default().push(span);
            }
            if let JepsenOpOutcome::Ok(end, response) = &operation.outcome {
                let (call, end, end_ns) = (operation.call.index, end.index, end.time_ns);
                let revision = response.revision;
                let one = AcknowledgedMutation { call, end, end_ns, revision, without_ttl, deletes, op_index };
                done.push((response.shard, key, one));
            }
        }
        done.sort_unstable_by_key(|(.., done)| done.end);
        for (shard, key, done) in done {
            all.keys.entry(key).or_default().push(done);
            let Some((shard, revision)) = shard.zip(done.revision) else { continue };
            let highest = all.shards.entry(shard).or_default();
            let last = highest.last().map_or((revision, done.op_index), |last| (last.1, last.2));
            let (revision, op_index) = last.max((revision, done.op_index));
            highest.push((done.end_ns, revision, op_index));
        }
        all
    }

    fn find_future_read(&self, history: &OperationHistory, place: usize) -> Option<CounterExample> {
        let (key, value, operation) = read_key_value_and_op(history, place)?;
        let value = value?;
        let Some(&maker) = self.writers.get(&(key, value)) else {
            let why = "a value was read that nobody wrote".to_owned();
            return Some(CounterExample::new(history, why, vec![place]));
        };
        let why = "a value was read before its write had begun".to_owned();
        (operation.end_index() < history.operations[maker].call.index)
            .then(|| CounterExample::new(history, why, vec![maker, place]))
    }

    fn find_too_stale_read(&self, history: &OperationHistory, place: usize, since_ns: u64) -> Option<CounterExample> {
        let (key, value, operation) = read_key_value_and_op(history, place)?;
        let response = operation.ok_payload()?;
        let admitted = response.staleness_ms.unwrap_or_default();
        let missed = |other: usize| {
            let why = format!("a stale answer that admits {admitted} ms misses what was acknowledged earlier");
            CounterExample::new(history, why, vec![other, place])
        };
        if let Some((shard, applied)) = response.shard.zip(response.applied)
            && let Some(highest) = self.shards.get(&shard)
        {
            let by_then = highest.partition_point(|&(end_ns, ..)| end_ns < since_ns);
            let last = by_then.checked_sub(1).map(|last| highest[last]);
            if let Some((_, _, other)) = last.filter(|&(_, revision, _)| applied < revision) {
                return Some(missed(other));
            }
        }
        let done = self.keys.get(&key)?;
        let by_then = done.partition_point(|done| done.end_ns < since_ns);
        let Some(value) = value else {
            return match self.classify_miss(key, operation, &done[..by_then]) {
                StaleReadMissVerdict::MissedWrite(other) => Some(missed(other)),
                StaleReadMissVerdict::Explained | StaleReadMissVerdict::Undecided => None,
            };
        };
        let written = history.operations[*self.writers.get(&(key, value))?].end_index();
        // The latest of them is enough: ends grow, and an earlier one that began later is between.
        let replaced = done[..by_then].iter().rev().find(|done| written < done.call)?;
        (self.writers.get(&(key, value)) != Some(&replaced.op_index)).then(|| missed(replaced.op_index))
    }

    /// Whether an absence cannot be judged, given what the response promises.
    fn is_miss_undecidable(&self, history: &OperationHistory, place: usize, since_ns: u64) -> bool {
        let Some((key, None, operation)) = read_key_value_and_op(history, place) else { return false };
        let Some(done) = self.keys.get(&key) else { return false };
        let by_then = done.partition_point(|done| done.end_ns < since_ns);
        matches!(self.classify_miss(key, operation, &done[..by_then]), StaleReadMissVerdict::Undecided)
    }

    /// Classifies an absence, given the writes acknowledged in time. The last invoked write without
    /// a ttl is the hardest to remove.
    fn classify_miss(
        &self,
        key: HistoryKeyId,
        read: &JepsenClientOperation,
        done: &[AcknowledgedMutation],
    ) -> StaleReadMissVerdict {
        if done.iter().all(|done| done.deletes) {
            return StaleReadMissVerdict::Explained;
        }
        if self.evicts {
            return StaleReadMissVerdict::Undecided;
        }
        let without_ttl = done.iter().filter(|done| done.without_ttl);
        let Some(last) = without_ttl.max_by_key(|done| done.call) else {
            return StaleReadMissVerdict::Undecided;
        };
        let end = read.end_index();
        let removes = |&(from, until): &(u64, u64)| last.call < until && from < end;
        let removals = self.removals.get(&key);
        if removals.is_some_and(|removals| removals.iter().any(removes)) {
            return StaleReadMissVerdict::Undecided;
        }
        StaleReadMissVerdict::MissedWrite(last.op_index)
    }
}

fn read_key_value_and_op(
    history: &OperationHistory,
    place: usize,
) -> Option<(HistoryKeyId, Option<u64>, &JepsenClientOperation)> {
    let operation = &history.operations[place];
    let value = match operation.ok_payload()?.value {
        HistoryValue::Null => None,
        HistoryValue::One(value) => Some(value),
        HistoryValue::Pair(..) | HistoryValue::Many(_) => return None,
    };
    Some((operation.key?, value, operation))
}

fn written_value(operation: &JepsenClientOperation) -> Option<u64> {
    match (operation.function, &operation.value, &operation.outcome) {
        (_, _, JepsenOpOutcome::Fail(..)) => None,
        (JepsenOpFunction::Write | JepsenOpFunction::Add, HistoryValue::One(value), _)
        | (JepsenOpFunction::Cas, HistoryValue::Pair(_, value), _) => Some(*value),
        _ => None,
    }
}
