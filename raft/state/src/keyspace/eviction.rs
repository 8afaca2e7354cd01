//! Eviction: choosing the keys to remove when memory is short.
//!
//! ```text
//!   lfu, lru, random   64 random keys --> 8 are evicted
//!                      |- lfu      least frequently used, newest first. Recent writes are spared: most keys
//!                      |           are used soon after a write, if ever
//!                      '- lru      least recently used, oldest first
//!   s3-fifo            unused keys of the small queue, see [`super::access_stats`]; then as lru, by its own counts
//!   ttl                the next to expire
//! ```
//!
//! No eviction order is kept: it would cost about 36 bytes per key and a change per read. Sampling is seeded from the
//! state, so replicas choose the same keys. It picks by rank, which does not depend on the tree's shape: a replica
//! restored from a snapshot has a different one.
//!
//! Where the order is one of use, half of a sample is placed by bytes. By rank alone, a sample would rarely meet a few large
//! keys that fill the cache, and would evict small keys in use. By bytes alone, it would overlook the small ones.
//!
//! An entry never evicts what it wrote itself, nor a locked or an ephemeral key.
//!
//! Namespaces over their quota evict first, each among its own keys. Where namespaces or ephemeral keys narrow the
//! choice, only evictable keys are sampled, however few they are, and `ttl` takes the next to expire in the sample.

use std::sync::Arc;

use steadfast_codec::types::{Key, Revision};

use super::access_stats::{EvictionAccessStats, TrackedKeys, key_hash};
use super::event::KeyEffect;
use super::namespaces::EvictableKeyRange;
use super::{AppliedKeyChanges, Keyspace};
use crate::context::SeededRng;
use crate::entry::eviction::{EvictableKeyClass, EvictionAlgorithm, EvictionPolicy, EvictionRequest};
use crate::keyspace::stored::StoredKeyValue;
use crate::rules::Rule;

const SAMPLE_POSITIONS: usize = 8;
const KEYS_PER_POSITION: usize = 8;
/// Most keys scanned from each random position of an eviction sample, in search of keys that may be evicted.
const VISITS_PER_POSITION: usize = 64;
const VICTIMS_PER_SAMPLE_MAX: usize = 8;
/// LFU spares recently written keys: those of the shard's last writes, one write for every this many keys.
const SPARED_DIVISOR: u64 = 10;
/// Consecutive samples without an evictable key after which eviction gives up.
const EMPTY_SAMPLES_MAX: u32 = 8;
/// Minimum key count assumed when aging a shard's counts of key usage.
const AGING_KEYS_MIN: u64 = 1_024;
/// S3-FIFO evicts from the small queue while that holds more than one key in this many. While memory is free it may
/// hold twice as many, because values differ in size.
const SMALL_QUEUE_DIVISOR: usize = 50;

struct EvictionTarget {
    /// The index of a namespace. `None`: the whole shard.
    namespace: Option<usize>,
    policy: EvictionPolicy,
    bytes_max: u64,
    keys_max: u32,
}

