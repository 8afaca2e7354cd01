//! The linearizability checker. For each key it tries the witness, then zones, then search.
//!
//! Linearizability is local (Herlihy and Wing, 1990): if every key is linearizable so is the whole, so
//! keys are checked one by one, whatever shards they are in.
//!
//! *What is checked.* Acknowledged and indeterminate mutations, and linearizable reads; a second
//! pass adds lease reads, which promise the same while clock rates are bounded. Stale reads go to
//! [`stale`](mod@super::stale). A response is held to the consistency it declares, which must be at
//! least what was requested. A failed compare-and-swap reveals the key's version, so it counts as a
//! read if that version's value is known.
//!
//! *Expiring keys.* Reads that find such a key absent are omitted here and checked against log time
//! in [`ttl`](mod@super::ttl). The remaining operations must still be linearizable.
//!
//! *Evicted keys.* A key may vanish at any time and stays absent until rewritten. So a read that
//! finds none is modelled as a delete, which explains that absence and nothing else.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::checker::op::{RegisterOp, RegisterOpEffect};
use crate::checker::solvers::{
    LinearizationSearchBudget, LinearizationSearchResult, WitnessOrderError, ZoneLinearizabilityResult, check_by_zones,
    search_linearization, verify_claimed_order,
};
use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    HistoryEventPayload, HistoryKeyId, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome,
    OperationHistory, ReadMode, Stopwatch,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinearizabilitySolverKind {
    /// By the order that the responses claim.
    Witness,
    Zones,
    Search,
}

