//! The keys and values of a shard, accessed only through [`KeyspaceReadView`] for reads and [`KeyspaceWriteView`] for writes.
//!
//! All databases share one tree, ordered by [`Key::sort_key`], so each is a range of it.
//!
//! # Invariants
//!
//! 1. A key exists while it is stored and its deadline, if it has one, is after `now`. Keys past
//!    their deadline are absent at once, and removed a bounded number per entry.
//! 2. `deadlines` holds one item for each stored key with a deadline, and no other.
//! 3. `applied` counts the operations that changed a key, and since 0.3 the removals of expired fields (decision 4).
//!    The revision of a key is that count right after its last change, except memcached's `touch` and claim, and a
//!    consumer's empty read.
//! 4. `totals` is the sum over all stored keys of what [`StoredTotals::for_key`] returns.
//! 5. Keys and values are copies of the entry's: a slice would pin the buffer it came in.
//! 6. No collection is empty except a lease.
//! 7. A key that has an [owner](owners) is never evicted.
//! 8. `field_deadlines` holds one item for each hash with expiring fields: their earliest deadline.
//! 9. A missing key may have a lease: the right to store it, conditional on the lease's revision. Any write or delete
//!    of the key ends the lease.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Revision, Slot, TtlMs, Value};

use self::charge::{Charge, DEADLINE_OVERHEAD_BYTES};
use self::field_deadlines::FieldDeadlineIndex;
use self::lookups::{KeyLookups, LookupKind};
use self::order::{DeadlineOrder, KeyOrder, TreeOrder};
pub use self::read_view::KeyspaceReadView;
use self::stored::{CollectionDowncast, FromStoredValue, STAGING_PREFIX, StoredKeyValue, StoredString};
use self::tree::{KeyTree, KeyTreeIter, KeyTreeNode};
use self::usage::{KeyTotals, StoredTotals};
use crate::context::{CommandContext, ItemVisitBudget, ReplyBudget, SeededRng};
use crate::entry::eviction::EvictableKeyClass;
use crate::entry::session::SessionId;
use crate::entry::two_phase::PartHeader;
use crate::failure::{Failure, WRONG_TYPE};
use crate::idempotency::IdempotencyTable;
use crate::rules::Rule;
use crate::sessions::SessionTable;
use crate::values::collection::{Collection, KeyContent, ValueType};
use crate::values::sequence::ItemSequence;

pub mod access_stats;
pub mod charge;
pub mod checkpoints;
mod deferred;
pub(crate) mod difference;
pub mod event;
mod eviction;
mod expiry;
mod field_deadlines;
pub mod following;
mod in_place;
pub(crate) mod inheritance;
pub(crate) mod items;
mod locks;
pub mod lookups;
pub(crate) mod members;
pub mod namespaces;
pub(crate) mod order;
mod owners;
mod prefix;
pub mod quota;
mod read_view;
mod relocation;
pub mod removals;
pub mod sketch;
pub(crate) mod sorted;
pub mod stored;
mod tables;
pub mod tree;
mod trial;
pub mod undo;
pub mod usage;

#[cfg(test)]
mod tests;

use access_stats::EvictionAccessStats;
use event::{KeyEffect, KeyEvent};
use removals::RemovedKeyTable;

/// Item count above which a collection is too slow to free on the apply path.
const LAZY_FREE_ITEMS_MIN: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedKeyChanges {
    /// The keys that the entry changed, possibly repeated. Keys that merely expired are not listed.
    pub keys: Vec<Key>,
    /// What the entry did to each key, in order, expiry included.
    pub events: Vec<KeyEvent>,
    /// Large removed collections that are still to be freed.
    pub to_free: Vec<StoredKeyValue>,
    /// How many keys the entry removed because their deadline had passed.
    pub expired: u64,
    /// The same for the fields of hashes.
    pub expired_fields: u64,
    /// How many keys the entry evicted. They are among `keys`.
    pub evicted: u64,
    /// Whether the entry removed keys that `keys` and `events` do not list.
    pub is_incomplete: bool,
    /// Whether the entry dropped all sessions and locks, which `wakeups` and `events` do not list. No key has changed.
    pub has_dropped_sessions: bool,
    /// Keys that hold nothing, and whose waiters are to be woken: those of sessions and locks.
    pub wakeups: Vec<Key>,
    /// Keys that have changed without an event: a session has taken them over, or a consumer has read nothing.
    pub changed_quietly: Vec<Key>,
    /// The shard's revision at the last mark of a change stream, if the caller notes what is written.
    pub marked_revision: Option<Revision>,
    /// Large collections as they were at that mark, if the entry is the first to change them.
    pub earlier_versions: Vec<StoredKeyValue>,
    pub lookups: KeyLookups,
}

