//! Eviction: choosing the keys to remove when memory is short.
//!
//! ```text
//!   lfu, lru, random   64 random keys --> 8 are evicted
//!                      |- lfu      least frequently used, newest first. Recent writes are spared: most keys
//!                      |           are used soon after a write, if ever
//!                      '- lru      least recently used, oldest first
//!   s3-fifo            unused keys of the small queue, see [`super::uses`]; then as lru, by its own counts
//!   ttl                the next to expire
//! ```
//!
//! No eviction order is kept: it would cost about 36 bytes per key and a change per read. Sampling is seeded from the
//! state, so replicas choose the same keys. It picks by rank, which does not depend on the tree's shape: a replica
//! restored from a snapshot has a different one.
//!
//! An entry never evicts what it wrote itself.
//!
//! Namespaces over their quota evict first, each among its own keys. Where namespaces narrow the choice, only evictable
//! keys are sampled, however few they are, and `ttl` takes the next to expire in the sample.

use std::sync::Arc;

use steadfast_codec::types::Revision;

use super::event::Effect;
use super::uses::{Uses, hash};
use super::{Changes, Keyspace, counted_bytes};
use crate::context::SeededRng;
use crate::entry::eviction::{Eviction, Order, Policy, Scope};
use crate::keyspace::stored::Stored;

/// Positions drawn per sample.
const PLACES: usize = 8;
/// Keys sampled from each position.
const KEYS_EACH: usize = 8;
/// Most keys scanned from each position to find those with a deadline.
const VISITS_EACH: usize = 64;
/// Most keys evicted per sample.
const GOING_MAX: usize = 8;
/// One key in this many is spared as recently written.
const SPARED_PART: u64 = 10;
/// Consecutive samples without an evictable key after which eviction gives up.
const DRAWS_IN_VAIN_MAX: u32 = 8;
/// Minimum key count assumed when aging a shard's counts.
const AGING_KEYS_MIN: u64 = 1_024;
/// S3-FIFO evicts from the small queue while that holds more than one key in this many. While memory is free it may
/// hold twice as many, because values differ in size.
const SMALL_PART: usize = 50;

/// Where to make room, and how much.
struct Goal {
    /// The index of a namespace. `None`: the whole shard.
    namespace: Option<usize>,
    policy: Policy,
    bytes_max: u64,
    keys_max: u32,
}

impl Keyspace {
    /// Counts uses and evicts as requested by an entry that was just applied. `before`: the mutation count before that
    /// entry.
    pub fn make_room(&mut self, eviction: &Eviction, before: Revision, changes: &mut Changes) {
        let Eviction { policy, bytes_max, keys_max, .. } = *eviction;
        if let Some(order) = policy.order().filter(|_| policy.counts_uses()) {
            let reads = eviction.reads.iter().copied();
            let (uses, keys) = self.uses_mut(None);
            if order == Order::S3Fifo {
                uses.add(order, reads, keys, AGING_KEYS_MIN);
                changes.events.iter().for_each(|event| uses.note_write(event, keys));
            } else {
                let written = changes.keys.iter().map(|key| hash(key.as_bytes()));
                uses.add(order, reads.chain(written), keys, AGING_KEYS_MIN);
            }
        }
        self.namespaces.count_uses(&eviction.namespace_reads, changes);
        let over_quota: Vec<_> = self.namespaces.over_quota().collect();
        for index in &over_quota {
            let namespace = &self.namespaces.settings().list()[*index];
            let goal = Goal {
                namespace: Some(*index),
                policy: namespace.quota_policy(),
                bytes_max: namespace.quota_bytes.expect("it is over its quota"),
                keys_max: keys_max / u32::try_from(over_quota.len()).expect("namespaces are few"),
            };
            self.shrink(&goal, before, changes);
        }
        self.shrink(&Goal { namespace: None, policy, bytes_max, keys_max }, before, changes);
        for namespace in (0..self.namespaces.activity().len()).map(Some).chain([None]) {
            // There is room for these, so they join the main part.
            let (uses, keys) = self.uses_mut(namespace);
            uses.small.remove(0..uses.small.len().saturating_sub(2 * keys.div_ceil(SMALL_PART)));
        }
    }

    /// Returns the usage counts and the number of keys of a namespace, or of the whole shard.
    fn uses_mut(&mut self, namespace: Option<usize>) -> (&mut Uses, usize) {
        let Some(index) = namespace else {
            return (Arc::make_mut(&mut self.uses), self.stored.len());
        };
        let keys = self.namespaces.usage(index).keys;
        (self.namespaces.uses_mut(index), keys)
    }

    /// Returns by how much the shard may grow on a full node, because the cluster's `policy` can evict as much.
    pub fn evictable_bytes(&self, policy: Policy) -> u64 {
        if self.namespaces.protect_from(policy) {
            return self.namespaces.candidates(policy, None).iter().map(|it| it.usage.bytes).sum();
        }
        match policy.scope() {
            Scope::Nothing => 0,
            Scope::Expiring => self.expiring_bytes,
            // If this shard has too little, the others are sure to make room.
            Scope::All => u64::MAX,
        }
    }

