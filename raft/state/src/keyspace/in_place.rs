//! Changes that keep a key where it is in the tree, and mostly its allocation too unless a view or a reply shares that.

use steadfast_codec::types::{Key, LogTime, Revision, Value, ValueMetadata};

use super::event::KeyEffect;
use super::stored::StoredKeyValue;
use super::tree::{DeadlineOrder, TreeOrder};
use super::usage::KeyTotals;
use super::{Keyspace, KeyspaceWriteView};

impl Keyspace {
    /// Overwrites a string with one of the same length, if neither has a deadline. Returns whether it did.
    pub(super) fn try_overwrite(&mut self, key: &Key, value: &Value, revision: Revision) -> bool {
        let Some(StoredKeyValue::Flat(string)) = self.stored.get_mut(key.sort_key()) else { return false };
        string.try_overwrite(value, revision)
    }

    /// Changes the deadline of a stored key, and returns the previous deadline.
    fn replace_deadline(&mut self, key: &Key, deadline: Option<LogTime>, revision: Revision) -> Option<LogTime> {
        let stored = self.stored.get_mut(key.sort_key()).expect("the caller has seen it");
        let (replaced, before) = (stored.deadline(), KeyTotals::for_key(stored));
        // First, since the index shares a string's allocation.
        if replaced.is_some() {
            self.deadlines.remove_present(&DeadlineOrder::sort_key(stored));
        }
        stored.set_deadline(deadline, revision);
        if deadline.is_some() {
            self.deadlines.insert(stored.to_deadline_index_entry());
        }
        let after = KeyTotals::for_key(stored);
        self.stored.update_usage(key.sort_key(), before, after);
        self.update_totals(key.sort_key(), before, after);
        replaced
    }
}

impl KeyspaceWriteView<'_> {
    /// Sets or removes the deadline of a key, if it exists, whatever the default of its namespace.
    pub(crate) fn set_deadline(&mut self, key: &Key, deadline: Option<LogTime>) {
        self.change_deadline(key, deadline, false);
    }

    /// Sets or removes a key's deadline, and keeps its revision: memcached's `touch` does not make a `cas` fail.
    pub(crate) fn set_deadline_keeping_revision(&mut self, key: &Key, deadline: Option<LogTime>) {
        self.change_deadline(key, deadline, true);
    }

    /// Replaces the metadata of a string. It keeps its revision and its owner, since its value does not change.
    pub(crate) fn set_metadata(&mut self, key: &Key, metadata: ValueMetadata) {
        if let Some(string) = self.get(key).and_then(StoredKeyValue::as_string) {
            let value = string.value().with_metadata(metadata);
            let stored = StoredKeyValue::new(key, &value, string.revision(), string.deadline());
            let stored = stored.with_owner(self.get(key).and_then(StoredKeyValue::owner));
            self.mark_changed(key);
            self.store_and_emit_event(key, stored);
        }
    }

    fn change_deadline(&mut self, key: &Key, deadline: Option<LogTime>, keeps_revision: bool) {
        if let Some(before) = self.get(key).map(StoredKeyValue::revision) {
            self.changes.keep_earlier_version(|| self.keyspace.stored.get(key.sort_key()));
            let next = self.mark_changed(key);
            let replaced = self.keyspace.replace_deadline(key, deadline, if keeps_revision { before } else { next });
            self.record_event(
                key,
                KeyEffect::Put { created: false, new_deadline: deadline.is_some() && deadline != replaced },
            );
        }
    }
}