impl Keyspace {
    /// Counts uses and evicts as requested by an entry that was just applied. `before`: the mutation count before that
    /// entry.
    pub(crate) fn record_accesses_and_evict(
        &mut self,
        eviction: &EvictionRequest,
        before: Revision,
        changes: &mut AppliedKeyChanges,
    ) {
        let EvictionRequest { policy, bytes_max, keys_max, .. } = *eviction;
        if let Some(order) = policy.order().filter(|_| policy.needs_access_stats()) {
            let reads = eviction.reads.iter().copied();
            let (uses, keys) = self.access_stats_mut(None);
            if order == EvictionAlgorithm::S3Fifo {
                uses.record_accesses(order, reads, keys, AGING_KEYS_MIN);
                changes.events.iter().for_each(|event| uses.record_s3_fifo_write(event, keys));
            } else {
                let written = changes.keys.iter().map(|key| key_hash(key.as_bytes()));
                uses.record_accesses(order, reads.chain(written), keys, AGING_KEYS_MIN);
            }
        }
        self.namespaces.record_accesses(&eviction.namespace_reads, changes);
        let over_quota: Vec<_> = self.namespaces.evictable_over_quota_indexes().collect();
        for index in &over_quota {
            let namespace = &self.namespaces.settings().list()[*index];
            let goal = EvictionTarget {
                namespace: Some(*index),
                policy: namespace.eviction_policy_at_quota(),
                bytes_max: namespace.quota_bytes.expect("it is over its quota"),
                keys_max: keys_max / u32::try_from(over_quota.len()).expect("namespaces are few"),
            };
            self.evict_to_target(&goal, before, changes);
        }
        self.evict_to_target(&EvictionTarget { namespace: None, policy, bytes_max, keys_max }, before, changes);
        for namespace in (0..self.namespaces.eviction_states().len()).map(Some).chain([None]) {
            // There is room for these, so they join the main part.
            let (uses, keys) = self.access_stats_mut(namespace);
            uses.small_queue
                .remove(0..uses.small_queue.len().saturating_sub(2 * keys.count.div_ceil(SMALL_QUEUE_DIVISOR)));
        }
    }

    /// Returns the usage counts and the keys of a namespace, or of the whole shard.
    fn access_stats_mut(&mut self, namespace: Option<usize>) -> (&mut EvictionAccessStats, TrackedKeys) {
        let Some(index) = namespace else {
            let keys = TrackedKeys { count: self.stored.len(), bytes: self.bytes(), release: self.release };
            return (Arc::make_mut(&mut self.access_stats), keys);
        };
        let keys = self.namespaces.tracked_keys(index);
        (self.namespaces.access_stats_mut(index), keys)
    }

    /// Returns how many bytes the cluster's `policy` can evict, and so by how much the shard may grow on a full node.
    pub(crate) fn evictable_bytes(&self, policy: EvictionPolicy) -> u64 {
        if self.is_following() { 0 } else { self.evictable_bytes_once_promoted(policy) }
    }

    pub(crate) fn evictable_bytes_once_promoted(&self, policy: EvictionPolicy) -> u64 {
        if self.namespaces.any_exempts_keys_from_policy(policy) {
            return self.eviction_candidates(policy, None).iter().map(|it| it.usage.bytes).sum();
        }
        // If this shard has too little, the others are sure to make room.
        let is_unlimited = policy.scope() == EvictableKeyClass::All && self.totals.ephemeral_keys == 0;
        if is_unlimited { u64::MAX } else { self.totals().in_scope(policy.scope()).bytes }
    }

    /// Returns some of the keys that the cluster's `policy` may evict.
    pub(crate) fn sample_evictable(&self, policy: EvictionPolicy) -> Vec<&StoredKeyValue> {
        let goal = EvictionTarget { namespace: None, policy, bytes_max: 0, keys_max: 0 };
        self.sample_for_target(&goal, &mut SeededRng::new(self.applied.0))
    }

    fn evict_to_target(&mut self, goal: &EvictionTarget, before: Revision, changes: &mut AppliedKeyChanges) {
        let Some(order) = goal.policy.order().filter(|_| self.exceeds_target(goal)) else { return };
        self.advance_time_and_expire_keys(self.now, goal.keys_max, changes);
        // All evictions are one mutation, so a client that saw a key evicted never sees it on a stale replica.
        let revision = Revision(self.applied.0 + 1);
        let evicted = if order == EvictionAlgorithm::Ttl && !self.is_choice_narrowed(goal) {
            self.evict_next_to_expire(goal, before, changes)
        } else if order == EvictionAlgorithm::S3Fifo {
            let small = self.evict_from_small_queue(goal, before, changes);
            let rest = EvictionTarget { keys_max: goal.keys_max - small, ..*goal };
            u64::from(small) + self.evict_by_sampling(&rest, before, changes)
        } else {
            self.evict_by_sampling(goal, before, changes)
        };
        if 0 < evicted {
            self.applied = revision;
            changes.evicted += evicted;
        }
    }