    /// Returns some of the keys that the cluster's `policy` may evict.
    pub fn sample_evictable(&self, policy: Policy) -> Vec<&Stored> {
        let goal = Goal { namespace: None, policy, bytes_max: 0, keys_max: 0 };
        self.sample_for(&goal, &mut SeededRng::new(self.applied.0))
    }

    fn shrink(&mut self, goal: &Goal, before: Revision, changes: &mut Changes) {
        let Some(order) = goal.policy.order().filter(|_| self.is_over(goal)) else { return };
        self.pass(self.now, goal.keys_max, changes);
        // All evictions are one mutation, so a client that saw a key evicted never sees it on a stale replica.
        let revision = Revision(self.applied.0 + 1);
        let evicted = if order == Order::Ttl && !self.is_narrowed(goal) {
            self.evict_next_to_expire(goal, before, changes)
        } else if order == Order::S3Fifo {
            let small = self.evict_unused_new(goal, before, changes);
            let rest = Goal { keys_max: goal.keys_max - small, ..*goal };
            u64::from(small) + self.evict_drawn(&rest, before, changes)
        } else {
            self.evict_drawn(goal, before, changes)
        };
        if 0 < evicted {
            self.applied = revision;
            changes.evicted += evicted;
        }
    }

    fn is_over(&self, goal: &Goal) -> bool {
        goal.bytes_max < goal.namespace.map_or(self.bytes, |it| self.namespaces.usage(it).bytes)
    }

    /// Whether namespaces narrow the choice of the policy.
    fn is_narrowed(&self, goal: &Goal) -> bool {
        goal.namespace.is_some() || self.namespaces.protect_from(goal.policy)
    }

    fn evict(&mut self, stored: &Stored, changes: &mut Changes) {
        changes.keys.push(stored.to_key());
        changes.record_removal(stored, Effect::Evicted, Revision(self.applied.0 + 1));
        let removed = self.remove(stored.key());
        changes.free(removed);
        self.namespaces.count_eviction(stored.key());
    }

    fn evict_next_to_expire(
        &mut self,
        goal: &Goal,
        before: Revision,
        changes: &mut Changes,
    ) -> u64 {
        let (mut going, mut bytes) = (Vec::new(), 0);
        for due in self.deadlines.iter().take(goal.keys_max as usize) {
            if self.bytes - bytes <= goal.bytes_max {
                break;
            }
            let stored = self.whole(due);
            if stored.revision() <= before {
                bytes += counted_bytes(stored);
                going.push(stored.clone());
            }
        }
        going.iter().for_each(|stored| self.evict(stored, changes));
        going.len() as u64
    }

    /// Pops keys from the small queue of S3-FIFO, and evicts the unused ones.
    fn evict_unused_new(&mut self, goal: &Goal, before: Revision, changes: &mut Changes) -> u32 {
        let (uses, keys) = self.uses_mut(goal.namespace);
        let small = uses.small.clone();
        let due = small.len().saturating_sub(keys.div_ceil(SMALL_PART)).min(goal.keys_max as usize);
        let (mut taken, mut evicted) = (0, 0);
        for key in small.range(0..due) {
            if !self.is_over(goal) {
                break;
            }
            taken += 1;
            let hash = hash(key.bytes());
            let (uses, _) = self.uses_mut(goal.namespace);
            if 0 < uses.of(hash) {
                uses.note_promotion(keys);
            } else if let Some(stored) = self.stored.get(key.bytes()).cloned()
                && stored.revision() <= before
                && self.may_evict(goal, &stored)
            {
                self.evict(&stored, changes);
                self.uses_mut(goal.namespace).0.add_ghost(hash, keys);
                evicted += 1;
            }
        }
        // Otherwise changing the queue would copy it.
        drop(small);
        self.uses_mut(goal.namespace).0.small.remove(0..taken);
        evicted
    }

    /// Whether the policies of the goal and of the key's own namespace both allow its eviction. A namespace may have
    /// changed its prefix since the key was queued.
    fn may_evict(&self, goal: &Goal, stored: &Stored) -> bool {
        let settings = self.namespaces.settings();
        let index = settings.search(stored.key()).ok();
        let own = index.and_then(|index| settings.list()[index].policy).unwrap_or(goal.policy);
        (goal.namespace.is_none() || goal.namespace == index)
            && stored.is_in(own.scope().min(goal.policy.scope()))
    }

