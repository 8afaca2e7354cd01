//! The keys and values of a shard, accessed only through [`View`] for reads and [`Edit`] for writes.
//!
//! # Invariants
//!
//! 1. A key exists while it is stored and its deadline, if it has one, is after `now`. Keys past
//!    their deadline are absent at once, and removed a bounded number per entry.
//! 2. `deadlines` holds one item for each stored key with a deadline, and no other.
//! 3. `applied` counts the operations that changed a key, and since 0.3 the removals of expired fields (D10). The
//!    revision of a key is that count right after its last change.
//! 4. `bytes` is the sum over all stored keys of what [`counted_bytes`] returns.
//! 5. Keys and values are copies of the entry's: a slice would pin the buffer it came in.
//! 6. No collection is empty except a lease, and `collections` counts them.
//! 7. `expiring_bytes` is the share of `bytes` in keys with a deadline.
//! 8. `field_ends` holds one item for each hash with expiring fields: their earliest deadline.
//! 9. A missing key may have a lease: the right to store it, conditional on the lease's revision. Any write or delete
//!    of the key ends the lease.

use std::cell::Cell;
use std::sync::Arc;

use steadfast_codec::types::{Key, LogTime, Release, Revision, TtlMs, Value};

use self::stored::{Collected, Collects, Plain, Stored, Typed};
use self::tree::{ByDeadline, ByKey, Iter, Order, Tree};
use self::usage::Usage;
use crate::context::{CallContext, ReplyBudget, SeededRng, VisitBudget};
use crate::failure::{Failure, WRONG_TYPE};
use crate::values::collection::{Collection, Content};
use crate::values::hash::Hash;

pub mod event;
mod eviction;
pub mod namespaces;
mod prefix;
pub mod quota;
pub mod removals;
pub mod sketch;
pub mod stored;
pub mod tree;
pub mod undo;
pub mod usage;
pub mod uses;

#[cfg(test)]
mod tests;

use event::{Effect, Event, FIELD_EXPIRY};
use removals::Removals;
use uses::Uses;

/// Bytes counted per stored key besides key and value: their lengths, its tree slots and allocator overhead. Measured:
/// 60 to 72 bytes without a deadline, and about 36 more with one.
pub const KEY_OVERHEAD_BYTES: u64 = 96;

/// Item count above which a collection is too slow to free on the apply path.
const LARGE: usize = 1_000;

/// The effects of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The keys that it changed, possibly repeated. Keys that merely expired are not listed.
    pub keys: Vec<Key>,
    /// What it did to each key, in order, expiry included.
    pub events: Vec<Event>,
    /// Large removed collections that are still to be freed.
    pub gone: Vec<Stored>,
    /// How many keys it removed because their deadline had passed.
    pub expired: u64,
    /// How many it evicted. They are among `keys`.
    pub evicted: u64,
    /// Whether it removed keys that `keys` and `events` do not list.
    pub is_incomplete: bool,
}

impl Changes {
    fn free(&mut self, gone: Option<Stored>) {
        let is_large = |it: &Stored| it.collection().is_some_and(|it| LARGE < it.len());
        self.gone.extend(gone.filter(is_large));
    }
}

/// The keys and values of a shard.
///
/// A clone is a point-in-time view. It takes constant time, but while it lives, changed nodes are copied on write: drop
/// it soon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyspace {
    /// All keys, those past their deadline and not yet removed included.
    stored: Tree<ByKey>,
    /// Those of them that have a deadline, earliest first.
    deadlines: Tree<ByDeadline>,
    /// Hashes with expiring fields, by earliest field deadline.
    field_ends: Tree<ByDeadline>,
    collections: usize,
    bytes: u64,
    expiring_bytes: u64,
    now: LogTime,
    applied: Revision,
    /// Key usage counts. Empty unless a policy needs them.
    uses: Arc<Uses>,
    namespaces: namespaces::ShardNamespaces,
    /// The latest release that a batch has named, from 0.3 on.
    release: Release,
    /// Empty before that.
    removals: Removals,
}

impl Keyspace {
    /// Returns an empty keyspace with this time and mutation count.
    pub fn new(now: LogTime, applied: Revision) -> Self {
        Self { now, applied, ..Self::default() }
    }

    /// Returns the shard's time: the greatest stamp of any applied entry.
    pub fn now(&self) -> LogTime {
        self.now
    }

    /// Returns the count of mutations applied.
    pub fn applied(&self) -> Revision {
        self.applied
    }

