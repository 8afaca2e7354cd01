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

use crate::checker::op::{Op, Step};
use crate::checker::solvers::{Budget, Search, WitnessError, Zones, search, witness, zones};
use crate::checker::{CounterExample, Finding, Verdict};
use crate::history::{
    Answer, Function, History, KeyId, Mode, Operation, Outcome, Stopwatch, Value,
};

/// How a key was decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    /// By the order that its answers claim.
    Witness,
    Zones,
    Search,
}

/// What is known of a key.
#[derive(Clone, Debug)]
pub(crate) struct Decision {
    pub(crate) by: Method,
    pub(crate) answer: Order,
    /// Why the order claimed by its responses is not a proof.
    pub(crate) refuted: Option<WitnessError>,
}

/// Whether a key is linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Yes,
    /// It is not; these operations are a starting point.
    No(Vec<usize>),
    /// Undecided, with the reason.
    GaveUp(&'static str),
}

/// Decides one key, whose unseen open writes were left out.
pub(crate) fn decide(ops: &[Op], budget: Budget) -> Decision {
    let refuted = match witness(ops) {
        Ok(()) => return Decision { by: Method::Witness, answer: Order::Yes, refuted: None },
        Err(refuted) => refuted,
    };
    let (by, answer) = match zones(ops) {
        Zones::Linearizable => (Method::Zones, Order::Yes),
        Zones::Illegal(shown) => (Method::Zones, Order::No(shown)),
        Zones::Beyond => (Method::Search, by_search(ops, &refuted, budget)),
    };
    Decision { by, answer, refuted: Some(refuted) }
}

/// Searches first near where the witness failed: an illegal fragment settles the key cheaply.
fn by_search(ops: &[Op], refuted: &WitnessError, budget: Budget) -> Order {
    let near = refuted.places();
    let brief = Budget { time: budget.time / 8, ..budget };
    if !matches!(refuted, WitnessError::Silent(_))
        && let Some(part) = minimise(ops, &near, brief)
    {
        let shown = |op: &Op| part.ops.iter().any(|other| other.place == op.place);
        return Order::No((0..ops.len()).filter(|&i| shown(&ops[i])).collect());
    }
    match search(ops, budget) {
        Search::Linearizable => Order::Yes,
        Search::Illegal => Order::No(near),
        Search::GaveUp(why) => Order::GaveUp(why),
    }
}

impl WitnessError {
    /// The operations that it is about.
    pub(crate) fn places(&self) -> Vec<usize> {
        match *self {
            Self::Silent(one) | Self::Illegal(one, None) => vec![one],
            Self::Versions(one, other)
            | Self::Order(one, other)
            | Self::Illegal(one, Some(other)) => vec![one, other],
        }
    }
}

/// Checks all keys, with or without lease reads. Also returns the false order claims of linearizable keys.
pub(crate) fn linearizable(
    history: &History,
    registers: &[Register],
    leases: bool,
    budget: Budget,
) -> (Finding, Vec<CounterExample>) {
    let watch = Stopwatch::start();
    let mut verdict = downgraded(history, leases).map_or(Verdict::Valid, Verdict::Invalid);
    let mut tally = Tally::default();
    let mut false_claims = Vec::new();
    for register in registers.iter().filter(|register| !leases || register.leased) {
        let ops = register.relevant(history, leases);
        let left = budget.time.saturating_sub(watch.elapsed());
        let decision = decide(&ops, Budget { time: left, ..budget });
        tally.add(&ops, &decision);
        let is_first = !matches!(verdict, Verdict::Invalid(_));
        verdict = verdict.and(match decision.answer {
            Order::Yes => {
                false_claims.extend(
                    decision.refuted.and_then(|refuted| false_claim(history, &ops, &refuted)),
                );
                Verdict::Valid
            }
            Order::No(shown) if is_first => {
                Verdict::Invalid(explain(history, &ops, &shown, budget))
            }
            // One counter-example is enough; the others are only counted.
            Order::No(_) => Verdict::Valid,
            Order::GaveUp(why) => Verdict::Unknown(format!(
                "{}: {why} before {} operations were ordered",
                ops.first().map_or("a key", |op| key_of(history, op)),
                ops.len()
            )),
        });
    }
    if tally.ops == 0 {
        verdict = verdict.and(Verdict::Unknown("there is nothing to check".to_owned()));
    }
    let checker = if leases { "lease" } else { "linearizable" };
    (Finding { checker, verdict, grounds: tally.grounds() }, false_claims)
}

#[derive(Default)]
struct Tally {
    ops: usize,
    witness: usize,
    zones: usize,
    search: usize,
    invalid: usize,
}

