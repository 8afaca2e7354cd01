//! When a replica's keys were last used, in log time, so that a node can tell which of its shards has the cold keys.
//!
//! The replicated use counts cannot: they age with the shard's own traffic, so an idle shard looks fresh for ever. This
//! table is local and only steers budgets, so replicas need not agree on it. Keys that share a slot look as recent as
//! the most recent of them.

use steadfast_codec::types::LogTime;

/// The precision of the times at which keys were last used. A 32-bit count of ticks lasts four years.
const TICK_MS: u64 = 32;
const SLOTS_MIN: usize = 1 << 10;
const KEYS_PER_SLOT_MAX: usize = 2;

/// Times of last use, by the hashes of keys. Empty until eviction is in force.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyRecencyTable {
    /// When the first use was noted.
    start: LogTime,
    /// Each slot's time of last use, in ticks since `start`, from 1. The length is a power of two.
    slots: Vec<u32>,
}

impl KeyRecencyTable {
    /// Records that the keys with these hashes were used at `now`, in a shard of `keys` keys.
    pub(super) fn record_uses(&mut self, hashes: impl Iterator<Item = u32>, now: LogTime, keys: usize) {
        if self.slots.is_empty() {
            (self.start, self.slots) = (now, vec![0; SLOTS_MIN]);
        }
        while self.slots.len() * KEYS_PER_SLOT_MAX < keys {
            self.slots.extend_from_within(..);
        }
        let ticks = now.0.saturating_sub(self.start.0) / TICK_MS + 1;
        let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        let mask = self.slots.len() - 1;
        hashes.for_each(|hash| self.slots[hash as usize & mask] = ticks);
    }

    /// Returns how long the key with this hash has been unused: `u64::MAX` if no use was ever noted.
    pub(super) fn idle_ms(&self, hash: u32, now: LogTime) -> u64 {
        match self.slots.get(hash as usize & self.slots.len().wrapping_sub(1)) {
            None | Some(0) => u64::MAX,
            Some(ticks) => now.0.saturating_sub(self.start.0 + u64::from(ticks - 1) * TICK_MS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_last_use_times_survive_growth_of_the_recency_table() {
        let mut recency = KeyRecencyTable::default();
        assert_eq!(recency.idle_ms(5_000, LogTime(900)), u64::MAX);
        recency.record_uses([5_000].into_iter(), LogTime(1_000), 1);
        recency.record_uses([7].into_iter(), LogTime(1_640), 100_000);
        let idle = [5_000, 7, 8].map(|hash| recency.idle_ms(hash, LogTime(2_000)));
        assert_eq!(idle, [1_000, 360, u64::MAX]);
    }
}