    /// Returns the release whose rules apply. Below 0.3, those are 0.2's.
    pub fn release(&self) -> Release {
        self.release
    }

    /// Follows the rules of `release` from now on, unless it is an earlier one.
    pub fn upgrade(&mut self, release: Release) {
        // Earlier releases are not in the log, so only the leader would see them.
        if release < Release::V0_3 {
            return;
        }
        if self.release < Release::V0_3 {
            self.removals = Removals::up_to(self.applied);
        }
        self.release = self.release.max(release);
    }

    /// Returns what is remembered of removed keys.
    pub fn removals(&self) -> &Removals {
        &self.removals
    }

    /// Replaces that with what a snapshot has.
    pub fn set_removals(&mut self, removals: Removals) {
        self.removals = removals;
    }

    /// Whether `key` may have been written after the shard had this revision, or is about to lose expired fields.
    pub fn has_changed_since(&self, key: &Key, since: Revision) -> bool {
        match self.stored.get(key.as_bytes()) {
            Some(stored) if stored.exists_at(self.now) => {
                stored.first_end().is_some_and(|end| end <= self.now)
            }
            stored => {
                let last = stored.map(Stored::revision).unwrap_or_default();
                since < last.max(self.removals.last_revision(key.as_bytes()))
            }
        }
    }

    /// Returns the number of keys, those past their deadline and not yet removed included.
    pub fn len(&self) -> usize {
        self.stored.len()
    }

    /// Returns how many of them have a deadline.
    pub fn expiring(&self) -> usize {
        self.deadlines.len()
    }

    /// Whether nothing is stored.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the accounted bytes of all keys, including expired ones not yet removed.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the accounted bytes of keys with a deadline.
    pub fn expiring_bytes(&self) -> u64 {
        self.expiring_bytes
    }

    /// Returns how often keys are used, as far as it was counted.
    pub fn uses(&self) -> &Uses {
        &self.uses
    }

    /// Replaces the usage counts with those of a snapshot.
    pub fn set_uses(&mut self, uses: Uses) {
        self.uses = uses.into();
    }

    /// Whether any key holds a value other than a string.
    pub fn has_collections(&self) -> bool {
        0 < self.collections
    }

    /// Returns what is stored under `key`, if the key exists.
    pub fn get(&self, key: &Key) -> Option<&Stored> {
        self.stored.get(key.as_bytes()).filter(|stored| stored.exists_at(self.now))
    }

    /// Returns the revision that conditions compare with: that of the key, or of a lease on it.
    pub(crate) fn version(&self, key: &Key) -> Option<Revision> {
        self.get(key).or_else(|| self.lease(key)).map(Stored::revision)
    }

    /// Returns the lease on `key`, if there is one. The key does not exist then.
    fn lease(&self, key: &Key) -> Option<&Stored> {
        let stored = self.stored.get(key.as_bytes())?;
        (stored.is_lease() && stored.lasts_at(self.now)).then_some(stored)
    }

    /// Returns the accounted bytes of a key and its value; 0 if it does not exist.
    pub fn key_bytes(&self, key: &[u8]) -> u64 {
        let stored = self.stored.get(key).filter(|stored| stored.exists_at(self.now));
        stored.map_or(0, counted_bytes)
    }

    /// Returns the accounted bytes of a collection; 0 if the key holds none.
    pub fn collection_bytes(&self, key: &[u8]) -> u64 {
        if !self.has_collections() {
            return 0;
        }
        let stored = self.stored.get(key).filter(|stored| stored.collection().is_some());
        stored.map_or(0, counted_bytes)
    }