impl AppliedKeyChanges {
    pub(crate) fn with_capacity(keys: usize) -> Self {
        Self { keys: Vec::with_capacity(keys), events: Vec::with_capacity(keys), ..Self::default() }
    }

    /// Call it before a key changes, with a way to find what the key holds.
    fn keep_earlier_version<'a>(&mut self, find: impl FnOnce() -> Option<&'a StoredKeyValue>) {
        if let Some(marked) = self.marked_revision {
            self.earlier_versions
                .extend(find().filter(|it| it.as_unpacked().is_some() && it.revision() <= marked).cloned());
        }
    }

    fn defer_free_if_large(&mut self, gone: Option<StoredKeyValue>) {
        let is_large = |it: &StoredKeyValue| it.as_unpacked().is_some_and(|it| LAZY_FREE_ITEMS_MIN < it.len());
        self.to_free.extend(gone.filter(is_large));
    }
}

/// The keys and values of a shard.
///
/// A clone is a point-in-time view. It takes constant time, but while it lives, changed nodes are copied on write: drop
/// it soon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyspace {
    /// All keys, those past their deadline and not yet removed included.
    stored: KeyTree<KeyOrder>,
    /// The stored keys that have a deadline, earliest first.
    deadlines: KeyTree<DeadlineOrder>,
    /// Hashes with expiring fields, by earliest field deadline.
    field_deadlines: FieldDeadlineIndex,
    totals: StoredTotals,
    now: LogTime,
    applied: Revision,
    /// Key usage counts. Empty unless a policy needs them.
    access_stats: Arc<EvictionAccessStats>,
    namespaces: namespaces::ShardNamespaces,
    /// The latest release that a batch has named, from 0.3 on.
    release: ReleaseVersion,
    /// The revisions of removed keys. Empty before release 0.3.
    removals: RemovedKeyTable,
    /// The prepared part of a commit across shards, which has locked slots. See [`locks`].
    prepared: Option<Arc<PartHeader>>,
    /// The slots that the parts of direct commits have locked.
    locked_slots: Arc<BTreeSet<Slot>>,
    is_replaying: bool,
    /// Set only in a copy on which writes are tried. See [`trial`].
    trial: Option<trial::TrialLimit>,
    /// Is set while the keys being written are a session's ephemeral keys.
    session_write: Option<owners::SessionWrite>,
    /// Empty except in the one shard that keeps all sessions.
    pub(crate) sessions: SessionTable,
    pub(crate) idempotency: IdempotencyTable,
    pub(crate) probe_counter: u64,
    pub(crate) unmarked_strings: items::UnmarkedStrings,
    following: following::Following,
    /// Each record is a number, then a value.
    checkpoints: ItemSequence,
}

impl Keyspace {
    pub(crate) fn new(now: LogTime, applied: Revision) -> Self {
        Self { now, applied, ..Self::default() }
    }

    /// Returns the shard's time: the greatest stamp of any applied entry.
    pub(crate) fn now(&self) -> LogTime {
        self.now
    }

    /// Returns the count of mutations applied.
    pub(crate) fn revision(&self) -> Revision {
        self.applied
    }

    /// Returns the release whose rules apply. Below 0.3, those are 0.2's.
    pub fn release(&self) -> ReleaseVersion {
        self.release
    }

    #[inline]
    pub(crate) fn follows(&self, rule: Rule) -> bool {
        rule.holds_in(self.release)
    }

