//! Undoing writes, for failed scripts and transactions, and for writes that exceed a quota or their reply budget.
//!
//! Operations write only the keys that they declare, so putting those back is enough. That costs less than keeping a
//! clone of the keyspace, beside which each write copies its path through the trees. Only a flush in a script
//! takes such a clone.

use std::collections::BTreeMap;
use std::sync::Arc;

use steadfast_codec::types::{Key, Revision};

use super::removals::RemovedKeyTable;
use super::{AppliedKeyChanges, Keyspace};
use crate::entry::namespace::NamespaceTable;
use crate::idempotency::IdempotencyTable;
use crate::keyspace::stored::StoredKeyValue;
use crate::sessions::SessionTable;
use crate::values::sequence::ItemSequence;

#[derive(Debug)]
pub struct UndoLog {
    pub(super) stored: BTreeMap<Box<[u8]>, Option<StoredKeyValue>>,
    /// The keyspace before the first flush. `stored` then has only what was written before that.
    unflushed: Option<Box<Keyspace>>,
    tables: Option<Box<(SessionTable, IdempotencyTable, Arc<NamespaceTable>)>>,
    applied: Revision,
    removals: RemovedKeyTable,
    /// `None`: the shard had none.
    checkpoints: Option<Box<ItemSequence>>,
}

#[derive(Debug)]
pub struct Savepoint {
    /// What each key that was written since the savepoint held before.
    pub undo: UndoLog,
    changed_keys: usize,
    events: usize,
    lookups: usize,
}

impl Savepoint {
    /// Has a rollback keep the lookups so far, for commands that will not run again.
    pub(crate) fn keep_lookups(&mut self, changes: &AppliedKeyChanges) {
        self.lookups = changes.lookups.len();
    }
}

impl UndoLog {
    /// Saves what `key` holds, unless it was saved before.
    pub fn save(&mut self, keyspace: &Keyspace, key: &Key) {
        let key = key.sort_key();
        if self.unflushed.is_none() && !self.stored.contains_key(key) {
            self.stored.insert(key.into(), keyspace.stored.get(key).cloned());
        }
    }

    /// Saves the shard's tables of sessions and of idempotency records, and its shares of quotas.
    pub(crate) fn save_tables(&mut self, keyspace: &Keyspace) {
        if self.unflushed.is_none() {
            self.tables.get_or_insert_with(|| {
                Box::new((
                    keyspace.sessions.clone(),
                    keyspace.idempotency.clone(),
                    keyspace.namespaces.shared_settings(),
                ))
            });
        }
    }

    /// Saves what all keys hold.
    pub(crate) fn save_all(&mut self, keyspace: &Keyspace) {
        self.unflushed.get_or_insert_with(|| keyspace.clone().into());
    }

    /// Extends this undo log, so that it also undoes what `later` undoes.
    pub(crate) fn extend(&mut self, later: Self) {
        if self.unflushed.is_some() {
            return;
        }
        self.unflushed = later.unflushed;
        self.tables = self.tables.take().or(later.tables);
        for (key, before) in later.stored {
            self.stored.entry(key).or_insert(before);
        }
    }
}

impl Keyspace {
    pub(crate) fn begin_undo_log(&self) -> UndoLog {
        UndoLog {
            stored: BTreeMap::new(),
            unflushed: None,
            tables: None,
            applied: self.applied,
            removals: self.removals.clone(),
            checkpoints: (!self.checkpoints.is_empty()).then(|| self.checkpoints.clone().into()),
        }
    }

    /// Begins a savepoint within a log entry that has made `changes` so far.
    pub fn savepoint(&self, changes: &AppliedKeyChanges) -> Savepoint {
        // All fields are named: whatever a write records there must be undone with it. Only a deletion by prefix leaves
        // them incomplete, and only a session command has wake-ups: neither is ever undone. A change stream may hear of
        // more keys than have changed.
        let AppliedKeyChanges {
            keys,
            events,
            to_free: _,
            expired: _,
            expired_fields: _,
            evicted: _,
            is_incomplete: _,
            has_dropped_sessions: _,
            wakeups: _,
            changed_quietly: _,
            marked_revision: _,
            earlier_versions: _,
            lookups,
        } = changes;
        Savepoint {
            undo: self.begin_undo_log(),
            changed_keys: keys.len(),
            events: events.len(),
            lookups: lookups.len(),
        }
    }

    /// Undoes the writes since a savepoint, and their events for watchers.
    pub fn roll_back_to(&mut self, savepoint: Savepoint, changes: &mut AppliedKeyChanges) {
        self.roll_back(savepoint.undo, changes);
        changes.keys.truncate(savepoint.changed_keys);
        changes.events.truncate(savepoint.events);
        changes.lookups.truncate(savepoint.lookups);
    }

    /// Puts back what `undo` has saved. Large collections that this displaces go to `changes`, to be freed later.
    pub(crate) fn roll_back(&mut self, undo: UndoLog, changes: &mut AppliedKeyChanges) {
        if let Some(unflushed) = undo.unflushed {
            *self = *unflushed;
        }
        if let Some(tables) = undo.tables {
            (self.sessions, self.idempotency, self.namespaces.settings) = *tables;
        }
        if let Some(checkpoints) = undo.checkpoints {
            self.checkpoints = *checkpoints;
        } else if !self.checkpoints.is_empty() {
            self.checkpoints = ItemSequence::default();
        }
        for (key, before) in undo.stored {
            changes.defer_free_if_large(match before {
                Some(stored) => self.store(stored),
                None => self.remove(&key),
            });
        }
        (self.applied, self.removals) = (undo.applied, undo.removals);
    }
}
