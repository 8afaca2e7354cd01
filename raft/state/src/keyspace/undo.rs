//! Undoing writes, for failed scripts and transactions, and for writes that exceed a quota or their reply budget.
//!
//! Operations write only the keys that they declare, so putting those back is enough. That costs less than keeping a
//! clone of the keyspace, beside which each write copies its path through the trees.

use std::collections::BTreeMap;

use steadfast_codec::types::Revision;

use super::removals::Removals;
use super::{Changes, Keyspace};
use crate::keyspace::stored::Stored;

/// What keys held before some writes.
#[derive(Debug)]
pub struct Undo {
    pub(super) stored: BTreeMap<Box<[u8]>, Option<Stored>>,
    applied: Revision,
    removals: Removals,
}

/// A point within an entry to go back to.
#[derive(Debug)]
pub struct Savepoint {
    /// What the keys that were written since held before.
    pub undo: Undo,
    changed_keys: usize,
    events: usize,
}

impl Undo {
    /// Saves what `key` holds, unless it was saved before.
    pub fn save(&mut self, keyspace: &Keyspace, key: &[u8]) {
        if !self.stored.contains_key(key) {
            self.stored.insert(key.into(), keyspace.stored.get(key).cloned());
        }
    }

    /// Also undoes what `later` does.
    pub fn extend(&mut self, later: Self) {
        for (key, before) in later.stored {
            self.stored.entry(key).or_insert(before);
        }
    }
}

impl Keyspace {
    /// Begins to record what undoes the writes that follow.
    pub fn undo(&self) -> Undo {
        Undo { stored: BTreeMap::new(), applied: self.applied, removals: self.removals.clone() }
    }

    /// Does the same within an entry that has made these changes so far.
    pub fn savepoint(&self, changes: &Changes) -> Savepoint {
        // All fields are named: whatever a write records there must be undone with it. Only a deletion by prefix leaves
        // them incomplete, and that is never undone.
        let Changes { keys, events, gone: _, expired: _, evicted: _, is_incomplete: _ } = changes;
        Savepoint { undo: self.undo(), changed_keys: keys.len(), events: events.len() }
    }

    /// Undoes the writes since a savepoint, and their events.
    pub fn restore(&mut self, savepoint: Savepoint, changes: &mut Changes) {
        self.roll_back(savepoint.undo, changes);
        changes.keys.truncate(savepoint.changed_keys);
        changes.events.truncate(savepoint.events);
    }

    /// Puts back what `undo` has saved. Large collections that this displaces go to `changes`, to be freed later.
    pub fn roll_back(&mut self, undo: Undo, changes: &mut Changes) {
        for (key, before) in undo.stored {
            changes.free(match before {
                Some(stored) => self.store(stored),
                None => self.remove(&key),
            });
        }
        (self.applied, self.removals) = (undo.applied, undo.removals);
    }
}