    /// Follows the rules of `release` from now on, unless it is an earlier one.
    pub(crate) fn upgrade_release(&mut self, release: ReleaseVersion) {
        // Earlier releases are not in the log, so only the leader would see them.
        if !Rule::NamedReleases.holds_in(release) {
            return;
        }
        if !self.follows(Rule::RemovalsAreRecorded) {
            self.removals = RemovedKeyTable::with_floor(self.applied);
        }
        if self.release < release {
            (self.unmarked_strings, self.release) = (self.unmarked_strings_under(release), release);
        }
        self.namespaces.release = self.release;
    }

    pub(crate) fn removals(&self) -> &RemovedKeyTable {
        &self.removals
    }

    /// Restores the table of removed keys from a snapshot.
    pub(crate) fn set_removals(&mut self, removals: RemovedKeyTable) {
        self.removals = removals;
    }

    /// Whether `key` may have been written after the shard had this revision, or is about to lose expired fields.
    pub(crate) fn has_changed_since(&self, key: &Key, since: Revision) -> bool {
        match self.stored.get(key.sort_key()) {
            Some(stored) if stored.exists_at(self.now) => {
                stored.first_field_deadline().is_some_and(|end| end <= self.now)
            }
            stored => {
                let last = stored.map(StoredKeyValue::revision).unwrap_or_default();
                since < last.max(self.removals.last_revision(key.sort_key()))
            }
        }
    }

    /// Returns the revision of the key's last write, or for a missing key a bound on it.
    pub(crate) fn last_revision(&self, key: &Key) -> Revision {
        let stored = self.stored.get(key.sort_key()).map(StoredKeyValue::revision);
        stored.unwrap_or_else(|| self.removals.last_revision(key.sort_key()))
    }

    /// Returns the revision of the key's last write, even if the key is gone. 0: there was none, it is forgotten, or the
    /// expiry of a field has replaced it.
    pub(crate) fn known_revision(&self, key: &Key) -> Revision {
        let stored = self.stored.get(key.sort_key());
        let last = stored.map(StoredKeyValue::revision).or_else(|| self.removals.known_revision(key.sort_key()));
        // A hash keeps no trace of its last expiring field.
        let is_hash = stored.is_some_and(|it| it.kind() == ValueType::Hash);
        last.filter(|last| !self.removals.is_from_field_expiry(key.sort_key(), *last).unwrap_or(is_hash))
            .unwrap_or_default()
    }

    /// Returns the number of keys, those past their deadline and not yet removed included.
    pub(crate) fn len(&self) -> usize {
        self.stored.len()
    }

    pub fn expiring_bytes(&self) -> u64 {
        self.totals().in_scope(EvictableKeyClass::Expiring).bytes
    }