#[derive(Clone, Debug)]
pub(crate) struct KeyLinearizabilityResult {
    pub(crate) solver: LinearizabilitySolverKind,
    pub(crate) result: Linearizability,
    /// Why the order claimed by the key's responses is not a proof.
    pub(crate) witness_error: Option<WitnessOrderError>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Linearizability {
    Yes,
    /// The key is not linearizable; these operations are a starting point.
    No(Vec<usize>),
    /// Undecided, with the reason.
    GaveUp(&'static str),
}

/// Decides one key, whose unobserved open writes were left out.
pub(crate) fn check_key(ops: &[RegisterOp], budget: LinearizationSearchBudget) -> KeyLinearizabilityResult {
    let refuted = match verify_claimed_order(ops) {
        Ok(()) => {
            return KeyLinearizabilityResult {
                solver: LinearizabilitySolverKind::Witness,
                result: Linearizability::Yes,
                witness_error: None,
            };
        }
        Err(refuted) => refuted,
    };
    let (solver, result) = match check_by_zones(ops) {
        ZoneLinearizabilityResult::Linearizable => (LinearizabilitySolverKind::Zones, Linearizability::Yes),
        ZoneLinearizabilityResult::Illegal(shown) => (LinearizabilitySolverKind::Zones, Linearizability::No(shown)),
        ZoneLinearizabilityResult::NotApplicable => {
            (LinearizabilitySolverKind::Search, decide_by_search(ops, &refuted, budget))
        }
    };
    KeyLinearizabilityResult { solver, result, witness_error: Some(refuted) }
}

/// Searches first near where the witness failed: an illegal fragment settles the key cheaply.
fn decide_by_search(
    ops: &[RegisterOp],
    refuted: &WitnessOrderError,
    budget: LinearizationSearchBudget,
) -> Linearizability {
    let near = refuted.op_indexes();
    let brief = LinearizationSearchBudget { time: budget.time / 8, ..budget };
    if !matches!(refuted, WitnessOrderError::NoVersions(_))
        && let Some(part) = minimise_violation(ops, &near, brief)
    {
        let shown = |op: &RegisterOp| part.ops.iter().any(|other| other.op_index == op.op_index);
        return Linearizability::No((0..ops.len()).filter(|&i| shown(&ops[i])).collect());
    }
    match search_linearization(ops, budget) {
        LinearizationSearchResult::Linearizable => Linearizability::Yes,
        LinearizationSearchResult::Illegal => Linearizability::No(near),
        LinearizationSearchResult::GaveUp(why) => Linearizability::GaveUp(why),
    }
}

impl WitnessOrderError {
    pub(crate) fn op_indexes(&self) -> Vec<usize> {
        match *self {
            Self::NoVersions(one) | Self::Illegal(one, None) => vec![one],
            Self::VersionMismatch(one, other) | Self::RealTimeOrder(one, other) | Self::Illegal(one, Some(other)) => {
                vec![one, other]
            }
        }
    }
}

/// Checks all keys, with or without lease reads. Also returns the false order claims of linearizable keys.
pub(crate) fn check_linearizability(
    history: &OperationHistory,
    registers: &[RegisterHistory],
    leases: bool,
    budget: LinearizationSearchBudget,
) -> (CheckerFinding, Vec<CounterExample>) {
    let watch = Stopwatch::start();
    let mut verdict = find_downgraded_read(history, leases).map_or(CheckerVerdict::Valid, CheckerVerdict::Invalid);
    let mut tally = LinearizabilitySolverStats::default();
    let mut false_claims = Vec::new();
    for register in registers.iter().filter(|register| !leases || register.has_lease_reads) {
        let ops = register.relevant_ops(history, leases);
        let left = budget.time.saturating_sub(watch.elapsed());
        let decision = check_key(&ops, LinearizationSearchBudget { time: left, ..budget });
        tally.add(&ops, &decision);
        let is_first = !matches!(verdict, CheckerVerdict::Invalid(_));
        verdict = verdict.most_severe(match decision.result {
            Linearizability::Yes => {
                false_claims.extend(
                    decision.witness_error.and_then(|refuted| bad_revision_counterexample(history, &ops, &refuted)),
                );
                CheckerVerdict::Valid
            }
            Linearizability::No(shown) if is_first => {
                CheckerVerdict::Invalid(build_counter_example(history, &ops, &shown, budget))
            }
            // One counter-example is enough; the others are only counted.
            Linearizability::No(_) => CheckerVerdict::Valid,
            Linearizability::GaveUp(why) => CheckerVerdict::Unknown(format!(
                "{}: {why} before {} operations were ordered",
                ops.first().map_or("a key", |op| key_name(history, op)),
                ops.len()
            )),
        });
    }
    if tally.ops == 0 {
        verdict = verdict.most_severe(CheckerVerdict::Unknown("there is nothing to check".to_owned()));
    }
    let checker = if leases { "lease" } else { "linearizable" };
    (CheckerFinding { checker, verdict, evidence: tally.summary() }, false_claims)
}

#[derive(Default)]
struct LinearizabilitySolverStats {
    ops: usize,
    witness: usize,
    zones: usize,
    search: usize,
    invalid: usize,
}

impl LinearizabilitySolverStats {
    fn add(&mut self, ops: &[RegisterOp], decision: &KeyLinearizabilityResult) {
        if ops.is_empty() {
            return;
        }
        self.ops += ops.len();
        self.invalid += usize::from(matches!(decision.result, Linearizability::No(_)));
        match decision.solver {
            LinearizabilitySolverKind::Witness => self.witness += 1,
            LinearizabilitySolverKind::Zones => self.zones += 1,
            LinearizabilitySolverKind::Search => self.search += 1,
        }
    }

    fn summary(&self) -> String {
        let Self { ops, witness, zones, search, invalid } = self;
        let keys = witness + zones + search;
        let wrong = if *invalid == 0 { String::new() } else { format!("; wrong: {invalid}") };
        format!(
            "{ops} operations on {keys} keys: {witness} by witness, {zones} by zones, {search} by \
             search{wrong}"
        )
    }
}

fn key_name<'a>(history: &'a OperationHistory, op: &RegisterOp) -> &'a str {
    history.operations[op.op_index].key.map_or("", |key| history.key_name(key))
}