impl Tally {
    fn add(&mut self, ops: &[Op], decision: &Decision) {
        if ops.is_empty() {
            return;
        }
        self.ops += ops.len();
        self.invalid += usize::from(matches!(decision.answer, Order::No(_)));
        match decision.by {
            Method::Witness => self.witness += 1,
            Method::Zones => self.zones += 1,
            Method::Search => self.search += 1,
        }
    }

    fn grounds(&self) -> String {
        let Self { ops, witness, zones, search, invalid } = self;
        let keys = witness + zones + search;
        let wrong = if *invalid == 0 { String::new() } else { format!("; wrong: {invalid}") };
        format!(
            "{ops} operations on {keys} keys: {witness} by witness, {zones} by zones, {search} by \
             search{wrong}"
        )
    }
}

fn key_of<'a>(history: &'a History, op: &Op) -> &'a str {
    history.operations[op.place].key.map_or("", |key| history.key(key))
}

/// A key that is linearizable, but not in the order that its responses claim.
fn false_claim(history: &History, ops: &[Op], refuted: &WitnessError) -> Option<CounterExample> {
    let why = match refuted {
        WitnessError::Silent(_) => return None,
        WitnessError::Versions(..) => "two answers name different versions of one value",
        WitnessError::Order(..) => {
            "by their revisions and counts the first of these comes after the second, which began \
             only when it had ended"
        }
        WitnessError::Illegal(..) => {
            "at the place that its revision or count gives it, it cannot happen"
        }
    };
    let places = refuted.places().iter().map(|&i| ops[i].place).collect();
    Some(CounterExample::of(history, why.to_owned(), places))
}

/// An answer that promises less than was asked for.
fn downgraded(history: &History, leases: bool) -> Option<CounterExample> {
    let asked = if leases { Mode::Lease } else { Mode::Linearizable };
    let less = history.operations.iter().position(|operation| {
        let promised = promised(operation);
        operation.function == Function::Read
            && operation.mode == Some(asked)
            && promised.is_some_and(|promised| asked < promised)
    });
    let why = "the answer promises less than was asked for".to_owned();
    less.map(|place| CounterExample::of(history, why, vec![place]))
}

/// Makes a counter-example of a key that is not linearizable.
fn explain(history: &History, ops: &[Op], shown: &[usize], budget: Budget) -> CounterExample {
    let budget = Budget { time: budget.time.max(Duration::from_secs(2)) / 2, ..budget };
    let (part, minimal) = match minimise(ops, shown, budget) {
        Some(part) => (part.ops, part.minimal),
        None => (shown.iter().map(|&i| ops[i]).collect(), false),
    };
    let places = part.iter().map(|op| op.place).collect();
    let found = CounterExample::of(history, reason(&part).to_owned(), places);
    CounterExample { minimal, ..found }
}

/// Says in words what is wrong with a part that has no legal order.
fn reason(part: &[Op]) -> &'static str {
    let maker = |value| part.iter().find(|op| op.made() == Some(value));
    for op in part {
        let Some(Some(seen)) = op.saw() else { continue };
        match maker(seen) {
            None => return "a value was seen that nobody wrote",
            Some(maker) if op.is_before(maker) => {
                return "a value was seen before its write had begun";
            }
            Some(_) => {}
        }
    }
    let reads = part.iter().filter(|op| matches!(op.step, Step::Read(_))).count();
    match (part.len() - reads, reads) {
        (_, 1) => "a read missed a write that had been acknowledged before it began",
        (_, 2..) => "these reads saw the key go back to what it had been before",
        _ => "no order of these operations explains what they saw",
    }
}

/// A key as a register: what its operations did to it, without the rest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Register {
    /// Its operations, in the order of their invocations.
    pub(crate) ops: Vec<Op>,
    /// Some of its values expire, so values alone cannot show whether an absence is legal.
    pub(crate) expires: bool,
    /// Some of its answered reads asked for a lease, or promise one.
    pub(crate) leased: bool,
}

/// Values by key and version, as acknowledged answers tell them.
type Versions = BTreeMap<(KeyId, u64), u64>;

/// Returns the registers of a history, by [`crate::history::KeyId`], without stale reads. `evicts`: keys may vanish.
pub(crate) fn registers(history: &History, evicts: bool) -> Vec<Register> {
    let mut registers = vec![Register::default(); history.keys.len()];
    let versions = versions(history);
    for (place, operation) in history.operations.iter().enumerate() {
        let Some(key) = operation.key else { continue };
        let register = &mut registers[key.0 as usize];
        let ttl = operation.ttl_ms.is_some() && operation.function != Function::Read;
        register.expires |= ttl;
        let lease = Some(Mode::Lease);
        let leased = operation.mode == lease || promised(operation) == lease;
        register.leased |= operation.answer().is_some() && leased;
        let op = op(place, operation, &versions);
        register.ops.extend(op.map(|op| if evicts { op.of_cache() } else { op }));
    }
    registers
}

