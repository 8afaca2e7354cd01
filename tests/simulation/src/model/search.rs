//! Searches for an order of a history's operations in which the store gives each its real reply (Wing and Gong, with
//! Lowe's memory of the states that have failed).
//!
//! Operations on different keys commute, which saves most of the orders in three ways:
//! - Each step chooses only among the operations that bear on the one that must end first.
//! - Operations of unknown outcome, and lapses such as an expiry, are optional. Each can be put off until just before
//!   the next operation that touches its keys, and is tried only when nothing else is left to try.
//! - A dead end names the keys that cause it, and the search goes straight back to the last choice about those.

use std::collections::{BTreeMap, VecDeque};

use super::Rules;
use super::store::{Action, Store};
use crate::names::Footprint;
use crate::value::Value;

/// How many steps of the store a search may take.
const STEPS_MAX: u64 = 100_000;

#[derive(Debug)]
pub(super) struct Operation {
    /// The time, the client and the request.
    pub(super) label: String,
    pub(super) begin: u64,
    /// `None`: the operation may take effect at any later time, or never.
    pub(super) end: Option<u64>,
    /// The operations of its pipeline that it must follow.
    pub(super) follows: Vec<usize>,
    pub(super) footprint: Footprint,
    pub(super) is_read: bool,
    pub(super) action: Action,
    pub(super) reply: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Valid,
    /// No order exists. The text names the replies that the longest order could not explain.
    Invalid(String),
    /// The search has reached its bound. The text is as for `Invalid`.
    Undecided(String),
}

/// Which of the optional operations have taken effect: a bit for each.
type Spent = u128;

/// An error has the keys whose state and remaining operations allow no order, whatever happens to the others.
type Outcome = Result<(), Footprint>;

struct Search<'a> {
    operations: &'a [Operation],
    optional: Vec<&'a Operation>,
    is_done: Vec<bool>,
    /// A hash of `is_done`.
    done_hash: u64,
    /// For each state that has failed, the optional operations that had been spent, and the cause.
    dead_ends: BTreeMap<(u64, u64), Vec<(Spent, Footprint)>>,
    steps: u64,
    /// The length of the longest order so far, and the replies that stopped it.
    longest: (usize, BTreeMap<usize, String>),
}

/// What can come next, and bears on the operation that must end first.
struct Choices {
    operations: Vec<usize>,
    optional: Vec<usize>,
    footprint: Footprint,
}

pub(super) fn find_order(operations: &[Operation], rules: &Rules) -> Verdict {
    let optional: Vec<_> = operations.iter().filter(|it| it.end.is_none()).collect();
    let is_complete = optional.len() <= Spent::BITS as usize;
    let (is_done, (dead_ends, longest)) = (operations.iter().map(|it| it.end.is_none()).collect(), Default::default());
    let mut search = Search { operations, optional, is_done, done_hash: 0, dead_ends, steps: 0, longest };
    search.optional.truncate(Spent::BITS as usize);
    if search.extend(&Store::new(rules), 0, 0).is_ok() {
        return Verdict::Valid;
    }
    let unexplained = search.longest.1.into_values().collect::<Vec<_>>().join("\n");
    if is_complete && search.steps < STEPS_MAX {
        Verdict::Invalid(unexplained)
    } else {
        Verdict::Undecided(unexplained)
    }
}

impl<'a> Search<'a> {
    /// Extends the order so far, of `length` operations, to all.
    fn extend(&mut self, store: &Store<'_>, spent: Spent, length: usize) -> Outcome {
        let Some(choices) = self.choices(store, spent) else { return Ok(()) };
        let state = (self.done_hash, store.fingerprint());
        if let Some((_, cause)) = self.dead_ends.get(&state).into_iter().flatten().find(|(its, _)| its & !spent == 0) {
            return Err(*cause);
        }
        if STEPS_MAX <= self.steps {
            return Err(0);
        }
        let outcome = self.try_choices(&choices, (store, state.1), spent, length);
        outcome.inspect_err(|cause| self.dead_ends.entry(state).or_default().push((spent, *cause)))
    }

    fn choices(&self, store: &Store<'_>, spent: Spent) -> Option<Choices> {
        let left = || (0..self.operations.len()).filter(|at| !self.is_done[*at]);
        let first = left().map(|at| &self.operations[at]).min_by_key(|it| it.end)?;
        let has_begun = |it: &Operation| Some(it.begin) < first.end;
        let awaited = |it: &'a Operation| it.follows.iter().copied().filter(|earlier| !self.is_done[*earlier]);
        let mut operations: Vec<_> = left().filter(|at| has_begun(&self.operations[*at])).collect();
        let mut optional: Vec<_> =
            (0..self.optional.len()).filter(|it| spent >> it & 1 == 0 && has_begun(self.optional[*it])).collect();
        let all = operations.iter().map(|at| &self.operations[*at]).chain(optional.iter().map(|it| self.optional[*it]));
        let footprints = all.map(|it| awaited(it).fold(it.footprint, |all, at| all | self.operations[at].footprint));
        let footprints: Vec<_> = footprints.chain(store.lapses().into_iter().map(|(its, _)| its)).collect();
        let footprint = connected(first.footprint, &footprints);
        let is_choice = |it: &'a Operation| it.footprint & footprint != 0 && awaited(it).next().is_none();
        operations.retain(|at| is_choice(&self.operations[*at]));
        operations.sort_by_key(|at| self.operations[*at].end);
        optional.retain(|it| is_choice(self.optional[*it]));
        Some(Choices { operations, optional, footprint })
    }