    /// Returns all that is stored, ascending, what has expired included.
    pub fn iter(&self) -> Iter<'_> {
        self.stored.iter()
    }

    /// Returns the same from `key` on.
    pub fn iter_from(&self, key: &[u8]) -> Iter<'_> {
        self.stored.iter_from(key)
    }

    /// Returns the highest key that is stored.
    pub fn last(&self) -> Option<&Stored> {
        self.stored.last()
    }

    /// Returns the earliest deadline of any stored key or hash field. It is in the past while expired ones await
    /// removal.
    pub fn next_deadline(&self) -> Option<LogTime> {
        let first = [self.deadlines.first(), self.field_ends.first()];
        first.into_iter().flatten().filter_map(Stored::deadline).min()
    }

    /// Returns how many keys and fields [`Keyspace::pass`] would remove at most.
    pub fn count_expired(&self, now: LogTime, count_max: u32) -> u64 {
        let is_due = |due: &Stored| !due.exists_at(now);
        let fields = if self.field_ends.first().is_some_and(is_due) { count_max } else { 0 };
        let keys = if self.deadlines.first().is_some_and(is_due) {
            self.deadlines.iter().take(count_max as usize).take_while(|it| is_due(it)).count()
        } else {
            0
        };
        keys as u64 + u64::from(fields)
    }

    /// Advances the time, never backwards, and removes up to `count_max` expired keys, ordered by deadline and then by
    /// key, and as many expired fields.
    pub fn pass(&mut self, now: LogTime, count_max: u32, changes: &mut Changes) {
        self.now = self.now.max(now);
        for _ in 0..count_max {
            match self.deadlines.first() {
                Some(stored) if !stored.exists_at(self.now) => {
                    let stored = stored.clone();
                    let removed = self.remove(stored.key()).expect("what has a deadline is stored");
                    changes.record_removal(&removed, Effect::Expired, self.applied);
                    changes.free(Some(removed));
                    changes.expired += 1;
                }
                Some(_) | None => break,
            }
        }
        self.end_fields(usize::try_from(count_max).unwrap_or(usize::MAX), changes);
    }

    /// Removes up to `count_max` fields that have expired, one hash after the other.
    fn end_fields(&mut self, mut count_max: usize, changes: &mut Changes) {
        while 0 < count_max
            && let Some(due) = self.field_ends.first()
            && !due.exists_at(self.now)
        {
            let (key, now) = (due.to_key(), self.now);
            let stored = self.stored.get(key.as_bytes()).expect("the index holds what is stored");
            let mut revision = stored.revision();
            if Release::V0_3 <= self.release {
                // The key stays and its content changes: `WATCH` and ETags must tell.
                revision = Revision(self.applied.0 + 1);
                self.applied = revision;
            }
            let ended =
                self.update(&key, revision, |hash: &mut Hash| Ok(hash.take_ended(now, count_max)));
            let (count, outcome) = ended.expect("only hashes have fields");
            count_max -= count;
            let effect = if matches!(outcome, Outcome::Empty) {
                self.remove(key.as_bytes());
                changes.expired += 1;
                Effect::Expired
            } else {
                Effect::UPDATED
            };
            let (operation, revision) = (FIELD_EXPIRY.into(), self.applied);
            changes.events.push(Event { key, effect, operation, revision });
        }
    }

    /// Begins a mutation. Each key that it changes is added to `changes`.
    pub fn edit<'a>(&'a mut self, changes: &'a mut Changes, context: CallContext) -> Edit<'a> {
        Edit { keyspace: self, changes, changed: false, context, operation: "" }
    }

    /// Returns what a read sees at `now`, the leader's time, which may be ahead of the log's.
    pub fn view(&self, now: LogTime, context: CallContext) -> View<'_> {
        View {
            keyspace: self,
            now: now.max(self.now),
            due: Cell::new(None),
            visited: Cell::new(0),
            context,
        }
    }

    /// Stores it, and returns what was stored under its key before.
    pub fn store(&mut self, stored: Stored) -> Option<Stored> {
        let bytes = counted_bytes(&stored);
        self.bytes += bytes;
        self.namespaces.account(stored.key(), |usage| usage + Usage::of(&stored));
        self.collections += usize::from(stored.collection().is_some());
        let due = stored.deadline().is_some().then(|| stored.due());
        let field_due = stored.first_end().map(|end| Stored::due_at(stored.key(), end));
        self.expiring_bytes += if due.is_some() { bytes } else { 0 };
        let replaced = self.stored.insert(stored);
        if let Some(replaced) = &replaced {
            self.forget(replaced);
        }
        // Last, because the replaced value may have had the same deadline.
        if let Some(due) = due {
            self.deadlines.insert(due);
        }
        if let Some(due) = field_due {
            self.field_ends.insert(due);
        }
        replaced
    }

    /// Removes whatever is stored under `key`, and returns it.
    fn remove(&mut self, key: &[u8]) -> Option<Stored> {
        let removed = self.stored.remove(key)?;
        self.forget(&removed);
        if Release::V0_3 <= self.release {
            self.removals.record(key, removed.revision());
        }
        Some(removed)
    }

    /// Updates an existing collection in place. Returns the result and the collection's fate.
    fn update<T: Collects, R>(
        &mut self,
        key: &Key,
        revision: Revision,
        update: impl FnOnce(&mut T) -> Result<R, Failure>,
    ) -> Result<(R, Outcome), Failure> {
        let Some(Stored::Collected(collected)) = self.stored.get_mut(key.as_bytes()) else {
            return Err(WRONG_TYPE);
        };
        let Collected { collection, revision: last, deadline, .. } = Arc::make_mut(collected);
        let (before, end_before) = (collection.counted_bytes(), collection.first_end());
        let answer = update(T::of_mut(collection).ok_or(WRONG_TYPE)?)?;
        if !collection.take_changed() {
            return Ok((answer, Outcome::Same));
        }
        *last = revision;
        let after = collection.counted_bytes();
        self.bytes = self.bytes + after - before;
        if deadline.is_some() {
            self.expiring_bytes = self.expiring_bytes + after - before;
        }
        let outcome = if collection.is_empty() { Outcome::Empty } else { Outcome::Changed };
        let end = collection.first_end();
        let [before, after] =
            [before, after].map(|bytes| Usage::of_size(bytes, deadline.is_some()));
        self.stored.resized(key.as_bytes(), before, after);
        self.namespaces.account(key.as_bytes(), |usage| usage + after - before);
        if end != end_before {
            let due = |end| Stored::due_at(key.as_bytes(), end);
            if let Some(before) = end_before.map(due) {
                self.field_ends.remove(&ByDeadline::place(&before));
            }
            if let Some(next) = end.map(due) {
                self.field_ends.insert(next);
            }
        }
        Ok((answer, outcome))
    }

    /// Drops a removed value from the index and the totals.
    fn forget(&mut self, gone: &Stored) {
        let bytes = counted_bytes(gone);
        self.bytes -= bytes;
        self.namespaces.account(gone.key(), |usage| usage - Usage::of(gone));
        self.collections -= usize::from(gone.collection().is_some());
        if gone.deadline().is_some() {
            self.expiring_bytes -= bytes;
            let indexed = self.deadlines.remove(&ByDeadline::place(gone));
            assert!(indexed.is_some(), "a deadline was not in the index");
        }
        if let Some(end) = gone.first_end() {
            let due = Stored::due_at(gone.key(), end);
            let indexed = self.field_ends.remove(&ByDeadline::place(&due));
            assert!(indexed.is_some(), "the end of a field was not in the index");
        }
    }

    /// Returns the keys with a deadline, earliest first.
    pub fn by_deadline(&self) -> Iter<'_> {
        self.deadlines.iter()
    }
}