/// A key that is linearizable, but not in the order that its responses claim.
fn bad_revision_counterexample(
    history: &OperationHistory,
    ops: &[RegisterOp],
    refuted: &WitnessOrderError,
) -> Option<CounterExample> {
    let why = match refuted {
        WitnessOrderError::NoVersions(_) => return None,
        WitnessOrderError::VersionMismatch(..) => "two answers name different versions of one value",
        WitnessOrderError::RealTimeOrder(..) => {
            "by their revisions and counts the first of these comes after the second, which began \
             only when it had ended"
        }
        WitnessOrderError::Illegal(..) => "at the place that its revision or count gives it, it cannot happen",
    };
    let places = refuted.op_indexes().iter().map(|&i| ops[i].op_index).collect();
    Some(CounterExample::new(history, why.to_owned(), places))
}

/// Finds a response with a weaker consistency than was requested.
fn find_downgraded_read(history: &OperationHistory, leases: bool) -> Option<CounterExample> {
    let asked = if leases { ReadMode::Lease } else { ReadMode::Linearizable };
    let less = history.operations.iter().position(|operation| {
        let promised = effective_read_mode(operation);
        operation.function == JepsenOpFunction::Read
            && operation.mode == Some(asked)
            && promised.is_some_and(|promised| asked < promised)
    });
    let why = "the answer promises less than was asked for".to_owned();
    less.map(|place| CounterExample::new(history, why, vec![place]))
}

fn build_counter_example(
    history: &OperationHistory,
    ops: &[RegisterOp],
    shown: &[usize],
    budget: LinearizationSearchBudget,
) -> CounterExample {
    let budget = LinearizationSearchBudget { time: budget.time.max(Duration::from_secs(2)) / 2, ..budget };
    let (part, minimal) = match minimise_violation(ops, shown, budget) {
        Some(part) => (part.ops, part.minimal),
        None => (shown.iter().map(|&i| ops[i]).collect(), false),
    };
    let places = part.iter().map(|op| op.op_index).collect();
    let found = CounterExample::new(history, describe_violation(&part).to_owned(), places);
    CounterExample { minimal, ..found }
}

fn describe_violation(part: &[RegisterOp]) -> &'static str {
    let maker = |value| part.iter().find(|op| op.written_value() == Some(value));
    for op in part {
        let Some(Some(seen)) = op.observed_value() else { continue };
        match maker(seen) {
            None => return "a value was seen that nobody wrote",
            Some(maker) if op.ends_before(maker) => {
                return "a value was seen before its write had begun";
            }
            Some(_) => {}
        }
    }
    let reads = part.iter().filter(|op| matches!(op.step, RegisterOpEffect::Read(_))).count();
    match (part.len() - reads, reads) {
        (_, 1) => "a read missed a write that had been acknowledged before it began",
        (_, 2..) => "these reads saw the key go back to what it had been before",
        _ => "no order of these operations explains what they saw",
    }
}

/// A key as a register: what its operations did to it, without the rest.
#[derive(Clone, Debug, Default)]
pub(crate) struct RegisterHistory {
    /// The key's operations, in the order of their invocations.
    pub(crate) ops: Vec<RegisterOp>,
    /// Some of the key's values expire, so values alone cannot show whether an absence is legal.
    pub(crate) expires: bool,
    /// Some of the key's completed reads requested or declare lease consistency.
    pub(crate) has_lease_reads: bool,
}

/// Values by key and version, from acknowledged responses.
type ValuesByVersion = BTreeMap<(HistoryKeyId, u64), u64>;

/// Returns the registers of a history, by [`crate::history::HistoryKeyId`], without stale reads. `evicts`: keys may vanish.
pub(crate) fn build_registers(history: &OperationHistory, evicts: bool) -> Vec<RegisterHistory> {
    let mut registers = vec![RegisterHistory::default(); history.keys.len()];
    let versions = values_by_version(history);
    for (place, operation) in history.operations.iter().enumerate() {
        let Some(key) = operation.key else { continue };
        let register = &mut registers[key.0 as usize];
        let ttl = operation.ttl_ms.is_some() && operation.function != JepsenOpFunction::Read;
        register.expires |= ttl;
        let lease = Some(ReadMode::Lease);
        let leased = operation.mode == lease || effective_read_mode(operation) == lease;
        register.has_lease_reads |= operation.ok_payload().is_some() && leased;
        let op = to_register_op(place, operation, &versions);
        register.ops.extend(op.map(|op| if evicts { op.treat_absence_as_eviction() } else { op }));
    }
    registers
}

