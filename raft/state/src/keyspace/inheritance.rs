//! What the child of a split or merge takes over from the keyspaces of its parents (decision 46).
//!
//! The patterns here name every field, so a new one does not compile until it has a rule.

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{LogTime, Slot};

use super::Keyspace;
use super::difference::KeyDifference;
use super::namespaces::NamespaceEvictionState;
use super::removals::RemovedKeyTable;
use super::stored::StoredKeyValue;
use super::tree::KeyTreeNode;
use crate::entry::namespace::NamespaceTable;
use crate::entry::session;
use crate::idempotency::IdempotencyTable;
use crate::rules::Rule;

/// A parent of a split or merge, as one of its children sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parent<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) slots: &'a RangeInclusive<Slot>,
}

impl Keyspace {
    /// Makes the changes to keys of `slots` by which `later` differs from `earlier`. Calls `on_key` for each key
    /// that differs.
    pub(crate) fn copy_changes(
        &mut self,
        earlier: &Self,
        later: &Self,
        slots: &RangeInclusive<Slot>,
        mut on_key: impl FnMut(),
    ) {
        let is_own = |stored: &StoredKeyValue| slots.contains(&Slot::for_key_bytes(stored.key()));
        later.stored.for_each_difference(&earlier.stored, |difference| {
            on_key();
            match difference {
                KeyDifference::Stored(stored) if is_own(stored) => drop(self.store(stored.clone())),
                KeyDifference::Removed(stored) if is_own(stored) => drop(self.remove(stored.sort_key())),
                KeyDifference::Stored(_) | KeyDifference::Removed(_) => {}
            }
        });
    }

    /// Moves the shard's time forward, with every time that it holds, so that everything has as long left as before.
    pub(crate) fn move_clock_forward(&mut self, by_ms: u64) {
        if by_ms == 0 {
            return;
        }
        let shift = |time: LogTime| LogTime(time.0.saturating_add(by_ms).min(i64::MAX.cast_unsigned()));
        let Self {
            stored,
            now,
            sessions,
            idempotency,
            // Storing a key updates these.
            deadlines: _,
            field_deadlines: _,
            totals: _,
            // These hold no time of this shard.
            applied: _,
            access_stats: _,
            namespaces: _,
            release: _,
            removals: _,
            probe_counter: _,
            unmarked_strings: _,
            following: _,
            checkpoints: _,
            // These are unset at a seal.
            prepared: _,
            locked_slots: _,
            is_replaying: _,
            trial: _,
            session_write: _,
        } = self;
        *now = shift(*now);
        sessions.shift_times(shift);
        idempotency.shift_deadlines(shift);
        let keys = stored.clone();
        for shifted in keys.iter().filter_map(|stored| stored.with_shifted_times(shift)) {
            self.store(shifted);
        }
    }