    pub(crate) fn expiring_len(&self) -> usize {
        self.deadlines.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the accounted bytes of all keys, including expired ones not yet removed.
    pub(crate) fn bytes(&self) -> u64 {
        self.totals.bytes.under(self.release)
    }

    /// Returns the part of [`Self::bytes`] that the keys are charged for having deadlines.
    pub(crate) fn deadline_bytes(&self) -> u64 {
        if !self.follows(Rule::ExactCharges) { 0 } else { DEADLINE_OVERHEAD_BYTES * self.deadlines.len() as u64 }
    }

    /// Returns the [highest](Charge::highest) charge of all keys.
    pub(crate) fn highest_bytes(&self) -> u64 {
        self.totals.bytes.highest()
    }

    fn totals(&self) -> KeyTotals {
        self.totals.under(self.release)
    }

    /// Returns what a key counts against `memory_max` and quotas in this shard.
    pub fn accounted_bytes(&self, stored: &StoredKeyValue) -> u64 {
        Charge::of(stored).under(self.release)
    }

    /// Returns the accounted bytes of two databases, which a swap copies.
    pub fn bytes_of(&self, dbs: [Database; 2]) -> u64 {
        dbs.iter().map(|db| self.db_totals(*db).bytes).sum()
    }

    pub fn access_stats(&self) -> &EvictionAccessStats {
        &self.access_stats
    }

    /// Replaces the usage counts with those of a snapshot.
    pub fn set_access_stats(&mut self, uses: EvictionAccessStats) {
        self.access_stats = uses.into();
    }

    /// Whether any key holds a value other than a string.
    pub fn has_collections(&self) -> bool {
        0 < self.totals.collections
    }

    pub fn get(&self, key: &Key) -> Option<&StoredKeyValue> {
        self.stored.get(key.sort_key()).filter(|stored| stored.exists_at(self.now))
    }

    /// Returns the revision that conditions compare with: that of the key, or of a lease to fill it if it is missing.
    pub(crate) fn key_or_miss_lease_revision(&self, key: &Key) -> Option<Revision> {
        self.get(key).or_else(|| self.unexpired_miss_lease(key)).map(StoredKeyValue::revision)
    }

    /// Returns a client's lease to fill the missing `key`, if there is one. The key does not exist then.
    pub(crate) fn unexpired_miss_lease(&self, key: &Key) -> Option<&StoredKeyValue> {
        let stored = self.stored.get(key.sort_key())?;
        (stored.is_miss_lease() && stored.is_unexpired_at(self.now)).then_some(stored)
    }

    /// Returns the accounted bytes of a key and its value; 0 if it does not exist.
    pub fn key_and_value_size(&self, db: Database, name: &[u8]) -> u64 {
        let stored = self.stored.get(&db.sort_key(name)).filter(|stored| stored.exists_at(self.now));
        stored.map_or(0, |it| self.accounted_bytes(it))
    }

    /// Returns the accounted bytes of a string; 0 if the key holds none.
    pub(crate) fn string_bytes(&self, db: Database, name: &[u8]) -> u64 {
        let stored =
            self.stored.get(&db.sort_key(name)).filter(|it| it.as_string().is_some() && it.exists_at(self.now));
        stored.map_or(0, |it| self.accounted_bytes(it))
    }

    /// Brings what is stored under these sort keys (database and name) into the processor's cache.
    pub(crate) fn prefetch<'a, 'k>(
        &'k self,
        sort_keys: impl Iterator<Item = Cow<'a, [u8]>>,
        found: impl FnMut(Option<&'k StoredKeyValue>),
    ) {
        self.stored.prefetch(sort_keys, found);
    }

    /// Like [`Self::prefetch`], and also brings the keys' places in the index of deadlines, which writes change too.
    pub(crate) fn prefetch_for_writes<'a>(&self, sort_keys: impl Iterator<Item = Cow<'a, [u8]>>) {
        let mut expiring = Vec::new();
        self.stored.prefetch(sort_keys, |found| expiring.extend(found.filter(|it| it.deadline().is_some())));
        self.deadlines.prefetch(expiring.into_iter().map(DeadlineOrder::sort_key), |_| {});
    }

    /// Returns the accounted bytes of a collection; 0 if the key holds none.
    pub(crate) fn collection_bytes(&self, db: Database, name: &[u8]) -> u64 {
        if !self.has_collections() {
            return 0;
        }
        let stored = self.stored.get(&db.sort_key(name)).filter(|stored| stored.is_collection());
        stored.map_or(0, |it| self.accounted_bytes(it))
    }

    /// Returns all that is stored, ascending, what has expired included.
    pub fn iter(&self) -> KeyTreeIter<'_> {
        self.stored.iter()
    }

