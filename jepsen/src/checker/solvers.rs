//! Three ways to decide a register, from the cheapest to the most general: [`verify_claimed_order`], [`check_by_zones`]
//! and [`search_linearization`].

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use crate::checker::op::{RegisterOp, RegisterOpEffect};
use crate::history::Stopwatch;

/// Why a claimed order is not a proof. Operations are indexes into the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WitnessOrderError {
    /// Some responses carry no versions, as in a foreign history.
    NoVersions(usize),
    /// Two responses name different versions of one value.
    VersionMismatch(usize, usize),
    /// The first operation completed before the second began, but is ordered after it.
    RealTimeOrder(usize, usize),
    /// The first operation is illegal at its position, after the second.
    Illegal(usize, Option<usize>),
}

/// Where an operation stands: the count, the shard's clock, mutations before reads, the invocation.
type WitnessOrderSortKey = (u64, u64, u8, u64);

/// Proves a register linearizable by the order that the answers themselves claim.
///
/// Every answer names the version of the value (`revision`) and how many mutations its shard had
/// applied (`applied`); a write's version is the count right after it. That is a claim of where each
/// operation stands in one order: a mutation at its revision, a read just after the mutation that
/// `applied` counts last, reads of the same count by the shard's clock. The claim is *checked*:
///
/// 1. taken in this order, every operation is legal for a register that is absent at first, and every
///    read shows the version that the order gives its value;
/// 2. no operation is ordered after one that was invoked after it completed.
///
/// An order with these two properties is what linearizability asks for (Herlihy and Wing, 1990), so a
/// witness that holds is a *proof*, whoever supplied it: the server is not trusted. One that fails
/// proves nothing about the register, only that the claim is wrong; then others decide.
///
/// Open operations claim nothing. An open write is placed at the version that reads of its value
/// report, or right before the compare-and-swap that alone saw it. Open deletes, earliest first,
/// are placed where an absence has no other explanation. (Placing as late as possible is optimal:
/// an operation invoked too late for a position is too late for every earlier one. And the earliest
/// delete fits wherever a later one does.)
///
/// The same idea checks etcd's robustness tests, Redpanda's (Gobekli) and Jepsen's versioned register.
///
/// Checks the order that the answers claim. Open writes that nobody saw are to be left out.
pub(crate) fn verify_claimed_order(ops: &[RegisterOp]) -> Result<(), WitnessOrderError> {
    let mut order = claimed_positions(ops)?;
    order.sort_unstable();
    let mut walk =
        WitnessOrderReplay { ops, state: None, last_mutation: None, last_call: (0, None), deletions: Vec::new() };
    let mut placed = vec![false; ops.len()];
    order.iter().for_each(|&(_, i)| placed[i] = true);
    let mut unplaced = BTreeMap::new();
    for (i, op) in ops.iter().enumerate().filter(|&(i, _)| !placed[i]) {
        match op.written_value() {
            Some(value) => drop(unplaced.insert(value, i)),
            None => walk.deletions.push(op.call),
        }
    }
    walk.deletions.sort_unstable_by(|one, other| other.cmp(one));
    for ((count, ..), i) in order {
        // What must have happened for it to see what it saw, the last first.
        let mut missing = Vec::new();
        let mut seen = ops[i].observed_value().flatten();
        while let Some(open) = seen.and_then(|seen| unplaced.remove(&seen)) {
            missing.push(open);
            seen = ops[open].observed_value().flatten();
        }
        for open in missing.into_iter().rev() {
            walk.apply_next(open, count)?;
        }
        walk.apply_next(i, count)?;
    }
    Ok(())
}

fn claimed_positions(ops: &[RegisterOp]) -> Result<Vec<(WitnessOrderSortKey, usize)>, WitnessOrderError> {
    // Of each value that was seen: its version, and who says so.
    let mut versions: BTreeMap<u64, (u64, usize)> = BTreeMap::new();
    let mut order = Vec::with_capacity(ops.len());
    for (i, op) in ops.iter().enumerate() {
        if op.has_unknown_outcome() {
            continue;
        }
        order.push((claimed_position(op).ok_or(WitnessOrderError::NoVersions(i))?, i));
        let value = if let RegisterOpEffect::Read(seen) = op.step { seen } else { op.written_value() };
        let Some(value) = value else { continue };
        let version = op.revision.ok_or(WitnessOrderError::NoVersions(i))?;
        let (known, by) = *versions.entry(value).or_insert((version, i));
        if known != version {
            return Err(WitnessOrderError::VersionMismatch(by, i));
        }
    }
    for (i, op) in ops.iter().enumerate().filter(|(_, op)| op.has_unknown_outcome()) {
        if let Some((version, _)) = op.written_value().and_then(|value| versions.get(&value)) {
            order.push(((*version, 0, 0, op.call), i));
        }
    }
    Ok(order)
}