    /// Takes over all but the keys, which it has already. No time, revision or counter goes back.
    pub(crate) fn inherit(&mut self, parents: &[Parent<'_>], slots: &RangeInclusive<Slot>) {
        let home = Slot::for_key(session::routing_key());
        for parent in parents {
            let Self {
                now,
                applied,
                release,
                probe_counter,
                sessions,
                following,
                // These have their rules below.
                unmarked_strings: _,
                checkpoints: _,
                removals: _,
                access_stats: _,
                idempotency: _,
                namespaces: _,
                // The draft has copied the keys of its slots, from which these follow.
                stored: _,
                deadlines: _,
                field_deadlines: _,
                totals: _,
                // These are unset at a seal.
                prepared: _,
                locked_slots: _,
                is_replaying: _,
                trial: _,
                session_write: _,
            } = parent.keyspace;
            self.now = self.now.max(*now);
            self.applied = self.applied.max(*applied);
            self.release = self.release.max(*release);
            self.probe_counter = self.probe_counter.max(*probe_counter);
            if parent.slots.contains(&home) && slots.contains(&home) {
                self.sessions = sessions.clone();
                self.sessions.forget_checked_term();
                self.following = *following;
            }
            self.inherit_checkpoints(parent.keyspace, slots);
        }
        for Parent { keyspace, slots: its_slots } in parents {
            self.unmarked_strings.add_within(&keyspace.unmarked_strings_under(self.release), [its_slots, slots]);
        }
        self.removals = match parents {
            [only] => only.keyspace.removals.clone(),
            _ => RemovedKeyTable::with_floor(self.applied),
        };
        let all = || parents.iter().map(|parent| parent.keyspace);
        let largest = all().max_by_key(|it| it.len()).expect("a child has a parent");
        self.access_stats = Arc::clone(&largest.access_stats);
        self.idempotency =
            IdempotencyTable::inherited_from(all().map(|it| &it.idempotency), slots, (self.now, self.release));
        self.inherit_namespaces(parents, slots);
    }

    fn inherit_namespaces(&mut self, parents: &[Parent<'_>], slots: &RangeInclusive<Slot>) {
        // If a change has reached only one parent, the child is sent it again.
        let version = |parent: &&Parent<'_>| parent.keyspace.namespaces.settings.version;
        let oldest = parents.iter().min_by_key(version).expect("a child has a parent");
        let parents: Vec<_> = parents.iter().filter(|it| version(it) == version(&oldest)).collect();
        let settings = &oldest.keyspace.namespaces.settings;
        self.set_namespaces(Arc::clone(settings));
        let shares = settings.with_quotas(|index, _| self.share_of_quota(index, &parents, slots));
        self.set_namespaces(shares.into());

        let state_of = |index: usize| {
            let states = parents.iter().map(|it| (it, &it.keyspace.namespaces.eviction_states()[index]));
            let counted = states.clone().filter(|(parent, _)| slots.contains(parent.slots.start()));
            let largest = states.max_by_key(|(parent, _)| parent.keyspace.namespaces.usage(index).keys);
            NamespaceEvictionState {
                evicted: counted.map(|(_, state)| state.evicted).sum(),
                access_stats: largest.map(|(_, state)| state.access_stats.clone()).unwrap_or_default(),
            }
        };
        self.set_namespace_eviction_states((0..settings.list().len()).map(state_of).collect());
    }

    /// Returns what the child uses of a namespace, plus its slots' part of what the parents had free. Half of a quota
    /// would refuse or evict what fitted a moment before. Shares that may overlap are not divided.
    fn share_of_quota(&self, index: usize, parents: &[&Parent<'_>], slots: &RangeInclusive<Slot>) -> u64 {
        let sum = |of: &dyn Fn(&Parent<'_>) -> u64| parents.iter().fold(0_u64, |sum, it| sum.saturating_add(of(it)));
        let quota = sum(&|it| it.keyspace.namespaces.settings.share_bytes(index).unwrap_or_default());
        let used = sum(&|it| it.keyspace.namespaces.share_usage_bytes(index));
        let (own_slots, all_slots) = (Slot::count_in(slots), sum(&|it| Slot::count_in(it.slots)));
        let own = self.namespaces.share_usage_bytes(index);
        if self.follows(Rule::ChildrenKeepOverlappingShares) && self.namespaces.settings.share_overlaps(index) {
            return quota.max(own);
        }
        match quota.checked_sub(used) {
            _ if all_slots <= own_slots => NamespaceTable::fraction_of_quota(quota, own_slots, all_slots),
            Some(free) => own + NamespaceTable::fraction_of_quota(free, own_slots, all_slots),
            None => NamespaceTable::fraction_of_quota(quota, own, used),
        }
    }

    /// Returns `count` keys at even steps through the accounted bytes, so a large key may come several times.
    pub fn sample_by_bytes(&self, count: u64) -> impl Iterator<Item = &StoredKeyValue> {
        (0..count).filter_map(move |step| self.key_at_byte(self.bytes() * (2 * step + 1) / (2 * count)))
    }

    fn key_at_byte(&self, mut offset: u64) -> Option<&StoredKeyValue> {
        let mut is_within = |bytes: u64| offset.checked_sub(bytes).inspect(|rest| offset = *rest).is_none();
        let mut node = self.stored.root();
        loop {
            match &**node {
                KeyTreeNode::Branch(children) => {
                    node = &children.iter().find(|it| is_within(it.usage.bytes.under(self.release)))?.node;
                }
                KeyTreeNode::Leaf(leaf) => return leaf.items.iter().find(|it| is_within(self.accounted_bytes(it))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::{Key, Revision, Value};

    use super::*;

    // See Known faults: a string and its deadline are one allocation, and the child's draft keeps the old one.
    #[test]
    #[should_panic(expected = "moving the clock copies no value")]
    fn known_fault_moving_the_clock_copies_the_keys_with_a_ttl() {
        let (key, value) = (Key::try_from(Bytes::from("k")).unwrap(), Value::try_from(Bytes::from("v")).unwrap());
        let mut parent = Keyspace::new(LogTime(1), Revision(1));
        parent.store(StoredKeyValue::new(&key, &value, Revision(1), Some(LogTime(9))));
        let draft = parent.clone();
        parent.move_clock_forward(5);
        let address = |of: &Keyspace| of.get(&key).unwrap().as_string().unwrap().value_bytes().as_ptr();
        assert_eq!(address(&parent), address(&draft), "moving the clock copies no value");
    }
}
