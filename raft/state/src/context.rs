//! A call's inputs besides its arguments and the data: limits and a random seed.
//!
//! A logged call takes them from its entry, because replicas must agree (decision 2), including those of adjacent
//! releases, whose limits may differ.

use std::cell::Cell;
use std::collections::BTreeSet;

use steadfast_codec::{budget, limits};

use crate::entry::call::RedisReply;
use crate::entry::request::{Atomicity, BatchExecutionContext};
use crate::failure::Failure;
use crate::limit;

/// Estimated memory of an element of a reply, or of an item being visited, besides its bytes.
const ELEMENT_MEMORY_BYTES: usize = 64;
/// The longest string that a reply copies. It shares longer strings with the keyspace.
const COPIED_BYTES_MAX: usize = 1 << 10;
/// More items than fit into a first attempt's reply, and as many as its pattern is matched against.
const FIRST_PAGE_ITEMS_MAX: usize = 1 << 19;

/// A reply may repeat an item for every so many bytes of the longest value. By default that is one per KiB of a node's
/// memory limit, as for a command's arguments, and from 1 GiB on all that a call may visit.
const VALUE_BYTES_PER_REPEAT: usize = 32;

/// A Redis call's limits on its work and reply, and the seed of its random choices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandContext {
    pub reply_bytes_max: usize,
    /// The least that an item within a reply counts as.
    pub item_bytes_min: u8,
    /// Most collection items that the call may visit.
    pub visits_max: usize,
    /// Most reply bytes that the call may build before exceeding its work budget. Applies only to unlogged reads.
    pub built_bytes_max: usize,
    /// Longest value that the call may be given or store.
    pub value_bytes_max: usize,
    pub seed: u64,
}

impl CommandContext {
    pub fn with_default_limits(seed: u64) -> Self {
        let (reply_bytes_max, visits_max) = (limits::REPLY_BYTES_MAX, limits::VISITS_MAX);
        Self {
            reply_bytes_max,
            item_bytes_min: 0,
            visits_max,
            built_bytes_max: usize::MAX,
            value_bytes_max: limits::LARGE_VALUE_BYTES_MAX,
            seed,
        }
    }

    /// Applies the limits for a read that blocks other clients.
    pub fn with_quick_limits(self) -> Self {
        Self { visits_max: limits::QUICK_VISITS_MAX, built_bytes_max: limits::QUICK_BYTES_MAX, ..self }
    }

    /// Returns how many items a reply that is built whole may have besides those that are stored. A short item takes ten
    /// times its length in memory.
    pub(crate) fn repeats_max(&self) -> usize {
        self.value_bytes_max.max(limits::REPLY_BYTES_MAX) / VALUE_BYTES_PER_REPEAT
    }

    /// Returns the limits of a [paged](crate::commands::paged) read that may build `memory_bytes_max` bytes.
    pub fn for_paged_read(memory_bytes_max: usize, seed: u64) -> Self {
        let visits_max = limits::VISITS_MAX.max(memory_bytes_max / ELEMENT_MEMORY_BYTES);
        Self { reply_bytes_max: memory_bytes_max, visits_max, ..Self::with_default_limits(seed) }
    }

    pub(crate) fn reply_budget(self) -> ReplyBudget {
        let Self { reply_bytes_max: left, built_bytes_max: left_to_build, item_bytes_min, .. } = self;
        ReplyBudget { left, left_to_build, item_bytes_min, counts_memory: false }
    }

    /// Returns the context of the first command of a request with this `mode`.
    pub(crate) fn for_atomicity_mode(mode: &Atomicity) -> Self {
        match mode {
            Atomicity::Single => Self::with_default_limits(0),
            Atomicity::Transaction { read_bytes_max, .. } => {
                let reply_bytes_max = usize::try_from(*read_bytes_max).unwrap_or(usize::MAX);
                Self { reply_bytes_max, ..Self::with_default_limits(0) }
            }
            Atomicity::Batch(options) => Self::from_batch(options),
        }
    }

    /// Returns the context of a batch's first call.
    pub(crate) fn from_batch(batch: &BatchExecutionContext) -> Self {
        let reply_bytes_max = usize::try_from(batch.output_bytes_max).unwrap_or(usize::MAX);
        let visits_max = usize::try_from(batch.visits_max).unwrap_or(usize::MAX);
        let value_bytes_max = limits::VALUE_BYTES_MAX.max(batch.value_bytes_max as usize);
        let BatchExecutionContext { item_bytes_min, seed, .. } = *batch;
        Self { reply_bytes_max, item_bytes_min, visits_max, built_bytes_max: usize::MAX, value_bytes_max, seed }
    }

    /// Returns the next call's context, with this reply budget.
    pub(crate) fn for_next_call(self, reply_bytes_max: usize) -> Self {
        Self { reply_bytes_max, seed: SeededRng::new(self.seed).next_u64(), ..self }
    }

    /// Returns the reply budget that is left after `reply`.
    pub(crate) fn bytes_left_after(self, reply: &RedisReply) -> usize {
        self.reply_bytes_max.saturating_sub(reply.weighed_bytes(self.item_bytes_min))
    }
}

