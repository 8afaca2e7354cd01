//! Ranges of keys: those of a database, or those with a prefix in one. Counting or removing such a range visits no key
//! but those that have expired.

use std::sync::Arc;

use steadfast_codec::types::{Database, Key, LogTime};
use steadfast_codec::{SlotSet, limits};

use super::field_deadlines::FieldDeadlineIndex;
use super::removals::RemovedKeyTable;
use super::usage::KeyTotals;
use super::{Keyspace, KeyspaceReadView, KeyspaceWriteView};
use crate::failure::Failure;
use crate::keyspace::stored::{STAGING_PREFIX, StoredKeyValue};
use crate::keyspace::tree::{KeyTree, KeyTreeIter};
use crate::rules::Rule;
use crate::values::collection::KeyContent;

/// Returns up to `count_max` entries of an index of deadlines that have passed.
fn due_entries(index: KeyTreeIter<'_>, now: LogTime, count_max: usize) -> impl Iterator<Item = &StoredKeyValue> {
    index.take(count_max).take_while(move |due| due.deadline() <= Some(now))
}

impl Keyspace {
    /// Returns all that is stored in `db` with `prefix`, ascending from the name `from`, what has expired included.
    pub(crate) fn iter_prefix<'a>(
        &'a self,
        db: Database,
        prefix: &[u8],
        from: &[u8],
    ) -> impl Iterator<Item = &'a StoredKeyValue> + use<'a> {
        let end = db.sort_key_range(prefix).end;
        self.iter_from(&db.sort_key(from.max(prefix))).take_while(move |stored| stored.sort_key() < &end[..])
    }

    /// Returns the totals of a database, keys past their deadline and not yet removed included.
    pub fn db_totals(&self, db: Database) -> KeyTotals {
        self.prefix_totals(db, b"")
    }

    /// Returns the same for the keys with a prefix, in two descents of the tree.
    pub fn prefix_totals(&self, db: Database, prefix: &[u8]) -> KeyTotals {
        let range = db.sort_key_range(prefix);
        let [start, end] = [range.start, range.end].map(|place| self.stored.totals_of_keys_before(&place));
        (end - start).under(self.release)
    }

    /// Returns how many keys of `db` listings show, and how many of those have a deadline. As in Redis, some expired keys
    /// count while very many await their removal.
    pub fn count_keys(&self, db: Database) -> (usize, usize) {
        // A cut-over compares this with the source's count, which has an expired key until the source removes it.
        let visits_max = if self.is_following() { 0 } else { limits::SCAN_VISITS_MAX };
        let (keys, expiring_keys) = self.count_existing(db, b"", visits_max);
        let (staged, expiring_staged) = self.count_existing(db, STAGING_PREFIX.as_bytes(), visits_max);
        (keys - staged, expiring_keys.saturating_sub(expiring_staged))
    }

    /// Returns for each database how many of its hashes have a field with a deadline.
    pub fn count_expiring_hashes(&self) -> Vec<u64> {
        Database::all().map(|db| u64::from(self.field_deadlines.count(db))).collect()
    }

    /// Counts the existing keys with a prefix in the same way, and looks for expired ones among `visits_max` that are due.
    fn count_existing(&self, db: Database, prefix: &[u8], visits_max: usize) -> (usize, usize) {
        let KeyTotals { keys, expiring_keys, miss_leases, .. } = self.prefix_totals(db, prefix);
        if keys == 0 {
            return (0, 0);
        }
        let is_meant = |due: &&StoredKeyValue| due.db() == db && due.key().starts_with(prefix);
        // The indexes have only placeholders for leases and large collections.
        let is_lease =
            |due: &StoredKeyValue| self.stored.get(due.sort_key()).is_some_and(StoredKeyValue::is_miss_lease);
        let due_keys = due_entries(self.deadlines.iter(), self.now, visits_max).filter(is_meant);
        let missing = miss_leases + due_keys.filter(|due| miss_leases == 0 || !is_lease(due)).count();
        let (mut keys, mut expiring_keys) = (keys - missing, expiring_keys.saturating_sub(missing));

        // A hash also ends with its last field.
        let due_hashes = due_entries(self.field_deadlines.iter(), self.now, visits_max).filter(is_meant);
        for hash in due_hashes.filter_map(|due| self.stored.get(due.sort_key())) {
            if !hash.exists_at(self.now) && hash.deadline().is_none_or(|end| self.now < end) {
                keys -= 1;
                expiring_keys = expiring_keys.saturating_sub(usize::from(hash.deadline().is_some()));
            }
        }
        (keys, expiring_keys)
    }

    /// Removes the keys of `db` with `prefix`, and returns how many were stored. The cost is the height of the key
    /// tree, and one pass over the deadline index if some of its keys go and others stay.
    fn remove_prefix(&mut self, db: Database, prefix: &[u8]) -> usize {
        let (before, range) = (self.stored.root().usage(), db.sort_key_range(prefix));
        self.stored.remove_range(&range.start, Some(&range.end));
        let removed = before - self.stored.root().usage();
        self.totals = self.totals - removed;
        let stays = |due: &StoredKeyValue| due.db() != db || !due.key().starts_with(prefix);
        if removed.expiring_keys == self.deadlines.len() {
            self.deadlines = KeyTree::default();
        } else if 0 < removed.expiring_keys {
            self.deadlines.retain(&stays);
        }
        if self.totals.collections == 0 {
            self.field_deadlines = FieldDeadlineIndex::default();
        } else if 0 < removed.collections {
            self.field_deadlines.retain_in(db, &stays);
        }
        self.set_namespaces(Arc::clone(&self.namespaces.settings));
        removed.keys
    }
}