fn claimed_position(op: &RegisterOp) -> Option<WitnessOrderSortKey> {
    let log_time_ms = op.log_time_ms.unwrap_or_default();
    match op.step {
        RegisterOpEffect::Write(_) | RegisterOpEffect::Cas(..) => Some((op.revision?, 0, 0, op.call)),
        RegisterOpEffect::Delete => match op.revision {
            Some(revision) => Some((revision, 0, 1, op.call)),
            // It found nothing, so it mutated nothing.
            None => Some((op.applied?, log_time_ms, 2, op.call)),
        },
        RegisterOpEffect::Read(_) => Some((op.applied?, log_time_ms, 2, op.call)),
        RegisterOpEffect::Refused(_) => None,
    }
}

struct WitnessOrderReplay<'a> {
    ops: &'a [RegisterOp],
    /// The value and its version.
    state: Option<(u64, u64)>,
    last_mutation: Option<usize>,
    /// The latest invocation so far, and its operation.
    last_call: (u64, Option<usize>),
    /// Invocation indexes of the unused open deletes, earliest last.
    deletions: Vec<u64>,
}

impl WitnessOrderReplay<'_> {
    /// Takes the next operation, which stands right after `count` mutations of its shard.
    fn apply_next(&mut self, i: usize, count: u64) -> Result<(), WitnessOrderError> {
        let op = &self.ops[i];
        if op.observed_value() == Some(None) && self.state.is_some() {
            let illegal = WitnessOrderError::Illegal(i, self.last_mutation);
            let call = self.deletions.pop().ok_or(illegal.clone())?;
            // It began too late to explain this.
            if op.end < call {
                return Err(illegal);
            }
            self.last_call = self.last_call.max((call, None));
            self.state = None;
        }
        if op.end < self.last_call.0 {
            return Err(match self.last_call.1 {
                Some(later) => WitnessOrderError::RealTimeOrder(i, later),
                None => WitnessOrderError::Illegal(i, self.last_mutation),
            });
        }
        self.last_call = self.last_call.max((op.call, Some(i)));
        let value = self.state.map(|(value, _)| value);
        let Some(next) = op.step.apply(value) else {
            return Err(WitnessOrderError::Illegal(i, self.last_mutation));
        };
        if let (RegisterOpEffect::Read(Some(_)), Some((_, version))) = (op.step, self.state)
            && op.revision != Some(version)
        {
            return Err(WitnessOrderError::Illegal(i, self.last_mutation));
        }
        if !matches!(op.step, RegisterOpEffect::Read(_)) {
            self.state = next.map(|value| (value, count));
            self.last_mutation = Some(i);
        }
        Ok(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ZoneLinearizabilityResult {
    Linearizable,
    /// These operations, by their indexes in the input, show that the register is not linearizable.
    Illegal(Vec<usize>),
    /// A value was written twice, or there are steps other than reads and writes.
    NotApplicable,
}

/// A write and the reads that saw its value.
#[derive(Clone, Copy, Debug)]
struct WriteReadZoneBounds {
    /// The write; `None` for the absence at the beginning.
    write: Option<usize>,
    /// The operation that ended first, and where.
    first_end: (u64, Option<usize>),
    /// The operation that began last, and where.
    last_call: (u64, Option<usize>),
}

impl WriteReadZoneBounds {
    fn from_write(i: usize, op: &RegisterOp) -> Self {
        let (end, call) = (saturating_plus_one(op.end), saturating_plus_one(op.call));
        Self { write: Some(i), first_end: (end, Some(i)), last_call: (call, Some(i)) }
    }

    fn add_read(&mut self, i: usize, op: &RegisterOp) {
        self.first_end = self.first_end.min((saturating_plus_one(op.end), Some(i)));
        self.last_call = self.last_call.max((saturating_plus_one(op.call), Some(i)));
    }

    fn is_forward_zone(&self) -> bool {
        self.first_end.0 < self.last_call.0
    }

    fn defining_ops(&self) -> impl Iterator<Item = usize> {
        [self.write, self.first_end.1, self.last_call.1].into_iter().flatten()
    }
}

/// A shifted event index: 0 is before the first event.
fn saturating_plus_one(place: u64) -> u64 {
    place.saturating_add(1)
}

/// Decides registers whose values are unique and that are only read and written, in `O(n log n)`.
///
/// Gibbons and Korach, *Testing Shared Memories* (SIAM J. Comput. 26(4), 1997), with operations that
/// never ended: each value is written once, so the operations fall into clusters, a write with the
/// reads that saw it, and in any legal order a cluster is contiguous. Let `m` be where the first of a
/// cluster ended and `s` where the last began.
///
/// ```text
///   m < s: forward zone [m, s]     the value is in the register all this time
///   s < m: backward zone [s, m]    one moment in it is enough for the whole cluster
/// ```
///
/// The history is linearizable just if no read ended before its write began, no two forward zones
/// overlap, and no backward zone lies inside a forward one. The absence at the beginning is a value
/// that was written before everything. A write that never ended counts as ending never, and is left
/// out if nobody saw its value ([`super::linearizable::drop_unseen_indefinite_writes`]).
///
/// It relies on unique values and on nothing that a server says but the values. Compare-and-swap and
/// deletions are beyond it.
///
/// Decides a register that is absent at first.
pub(crate) fn check_by_zones(ops: &[RegisterOp]) -> ZoneLinearizabilityResult {
    // Before everything, and absent.
    let absent = WriteReadZoneBounds { write: None, first_end: (0, None), last_call: (0, None) };
    let mut clusters = BTreeMap::from([(None, absent)]);
    for (i, op) in ops.iter().enumerate() {
        match op.step {
            RegisterOpEffect::Write(value) => {
                if clusters.insert(Some(value), WriteReadZoneBounds::from_write(i, op)).is_some() {
                    return ZoneLinearizabilityResult::NotApplicable;
                }
            }
            RegisterOpEffect::Read(_) => {}
            RegisterOpEffect::Cas(..) | RegisterOpEffect::Delete | RegisterOpEffect::Refused(_) => {
                return ZoneLinearizabilityResult::NotApplicable;
            }
        }
    }
    for (i, op) in ops.iter().enumerate() {
        let RegisterOpEffect::Read(seen) = op.step else { continue };
        let Some(cluster) = clusters.get_mut(&seen) else { return ZoneLinearizabilityResult::Illegal(vec![i]) };
        if let Some(write) = cluster.write.filter(|&write| op.end < ops[write].call) {
            return ZoneLinearizabilityResult::Illegal(vec![write, i]);
        }
        cluster.add_read(i, op);
    }
    match find_conflicting_zones(clusters.into_values().collect()) {
        Some((one, other)) => {
            ZoneLinearizabilityResult::Illegal(one.defining_ops().chain(other.defining_ops()).collect())
        }
        None => ZoneLinearizabilityResult::Linearizable,
    }
}

/// Returns two clusters that cannot both be contiguous.
fn find_conflicting_zones(clusters: Vec<WriteReadZoneBounds>) -> Option<(WriteReadZoneBounds, WriteReadZoneBounds)> {
    let (mut forward, backward): (Vec<_>, Vec<_>) =
        clusters.into_iter().partition(WriteReadZoneBounds::is_forward_zone);
    forward.sort_unstable_by_key(|cluster| cluster.first_end.0);
    let overlap = forward.windows(2).find(|two| two[1].first_end.0 < two[0].last_call.0);
    if let Some(two) = overlap {
        return Some((two[0], two[1]));
    }
    backward.into_iter().find_map(|inner| {
        let after = forward.partition_point(|outer| outer.first_end.0 < inner.last_call.0);
        let outer = forward[..after].last()?;
        (inner.first_end.0 < outer.last_call.0).then_some((*outer, inner))
    })
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LinearizationSearchBudget {
    pub(crate) time: Duration,
    pub(crate) memory_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinearizationSearchResult {
    Linearizable,
    Illegal,
    /// The time or the memory ran out.
    GaveUp(&'static str),
}

const CHOICES_PER_CLOCK_CHECK: u32 = 1 << 10;

/// Decides any register, if time and memory suffice: a search for a legal order.
///
/// Wing and Gong, *Testing and Verifying Concurrent Objects* (1993), with Lowe's memory of what was
/// tried (*Testing for Linearizability*, 2017), as in Knossos and porcupine. A list holds the
/// beginnings and ends of all operations not yet ordered. Any operation that begins before the first
/// end in it may be next; if the register allows that, it is lifted out and the search goes on at the
/// front. At an end nothing else fits: the last choice is taken back. A set of ordered operations with
/// one state leads where it led before, so it is tried once.
///
/// *What is remembered is small.* Operations that ended, in the order of their beginnings, are nearly
/// all ordered up to some point and hardly any beyond: a set is that point and the bits behind it.
/// Open operations have bits of their own. So an entry takes as many bits as operations were
/// concurrent, not as there are in the history.
///
/// *Exponential at worst*: open operations stay concurrent with everything after them. [`LinearizationSearchBudget`] is
/// checked in the loop, and past it the answer is [`LinearizationSearchResult::GaveUp`], never a guess.
///
/// Looks for a legal order of these operations on a register that is absent at first.
pub(crate) fn search_linearization(ops: &[RegisterOp], budget: LinearizationSearchBudget) -> LinearizationSearchResult {
    let watch = Stopwatch::start();
    let mut tree = LinearizationSearch::new(ops);
    for choices in 1_u32.. {
        match tree.advance() {
            Some(found) => return found,
            None if budget.memory_bytes < tree.visited_bytes => {
                return LinearizationSearchResult::GaveUp("the memory for what was tried ran out");
            }
            None if choices % CHOICES_PER_CLOCK_CHECK == 0 && budget.time < watch.elapsed() => {
                return LinearizationSearchResult::GaveUp("the time ran out");
            }
            None => {}
        }
    }
    LinearizationSearchResult::GaveUp("the count of choices ran out")
}

const NO_ENTRY: usize = usize::MAX;

/// An invocation or a completion, in a doubly linked list.
#[derive(Clone, Copy, Debug)]
struct CallReturnNode {
    op: usize,
    is_call: bool,
    prev: usize,
    next: usize,
}

#[derive(Clone, Copy, Debug)]
struct BacktrackFrame {
    op: usize,
    state: Option<u64>,
    first: usize,
    beyond: usize,
}

/// A memo entry: a set of linearized operations and the resulting state.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LinearizationMemoKey {
    state: Option<u64>,
    first: usize,
    bits: Box<[u64]>,
}

#[derive(Debug)]
struct LinearizationSearch<'a> {
    ops: &'a [RegisterOp],
    /// Each operation's number: completed ones come first, in invocation order.
    numbers: Vec<usize>,
    ended: usize,
    ended_ordered: usize,
    entries: Vec<CallReturnNode>,
    /// Each operation's entries: invocation and completion.
    entry_indexes: Vec<(usize, usize)>,
    head: usize,
    cursor: usize,
    state: Option<u64>,
    /// Bit set of the linearized operations, by number.
    ordered: Vec<u64>,
    /// The first completed operation not yet linearized.
    first: usize,
    /// One past the last completed, linearized operation.
    beyond: usize,
    choices: Vec<BacktrackFrame>,
    visited: HashSet<LinearizationMemoKey>,
    visited_bytes: usize,
}

impl<'a> LinearizationSearch<'a> {
    fn new(ops: &'a [RegisterOp]) -> Self {
        let mut by_call: Vec<usize> = (0..ops.len()).collect();
        by_call.sort_unstable_by_key(|&op| (ops[op].has_unknown_outcome(), ops[op].call));
        let mut numbers = vec![0; ops.len()];
        for (number, &op) in by_call.iter().enumerate() {
            numbers[op] = number;
        }
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * ops.len());
        for (i, op) in ops.iter().enumerate() {
            events.push((op.call, true, i));
            if !op.has_unknown_outcome() {
                events.push((op.end, false, i));
            }
        }
        events.sort_unstable_by_key(|&(at, ..)| at);
        let mut entries = Vec::with_capacity(events.len());
        let mut entry_indexes = vec![(NO_ENTRY, NO_ENTRY); ops.len()];
        for (i, &(_, is_call, op)) in events.iter().enumerate() {
            let next = if i + 1 < events.len() { i + 1 } else { NO_ENTRY };
            entries.push(CallReturnNode { op, is_call, prev: i.wrapping_sub(1), next });
            *(if is_call { &mut entry_indexes[op].0 } else { &mut entry_indexes[op].1 }) = i;
        }
        Self {
            ops,
            numbers,
            ended: ops.iter().filter(|op| !op.has_unknown_outcome()).count(),
            ended_ordered: 0,
            head: if entries.is_empty() { NO_ENTRY } else { 0 },
            cursor: if entries.is_empty() { NO_ENTRY } else { 0 },
            entries,
            entry_indexes,
            state: None,
            ordered: vec![0; ops.len().div_ceil(64)],
            first: 0,
            beyond: 0,
            choices: Vec::new(),
            visited: HashSet::new(),
            visited_bytes: 0,
        }
    }

    /// Looks at one entry; returns the result once there is one.
    fn advance(&mut self) -> Option<LinearizationSearchResult> {
        if self.ended_ordered == self.ended {
            return Some(LinearizationSearchResult::Linearizable);
        }
        let entry = self.entries[self.cursor];
        if !entry.is_call {
            let Some(choice) = self.choices.pop() else { return Some(LinearizationSearchResult::Illegal) };
            self.backtrack(choice);
            self.cursor = self.entries[self.entry_indexes[choice.op].0].next;
            return None;
        }
        let next = self.ops[entry.op].step.apply(self.state);
        if next.is_some_and(|next| self.try_linearize(entry.op, next)) {
            self.cursor = self.head;
        } else {
            self.cursor = entry.next;
        }
        None
    }

    /// Linearizes an operation next, unless that state was already visited.
    fn try_linearize(&mut self, op: usize, next: Option<u64>) -> bool {
        let choice = BacktrackFrame { op, state: self.state, first: self.first, beyond: self.beyond };
        self.mark_linearized(op, next);
        let tried = self.memo_key();
        let bytes = size_of::<LinearizationMemoKey>() + 16 + 8 * tried.bits.len();
        if !self.visited.insert(tried) {
            self.unmark_linearized(choice);
            return false;
        }
        self.visited_bytes += bytes;
        let (call, end) = self.entry_indexes[op];
        self.unlink(call);
        if end != NO_ENTRY {
            self.unlink(end);
        }
        self.choices.push(choice);
        true
    }

    fn backtrack(&mut self, choice: BacktrackFrame) {
        let (call, end) = self.entry_indexes[choice.op];
        if end != NO_ENTRY {
            self.relink(end);
        }
        self.relink(call);
        self.unmark_linearized(choice);
    }

    fn mark_linearized(&mut self, op: usize, next: Option<u64>) {
        let number = self.numbers[op];
        self.ordered[number / 64] |= 1 << (number % 64);
        self.state = next;
        if number < self.ended {
            self.ended_ordered += 1;
            self.beyond = self.beyond.max(number + 1);
            while self.first < self.ended && self.is_linearized(self.first) {
                self.first += 1;
            }
        }
    }

    fn unmark_linearized(&mut self, choice: BacktrackFrame) {
        let number = self.numbers[choice.op];
        self.ordered[number / 64] &= !(1 << (number % 64));
        self.state = choice.state;
        (self.first, self.beyond) = (choice.first, choice.beyond);
        self.ended_ordered -= usize::from(number < self.ended);
    }

    fn is_linearized(&self, number: usize) -> bool {
        self.ordered[number / 64] & (1 << (number % 64)) != 0
    }

    fn memo_key(&self) -> LinearizationMemoKey {
        // Words from the first gap to the last that is ordered, then those of the open operations.
        let ended = (self.first / 64)..(self.beyond.div_ceil(64)).max(self.first / 64);
        let open = (self.ended / 64).max(ended.end)..self.ordered.len();
        let words = self.ordered[ended].iter().chain(&self.ordered[open]);
        LinearizationMemoKey { state: self.state, first: self.first, bits: words.copied().collect() }
    }

    fn unlink(&mut self, i: usize) {
        let CallReturnNode { prev, next, .. } = self.entries[i];
        match prev {
            NO_ENTRY => self.head = next,
            _ => self.entries[prev].next = next,
        }
        if next != NO_ENTRY {
            self.entries[next].prev = prev;
        }
    }

    fn relink(&mut self, i: usize) {
        let CallReturnNode { prev, next, .. } = self.entries[i];
        match prev {
            NO_ENTRY => self.head = i,
            _ => self.entries[prev].next = i,
        }
        if next != NO_ENTRY {
            self.entries[next].prev = i;
        }
    }
}