/// A deterministic pseudorandom generator (SplitMix64).
#[derive(Clone, Copy, Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut drawn = self.0;
        drawn = (drawn ^ drawn >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        drawn = (drawn ^ drawn >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        drawn ^ drawn >> 31
    }

    /// Returns a number below `end`, which is not 0.
    pub(crate) fn next_below(&mut self, end: usize) -> usize {
        let scaled = (u128::from(self.next_u64()) * end as u128) >> 64;
        usize::try_from(scaled).expect("it is below a length")
    }

    /// Picks random indexes among `len` items for a client's count: that many distinct ones or, if it is negative,
    /// exactly its magnitude, with repeats allowed.
    pub(crate) fn pick_indexes(
        &mut self,
        count: i64,
        len: usize,
        mut visits: ItemVisitBudget<'_>,
    ) -> Result<Vec<usize>, Failure> {
        let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        let wanted = if count < 0 && 0 < len { wanted } else { wanted.min(len) };
        visits.charge(wanted)?;
        Ok(match count {
            ..0 => (0..wanted).map(|_| self.next_below(len)).collect(),
            _ => self.sample_distinct(wanted, len),
        })
    }

    /// Returns `count` different numbers below `end`, ascending.
    pub(crate) fn sample_distinct(&mut self, count: usize, end: usize) -> Vec<usize> {
        // Floyd's: each subset is as likely as any other.
        let mut drawn = BTreeSet::new();
        for last in end - count..end {
            let at = self.next_below(last + 1);
            if !drawn.insert(at) {
                drawn.insert(last);
            }
        }
        drawn.into_iter().collect()
    }
}

/// A call's remaining budget of collection items to visit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ItemVisitBudget<'a> {
    pub(crate) left: usize,
    /// Counts the items visited, for a read.
    pub(crate) taken: Option<&'a Cell<usize>>,
}

impl ItemVisitBudget<'_> {
    pub(crate) fn charge(&mut self, count: usize) -> Result<(), Failure> {
        budget::check();
        self.left = self.left.checked_sub(count).ok_or(limit::TOO_MANY_VISITS)?;
        if let Some(taken) = self.taken {
            taken.set(taken.get() + count);
        }
        Ok(())
    }
}

/// A reply's remaining byte budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyBudget {
    left: usize,
    left_to_build: usize,
    item_bytes_min: u8,
    /// Whether the budget bounds the reply's own memory instead of its length: the keyspace shares long strings.
    pub(crate) counts_memory: bool,
}

impl ReplyBudget {
    /// Charges a part of the reply. If it does not fit, the error suggests `instead`.
    pub(crate) fn charge_reply(&mut self, part: RedisReply, instead: &str) -> Result<RedisReply, Failure> {
        self.charge_bytes(self.price_of(&part), instead)?;
        Ok(part)
    }

    /// Returns what a part of the reply is charged.
    pub(crate) fn price_of(self, part: &RedisReply) -> usize {
        part.weighed_bytes(self.item_bytes_min).max(self.item_bytes_min.into())
    }

    /// Returns a whole reply if it fits. An error always fits.
    pub(crate) fn check(self, reply: RedisReply) -> Result<RedisReply, Failure> {
        let is_error = matches!(reply, RedisReply::Failed(_) | RedisReply::Error(_));
        let fits = reply.weighed_bytes(self.item_bytes_min) <= self.left || is_error;
        if fits { Ok(reply) } else { Err(limit::REPLIES_TOO_LARGE) }
    }

    pub(crate) fn charge_bytes(&mut self, bytes: usize, instead: &str) -> Result<(), Failure> {
        budget::check();
        let bytes = if self.counts_memory { bytes.min(COPIED_BYTES_MAX) + ELEMENT_MEMORY_BYTES } else { bytes };
        self.left = self.left.checked_sub(bytes).ok_or_else(|| Failure::reply_too_large(instead))?;
        self.left_to_build = self.left_to_build.checked_sub(bytes).ok_or(limit::TOO_MANY_VISITS)?;
        Ok(())
    }

    /// Whether short items count as more than their length, as in clients' batches since 0.6.
    pub(crate) fn weighs_items(self) -> bool {
        0 < self.item_bytes_min
    }

    /// Whether a command with a cursor should fail where its page does not fit, and so run again with a large budget.
    pub(crate) fn has_second_attempt(self) -> bool {
        self.weighs_items() && self.left <= limits::REPLY_BYTES_MAX
    }

    /// Returns how many of a collection's items a page may have. Each takes up to three items of the reply.
    pub(crate) fn page_items_max(self) -> usize {
        if self.has_second_attempt() {
            return FIRST_PAGE_ITEMS_MAX;
        }
        self.left.checked_div(4 * usize::from(self.item_bytes_min)).unwrap_or(usize::MAX).max(1)
    }

    pub(crate) fn remaining_bytes(self) -> usize {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lowered_value_limit_bounds_repeats_below_the_visits() {
        let repeats_max = |value_bytes_max| {
            CommandContext { value_bytes_max, ..CommandContext::with_default_limits(0) }.repeats_max()
        };
        assert_eq!(repeats_max(limits::RequestLimits::DEFAULT.value_bytes_max), limits::VISITS_MAX);
        assert_eq!(repeats_max(8 << 20), limits::VISITS_MAX / 4);
    }

    /// Entries in logs were applied with these numbers.
    #[test]
    fn seeded_rng_output_is_stable() {
        let mut rng = SeededRng::new(7);
        assert_eq!([rng.next_u64(), rng.next_u64()], [0x63cb_e1e4_5932_0dd7, 0x044c_3cd7_f43c_661c]);
        assert_eq!(rng.sample_distinct(3, 3), [0, 1, 2]);
        assert_eq!(rng.sample_distinct(4, 1_000).len(), 4);
        let mut met = [false; 5];
        (0..200).for_each(|_| met[rng.next_below(5)] = true);
        assert_eq!(met, [true; 5]);
    }
}