impl KeyspaceWriteView<'_> {
    /// Returns up to `count_max` keys with `prefix` that exist or that a client has leased after a miss, ascending,
    /// scanning at most `visits_max` stored keys, and whether there may be more.
    pub(crate) fn keys_with_prefix(
        &self,
        db: Database,
        prefix: &[u8],
        count_max: usize,
        visits_max: usize,
    ) -> (Vec<Key>, bool) {
        let mut keys = Vec::new();
        for (visits, stored) in self.keyspace.iter_prefix(db, prefix, b"").enumerate() {
            if keys.len() == count_max || visits == visits_max {
                return (keys, true);
            }
            if stored.is_unexpired_at(self.now()) {
                keys.push(stored.to_key());
            }
        }
        (keys, false)
    }

    /// Removes all keys with `prefix` without visiting them, and so without events for watchers. Returns their number,
    /// which before release 0.6 includes leases on missing keys, and keys that have just expired.
    pub(crate) fn remove_prefix(&mut self, db: Database, prefix: &[u8]) -> usize {
        let (existing, _) = self.keyspace.count_existing(db, prefix, usize::MAX);
        self.mark_any_key_changed();
        let stored = self.keyspace.remove_prefix(db, prefix);
        if !self.follows(Rule::OnlyListedKeysCount) { stored } else { existing }
    }

    /// Removes the keys with `prefix` that lie in `slots`, or only memcached's items among them, and returns their
    /// number. Watchers get events only if there are at most `events_max`.
    pub(crate) fn remove_prefix_in_slots(
        &mut self,
        (db, prefix): (Database, &[u8]),
        slots: &SlotSet,
        only_items: bool,
        events_max: usize,
    ) -> usize {
        let (strings, has_all_slots) = (self.keyspace.unmarked_strings.clone(), slots.is_all());
        let is_meant = |stored: &StoredKeyValue| {
            (has_all_slots || slots.has_key(stored.key())) && (!only_items || strings.is_item(stored))
        };
        let meant =
            self.keyspace.iter_prefix(db, prefix, b"").filter(|it| is_meant(it) && it.is_unexpired_at(self.now()));
        let keys: Vec<_> = meant.take(events_max + 1).map(StoredKeyValue::to_key).collect();
        if keys.len() <= events_max {
            return keys.iter().filter(|key| self.remove(key)).count();
        }
        // Looking at each key takes a fraction of the time of removing each.
        if only_items && self.keyspace.iter_prefix(db, prefix, b"").all(is_meant) {
            return self.remove_prefix(db, prefix);
        }
        let (before, range) = (self.keyspace.count_existing(db, prefix, usize::MAX).0, db.sort_key_range(prefix));
        self.remove_between(&range.start, Some(&range.end), is_meant);
        before - self.keyspace.count_existing(db, prefix, usize::MAX).0
    }

    /// Removes the keys that `is_meant` accepts, from the sort key `from` up to but without `to`, without events.
    pub(crate) fn remove_between(
        &mut self,
        from: &[u8],
        to: Option<&[u8]>,
        is_meant: impl Fn(&StoredKeyValue) -> bool,
    ) {
        let before = self.keyspace.stored.clone();
        let between = before.iter_from(from).take_while(|stored| to.is_none_or(|to| stored.sort_key() < to));
        let mut meant = between.filter(|stored| is_meant(stored)).peekable();
        if meant.peek().is_some() {
            self.mark_any_key_changed();
        }
        meant.for_each(|stored| drop(self.keyspace.remove(stored.sort_key())));
    }

    /// Gives each of two databases the keys of the other, without events. Leases on missing keys end.
    pub(crate) fn swap_databases(&mut self, one: Database, other: Database) -> Result<(), Failure> {
        let before = self.keyspace.clone();
        let totals = before.db_totals(one) + before.db_totals(other);
        // Keys that have expired are still stored in the copy on which a swap across shards runs.
        let is_old = !before.follows(Rule::OnlyListedKeysCount);
        let has_keys = |db| before.iter_prefix(db, b"", b"").any(|it| is_old || it.is_unexpired_at(before.now));
        if one == other || !(has_keys(one) || has_keys(other)) {
            return Ok(());
        }
        // Redis would swap them, so the rest of a transaction counts on that, and must be undone.
        let refusal = |why: &'static str| {
            if !before.follows(Rule::RefusedSwapUndoesTransaction) { why.into() } else { Failure::limit_exceeded(why) }
        };
        if 0 < totals.ephemeral_keys {
            return Err(refusal("these databases have ephemeral keys, which cannot change their database"));
        }
        let has_limits = !before.is_following() || !before.follows(Rule::RefusedSwapUndoesTransaction);
        if has_limits && !before.namespaces.is_empty() && [one, other].contains(&Database::ZERO) {
            return Err(refusal("database 0 has namespaces, whose limits the other's keys have not passed"));
        }
        self.remove_prefix(one, b"");
        self.keyspace.remove_prefix(other, b"");
        let revision = self.keyspace.applied;
        for (from, to) in [(one, other), (other, one)] {
            for stored in before.iter_prefix(from, b"", b"").filter(|it| !it.is_miss_lease()) {
                let (key, deadline) = (stored.to_key().in_db(to), stored.deadline());
                self.keyspace.store(match stored.content() {
                    KeyContent::Value(value) => StoredKeyValue::new(&key, &value, revision, deadline),
                    KeyContent::Collection(it) => StoredKeyValue::from_collection(&key, it, revision, deadline),
                });
            }
        }
        Ok(())
    }

    /// Notes a change of keys that are not named one by one.
    fn mark_any_key_changed(&mut self) {
        self.keyspace.removals = RemovedKeyTable::with_floor(self.keyspace.applied);
        (self.keyspace.applied, self.changed) = (self.revision_for_this_write(), true);
        self.changes.is_incomplete = true;
    }
}