    fn try_choices(
        &mut self,
        choices: &Choices,
        (store, fingerprint): (&Store<'_>, u64),
        spent: Spent,
        length: usize,
    ) -> Outcome {
        let mut reads = BTreeMap::new();
        for &at in choices.operations.iter().filter(|at| self.operations[**at].is_read) {
            let stores = self.take(store, at, length);
            // No order is lost by taking at once a read that fits and tells nothing new.
            if stores.iter().any(|after| after.fingerprint() == fingerprint) {
                return self.extend_by(at, store, spent, length);
            }
            reads.insert(at, stores);
        }
        let mut causes = choices.footprint;
        for &at in &choices.operations {
            for after in reads.remove(&at).unwrap_or_else(|| self.take(store, at, length)) {
                match self.extend_by(at, &after, spent, length) {
                    Err(cause) if cause & self.operations[at].footprint != 0 => causes |= cause,
                    outcome => return outcome,
                }
            }
        }
        self.try_after_options(choices, (store, spent), causes, length)
    }

    /// Tries each operation after ever more of the optional steps that bear on it.
    fn try_after_options(
        &mut self,
        choices: &Choices,
        (store, spent): (&Store<'_>, Spent),
        mut causes: Footprint,
        length: usize,
    ) -> Outcome {
        let mut queue: VecDeque<_> = choices.operations.iter().map(|at| (*at, store.clone(), spent)).collect();
        let mut seen: BTreeMap<_, _> = queue.iter().map(|it| ((it.0, store.fingerprint()), vec![spent])).collect();
        while let Some((at, store, spent)) = queue.pop_front().filter(|_| self.steps < STEPS_MAX) {
            for (store, spent) in self.optional_steps(at, &store, spent, &choices.optional) {
                let earlier = seen.entry((at, store.fingerprint())).or_default();
                if earlier.iter().any(|its| its & !spent == 0) {
                    continue;
                }
                earlier.push(spent);
                for after in self.take(&store, at, length) {
                    match self.extend_by(at, &after, spent, length) {
                        Err(cause) if cause & choices.footprint != 0 => causes |= cause,
                        outcome => return outcome,
                    }
                }
                queue.push_back((at, store, spent));
            }
        }
        Err(causes)
    }

    /// Returns the stores after each optional step that bears on an operation.
    fn optional_steps<'s>(
        &mut self,
        at: usize,
        store: &Store<'s>,
        spent: Spent,
        optional: &[usize],
    ) -> Vec<(Store<'s>, Spent)> {
        let (lapses, open) = (store.lapses(), optional.iter().filter(|it| spent >> **it & 1 == 0));
        let all = open.clone().map(|it| self.optional[*it].footprint).chain(lapses.iter().map(|(its, _)| *its));
        let reach = connected(self.operations[at].footprint, &all.collect::<Vec<_>>());
        let lapsed = lapses.iter().filter(|(footprint, _)| footprint & reach != 0);
        let mut steps: Vec<_> = lapsed.map(|(_, lapse)| (store.after(lapse), spent)).collect();
        for &it in open.filter(|it| self.optional[**it].footprint & reach != 0) {
            let Operation { action, reply, .. } = self.optional[it];
            steps.extend(store.outcomes(action, reply).into_iter().map(|(after, _)| (after, spent | 1 << it)));
        }
        self.steps += steps.len() as u64;
        steps
    }

    fn extend_by(&mut self, at: usize, after: &Store<'_>, spent: Spent, length: usize) -> Outcome {
        let bits = xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes());
        (self.is_done[at], self.done_hash) = (true, self.done_hash ^ bits);
        let outcome = self.extend(after, spent, length + 1);
        (self.is_done[at], self.done_hash) = (false, self.done_hash ^ bits);
        outcome
    }

    /// Returns the stores after an operation that give it its real reply.
    fn take<'s>(&mut self, store: &Store<'s>, at: usize, length: usize) -> Vec<Store<'s>> {
        let Operation { label, action, reply, .. }: &'a Operation = &self.operations[at];
        let (mut stores, mut other) = (Vec::new(), None);
        self.steps += 1;
        for (mut after, expected) in store.outcomes(action, reply) {
            if after.accept(&expected, reply) { stores.push(after) } else { other = other.or(Some(expected)) }
        }
        if self.longest.0 < length {
            self.longest = (length, BTreeMap::new());
        }
        if let Some(expected) = other.filter(|_| self.longest.0 == length && stores.is_empty()) {
            self.longest.1.entry(at).or_insert_with(|| format!("{label}\n    got    {reply}\n    not    {expected}"));
        }
        stores
    }
}

/// Returns `start` with all the footprints that overlap it, also through each other.
fn connected(start: Footprint, footprints: &[Footprint]) -> Footprint {
    let reach = footprints.iter().filter(|it| *it & start != 0).fold(start, |all, it| all | it);
    if reach == start { start } else { connected(reach, footprints) }
}