/// The consistency that the response declares, or else the requested one.
pub(crate) fn effective_read_mode(operation: &JepsenClientOperation) -> Option<ReadMode> {
    operation.ok_payload().and_then(|response| response.mode).or(operation.mode)
}

/// Converts an operation to a step. `None` if it had no effect and saw nothing, or is not a
/// register operation.
fn to_register_op(
    op_index: usize,
    operation: &JepsenClientOperation,
    versions: &ValuesByVersion,
) -> Option<RegisterOp> {
    let (response, step) = match &operation.outcome {
        JepsenOpOutcome::Ok(_, response) => (Some(&**response), to_register_step(operation, Some(response))?),
        JepsenOpOutcome::Open(..) => (None, to_register_step(operation, None)?),
        JepsenOpOutcome::Fail(_, _, told) => {
            let response = told.as_deref().filter(|_| operation.function == JepsenOpFunction::Cas)?;
            (Some(response), failed_cas_as_read_step(operation, response, versions)?)
        }
    };
    Some(RegisterOp {
        op_index,
        call: operation.call.index,
        end: operation.end_index(),
        step,
        revision: response.and_then(|response| response.revision),
        applied: response.and_then(|response| response.applied),
        log_time_ms: response.and_then(|response| response.log_time_ms),
    })
}

/// What a failed condition observed, derived from the reported version. `None`: that version's
/// value is unknown.
fn failed_cas_as_read_step(
    operation: &JepsenClientOperation,
    response: &HistoryEventPayload,
    versions: &ValuesByVersion,
) -> Option<RegisterOpEffect> {
    match response.revision {
        None => Some(RegisterOpEffect::Read(None)),
        Some(revision) => {
            let value = versions.get(&(operation.key?, revision))?;
            Some(RegisterOpEffect::Read(Some(*value)))
        }
    }
}

fn values_by_version(history: &OperationHistory) -> ValuesByVersion {
    let mut versions = ValuesByVersion::new();
    for operation in &history.operations {
        let Some((key, response)) = operation.key.zip(operation.ok_payload()) else { continue };
        let value = match (operation.function, &operation.value, &response.value) {
            (JepsenOpFunction::Read, _, HistoryValue::One(value))
            | (JepsenOpFunction::Write | JepsenOpFunction::Add, HistoryValue::One(value), _)
            | (JepsenOpFunction::Cas, HistoryValue::Pair(_, value), _) => *value,
            _ => continue,
        };
        if let Some(revision) = response.revision {
            // Two values with one version are left to the certificate checker.
            versions.entry((key, revision)).or_insert(value);
        }
    }
    versions
}

fn to_register_step(
    operation: &JepsenClientOperation,
    response: Option<&HistoryEventPayload>,
) -> Option<RegisterOpEffect> {
    match (operation.function, &operation.value) {
        (JepsenOpFunction::Read, _) if effective_read_mode(operation) != Some(ReadMode::Stale) => {
            match response?.value {
                HistoryValue::Null => Some(RegisterOpEffect::Read(None)),
                HistoryValue::One(value) => Some(RegisterOpEffect::Read(Some(value))),
                HistoryValue::Pair(..) | HistoryValue::Many(_) => None,
            }
        }
        (JepsenOpFunction::Write | JepsenOpFunction::Add, HistoryValue::One(value)) => {
            Some(RegisterOpEffect::Write(*value))
        }
        (JepsenOpFunction::Cas, HistoryValue::Pair(old, new)) => Some(RegisterOpEffect::Cas(*old, *new)),
        (JepsenOpFunction::Delete, _) => Some(RegisterOpEffect::Delete),
        _ => None,
    }
}