    fn exceeds_target(&self, goal: &EvictionTarget) -> bool {
        goal.bytes_max < goal.namespace.map_or(self.bytes(), |it| self.namespaces.usage(it).bytes)
    }

    fn is_choice_narrowed(&self, goal: &EvictionTarget) -> bool {
        goal.namespace.is_some()
            || self.namespaces.any_exempts_keys_from_policy(goal.policy)
            || self.totals.has_ephemeral_keys_in(goal.policy.scope())
    }

    fn samples_by_bytes(&self, goal: &EvictionTarget) -> bool {
        goal.policy.needs_access_stats() && self.follows(Rule::EvictionSamplesByBytes)
    }

    fn samples_in_ranges(&self, goal: &EvictionTarget) -> bool {
        self.is_choice_narrowed(goal) || self.samples_by_bytes(goal)
    }

    /// Whether a key is not locked by a cross-shard commit, and was last written when the shard had the revision
    /// `before` or earlier.
    fn is_settled(&self, stored: &StoredKeyValue, before: Revision) -> bool {
        stored.revision() <= before && !self.is_locked(stored.key())
    }

    fn evict_key(&mut self, stored: &StoredKeyValue, changes: &mut AppliedKeyChanges) {
        changes.keys.push(stored.to_key());
        changes.record_removal(stored, KeyEffect::Evicted, Revision(self.applied.0 + 1));
        let removed = self.remove(stored.sort_key());
        changes.defer_free_if_large(removed);
        self.namespaces.count_eviction(stored.sort_key());
    }

    fn evict_next_to_expire(
        &mut self,
        goal: &EvictionTarget,
        before: Revision,
        changes: &mut AppliedKeyChanges,
    ) -> u64 {
        let (mut going, mut bytes) = (Vec::new(), 0);
        for due in self.deadlines.iter().take(goal.keys_max as usize) {
            if self.bytes() - bytes <= goal.bytes_max {
                break;
            }
            let stored = self.stored_key_for_deadline_entry(due);
            if self.is_settled(stored, before) {
                bytes += self.accounted_bytes(stored);
                going.push(stored.clone());
            }
        }
        going.iter().for_each(|stored| self.evict_key(stored, changes));
        going.len() as u64
    }

    /// Pops keys from the small queue of S3-FIFO, and evicts the unused ones.
    fn evict_from_small_queue(
        &mut self,
        goal: &EvictionTarget,
        before: Revision,
        changes: &mut AppliedKeyChanges,
    ) -> u32 {
        let (uses, keys) = self.access_stats_mut(goal.namespace);
        let small = uses.small_queue.clone();
        let due = small.len().saturating_sub(keys.count.div_ceil(SMALL_QUEUE_DIVISOR)).min(goal.keys_max as usize);
        let (mut taken, mut evicted) = (0, 0);
        for key in small.range(0..due) {
            if !self.exceeds_target(goal) {
                break;
            }
            taken += 1;
            let hash = key_hash(Key::split_sort_key(key.bytes()).1);
            let (uses, _) = self.access_stats_mut(goal.namespace);
            if 0 < uses.estimate(hash) {
                uses.age_counts_on_promotion(keys);
            } else if let Some(stored) = self.stored.get(key.bytes()).cloned()
                && self.is_settled(&stored, before)
                && self.may_evict(goal, &stored)
            {
                self.evict_key(&stored, changes);
                self.access_stats_mut(goal.namespace).0.add_ghost(hash, keys);
                evicted += 1;
            }
        }
        // Otherwise changing the queue would copy it.
        drop(small);
        self.access_stats_mut(goal.namespace).0.small_queue.remove(0..taken);
        evicted
    }