/// What the answer to a read promises: what it says itself, or else what was asked for.
pub(crate) fn promised(operation: &Operation) -> Option<Mode> {
    operation.answer().and_then(|answer| answer.mode).or(operation.mode)
}

/// Converts an operation to a step. `None` if it had no effect and saw nothing, or is not a
/// register operation.
fn op(place: usize, operation: &Operation, versions: &Versions) -> Option<Op> {
    let (answer, step) = match &operation.outcome {
        Outcome::Ok(_, answer) => (Some(&**answer), step(operation, Some(answer))?),
        Outcome::Open(..) => (None, step(operation, None)?),
        Outcome::Fail(_, _, told) => {
            let answer = told.as_deref()?;
            (Some(answer), shown(operation, answer, versions)?)
        }
    };
    Some(Op {
        place,
        call: operation.call.index,
        end: operation.end_index(),
        step,
        revision: answer.and_then(|answer| answer.revision),
        applied: answer.and_then(|answer| answer.applied),
        log_time_ms: answer.and_then(|answer| answer.log_time_ms),
    })
}

/// What a failed condition observed, derived from the reported version. `None`: that version's
/// value is unknown.
fn shown(operation: &Operation, answer: &Answer, versions: &Versions) -> Option<Step> {
    match answer.revision {
        None => Some(Step::Read(None)),
        Some(revision) => {
            let value = versions.get(&(operation.key?, revision))?;
            Some(Step::Read(Some(*value)))
        }
    }
}

fn versions(history: &History) -> Versions {
    let mut versions = Versions::new();
    for operation in &history.operations {
        let Some((key, answer)) = operation.key.zip(operation.answer()) else { continue };
        let value = match (operation.function, &operation.value, &answer.value) {
            (Function::Read, _, Value::One(value))
            | (Function::Write | Function::Add, Value::One(value), _)
            | (Function::Cas, Value::Pair(_, value), _) => *value,
            _ => continue,
        };
        if let Some(revision) = answer.revision {
            // Two values with one version are left to the certificate checker.
            versions.entry((key, revision)).or_insert(value);
        }
    }
    versions
}

fn step(operation: &Operation, answer: Option<&Answer>) -> Option<Step> {
    match (operation.function, &operation.value) {
        (Function::Read, _) if promised(operation) != Some(Mode::Stale) => match answer?.value {
            Value::Null => Some(Step::Read(None)),
            Value::One(value) => Some(Step::Read(Some(value))),
            Value::Pair(..) | Value::Many(_) => None,
        },
        (Function::Write | Function::Add, Value::One(value)) => Some(Step::Write(*value)),
        (Function::Cas, Value::Pair(old, new)) => Some(Step::Cas(*old, *new)),
        (Function::Delete, _) => Some(Step::Delete),
        _ => None,
    }
}

impl Register {
    /// Returns the operations that bear on linearizability: without lease reads unless they are
    /// asked for, without open operations that nobody saw, and of a key that expires without what
    /// expiry can explain.
    ///
    /// An open write whose value was never observed or expected can be dropped: it need not take
    /// effect, and if an order with it is legal, so is the order without it.
    pub(crate) fn relevant(&self, history: &History, leases: bool) -> Vec<Op> {
        let lease = |op: &&Op| promised(&history.operations[op.place]) == Some(Mode::Lease);
        let mut ops: Vec<Op> = self.ops.iter().filter(|op| leases || !lease(op)).copied().collect();
        if self.expires {
            ops.retain(|op| op.step != Step::Read(None));
            for op in &mut ops {
                if let Step::Cas(None, new) = op.step {
                    op.step = Step::Write(new);
                }
            }
        }
        without_unseen(&mut ops);
        ops
    }
}

/// Leaves out open writes, and open compare-and-swaps, whose values nobody saw.
pub(crate) fn without_unseen(ops: &mut Vec<Op>) {
    if ops.iter().any(|op| matches!(op.step, Step::Refused(_))) {
        return;
    }
    loop {
        let mut seen: Vec<u64> = ops.iter().filter_map(|op| op.saw().flatten()).collect();
        seen.sort_unstable();
        let before = ops.len();
        ops.retain(|op| {
            let unseen = op.made().is_some_and(|made| seen.binary_search(&made).is_err());
            !(op.is_open() && unseen)
        });
        // Dropping one may leave the value that it expected unobserved.
        if ops.len() == before {
            return;
        }
    }
}

