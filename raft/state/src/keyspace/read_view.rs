//! What a command that reads sees of the keyspace.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use steadfast_codec::types::{Key, LogTime, ReleaseVersion};

use super::lookups::{KeyLookups, LookupKind};
use super::stored::{FromStoredValue, StoredKeyValue, StoredString};
use super::{Keyspace, check_type};
use crate::context::{CommandContext, ItemVisitBudget, ReplyBudget, SeededRng};
use crate::failure::Failure;
use crate::rules::Rule;
use crate::values::map::ORDERED_NAMES_MAX;
use crate::values::range::{ItemForm, ItemRange};

#[derive(Debug)]
pub struct KeyspaceReadView<'a> {
    pub(super) keyspace: &'a Keyspace,
    pub(super) now: LogTime,
    latest_overdue_deadline_seen: Cell<Option<LogTime>>,
    visited: Cell<usize>,
    pub(crate) context: CommandContext,
    /// Takes the items of the reply, if that is [paged](crate::commands::paged).
    deferred: Option<&'a OnceCell<ItemRange>>,
    /// An item that the read is likely to ask for, which then needs no search.
    pub(crate) prefetched: Option<&'a StoredKeyValue>,
    /// Where the read's lookups are noted, and as what.
    noting: Option<(&'a KeyLookups, LookupKind)>,
}

impl Keyspace {
    /// Returns what a read sees at `now`, the leader's time, which may be ahead of the log's.
    pub(crate) fn read_view(&self, now: LogTime, context: CommandContext) -> KeyspaceReadView<'_> {
        KeyspaceReadView {
            keyspace: self,
            now: now.max(self.now),
            latest_overdue_deadline_seen: Cell::new(None),
            visited: Cell::new(0),
            deferred: None,
            prefetched: None,
            noting: None,
            context,
        }
    }
}

impl<'a> KeyspaceReadView<'a> {
    /// Has the view note each key that is looked up as of this `kind`, if there is one.
    pub(crate) fn noting(self, lookups: &'a KeyLookups, kind: Option<LookupKind>) -> Self {
        Self { noting: kind.map(|kind| (lookups, kind)), ..self }
    }

    pub(crate) fn without_notes(self) -> Self {
        Self { noting: None, ..self }
    }

    pub(crate) fn deferring_items_to(self, deferred: &'a OnceCell<ItemRange>) -> Self {
        Self { deferred: Some(deferred), ..self }
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.deferred.is_some()
    }

    /// Offers to read these items of a key's collection later, as the reply is sent page by page. If that is accepted,
    /// the command returns an empty reply of the right kind. A few items are not deferred, since some commands sort
    /// them.
    pub(crate) fn defer_items(&self, key: &Key, indexes: Range<usize>, is_reversed: bool, form: ItemForm) -> bool {
        let Some(deferred) = self.deferred.filter(|_| ORDERED_NAMES_MAX < indexes.len()) else { return false };
        let Some(collection) = self.peek(key).and_then(StoredKeyValue::as_unpacked) else { return false };
        deferred.set(ItemRange { collection: collection.clone(), indexes, is_reversed, form }).is_ok()
    }

    pub(crate) fn now(&self) -> LogTime {
        self.now
    }

    pub(crate) fn release(&self) -> ReleaseVersion {
        self.keyspace.release
    }

    pub(crate) fn follows(&self, rule: Rule) -> bool {
        self.keyspace.follows(rule)
    }

    /// Looks a key up for a client. Call it once for each time that the command names the key.
    pub(crate) fn get(&self, key: &Key) -> Option<&StoredKeyValue> {
        let stored = self.peek(key);
        if let Some((lookups, kind)) = self.noting {
            self.keyspace.note_lookup(lookups, key.sort_key(), kind, stored.is_some());
        }
        stored
    }

    /// Looks a key up without a note.
    pub(crate) fn peek(&self, key: &Key) -> Option<&StoredKeyValue> {
        let known = self.prefetched.filter(|it| it.sort_key() == key.sort_key() && it.exists_at(self.keyspace.now));
        let stored = known.or_else(|| self.keyspace.get(key))?;
        if let Some(end) = stored.effective_deadline() {
            self.check_live_noting_if_overdue(end);
        }
        Some(stored)
    }

    /// Whether something with this deadline still exists. If only the leader's time has passed it, the result is
    /// invalid: see [`KeyspaceReadView::latest_overdue_deadline_seen`].
    pub(crate) fn check_live_noting_if_overdue(&self, end: LogTime) -> bool {
        let is_there = self.keyspace.now < end;
        if is_there && end <= self.now {
            self.latest_overdue_deadline_seen.set(self.latest_overdue_deadline_seen.get().max(Some(end)));
        }
        is_there
    }

    /// Returns the key's value, which must be of this type.
    pub(crate) fn get_typed<T: FromStoredValue>(&self, key: &Key) -> Result<Option<T::Ref<'_>>, Failure> {
        check_type::<T>(self.get(key))
    }

    pub(crate) fn get_string(&self, key: &Key) -> Result<Option<&StoredString>, Failure> {
        self.get_typed::<StoredString>(key)
    }

    pub(crate) fn seeded_rng(&self) -> SeededRng {
        SeededRng::new(self.context.seed)
    }

    pub(crate) fn visit_budget(&self) -> ItemVisitBudget<'_> {
        ItemVisitBudget { left: self.context.visits_max, taken: Some(&self.visited) }
    }

    pub(crate) fn visited_count(&self) -> usize {
        self.visited.get()
    }

    pub(crate) fn reply_budget(&self) -> ReplyBudget {
        let mut budget = self.context.reply_budget();
        budget.counts_memory = self.is_paged();
        budget
    }

    pub fn is_empty(&self) -> bool {
        self.keyspace.is_empty()
    }

    /// Returns the latest deadline encountered that has passed in the leader's time but not yet in log time. The read
    /// is then invalid: log time must advance first, or a key could be absent in one reply and present in the next.
    pub(crate) fn latest_overdue_deadline_seen(&self) -> Option<LogTime> {
        self.latest_overdue_deadline_seen.get()
    }
}
