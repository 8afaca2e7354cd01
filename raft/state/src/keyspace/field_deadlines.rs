//! The index of hashes with expiring fields.

use std::sync::Arc;

use steadfast_codec::types::Database;

use super::order::{DeadlineOrder, TreeOrder};
use super::stored::StoredKeyValue;
use super::tree::{KeyTree, KeyTreeIter, KeyTreeNode};

/// Holds a [`StoredKeyValue::field_deadline_entry`] for each such hash, earliest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldDeadlineIndex {
    entries: KeyTree<DeadlineOrder>,
    /// How many entries each database has. They are no range of the tree.
    counts: [u32; Database::COUNT as usize],
}

impl FieldDeadlineIndex {
    pub(super) fn first(&self) -> Option<&StoredKeyValue> {
        self.entries.first()
    }

    pub(super) fn iter(&self) -> KeyTreeIter<'_> {
        self.entries.iter()
    }

    pub(super) fn contains(&self, entry: &StoredKeyValue) -> bool {
        self.entries.get(&DeadlineOrder::sort_key(entry)).is_some()
    }

    pub(super) fn count(&self, db: Database) -> u32 {
        self.counts[usize::from(db.number())]
    }

    pub(super) fn insert(&mut self, entry: StoredKeyValue) {
        let db = usize::from(entry.db().number());
        let is_new = self.entries.insert(entry).is_none();
        self.counts[db] += u32::from(is_new);
    }

    pub(super) fn remove(&mut self, entry: &StoredKeyValue) {
        let was_there = self.entries.remove(&DeadlineOrder::sort_key(entry)).is_some();
        self.counts[usize::from(entry.db().number())] -= u32::from(was_there);
    }

    /// Removes the entries of `db` that `stays` rejects. It must accept those of other databases.
    pub(super) fn retain_in(&mut self, db: Database, stays: &impl Fn(&StoredKeyValue) -> bool) {
        let before = self.entries.len();
        self.entries.retain(stays);
        self.counts[usize::from(db.number())] -= u32::try_from(before - self.entries.len()).expect("they were counted");
    }

    /// Returns the root of the tree, to be moved in memory.
    pub(super) fn root_mut(&mut self) -> &mut Arc<KeyTreeNode> {
        self.entries.root_mut()
    }
}