/// A part of a history without a legal order.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) ops: Vec<Op>,
    /// None of them can be left out.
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
pub(crate) fn minimise(ops: &[Op], hint: &[usize], budget: Budget) -> Option<Part> {
    let watch = Stopwatch::start();
    let makers = ops.iter().enumerate().filter_map(|(i, op)| Some((op.made()?, i))).collect();
    let whole = Whole { ops, makers, budget, watch };
    let near = whole.closed((0..ops.len()).map(|i| hint.contains(&i)).collect());
    let all = vec![true; ops.len()];
    let mut kept = [near, all].into_iter().find(|kept| whole.is_illegal(kept))?;
    let mut piece = ops.len().div_ceil(2).max(1);
    let minimal = loop {
        let progress = whole.leave_out(&mut kept, piece);
        if whole.is_late() {
            break false;
        }
        match (piece, progress) {
            (1, false) => break true,
            (1, true) => {}
            _ => piece = piece.min(count(&kept)).div_ceil(2),
        }
    };
    Some(Part { ops: whole.part(&kept), minimal })
}

fn count(kept: &[bool]) -> usize {
    kept.iter().filter(|kept| **kept).count()
}

struct Whole<'a> {
    ops: &'a [Op],
    /// Who wrote a value.
    makers: BTreeMap<u64, usize>,
    budget: Budget,
    watch: Stopwatch,
}

impl Whole<'_> {
    /// Leaves out what it can, in pieces of this size; returns whether it could.
    fn leave_out(&self, kept: &mut Vec<bool>, piece: usize) -> bool {
        let candidates: Vec<usize> = (0..kept.len()).filter(|&i| kept[i]).collect();
        let mut progress = false;
        for out in candidates.chunks(piece) {
            if self.is_late() {
                return progress;
            }
            let mut fewer = kept.clone();
            out.iter().for_each(|&i| fewer[i] = false);
            let fewer = self.closed(fewer);
            if count(&fewer) < count(kept) && self.is_illegal(&fewer) {
                *kept = fewer;
                progress = true;
            }
        }
        progress
    }

    /// Adds the operations that a subset needs to be valid evidence.
    fn closed(&self, mut kept: Vec<bool>) -> Vec<bool> {
        let mut new: Vec<usize> = (0..kept.len()).filter(|&i| kept[i]).collect();
        while let Some(i) = new.pop() {
            let seen = self.ops[i].saw().flatten();
            if let Some(&maker) = seen.and_then(|seen| self.makers.get(&seen))
                && !kept[maker]
            {
                kept[maker] = true;
                new.push(maker);
            }
        }
        self.add_deletions(&mut kept);
        kept
    }

    fn add_deletions(&self, kept: &mut [bool]) {
        let all = || self.ops.iter().enumerate();
        let mut writes: Vec<(u64, u64)> = all()
            .filter(|&(i, op)| kept[i] && op.made().is_some())
            .map(|(_, op)| (op.end, op.call))
            .collect();
        writes.sort_unstable();
        // The latest beginning of a write that ended by then.
        let mut latest = 0;
        for (_, call) in &mut writes {
            latest = latest.max(*call);
            *call = latest;
        }
        let absences: Vec<(u64, u64)> = all()
            .filter(|&(i, op)| kept[i] && op.saw() == Some(None))
            .map(|(_, op)| {
                let ended = writes.partition_point(|&(end, _)| end < op.call);
                (ended.checked_sub(1).map_or(0, |last| writes[last].1), op.end)
            })
            .collect();
        for (i, op) in all().filter(|(_, op)| op.step == Step::Delete) {
            let explains = |&(since, end): &(u64, u64)| since <= op.end && op.call < end;
            kept[i] |= absences.iter().any(explains);
        }
    }

    fn part(&self, kept: &[bool]) -> Vec<Op> {
        let all = self.ops.iter().zip(kept);
        all.filter(|(_, kept)| **kept).map(|(op, _)| *op).collect()
    }

    fn is_illegal(&self, kept: &[bool]) -> bool {
        let part = self.part(kept);
        match zones(&part) {
            Zones::Illegal(_) => true,
            Zones::Linearizable => false,
            Zones::Beyond => search(&part, self.left()) == Search::Illegal,
        }
    }

    /// The remaining budget for one search.
    fn left(&self) -> Budget {
        let time = self.budget.time.saturating_sub(self.watch.elapsed());
        Budget { time: time.min(self.budget.time / 4), ..self.budget }
    }

    fn is_late(&self) -> bool {
        self.left().time == Duration::ZERO
    }
}
