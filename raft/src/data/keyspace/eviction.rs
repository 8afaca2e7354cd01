//! Which keys go when room must be made.
//!
//! ```text
//!   lfu, lru, random   64 keys by chance --> 8 of them go
//!                      |- lfu      those used least, and of these the newest. What was written of late is spared: most
//!                      |           is used soon after, if ever
//!                      '- lru      those not used for longest, and of these the oldest
//!   ttl                the next to expire
//! ```
//!
//! No order of keys is kept for this, which would cost each of them some 36 bytes and each read a change. Chance is
//! drawn from the state, so replicas choose alike; and by the places of keys in their order, which do not
//! depend on how the tree came about: a replica that began with a snapshot has another one.
//!
//! What an entry wrote is not removed by that same entry.

use super::event::Effect;
use super::uses::hash;
use super::{Changes, Keyspace, counted_bytes};
use crate::command::eviction::{Eviction, Order, Policy};
use crate::data::given::Chance;
use crate::data::stored::Stored;
use crate::types::Revision;

/// Places that are drawn at a time.
const PLACES: usize = 8;
/// Keys that are looked at from each place on.
const KEYS_EACH: usize = 8;
/// Most of these keys that go.
const GOING_MAX: usize = 8;
/// The part of all keys that is spared as written of late: one in so many.
const SPARED_PART: u64 = 10;
/// Draws in a row without a key that may go after which there is taken to be none.
const DRAWS_IN_VAIN_MAX: u32 = 8;

impl Keyspace {
    /// Counts what was used, and makes room as an entry says that has been applied. `before`: the count of mutations
    /// before that.
    pub fn make_room(&mut self, eviction: &Eviction, before: Revision, changes: &mut Changes) {
        let Some(order) = eviction.policy.order() else { return };
        if eviction.policy.counts_uses() {
            let written = changes.keys.iter().map(|key| hash(key.as_bytes()));
            self.uses.add(order, eviction.reads.iter().copied().chain(written), self.stored.len());
        }
        if self.is_over(eviction) {
            self.pass(self.now, eviction.keys_max, changes);
        }
        if !self.is_over(eviction) {
            return;
        }
        // One mutation, whatever goes: so whoever has seen a key go never sees it again at an older replica.
        let revision = Revision(self.applied.0 + 1);
        let evicted = match order {
            Order::Ttl => self.evict_next_to_expire(eviction, before, changes),
            Order::Lfu | Order::Lru | Order::Random => self.evict_drawn(eviction, before, changes),
        };
        if 0 < evicted {
            self.applied = revision;
            changes.evicted += evicted;
        }
    }

    fn is_over(&self, eviction: &Eviction) -> bool {
        eviction.bytes_max < self.bytes
    }

    fn evict(&mut self, stored: &Stored, changes: &mut Changes) {
        changes.keys.push(stored.to_key());
        changes.record_removal(stored, Effect::Evicted, Revision(self.applied.0 + 1));
        let removed = self.remove(stored.key());
        changes.free(removed);
    }

    fn evict_next_to_expire(
        &mut self,
        eviction: &Eviction,
        before: Revision,
        changes: &mut Changes,
    ) -> u64 {
        let (mut going, mut bytes) = (Vec::new(), 0);
        for due in self.deadlines.iter().take(eviction.keys_max as usize) {
            if self.bytes - bytes <= eviction.bytes_max {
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

    fn evict_drawn(&mut self, eviction: &Eviction, before: Revision, changes: &mut Changes) -> u64 {
        let mut chance = Chance::new(self.applied.0 ^ self.now.0.rotate_left(32));
        let (mut evicted, mut in_vain) = (0, 0);
        while self.is_over(eviction)
            && evicted < u64::from(eviction.keys_max)
            && in_vain < DRAWS_IN_VAIN_MAX
        {
            let drawn = self.draw(eviction.policy, before, &mut chance);
            in_vain = if drawn.is_empty() { in_vain + 1 } else { 0 };
            for stored in drawn {
                if !self.is_over(eviction) || evicted == u64::from(eviction.keys_max) {
                    break;
                }
                self.evict(&stored, changes);
                evicted += 1;
            }
        }
        evicted
    }

    /// Returns some keys that were there `before`, those first that should go.
    fn draw(&self, policy: Policy, before: Revision, chance: &mut Chance) -> Vec<Stored> {
        let keys = if policy.takes_all() { self.stored.len() } else { self.deadlines.len() };
        if keys == 0 {
            return Vec::new();
        }
        let seed = chance.draw();
        let mut drawn = Vec::with_capacity(PLACES * KEYS_EACH);
        for _ in 0..PLACES {
            let place = chance.below(keys);
            let from_here = if policy.takes_all() {
                self.stored.iter_behind(place)
            } else {
                self.deadlines.iter_behind(place)
            };
            for stored in from_here.take(KEYS_EACH) {
                let stored = if policy.takes_all() { stored } else { self.whole(stored) };
                if stored.revision() <= before {
                    drawn.push((self.rank(policy, stored, seed), stored));
                }
            }
        }
        drawn.sort_by(|(rank, a), (other, b)| rank.cmp(other).then_with(|| a.key().cmp(b.key())));
        // Places may overlap.
        drawn.dedup_by(|(_, a), (_, b)| a.key() == b.key());
        drawn.into_iter().take(GOING_MAX).map(|(_, stored)| stored.clone()).collect()
    }

    /// Returns what is lower for keys that should go before others.
    fn rank(&self, policy: Policy, stored: &Stored, seed: u64) -> (bool, u64, u64) {
        let (hash, revision) = (hash(stored.key()), stored.revision().0);
        match policy.order() {
            Some(Order::Lfu) => {
                let spared = self.applied.0.saturating_sub(self.stored.len() as u64 / SPARED_PART);
                (spared < revision, self.uses.of(hash).into(), u64::MAX - revision)
            }
            Some(Order::Lru) => (false, self.uses.of(hash).into(), revision),
            Some(Order::Random | Order::Ttl) | None => {
                (false, Chance::new(seed ^ u64::from(hash)).draw(), 0)
            }
        }
    }

    /// Returns what is stored under the key of an item of `deadlines`.
    fn whole(&self, due: &Stored) -> &Stored {
        self.stored.get(due.key()).expect("what has a deadline is stored")
    }
}