    /// Whether the policies of `goal` and of the key's own namespace both allow its eviction. A namespace may have
    /// changed its prefix since the key was queued.
    fn may_evict(&self, goal: &EvictionTarget, stored: &StoredKeyValue) -> bool {
        let settings = self.namespaces.settings();
        let index = settings.binary_search_by_key_prefix(stored.sort_key()).ok();
        let own = index.and_then(|index| settings.list()[index].policy).unwrap_or(goal.policy);
        (goal.namespace.is_none() || goal.namespace == index)
            && stored.is_in_scope(own.scope().min(goal.policy.scope()))
    }

    fn evict_by_sampling(&mut self, goal: &EvictionTarget, before: Revision, changes: &mut AppliedKeyChanges) -> u64 {
        let mut rng = SeededRng::new(self.applied.0 ^ self.now.0.rotate_left(32));
        let (mut evicted, mut in_vain) = (0, 0);
        while self.exceeds_target(goal) && evicted < u64::from(goal.keys_max) && in_vain < EMPTY_SAMPLES_MAX {
            let drawn = self.sample_victims(goal, before, &mut rng);
            in_vain = if drawn.is_empty() { in_vain + 1 } else { 0 };
            for stored in drawn {
                if !self.exceeds_target(goal) || evicted == u64::from(goal.keys_max) {
                    break;
                }
                self.evict_key(&stored, changes);
                evicted += 1;
            }
        }
        evicted
    }

    /// Returns a sample of the keys that existed `before`, best victims first.
    fn sample_victims(&self, goal: &EvictionTarget, before: Revision, rng: &mut SeededRng) -> Vec<StoredKeyValue> {
        let (seed, is_narrowed) = (rng.next_u64(), self.samples_in_ranges(goal));
        let sample = self.sample_for_target(goal, rng);
        let older = sample.into_iter().filter(|stored| self.is_settled(stored, before));
        let mut drawn: Vec<_> = older.map(|stored| (self.eviction_rank(goal, stored, seed), stored)).collect();
        drawn.sort_by(|(rank, a), (other, b)| rank.cmp(other).then_with(|| a.sort_key().cmp(b.sort_key())));
        // Sampled ranges may overlap.
        drawn.dedup_by(|(_, a), (_, b)| a.sort_key() == b.sort_key());
        // Evict no larger a fraction of a small sample than of a full one.
        let going = if is_narrowed {
            (drawn.len() * VICTIMS_PER_SAMPLE_MAX).div_ceil(SAMPLE_POSITIONS * KEYS_PER_POSITION)
        } else {
            VICTIMS_PER_SAMPLE_MAX
        };
        drawn.into_iter().take(going).map(|(_, stored)| stored.clone()).collect()
    }

    fn sample_for_target(&self, goal: &EvictionTarget, rng: &mut SeededRng) -> Vec<&StoredKeyValue> {
        if self.samples_in_ranges(goal) {
            self.sample_ranges(goal, rng)
        } else {
            self.sample_by_policy(goal.policy, rng)
        }
    }

    /// Returns a sample of all keys that `policy` may evict.
    fn sample_by_policy(&self, policy: EvictionPolicy, rng: &mut SeededRng) -> Vec<&StoredKeyValue> {
        let keys = if policy.evicts_all_keys() { self.stored.len() } else { self.deadlines.len() };
        if keys == 0 {
            return Vec::new();
        }
        let mut sample = Vec::with_capacity(SAMPLE_POSITIONS * KEYS_PER_POSITION);
        for _ in 0..SAMPLE_POSITIONS {
            let place = rng.next_below(keys);
            if policy.evicts_all_keys() {
                sample.extend(self.stored.iter_skipping(place).take(KEYS_PER_POSITION));
            } else {
                sample.extend(
                    self.deadlines
                        .iter_skipping(place)
                        .take(KEYS_PER_POSITION)
                        .map(|due| self.stored_key_for_deadline_entry(due)),
                );
            }
        }
        sample
    }