    /// Returns all that is stored from `sort_key` on, ascending, what has expired included.
    pub(crate) fn iter_from(&self, sort_key: &[u8]) -> KeyTreeIter<'_> {
        self.stored.iter_from(sort_key)
    }

    /// Begins a mutation. Each key that it changes is added to `changes`.
    pub fn begin_write<'a>(
        &'a mut self,
        changes: &'a mut AppliedKeyChanges,
        context: CommandContext,
    ) -> KeyspaceWriteView<'a> {
        KeyspaceWriteView {
            keyspace: self,
            changes,
            changed: false,
            context,
            operation: "",
            reads_as: None,
            gives_default_ttls: true,
        }
    }

    /// Stores `stored`, and returns what was under its key before.
    pub(crate) fn store(&mut self, stored: StoredKeyValue) -> Option<StoredKeyValue> {
        self.update_totals(stored.sort_key(), StoredTotals::default(), StoredTotals::for_key(&stored));
        let due = stored.deadline().is_some().then(|| stored.to_deadline_index_entry());
        let field_due =
            stored.first_field_deadline().map(|end| StoredKeyValue::field_deadline_entry(stored.sort_key(), end));
        let replaced = self.stored.insert(stored);
        if let Some(replaced) = &replaced {
            self.drop_accounting_and_deadlines(replaced);
        }
        // Last, because the replaced value may have had the same deadline.
        if let Some(due) = due {
            self.deadlines.insert(due);
        }
        if let Some(due) = field_due {
            self.field_deadlines.insert(due);
        }
        replaced
    }

    /// Removes whatever is stored under a sort key, and returns it.
    pub(crate) fn remove(&mut self, sort_key: &[u8]) -> Option<StoredKeyValue> {
        let removed = self.stored.remove(sort_key)?;
        self.drop_accounting_and_deadlines(&removed);
        // Nobody watches staging keys, and those of an import would push out what its repeat needs to know.
        let is_staging =
            self.follows(Rule::StagingRemovalsAreForgotten) && removed.key().starts_with(STAGING_PREFIX.as_bytes());
        if self.follows(Rule::RemovalsAreRecorded) && !is_staging {
            self.removals.record(sort_key, removed.revision());
        }
        Some(removed)
    }

    /// Updates an existing collection in place. If `update` changes it, it gets this revision and owner.
    fn update_collection_in_place<T: CollectionDowncast, R>(
        &mut self,
        key: &Key,
        revision: Revision,
        owner: Option<SessionId>,
        update: impl FnOnce(&mut T) -> Result<R, Failure>,
    ) -> Result<(R, UpdateOutcome), Failure> {
        let (mut update, mut reply) = (Some(update), None);
        let outcome = self.update_any_collection(key, revision, owner, &mut |collection| {
            let typed = T::from_collection_mut(collection).ok_or(WRONG_TYPE)?;
            reply = update.take().map(|update| update(typed)).transpose()?;
            Ok(())
        })?;
        Ok((reply.expect("the update has run once"), outcome))
    }

    /// Does the part of an update that is the same for all commands, and so is compiled once.
    fn update_any_collection(
        &mut self,
        key: &Key,
        revision: Revision,
        owner: Option<SessionId>,
        update: &mut dyn FnMut(&mut Collection) -> Result<(), Failure>,
    ) -> Result<UpdateOutcome, Failure> {
        let stored = self.stored.get_mut(key.sort_key()).ok_or(WRONG_TYPE)?;
        let (before, end_before) = (StoredTotals::for_key(stored), stored.first_field_deadline());
        let was_packed = stored.as_unpacked().is_none();
        let has_changed = stored.update_collection(revision, owner, &mut |collection| {
            update(collection).map(|()| collection.limit_order_to(self.release))
        })?;
        if !has_changed {
            return Ok(UpdateOutcome::Unchanged);
        }
        let outcome = if stored.as_unpacked().is_some_and(Collection::is_empty) {
            UpdateOutcome::Empty
        } else {
            UpdateOutcome::Changed
        };
        // The index shares a packed collection's allocation.
        if stored.deadline().is_some() && (was_packed || stored.as_unpacked().is_none()) {
            self.deadlines.insert(stored.to_deadline_index_entry());
        }
        let (after, end) = (StoredTotals::for_key(stored), stored.first_field_deadline());
        self.stored.update_usage(key.sort_key(), before, after);
        self.update_totals(key.sort_key(), before, after);
        if end != end_before {
            let due = |end| StoredKeyValue::field_deadline_entry(key.sort_key(), end);
            if let Some(before) = end_before.map(due) {
                self.field_deadlines.remove(&before);
            }
            if let Some(next) = end.map(due) {
                self.field_deadlines.insert(next);
            }
        }
        Ok(outcome)
    }

    /// Makes writes cheaper for a clone that is dropped soon. See [`deferred`].
    pub(crate) fn defer_writes(&mut self) {
        self.stored.defer_writes();
        self.deadlines.defer_writes();
    }

    /// Returns the number of an invariant that what is stored under `key` breaks. It looks at no other key, so that
    /// assertions can afford it after every entry.
    pub(crate) fn broken_invariant_of(&self, key: &Key) -> Option<u8> {
        let stored = self.stored.get(key.sort_key())?;
        if stored.deadline().is_some() && self.deadlines.get(&DeadlineOrder::sort_key(stored)).is_none() {
            return Some(2);
        }
        if self.applied < stored.revision() {
            return Some(3);
        }
        let due = StoredKeyValue::field_deadline_entry(stored.sort_key(), stored.first_field_deadline()?);
        (!self.field_deadlines.contains(&due)).then_some(8)
    }

    /// Corrects the totals of the shard and of a key's namespace.
    fn update_totals(&mut self, sort_key: &[u8], before: StoredTotals, after: StoredTotals) {
        self.totals = self.totals + after - before;
        self.namespaces.update_usage(sort_key, |usage| usage + after - before);
    }

    /// Drops a removed value from the deadline indexes and the keyspace's totals.
    fn drop_accounting_and_deadlines(&mut self, gone: &StoredKeyValue) {
        self.update_totals(gone.sort_key(), StoredTotals::for_key(gone), StoredTotals::default());
        if gone.deadline().is_some() {
            self.deadlines.remove_present(&DeadlineOrder::sort_key(gone));
        }
        if let Some(end) = gone.first_field_deadline() {
            self.field_deadlines.remove(&StoredKeyValue::field_deadline_entry(gone.sort_key(), end));
        }
    }

    pub(crate) fn free_in_steps(self, between: &mut dyn FnMut()) {
        let roots = [Arc::clone(self.stored.root()), Arc::clone(self.deadlines.root())];
        drop(self);
        for root in roots {
            KeyTreeNode::free_in_steps(root, between);
        }
    }

    /// Takes the keys out, to be read once. Nothing but the tables and the counts of use are valid afterwards.
    pub(crate) fn take_keys(&mut self) -> Arc<KeyTreeNode> {
        (self.deadlines, self.field_deadlines) = Default::default();
        Arc::clone(std::mem::take(&mut self.stored).root())
    }

    pub fn iter_by_deadline(&self) -> KeyTreeIter<'_> {
        self.deadlines.iter()
    }
}