    fn evict_drawn(&mut self, goal: &Goal, before: Revision, changes: &mut Changes) -> u64 {
        let mut rng = SeededRng::new(self.applied.0 ^ self.now.0.rotate_left(32));
        let (mut evicted, mut in_vain) = (0, 0);
        while self.is_over(goal)
            && evicted < u64::from(goal.keys_max)
            && in_vain < DRAWS_IN_VAIN_MAX
        {
            let drawn = self.draw(goal, before, &mut rng);
            in_vain = if drawn.is_empty() { in_vain + 1 } else { 0 };
            for stored in drawn {
                if !self.is_over(goal) || evicted == u64::from(goal.keys_max) {
                    break;
                }
                self.evict(&stored, changes);
                evicted += 1;
            }
        }
        evicted
    }

    /// Returns a sample of the keys that existed `before`, best victims first.
    fn draw(&self, goal: &Goal, before: Revision, rng: &mut SeededRng) -> Vec<Stored> {
        let (seed, is_narrowed) = (rng.draw(), self.is_narrowed(goal));
        let sample = self.sample_for(goal, rng);
        let older = sample.into_iter().filter(|stored| stored.revision() <= before);
        let mut drawn: Vec<_> =
            older.map(|stored| (self.rank(goal, stored, seed), stored)).collect();
        drawn.sort_by(|(rank, a), (other, b)| rank.cmp(other).then_with(|| a.key().cmp(b.key())));
        // Sampled ranges may overlap.
        drawn.dedup_by(|(_, a), (_, b)| a.key() == b.key());
        // Evict no larger a fraction of a small sample than of a full one.
        let going = if is_narrowed {
            (drawn.len() * GOING_MAX).div_ceil(PLACES * KEYS_EACH)
        } else {
            GOING_MAX
        };
        drawn.into_iter().take(going).map(|(_, stored)| stored.clone()).collect()
    }

    fn sample_for(&self, goal: &Goal, rng: &mut SeededRng) -> Vec<&Stored> {
        if self.is_narrowed(goal) {
            self.sample_candidates(goal, rng)
        } else {
            self.sample(goal.policy, rng)
        }
    }

    /// Returns a sample of all keys that `policy` may evict.
    fn sample(&self, policy: Policy, rng: &mut SeededRng) -> Vec<&Stored> {
        let keys = if policy.takes_all() { self.stored.len() } else { self.deadlines.len() };
        if keys == 0 {
            return Vec::new();
        }
        let mut sample = Vec::with_capacity(PLACES * KEYS_EACH);
        for _ in 0..PLACES {
            let place = rng.below(keys);
            if policy.takes_all() {
                sample.extend(self.stored.iter_behind(place).take(KEYS_EACH));
            } else {
                sample.extend(
                    self.deadlines.iter_behind(place).take(KEYS_EACH).map(|due| self.whole(due)),
                );
            }
        }
        sample
    }

    /// Returns a sample of the keys that namespaces leave to choose from.
    fn sample_candidates(&self, goal: &Goal, rng: &mut SeededRng) -> Vec<&Stored> {
        let segments = self.namespaces.candidates(goal.policy, goal.namespace);
        let keys: usize = segments.iter().map(|it| it.usage.keys).sum();
        if keys == 0 {
            return Vec::new();
        }
        let mut sample = Vec::with_capacity(PLACES * KEYS_EACH);
        for _ in 0..PLACES {
            let mut place = rng.below(keys);
            for segment in &segments {
                if place < segment.usage.keys {
                    let next = self.stored.iter_from_nth(segment.scope, segment.start + place);
                    let in_scope = next.take(VISITS_EACH).filter(|it| it.is_in(segment.scope));
                    sample.extend(in_scope.take(KEYS_EACH.min(segment.usage.keys - place)));
                    break;
                }
                place -= segment.usage.keys;
            }
        }
        sample
    }

    /// Returns a key's eviction rank: the lowest is evicted first.
    fn rank(&self, goal: &Goal, stored: &Stored, seed: u64) -> (bool, u64, u64) {
        let (hash, revision) = (hash(stored.key()), stored.revision().0);
        let (uses, keys) = match goal.namespace {
            Some(index) => {
                (&self.namespaces.activity()[index].uses, self.namespaces.usage(index).keys)
            }
            None => (&*self.uses, self.stored.len()),
        };
        match goal.policy.order() {
            Some(Order::Lfu) => {
                let spared = self.applied.0.saturating_sub(keys as u64 / SPARED_PART);
                (spared < revision, uses.of(hash).into(), u64::MAX - revision)
            }
            Some(Order::Lru | Order::S3Fifo) => (false, uses.of(hash).into(), revision),
            Some(Order::Ttl) => (false, stored.deadline().map_or(u64::MAX, |it| it.0), 0),
            Some(Order::Random) | None => (false, SeededRng::new(seed ^ u64::from(hash)).draw(), 0),
        }
    }

    /// Returns what is stored under the key of an item of `deadlines`.
    fn whole(&self, due: &Stored) -> &Stored {
        self.stored.get(due.key()).expect("what has a deadline is stored")
    }
}