    /// Returns a sample of the ranges of evictable keys. Namespaces or ephemeral keys may rule out some of the shard's keys.
    fn sample_ranges(&self, goal: &EvictionTarget, rng: &mut SeededRng) -> Vec<&StoredKeyValue> {
        let segments = if self.namespaces.is_empty() {
            let scope = goal.policy.scope();
            vec![EvictableKeyRange { scope, start: 0, start_byte: 0, usage: self.totals().in_scope(scope) }]
        } else {
            self.eviction_candidates(goal.policy, goal.namespace)
        };
        let keys: usize = segments.iter().map(|it| it.usage.keys).sum();
        if keys == 0 {
            return Vec::new();
        }
        let mut sample = Vec::with_capacity(SAMPLE_POSITIONS * KEYS_PER_POSITION);
        for position in 0..SAMPLE_POSITIONS {
            let is_by_bytes = position % 2 == 1 && self.samples_by_bytes(goal);
            let mut place = if is_by_bytes { self.draw_place_by_bytes(&segments, rng) } else { rng.next_below(keys) };
            for segment in &segments {
                if place < segment.usage.keys {
                    let next = self.stored.iter_from_nth(Some(segment.scope), segment.start + place);
                    let in_scope = next.take(VISITS_PER_POSITION).filter(|it| it.is_in_scope(segment.scope));
                    sample.extend(in_scope.take(KEYS_PER_POSITION.min(segment.usage.keys - place)));
                    break;
                }
                place -= segment.usage.keys;
            }
        }
        sample
    }

    /// Returns the index of a key among all of `ranges`, which have some. A key's chance is its share of their bytes.
    fn draw_place_by_bytes(&self, ranges: &[EvictableKeyRange], rng: &mut SeededRng) -> usize {
        let mut byte = rng.next_u64() % ranges.iter().map(|it| it.usage.bytes).sum::<u64>();
        let mut place = 0;
        for range in ranges {
            if byte < range.usage.bytes {
                return place + self.stored.index_at_byte(range.scope, range.start_byte + byte, self.release)
                    - range.start;
            }
            byte -= range.usage.bytes;
            place += range.usage.keys;
        }
        unreachable!("the byte is in one of the ranges")
    }

    /// Returns a key's eviction rank: the lowest is evicted first.
    fn eviction_rank(&self, goal: &EvictionTarget, stored: &StoredKeyValue, seed: u64) -> (bool, u64, u64) {
        let (hash, revision) = (key_hash(stored.key()), stored.revision().0);
        let (uses, keys) = match goal.namespace {
            Some(index) => (&self.namespaces.eviction_states()[index].access_stats, self.namespaces.usage(index).keys),
            None => (&*self.access_stats, self.stored.len()),
        };
        match goal.policy.order() {
            Some(EvictionAlgorithm::Lfu) => {
                let spared = self.applied.0.saturating_sub(keys as u64 / SPARED_DIVISOR);
                (spared < revision, uses.estimate(hash).into(), u64::MAX - revision)
            }
            Some(EvictionAlgorithm::Lru | EvictionAlgorithm::S3Fifo) => (false, uses.estimate(hash).into(), revision),
            Some(EvictionAlgorithm::Ttl) => (false, stored.deadline().map_or(u64::MAX, |it| it.0), 0),
            Some(EvictionAlgorithm::Random) | None => (false, SeededRng::new(seed ^ u64::from(hash)).next_u64(), 0),
        }
    }

    /// Returns what is stored under the key of an item of `deadlines`.
    fn stored_key_for_deadline_entry(&self, due: &StoredKeyValue) -> &StoredKeyValue {
        self.stored.get(due.sort_key()).expect("what has a deadline is stored")
    }
}