#[derive(Clone, Copy, Debug)]
enum UpdateOutcome {
    Unchanged,
    Changed,
    Empty,
}

/// A mutation in progress: all its changes share one revision. If it changes nothing, it leaves no trace.
#[derive(Debug)]
pub struct KeyspaceWriteView<'a> {
    keyspace: &'a mut Keyspace,
    changes: &'a mut AppliedKeyChanges,
    changed: bool,
    context: CommandContext,
    operation: &'static str,
    /// What the keys that the command reads are noted as.
    reads_as: Option<LookupKind>,
    /// Whether keys that are stored without a deadline get their namespace's default.
    gives_default_ttls: bool,
}

impl KeyspaceWriteView<'_> {
    /// Makes this view's writes part of a mutation that began when the shard had the revision `before`.
    pub(crate) fn share_revision_if_advanced(self, before: Revision) -> Self {
        Self { changed: before < self.keyspace.applied, ..self }
    }

    /// Names the operation in the events of the changes that follow.
    pub(crate) fn set_event_name(&mut self, operation: &'static str) -> &mut Self {
        self.operation = operation;
        self
    }

    pub(crate) fn now(&self) -> LogTime {
        self.keyspace.now
    }

    pub(crate) fn release(&self) -> ReleaseVersion {
        self.keyspace.release
    }

    pub(crate) fn follows(&self, rule: Rule) -> bool {
        self.keyspace.follows(rule)
    }

    pub(crate) fn value_bytes_max(&self) -> usize {
        self.context.value_bytes_max
    }

    pub(crate) fn deadline_after(&self, ttl: TtlMs) -> LogTime {
        LogTime(self.now().0.saturating_add(ttl.0))
    }

    pub(crate) fn noting_reads_as(self, kind: Option<LookupKind>) -> Self {
        Self { reads_as: kind, ..self }
    }

    /// Returns what a read would see now.
    pub(crate) fn read_view(&self) -> KeyspaceReadView<'_> {
        self.keyspace.read_view(self.now(), self.context).noting(&self.changes.lookups, self.reads_as)
    }

    /// Looks up a key whose content the command returns or copies, which is a hit or a miss.
    pub(crate) fn read(&self, key: &Key) -> Option<&StoredKeyValue> {
        let stored = self.get(key);
        if let Some(kind) = self.reads_as {
            self.keyspace.note_lookup(&self.changes.lookups, key.sort_key(), kind, stored.is_some());
        }
        stored
    }

    pub(crate) fn read_typed<T: FromStoredValue>(&self, key: &Key) -> Result<Option<T::Ref<'_>>, Failure> {
        check_type::<T>(self.read(key))
    }

    pub(crate) fn read_string(&self, key: &Key) -> Result<Option<&StoredString>, Failure> {
        self.read_typed::<StoredString>(key)
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&StoredKeyValue> {
        self.keyspace.get(key)
    }

    pub(crate) fn miss_lease(&self, key: &Key) -> Option<&StoredKeyValue> {
        self.keyspace.unexpired_miss_lease(key)
    }

    /// Grants one client the right to fill a missing key (a lease), and returns the lease's revision.
    pub(crate) fn grant_miss_lease(&mut self, key: &Key, deadline: LogTime) -> Revision {
        let revision = self.mark_changed(key);
        self.store_and_emit_event(key, StoredKeyValue::new_miss_lease(key, revision, deadline));
        revision
    }

    /// Returns the key's value, which must be of this type.
    pub(crate) fn get_typed<T: FromStoredValue>(&self, key: &Key) -> Result<Option<T::Ref<'_>>, Failure> {
        check_type::<T>(self.get(key))
    }

    /// Returns the first of these keys that holds anything, and fails if that is of another type.
    pub(crate) fn first_existing_key<'a, T: FromStoredValue>(
        &self,
        keys: &'a [Key],
    ) -> Result<Option<&'a Key>, Failure> {
        for key in keys {
            if self.get_typed::<T>(key)?.is_some() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    pub(crate) fn get_string(&self, key: &Key) -> Result<Option<&StoredString>, Failure> {
        self.get_typed::<StoredString>(key)
    }

    pub(crate) fn seeded_rng(&self) -> SeededRng {
        SeededRng::new(self.context.seed)
    }

    pub(crate) fn visit_budget(&self) -> ItemVisitBudget<'static> {
        ItemVisitBudget { left: self.context.visits_max, taken: None }
    }

    pub(crate) fn reply_budget(&self) -> ReplyBudget {
        self.context.reply_budget()
    }

    /// Stores a string. Returns whether the key existed.
    pub fn put_and_report_if_existed(&mut self, key: &Key, value: &Value, deadline: Option<LogTime>) -> bool {
        let deadline = self.deadline_or_default(key, deadline);
        let revision = self.mark_changed(key);
        if deadline.is_none() && self.keyspace.try_overwrite(key, value, revision) {
            self.record_event(key, KeyEffect::UPDATED);
            return true;
        }
        self.store_and_emit_event(key, StoredKeyValue::new(key, value, revision, deadline))
    }

    /// Stores a string that probably replaces none, and so saves the search for one to overwrite in place.
    pub(crate) fn put_new_string(&mut self, key: &Key, value: &Value, deadline: Option<LogTime>) {
        let deadline = self.deadline_or_default(key, deadline);
        let revision = self.mark_changed(key);
        self.store_and_emit_event(key, StoredKeyValue::new(key, value, revision, deadline));
    }

    /// Stores a value of any type. An empty collection leaves no key.
    pub(crate) fn put_content(&mut self, key: &Key, content: KeyContent, deadline: Option<LogTime>) {
        match content {
            KeyContent::Value(value) => drop(self.put_and_report_if_existed(key, &value, deadline)),
            KeyContent::Collection(collection) if collection.is_empty() => drop(self.remove(key)),
            KeyContent::Collection(mut collection) => {
                collection.limit_order_to(self.release());
                let deadline = self.deadline_or_default(key, deadline);
                let revision = self.mark_changed(key);
                let collection =
                    if !self.follows(Rule::HashesKeepOrder) { collection.without_order() } else { collection };
                self.store_and_emit_event(key, StoredKeyValue::from_collection(key, collection, revision, deadline));
            }
        }
    }

    /// Updates or creates a collection. It keeps its deadline, and is removed once empty. `update` may fail only before
    /// it changes anything.
    pub(crate) fn update_collection<T: CollectionDowncast, R>(
        &mut self,
        key: &Key,
        update: impl FnOnce(&mut T) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        if self.get(key).is_none() {
            let mut new = T::default();
            let reply = update(&mut new)?;
            let new: Collection = new.into();
            if !new.is_empty() {
                self.put_content(key, KeyContent::Collection(new), None);
            }
            return Ok(reply);
        }
        self.changes.keep_earlier_version(|| self.keyspace.stored.get(key.sort_key()));
        let revision = self.revision_for_this_write();
        let (reply, outcome) = self.keyspace.update_collection_in_place(key, revision, None, update)?;
        match outcome {
            UpdateOutcome::Unchanged => {}
            UpdateOutcome::Changed => {
                self.mark_changed(key);
                self.record_event(key, KeyEffect::UPDATED);
            }
            UpdateOutcome::Empty => {
                self.mark_changed(key);
                self.keyspace.remove(key.sort_key());
                self.record_event(key, KeyEffect::Emptied);
            }
        }
        Ok(reply)
    }

    /// Removes a key, or a client's lease to fill it. Returns whether the key existed.
    pub fn remove(&mut self, key: &Key) -> bool {
        let stored = self.keyspace.stored.get(key.sort_key());
        let Some(stored) = stored.filter(|it| it.is_unexpired_at(self.now())) else { return false };
        let existed = !stored.is_miss_lease();
        self.mark_changed(key);
        let removed = self.keyspace.remove(key.sort_key());
        self.changes.defer_free_if_large(removed);
        if existed {
            self.record_event(key, KeyEffect::Deleted);
        }
        existed
    }

    fn store_and_emit_event(&mut self, key: &Key, stored: StoredKeyValue) -> bool {
        let (is_lease, deadline) = (stored.is_miss_lease(), stored.deadline());
        let replaced = self.keyspace.store(stored);
        let existed = replaced.as_ref().is_some_and(|it| it.exists_at(self.now()));
        self.changes.keep_earlier_version(|| replaced.as_ref());
        // It may have expired and not been removed yet.
        if let Some(expired) = replaced.as_ref().filter(|_| !existed) {
            self.changes.record_removal(expired, KeyEffect::Expired, self.keyspace.applied);
        }
        if !is_lease {
            let before = replaced.as_ref().filter(|_| existed).and_then(StoredKeyValue::deadline);
            let new_deadline = deadline.is_some() && deadline != before;
            self.record_event(key, KeyEffect::Put { created: !existed, new_deadline });
        }
        self.changes.defer_free_if_large(replaced);
        existed
    }

    fn record_event(&mut self, key: &Key, effect: KeyEffect) {
        let (operation, revision) = (self.operation.into(), self.keyspace.applied);
        self.changes.events.push(KeyEvent { key: key.clone(), effect, operation, revision });
    }

    pub(crate) fn revision_for_this_write(&self) -> Revision {
        Revision(self.keyspace.applied.0 + u64::from(!self.changed))
    }

    /// Notes that a key changes, and returns the revision that this gives it.
    fn mark_changed(&mut self, key: &Key) -> Revision {
        self.keyspace.applied = self.revision_for_this_write();
        self.changed = true;
        self.changes.keys.push(key.clone());
        self.keyspace.applied
    }
}

fn check_type<T: FromStoredValue>(stored: Option<&StoredKeyValue>) -> Result<Option<T::Ref<'_>>, Failure> {
    stored.map(|stored| T::from_stored(stored).ok_or(WRONG_TYPE)).transpose()
}