impl RegisterHistory {
    /// Returns the operations that bear on linearizability: without lease reads unless they are
    /// asked for, without open operations that nobody saw, and of a key that expires without what
    /// expiry can explain.
    ///
    /// An open write whose value was never observed or expected can be dropped: it need not take
    /// effect, and if an order with it is legal, so is the order without it.
    pub(crate) fn relevant_ops(&self, history: &OperationHistory, leases: bool) -> Vec<RegisterOp> {
        let lease = |op: &&RegisterOp| effective_read_mode(&history.operations[op.op_index]) == Some(ReadMode::Lease);
        let mut ops: Vec<RegisterOp> = self.ops.iter().filter(|op| leases || !lease(op)).copied().collect();
        if self.expires {
            ops.retain(|op| op.step != RegisterOpEffect::Read(None));
            for op in &mut ops {
                if let RegisterOpEffect::Cas(None, new) = op.step {
                    op.step = RegisterOpEffect::Write(new);
                }
            }
        }
        drop_unseen_indefinite_writes(&mut ops);
        ops
    }
}

/// Leaves out open writes, and open compare-and-swaps, whose values nobody saw.
pub(crate) fn drop_unseen_indefinite_writes(ops: &mut Vec<RegisterOp>) {
    if ops.iter().any(|op| matches!(op.step, RegisterOpEffect::Refused(_))) {
        return;
    }
    loop {
        let mut seen: Vec<u64> = ops.iter().filter_map(|op| op.observed_value().flatten()).collect();
        seen.sort_unstable();
        let before = ops.len();
        ops.retain(|op| {
            let unseen = op.written_value().is_some_and(|made| seen.binary_search(&made).is_err());
            !(op.has_unknown_outcome() && unseen)
        });
        // Dropping one may leave the value that it expected unobserved.
        if ops.len() == before {
            return;
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct IllegalSubhistory {
    pub(crate) ops: Vec<RegisterOp>,
    /// None of the operations can be left out.
    pub(crate) minimal: bool,
}

/// The shortest part of a register's history that is still a violation.
///
/// Operations are left out in ever smaller pieces, then one by one, as long as what remains has no
/// legal order (Zeller and Hildebrandt's ddmin, 2002). At the end none can be left out.
///
/// *Not every subset is evidence*: without its write, any read is illegal. A subset is used only if
/// it is legal whenever the whole is. So it contains the writer of every value seen in it and, for
/// every absence, each delete invoked before that read ended, unless a write in the subset
/// definitely came between. Everything else was unobserved in the subset, so removing it keeps a
/// legal order legal.
///
/// Returns a part of `ops` that has no legal order, if one can be shown within the budget: around the
/// operations `hint`, or else in the whole.
pub(crate) fn minimise_violation(
    ops: &[RegisterOp],
    hint: &[usize],
    budget: LinearizationSearchBudget,
) -> Option<IllegalSubhistory> {
    let stopwatch = Stopwatch::start();
    let writers = ops.iter().enumerate().filter_map(|(i, op)| Some((op.written_value()?, i))).collect();
    let whole = HistoryMinimiser { ops, writers, budget, stopwatch };
    let near = whole.with_observed_writes_kept((0..ops.len()).map(|i| hint.contains(&i)).collect());
    let all = vec![true; ops.len()];
    let mut kept = [near, all].into_iter().find(|kept| whole.is_illegal(kept))?;
    let mut piece = ops.len().div_ceil(2).max(1);
    let minimal = loop {
        let progress = whole.drop_chunks_if_still_illegal(&mut kept, piece);
        if whole.is_out_of_time() {
            break false;
        }
        match (piece, progress) {
            (1, false) => break true,
            (1, true) => {}
            _ => piece = piece.min(count_kept(&kept)).div_ceil(2),
        }
    };
    Some(IllegalSubhistory { ops: whole.kept_ops(&kept), minimal })
}

fn count_kept(kept: &[bool]) -> usize {
    kept.iter().filter(|kept| **kept).count()
}

struct HistoryMinimiser<'a> {
    ops: &'a [RegisterOp],
    writers: BTreeMap<u64, usize>,
    budget: LinearizationSearchBudget,
    stopwatch: Stopwatch,
}

impl HistoryMinimiser<'_> {
    /// Leaves out what operations it can, `piece` at a time. Returns whether any were left out.
    fn drop_chunks_if_still_illegal(&self, kept: &mut Vec<bool>, piece: usize) -> bool {
        let candidates: Vec<usize> = (0..kept.len()).filter(|&i| kept[i]).collect();
        let mut progress = false;
        for out in candidates.chunks(piece) {
            if self.is_out_of_time() {
                return progress;
            }
            let mut fewer = kept.clone();
            out.iter().for_each(|&i| fewer[i] = false);
            let fewer = self.with_observed_writes_kept(fewer);
            if count_kept(&fewer) < count_kept(kept) && self.is_illegal(&fewer) {
                *kept = fewer;
                progress = true;
            }
        }
        progress
    }

    /// Adds the operations that a subset needs to be valid evidence.
    fn with_observed_writes_kept(&self, mut kept: Vec<bool>) -> Vec<bool> {
        let mut new: Vec<usize> = (0..kept.len()).filter(|&i| kept[i]).collect();
        while let Some(i) = new.pop() {
            let seen = self.ops[i].observed_value().flatten();
            if let Some(&maker) = seen.and_then(|seen| self.writers.get(&seen))
                && !kept[maker]
            {
                kept[maker] = true;
                new.push(maker);
            }
        }
        self.keep_deletes_explaining_misses(&mut kept);
        kept
    }

    fn keep_deletes_explaining_misses(&self, kept: &mut [bool]) {
        let all = || self.ops.iter().enumerate();
        let mut writes: Vec<(u64, u64)> =
            all().filter(|&(i, op)| kept[i] && op.written_value().is_some()).map(|(_, op)| (op.end, op.call)).collect();
        writes.sort_unstable();
        // The latest beginning of a write that ended by then.
        let mut latest = 0;
        for (_, call) in &mut writes {
            latest = latest.max(*call);
            *call = latest;
        }
        let absences: Vec<(u64, u64)> = all()
            .filter(|&(i, op)| kept[i] && op.observed_value() == Some(None))
            .map(|(_, op)| {
                let ended = writes.partition_point(|&(end, _)| end < op.call);
                (ended.checked_sub(1).map_or(0, |last| writes[last].1), op.end)
            })
            .collect();
        for (i, op) in all().filter(|(_, op)| op.step == RegisterOpEffect::Delete) {
            let explains = |&(since, end): &(u64, u64)| since <= op.end && op.call < end;
            kept[i] |= absences.iter().any(explains);
        }
    }

    fn kept_ops(&self, kept: &[bool]) -> Vec<RegisterOp> {
        let all = self.ops.iter().zip(kept);
        all.filter(|(_, kept)| **kept).map(|(op, _)| *op).collect()
    }

    fn is_illegal(&self, kept: &[bool]) -> bool {
        let part = self.kept_ops(kept);
        match check_by_zones(&part) {
            ZoneLinearizabilityResult::Illegal(_) => true,
            ZoneLinearizabilityResult::Linearizable => false,
            ZoneLinearizabilityResult::NotApplicable => {
                search_linearization(&part, self.remaining_budget()) == LinearizationSearchResult::Illegal
            }
        }
    }

    fn remaining_budget(&self) -> LinearizationSearchBudget {
        let time = self.budget.time.saturating_sub(self.stopwatch.elapsed());
        LinearizationSearchBudget { time: time.min(self.budget.time / 4), ..self.budget }
    }

    fn is_out_of_time(&self) -> bool {
        self.remaining_budget().time == Duration::ZERO
    }
}
