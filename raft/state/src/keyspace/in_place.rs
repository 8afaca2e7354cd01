//! Changes that keep a key where it is in the tree, and mostly its allocation too unless a view or a reply shares that.

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime, Revision, Value, ValueMetadata};

use super::event::KeyEffect;
use super::order::{DeadlineOrder, TreeOrder};
use super::stored::{CollectionDowncast, StoredKeyValue, StoredString};
use super::usage::StoredTotals;
use super::{Keyspace, KeyspaceWriteView};
use crate::failure::Failure;

/// A shorter string is stored anew when it changes, and so takes no room to grow.
const IN_PLACE_BYTES_MIN: usize = 1 << 10;

impl Keyspace {
    /// Overwrites a string with one of the same length, if neither has a deadline. Returns whether it did.
    pub(super) fn try_overwrite(&mut self, key: &Key, value: &Value, revision: Revision) -> bool {
        let Some(StoredKeyValue::Flat(string)) = self.stored.get_mut(key.sort_key()) else { return false };
        string.try_overwrite(value, revision)
    }

    /// Changes a stored key, and keeps the index of deadlines and the totals right.
    fn change_in_place<R>(&mut self, key: &Key, change: impl FnOnce(&mut StoredKeyValue) -> R) -> R {
        let stored = self.stored.get_mut(key.sort_key()).expect("the caller has seen it");
        let before = StoredTotals::for_key(stored);
        // First, since the index shares a string's allocation.
        if stored.deadline().is_some() {
            self.deadlines.remove_present(&DeadlineOrder::sort_key(stored));
        }
        let result = change(stored);
        if stored.deadline().is_some() {
            self.deadlines.insert(stored.to_deadline_index_entry());
        }
        let after = StoredTotals::for_key(stored);
        self.stored.update_usage(key.sort_key(), before, after);
        self.update_totals(key.sort_key(), before, after);
        result
    }
}

impl KeyspaceWriteView<'_> {
    /// Creates a string or pads it with zeros to `len_min` bytes, and changes it. It keeps its deadline and its flags.
    /// The caller has checked the key's type and the length.
    pub(crate) fn update_string(&mut self, key: &Key, len_min: usize, update: impl FnOnce(&mut [u8])) {
        let stored = self.get(key);
        let string = stored.and_then(StoredKeyValue::as_string);
        let bytes = string.map_or(&[][..], StoredString::value_bytes);
        let metadata = string.map(StoredString::metadata).unwrap_or_default();
        let keeps_layout = metadata == metadata.after_change() && stored.and_then(StoredKeyValue::owner).is_none();
        if keeps_layout && IN_PLACE_BYTES_MIN <= bytes.len() {
            let revision = self.mark_changed(key);
            self.keyspace.change_in_place(key, |stored| {
                let StoredKeyValue::Flat(string) = stored else { unreachable!("it was a string") };
                update(string.value_mut(len_min, revision));
            });
            return self.record_event(key, KeyEffect::UPDATED);
        }
        let mut copy = vec![0; bytes.len().max(len_min)];
        copy[..bytes.len()].copy_from_slice(bytes);
        update(&mut copy);
        let value = Value::try_from(Bytes::from(copy)).expect("the caller has checked the length");
        let deadline = stored.and_then(StoredKeyValue::deadline);
        self.put_and_report_if_existed(key, &value.with_metadata(metadata.after_change()), deadline);
    }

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

    /// Changes a collection's statistics, and not its size. It keeps its revision and its owner, and has no event, so no
    /// transaction fails and nobody is woken. The shard counts a mutation, so that a script or a commit logs it.
    pub(crate) fn update_collection_quietly<T: CollectionDowncast>(
        &mut self,
        key: &Key,
        update: impl FnOnce(&mut T),
    ) -> Result<(), Failure> {
        let Some((revision, owner)) = self.get(key).map(|it| (it.revision(), it.owner())) else { return Ok(()) };
        self.changes.keep_earlier_version(|| self.keyspace.stored.get(key.sort_key()));
        self.keyspace.update_collection_in_place(key, revision, owner, |collection: &mut T| {
            update(collection);
            Ok(())
        })?;
        (self.keyspace.applied, self.changed) = (self.revision_for_this_write(), true);
        self.changes.changed_quietly.push(key.clone());
        Ok(())
    }

    fn change_deadline(&mut self, key: &Key, deadline: Option<LogTime>, keeps_revision: bool) {
        if let Some(before) = self.get(key).map(StoredKeyValue::revision) {
            self.changes.keep_earlier_version(|| self.keyspace.stored.get(key.sort_key()));
            let next = self.mark_changed(key);
            let replaced = self.keyspace.change_in_place(key, |stored| {
                let replaced = stored.deadline();
                stored.set_deadline(deadline, if keeps_revision { before } else { next });
                replaced
            });
            self.record_event(
                key,
                KeyEffect::Put { created: false, new_deadline: deadline.is_some() && deadline != replaced },
            );
        }
    }
}
