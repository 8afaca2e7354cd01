//! The keys that were read last while no policy counted uses, so that one which is turned on does not begin blind.
//!
//! Logging these reads would make every nearly full cluster write when it only reads. So they stay in a table of the
//! leader, which costs a read one line of the CPU's cache. It takes under 3 bytes for each key, and at most 1 MiB.

use steadfast_codec::limits;

/// The reads of 1/N of a shard's keys are remembered. If all were, none would stand out.
const KEYS_DIVISOR: u64 = 3;
const COUNT_MAX: usize = limits::READS_PENDING_MAX / 2;
const SET_LEN: usize = 16;

/// Hashes, the latest first. Zero marks a free place.
type HashesOfSet = [u32; SET_LEN];

#[derive(Debug, Default)]
pub(super) struct RecentReads {
    /// The low bits of a hash choose its set. Empty, or a power of two in length.
    sets: Vec<HashesOfSet>,
    /// How many hashes are wanted, by the shard's size at the last read.
    count_max: usize,
}

impl RecentReads {
    /// Notes reads in a shard of `key_count` keys.
    pub(super) fn add(&mut self, hashes: impl Iterator<Item = u32>, key_count: u64) {
        self.count_max = usize::try_from(key_count / KEYS_DIVISOR).unwrap_or(COUNT_MAX).clamp(1, COUNT_MAX);
        for hash in hashes {
            // A follower begins anew each second, so the table grows only as it fills.
            while self.sets.len() * SET_LEN < self.count_max && self.lacks_room_for(hash) {
                self.double();
            }
            self.put_first(hash);
        }
    }

    /// Returns the hashes, roughly the latest first, and frees the table.
    pub(super) fn take(&mut self) -> Vec<u32> {
        let sets = &std::mem::take(&mut self.sets);
        let by_age = (0..SET_LEN).flat_map(|place| sets.iter().map(move |set| set[place]));
        by_age.filter(|hash| *hash != 0).take(self.count_max).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    fn index_of(&self, hash: u32) -> usize {
        hash as usize & (self.sets.len() - 1)
    }

    fn lacks_room_for(&self, hash: u32) -> bool {
        self.is_empty() || self.sets[self.index_of(hash)][SET_LEN - 1] != 0
    }

    fn put_first(&mut self, hash: u32) {
        let index = self.index_of(hash);
        let set = &mut self.sets[index];
        let place = set.iter().position(|it| *it == hash).unwrap_or(SET_LEN - 1);
        set.copy_within(..place, 1);
        set[0] = hash;
    }

    fn double(&mut self) {
        let larger = vec![[0; SET_LEN]; (2 * self.sets.len()).max(1)];
        let smaller = std::mem::replace(&mut self.sets, larger);
        smaller.into_iter().flatten().rev().filter(|hash| *hash != 0).for_each(|hash| self.put_first(hash));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use steadfast_state::keyspace::access_stats::key_hash;

    use super::*;

    fn hash_of(number: u32) -> u32 {
        key_hash(&number.to_le_bytes())
    }

    #[test]
    fn keys_in_use_outlast_a_scan_of_all_keys() {
        let mut recent = RecentReads::default();
        for number in 0..90_000 {
            recent.add([number, number % 3_000].map(hash_of).into_iter(), 90_000);
        }
        let kept = BTreeSet::from_iter(recent.take());
        assert_eq!((kept.len(), recent.is_empty()), (30_000, true));
        assert!((0..3_000).all(|number| kept.contains(&hash_of(number))));
    }

    #[test]
    fn the_table_grows_with_the_reads_and_up_to_a_mib() {
        let mut recent = RecentReads::default();
        for (count, bytes) in [(10, 64), (300_000, 1 << 20), (900_000, 1 << 20)] {
            recent.add((0..count).map(hash_of), 10_000_000);
            assert_eq!(size_of_val(&recent.sets[..]), bytes);
        }
    }
}