/// Returns the accounted bytes of a key and its value.
pub fn counted_bytes(stored: &Stored) -> u64 {
    let value_bytes = match stored {
        Stored::Plain(plain) => plain.value_bytes().len() as u64,
        Stored::Collected(collected) => collected.collection.counted_bytes(),
    };
    stored.key().len() as u64 + value_bytes + KEY_OVERHEAD_BYTES
}

/// The outcome of an update for its collection.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    Same,
    Changed,
    Empty,
}

/// A mutation in progress: all its changes share one revision. If it changes nothing, it leaves no trace.
#[derive(Debug)]
pub struct Edit<'a> {
    keyspace: &'a mut Keyspace,
    changes: &'a mut Changes,
    changed: bool,
    context: CallContext,
    operation: &'static str,
}

impl Edit<'_> {
    /// Makes it part of a mutation that began when the shard had the revision `before`.
    pub(crate) fn continuing(self, before: Revision) -> Self {
        Self { changed: before < self.keyspace.applied, ..self }
    }

    /// Names the operation in the events of the changes that follow.
    pub fn by(&mut self, operation: &'static str) -> &mut Self {
        self.operation = operation;
        self
    }

    /// Returns the shard's time.
    pub fn now(&self) -> LogTime {
        self.keyspace.now
    }

    /// Returns the release whose rules apply.
    pub fn release(&self) -> Release {
        self.keyspace.release
    }

    /// Returns the deadline for a TTL that starts now.
    pub fn deadline(&self, ttl: TtlMs) -> LogTime {
        LogTime(self.now().0.saturating_add(ttl.0))
    }

    /// Returns what a read would see now.
    pub fn view(&self) -> View<'_> {
        self.keyspace.view(self.now(), self.context)
    }

    /// Returns what is stored under `key`, if the key exists.
    pub fn get(&self, key: &Key) -> Option<&Stored> {
        self.keyspace.get(key)
    }

    /// Returns the deadline of the lease on `key`, if there is one.
    pub fn leased_until(&self, key: &Key) -> Option<LogTime> {
        self.keyspace.lease(key).and_then(Stored::deadline)
    }

    /// Makes a lease on a key that does not exist, and returns its revision.
    pub fn lease(&mut self, key: &Key, deadline: LogTime) -> Revision {
        let revision = self.note(key);
        self.store(key, Stored::lease(key, revision, deadline));
        revision
    }

    /// Returns the key's value, which must be of this type.
    pub fn find<T: Typed>(&self, key: &Key) -> Result<Option<&T>, Failure> {
        typed(self.get(key))
    }

    /// Returns the first of these keys that holds anything, and fails if that is of another type.
    pub fn first<'a, T: Typed>(&self, keys: &'a [Key]) -> Result<Option<&'a Key>, Failure> {
        for key in keys {
            if self.find::<T>(key)?.is_some() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Returns the string stored under `key`.
    pub fn string(&self, key: &Key) -> Result<Option<&Plain>, Failure> {
        self.find(key)
    }

    /// Returns the deterministic random generator.
    pub fn seeded_random(&self) -> SeededRng {
        SeededRng::new(self.context.seed)
    }

    /// Returns its budget of collection items to scan.
    pub fn visits(&self) -> VisitBudget<'static> {
        VisitBudget { left: self.context.visits_max, taken: None }
    }

    /// Returns the size budget of its reply.
    pub fn room(&self) -> ReplyBudget {
        self.context.room()
    }

    /// Returns up to `count_max` existing or leased keys with `prefix`, ascending, scanning at most `visits_max` stored
    /// keys, and whether there may be more.
    pub fn keys(&self, prefix: &[u8], count_max: usize, visits_max: usize) -> (Vec<Key>, bool) {
        let mut keys = Vec::new();
        let stored = self.keyspace.iter_from(prefix);
        for (visits, stored) in stored.take_while(|it| it.key().starts_with(prefix)).enumerate() {
            if keys.len() == count_max || visits == visits_max {
                return (keys, true);
            }
            if stored.lasts_at(self.now()) {
                keys.push(stored.to_key());
            }
        }
        (keys, false)
    }

    /// Stores a string. Returns whether the key existed.
    pub fn put(&mut self, key: &Key, value: &Value, deadline: Option<LogTime>) -> bool {
        let deadline = self.or_default_deadline(key, deadline);
        let revision = self.note(key);
        self.store(key, Stored::new(key, value, revision, deadline))
    }

    /// Stores a value of any type. An empty collection leaves no key.
    pub fn put_content(&mut self, key: &Key, content: Content, deadline: Option<LogTime>) {
        match content {
            Content::Value(value) => drop(self.put(key, &value, deadline)),
            Content::Collection(collection) if collection.is_empty() => drop(self.remove(key)),
            Content::Collection(collection) => {
                let deadline = self.or_default_deadline(key, deadline);
                let revision = self.note(key);
                self.store(key, Stored::collected(key, collection, revision, deadline));
            }
        }
    }

    /// Updates or creates a collection. It keeps its deadline, and is removed once empty. `update` may fail only before
    /// it changes anything.
    pub fn update<T: Collects, R>(
        &mut self,
        key: &Key,
        update: impl FnOnce(&mut T) -> Result<R, Failure>,
    ) -> Result<R, Failure> {
        if self.get(key).is_none() {
            let mut new = T::default();
            let answer = update(&mut new)?;
            let new: Collection = new.into();
            if !new.is_empty() {
                self.put_content(key, Content::Collection(new), None);
            }
            return Ok(answer);
        }
        let revision = self.revision();
        let (answer, outcome) = self.keyspace.update(key, revision, update)?;
        match outcome {
            Outcome::Same => {}
            Outcome::Changed => {
                self.note(key);
                self.record(key, Effect::UPDATED);
            }
            Outcome::Empty => {
                self.note(key);
                self.keyspace.remove(key.as_bytes());
                self.record(key, Effect::Emptied);
            }
        }
        Ok(answer)
    }

    /// Removes a key, or the lease on it. Returns whether the key existed.
    pub fn remove(&mut self, key: &Key) -> bool {
        let stored = self.keyspace.stored.get(key.as_bytes());
        let Some(stored) = stored.filter(|it| it.lasts_at(self.now())) else { return false };
        let existed = !stored.is_lease();
        self.note(key);
        let removed = self.keyspace.remove(key.as_bytes());
        self.changes.free(removed);
        if existed {
            self.record(key, Effect::Deleted);
        }
        existed
    }

    fn store(&mut self, key: &Key, stored: Stored) -> bool {
        let (is_lease, deadline) = (stored.is_lease(), stored.deadline());
        let replaced = self.keyspace.store(stored);
        let existed = replaced.as_ref().is_some_and(|it| it.exists_at(self.now()));
        // It may have expired and not been removed yet.
        if let Some(expired) = replaced.as_ref().filter(|_| !existed) {
            self.changes.record_removal(expired, Effect::Expired, self.keyspace.applied);
        }
        if !is_lease {
            let before = replaced.as_ref().filter(|_| existed).and_then(Stored::deadline);
            let new_deadline = deadline.is_some() && deadline != before;
            self.record(key, Effect::Put { created: !existed, new_deadline });
        }
        self.changes.free(replaced);
        existed
    }

    fn record(&mut self, key: &Key, effect: Effect) {
        let (operation, revision) = (self.operation.into(), self.keyspace.applied);
        self.changes.events.push(Event { key: key.clone(), effect, operation, revision });
    }

    /// Returns the revision of what it changes.
    fn revision(&self) -> Revision {
        Revision(self.keyspace.applied.0 + u64::from(!self.changed))
    }

    /// Notes that a key changes, and returns the revision that this gives it.
    fn note(&mut self, key: &Key) -> Revision {
        self.keyspace.applied = self.revision();
        self.changed = true;
        self.changes.keys.push(key.clone());
        self.keyspace.applied
    }
}

