//! Searches for an order of a history's operations in which the store gives each its real reply (Wing and Gong, with
//! Lowe's memory of the states that have failed).
//!
//! Operations of unknown outcome, and lapses such as an expiry, are optional. Each can be put off until just before the
//! next operation that touches its keys, so only those are tried, and only when nothing else is left to try.

use std::collections::{BTreeMap, VecDeque};

use super::Rules;
use super::store::{Action, Store};
use crate::names::Footprint;
use crate::value::Value;

/// How many steps of the store a search may take.
const STEPS_MAX: u64 = 60_000;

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

struct Search<'a> {
    operations: &'a [Operation],
    optional: Vec<&'a Operation>,
    is_done: Vec<bool>,
    /// A hash of `is_done`.
    done_hash: u64,
    /// For each state that was tried, the sets of optional operations that had been spent.
    tried: BTreeMap<(u64, u64), Vec<Spent>>,
    steps: u64,
    /// The length of the longest order so far, and the replies that stopped it.
    longest: (usize, BTreeMap<usize, String>),
}

pub(super) fn find_order(operations: &[Operation], rules: &Rules) -> Verdict {
    let optional: Vec<_> = operations.iter().filter(|it| it.end.is_none()).collect();
    let is_complete = optional.len() <= Spent::BITS as usize;
    let (is_done, (tried, longest)) = (operations.iter().map(|it| it.end.is_none()).collect(), Default::default());
    let mut search = Search { operations, optional, is_done, done_hash: 0, tried, steps: 0, longest };
    search.optional.truncate(Spent::BITS as usize);
    if search.extend(&Store::new(rules), 0, 0) {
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
    /// Whether the order so far, of `length` operations, can be extended to all.
    fn extend(&mut self, store: &Store<'_>, spent: Spent, length: usize) -> bool {
        let left = || (0..self.operations.len()).filter(|at| !self.is_done[*at]);
        let Some(horizon) = left().filter_map(|at| self.operations[at].end).min() else { return true };
        let mut next: Vec<_> = left().filter(|at| self.may_come_next(&self.operations[*at], horizon)).collect();
        next.sort_by_key(|at| self.operations[*at].end);
        let fingerprint = store.fingerprint();
        if STEPS_MAX <= self.steps || !self.is_new((self.done_hash, fingerprint), spent) {
            return false;
        }
        let mut ways = Vec::new();
        for &at in next.iter().filter(|at| self.operations[**at].is_read) {
            let stores = self.take(store, at, length);
            // No order is lost by taking at once a read that fits and tells nothing new.
            if stores.iter().any(|after| after.fingerprint() == fingerprint) {
                return self.extend_by(at, store, spent, length);
            }
            ways.push((at, stores));
        }
        for &at in &next {
            let known = ways.iter().position(|(its, _)| *its == at).map(|place| ways.swap_remove(place).1);
            let stores = known.unwrap_or_else(|| self.take(store, at, length));
            if stores.iter().any(|after| self.extend_by(at, after, spent, length)) {
                return true;
            }
        }
        next.into_iter().any(|at| self.extend_after_options(at, (store, spent), horizon, length))
    }

    fn extend_by(&mut self, at: usize, after: &Store<'_>, spent: Spent, length: usize) -> bool {
        let bits = xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes());
        (self.is_done[at], self.done_hash) = (true, self.done_hash ^ bits);
        let is_found = self.extend(after, spent, length + 1);
        (self.is_done[at], self.done_hash) = (false, self.done_hash ^ bits);
        is_found
    }

    /// Tries an operation after ever more of the optional steps that bear on it.
    fn extend_after_options(
        &mut self,
        at: usize,
        (store, spent): (&Store<'_>, Spent),
        horizon: u64,
        length: usize,
    ) -> bool {
        let open = (0..self.optional.len()).filter(|it| spent >> it & 1 == 0);
        let open: Vec<_> = open.filter(|it| self.may_come_next(self.optional[*it], horizon)).collect();
        let footprints: Vec<_> = open.iter().map(|it| self.optional[*it].footprint).collect();
        let (mut queue, place) =
            (VecDeque::from([(store.clone(), spent)]), self.done_hash.rotate_left(1) ^ !(at as u64));
        self.is_new((place, store.fingerprint()), spent);
        while let Some((store, spent)) = queue.pop_front().filter(|_| self.steps < STEPS_MAX) {
            let lapses = store.lapses();
            let all = footprints.iter().copied().chain(lapses.iter().map(|(footprint, _)| *footprint));
            let reach = connected(self.operations[at].footprint, &all.collect::<Vec<_>>());
            let lapsed = lapses.iter().filter(|(footprint, _)| footprint & reach != 0);
            let mut steps: Vec<_> = lapsed.map(|(_, lapse)| (store.after(lapse), spent)).collect();
            for &it in open.iter().filter(|it| spent >> **it & 1 == 0) {
                let Operation { footprint, action, reply, .. } = self.optional[it];
                let outcomes = if footprint & reach == 0 { Vec::new() } else { store.outcomes(action, reply) };
                steps.extend(outcomes.into_iter().map(|(after, _)| (after, spent | 1 << it)));
            }
            self.steps += steps.len() as u64;
            for (store, spent) in steps {
                if self.is_new((place, store.fingerprint()), spent) {
                    if self.take(&store, at, length).iter().any(|after| self.extend_by(at, after, spent, length)) {
                        return true;
                    }
                    queue.push_back((store, spent));
                }
            }
        }
        false
    }

    fn may_come_next(&self, operation: &Operation, horizon: u64) -> bool {
        operation.begin < horizon && operation.follows.iter().all(|earlier| self.is_done[*earlier])
    }

    /// Notes a state, and returns whether it can lead anywhere that no earlier one could.
    fn is_new(&mut self, state: (u64, u64), spent: Spent) -> bool {
        let earlier = self.tried.entry(state).or_default();
        let is_new = earlier.iter().all(|its| its & !spent != 0);
        earlier.extend(is_new.then_some(spent));
        is_new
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
