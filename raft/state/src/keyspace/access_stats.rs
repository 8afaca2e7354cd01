//! Key usage counts, for [`super::eviction`]. Replicas must agree on them, so they are part of the state.
//!
//! ```text
//!              a use        counts decay
//!   lfu        one more     by half, as keys are used
//!   lru        15           by one, as keys are used
//!   s3-fifo    one more     by half, as keys earn a place in the main part
//! ```
//!
//! Only a use that raises a count makes the others decay, so a hot key does not wipe out what is known of the rest.
//!
//! [S3-FIFO](https://doi.org/10.1145/3600006.3613147) has three queues:
//!
//! ```text
//!   new key --> small queue --> used meanwhile? -- yes --> main part
//!      |                             no: evicted, a ghost     ^
//!      '--- it is a ghost ------------------------------------'
//! ```
//!
//! Only the small one is a list of keys here. The main part is all other keys, and is sampled; ghosts are in a sketch.

use steadfast_codec::types::ReleaseVersion;
use xxhash_rust::xxh3::xxh3_64;

use super::event::{KeyEffect, KeyEvent};
use super::sketch::{COUNT_MAX, FrequencySketch, SketchDecayMode};
use crate::entry::eviction::EvictionAlgorithm;
use crate::rules::Rule;
use crate::values::sequence::ItemSequence;

/// How many counters the sketch that estimates key usage has for each stored key.
const COUNTERS_PER_KEY: usize = 8;
/// Counters of the usage sketch for each stored key under S3-FIFO, which must distinguish one use from none.
const FIFO_COUNTERS_PER_KEY: usize = 24;
/// Small keys get fewer of those: one for so many bytes of keys, and at least the second number for each key.
const BYTES_PER_FIFO_COUNTER: u64 = 32;
const FIFO_COUNTERS_PER_KEY_MIN: usize = 6;
/// LFU: uses per stored key after which all counts are halved.
const LFU_HALVING_USES: u64 = 16;
/// LRU: decrements of all counts per pass of one use per stored key.
const LRU_DECAYS: u64 = 6;
const LRU_DECAYS_BEFORE_0_6: u64 = 2;
/// S3-FIFO: decays of a sketch while as many keys are promoted, or become ghosts, as are stored.
const FIFO_DECAYS: u64 = 4;
/// S3-FIFO: decays of the sketch of recently evicted keys (ghosts) after which such a key is forgotten.
const GHOST_DECAYS: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EvictionAccessStats {
    /// How frequently or how recently each key was used.
    pub counts: FrequencySketch,
    /// S3-FIFO: keys recently evicted from the small queue.
    pub ghosts: FrequencySketch,
    /// S3-FIFO: the sort keys of the newest keys, oldest first. Some may be gone.
    pub small_queue: ItemSequence,
}

/// The keys whose uses are counted. They decide how large the sketches are, and how fast counts decay.
#[derive(Clone, Copy, Debug)]
pub struct TrackedKeys {
    pub count: usize,
    pub bytes: u64,
    pub release: ReleaseVersion,
}

impl TrackedKeys {
    fn fifo_counters(self) -> usize {
        let most = self.count * FIFO_COUNTERS_PER_KEY;
        if !Rule::UsesAgeByRaisedCounts.holds_in(self.release) {
            return most;
        }
        let by_bytes = usize::try_from(self.bytes / BYTES_PER_FIFO_COUNTER).unwrap_or(most);
        by_bytes.clamp(self.count * FIFO_COUNTERS_PER_KEY_MIN, most)
    }
}

/// Returns the hash that identifies a key in the sketches that count uses: that of its name, whatever its database.
#[expect(clippy::cast_possible_truncation, reason = "half of a hash is enough")]
pub fn key_hash(key: &[u8]) -> u32 {
    xxh3_64(key) as u32
}

impl EvictionAccessStats {
    /// Returns the frequency or recency of the key with this hash.
    pub fn estimate(&self, hash: u32) -> u8 {
        self.counts.estimate(hash)
    }

    pub(crate) fn has_s3_fifo_state(&self) -> bool {
        !self.small_queue.is_empty() || !self.ghosts.pages().is_empty()
    }

    /// Counts a use of each of these keys. Aging assumes at least `aging_keys_min` keys.
    pub fn record_accesses(
        &mut self,
        order: EvictionAlgorithm,
        hashes: impl Iterator<Item = u32>,
        keys: TrackedKeys,
        aging_keys_min: u64,
    ) {
        let is_fifo = order == EvictionAlgorithm::S3Fifo;
        if !is_fifo && self.has_s3_fifo_state() {
            (self.ghosts, self.small_queue) = Default::default();
        }
        self.counts.reserve(if is_fifo { keys.fifo_counters() } else { keys.count * COUNTERS_PER_KEY });
        let (mut uses, mut raised) = (0, 0);
        for hash in hashes {
            let before = self.estimate(hash);
            self.counts.raise_to(hash, if order == EvictionAlgorithm::Lru { COUNT_MAX } else { before + 1 });
            (uses, raised) = (uses + 1, raised + u64::from(before < COUNT_MAX));
        }
        let (ticks, lru_decays) = if !Rule::UsesAgeByRaisedCounts.holds_in(keys.release) {
            (uses, LRU_DECAYS_BEFORE_0_6)
        } else {
            (raised, LRU_DECAYS)
        };
        let keys = aging_keys_min.max(keys.count as u64);
        match order {
            EvictionAlgorithm::Lfu => self.counts.age(ticks, keys * LFU_HALVING_USES, SketchDecayMode::Halve),
            EvictionAlgorithm::Lru => self.counts.age(ticks, keys / lru_decays, SketchDecayMode::Decrement),
            EvictionAlgorithm::S3Fifo | EvictionAlgorithm::Random | EvictionAlgorithm::Ttl => {}
        }
    }

    /// S3-FIFO: a new key joins the small queue, unless it was evicted recently. Writing an existing key counts as a
    /// use.
    pub(super) fn record_s3_fifo_write(&mut self, event: &KeyEvent, keys: TrackedKeys) {
        let KeyEffect::Put { created, .. } = event.effect else { return };
        let hash = key_hash(event.key.as_bytes());
        if created && self.ghosts.estimate(hash) == 0 {
            self.small_queue.push(event.key.sort_key());
        } else if created {
            self.age_counts_on_promotion(keys);
        } else if 0 < self.estimate(hash) || !event.operation.contains("EXPIRE") {
            // Collections get their first time to live by a second command.
            self.counts.reserve(keys.fifo_counters());
            self.counts.raise_to(hash, self.estimate(hash) + 1);
        }
    }

    /// S3-FIFO: a key was evicted from the small queue.
    pub(super) fn add_ghost(&mut self, hash: u32, keys: TrackedKeys) {
        self.ghosts.reserve(keys.fifo_counters());
        self.ghosts.raise_to(hash, GHOST_DECAYS);
        self.ghosts.age(1, keys.count as u64 / FIFO_DECAYS, SketchDecayMode::Decrement);
    }

    /// S3-FIFO: a key was promoted to the main part. Keys that merely overflow into it in a burst cause no aging.
    pub(super) fn age_counts_on_promotion(&mut self, keys: TrackedKeys) {
        self.counts.age(1, keys.count as u64 / FIFO_DECAYS, SketchDecayMode::Halve);
    }
}