impl KeyspaceReadView<'_> {
    /// Returns the keyspace as it is stored, what has expired included.
    pub(crate) fn stored_keyspace(&self) -> &Keyspace {
        self.keyspace
    }

    /// Returns the number of keys in `db`, leases and those that have just expired included.
    pub(crate) fn len(&self, db: Database) -> usize {
        self.keyspace.db_totals(db).keys
    }

    /// Returns a key of `db` that listings show, chosen by `number`. `None`: there is none, or that one has expired.
    pub(crate) fn random_key(&self, db: Database, number: u64) -> Option<&StoredKeyValue> {
        let tree = &self.keyspace.stored;
        let chosen = if !self.keyspace.follows(Rule::RandomKeyByRank) && self.len(db) == tree.len() {
            tree.pick_random(number)
        } else {
            // The staging keys are adjacent, so the draw steps over them. Earlier releases draw them too.
            let (staging, is_old) = (STAGING_PREFIX.as_bytes(), !self.follows(Rule::OnlyListedKeysCount));
            let staged = if is_old { 0 } else { self.keyspace.prefix_totals(db, staging).keys };
            let rank = number.checked_rem((self.len(db) - staged) as u64)?;
            let rank_of = |name: &[u8]| tree.totals_of_keys_before(&db.sort_key(name)).keys;
            let rank = rank_of(b"") + usize::try_from(rank).expect("it is below a length");
            tree.iter_skipping(if rank < rank_of(staging) { rank } else { rank + staged }).next()
        };
        chosen.filter(|stored| stored.exists_at(self.now))
    }
}