fn typed<T: Typed>(stored: Option<&Stored>) -> Result<Option<&T>, Failure> {
    stored.map(|stored| T::of(stored).ok_or(WRONG_TYPE)).transpose()
}

/// What a read sees.
#[derive(Debug)]
pub struct View<'a> {
    keyspace: &'a Keyspace,
    now: LogTime,
    due: Cell<Option<LogTime>>,
    visited: Cell<usize>,
    context: CallContext,
}

impl View<'_> {
    /// Returns the time of the read.
    pub fn now(&self) -> LogTime {
        self.now
    }

    /// Returns what is stored under `key`, if the key exists.
    pub fn get(&self, key: &Key) -> Option<&Stored> {
        let stored = self.keyspace.get(key)?;
        if let Some(end) = stored.end() {
            self.is_there(end);
        }
        Some(stored)
    }

    /// Whether something with this deadline still exists. If only the leader's time has passed it, the result is
    /// invalid: see [`View::due`].
    pub fn is_there(&self, end: LogTime) -> bool {
        let is_there = self.keyspace.now < end;
        if is_there && end <= self.now {
            self.due.set(self.due.get().max(Some(end)));
        }
        is_there
    }

    /// Returns the key's value, which must be of this type.
    pub fn find<T: Typed>(&self, key: &Key) -> Result<Option<&T>, Failure> {
        typed(self.get(key))
    }

    /// Returns the string stored under `key`.
    pub fn string(&self, key: &Key) -> Result<Option<&Plain>, Failure> {
        self.find(key)
    }

    /// Returns the deterministic random generator.
    pub fn seeded_random(&self) -> SeededRng {
        SeededRng::new(self.context.seed)
    }

    /// Returns its budget of collection items to scan.
    pub fn visits(&self) -> VisitBudget<'_> {
        VisitBudget { left: self.context.visits_max, taken: Some(&self.visited) }
    }

    /// Returns how many items it has scanned.
    pub fn visited(&self) -> usize {
        self.visited.get()
    }

    /// Returns the size budget of its reply.
    pub fn room(&self) -> ReplyBudget {
        self.context.room()
    }

    /// Returns an existing key chosen by `number`. `None`: there is none, or none in the scanned range.
    pub fn any(&self, number: u64) -> Option<&Stored> {
        self.keyspace.stored.any(number).filter(|stored| stored.exists_at(self.now))
    }

    /// Returns the number of keys, those that have just expired included.
    pub fn len(&self) -> usize {
        self.keyspace.len()
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keyspace.is_empty()
    }

    /// Returns the latest deadline encountered that has passed in the leader's time but not yet in log time. The read
    /// is then invalid: log time must advance first, or a key could be absent in one reply and present in the next.
    pub fn due(&self) -> Option<LogTime> {
        self.due.get()
    }
}
