//! Removing all keys with a prefix at once.

use std::sync::Arc;

use super::removals::RemovedKeyTable;
use super::{Keyspace, KeyspaceWriteView};
use crate::entry::eviction::EvictableKeyClass;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::tree::KeyTree;

impl Keyspace {
    /// Returns how many were stored. The cost is the height of the tree, and one pass over the deadlines if some of
    /// them go and others stay.
    fn remove_prefix(&mut self, prefix: &[u8]) -> usize {
        let before = self.stored.root.usage();
        self.stored.remove_range(prefix, prefix_end(prefix).as_deref());
        let removed = before - self.stored.root.usage();
        let expiring = removed.in_scope(EvictableKeyClass::Expiring);
        self.bytes -= removed.bytes;
        self.expiring_bytes -= expiring.bytes;
        self.collections -= removed.collections;
        let stays = |due: &StoredKeyValue| !due.key().starts_with(prefix);
        if expiring.keys == self.deadlines.len() {
            self.deadlines = KeyTree::default();
        } else if 0 < expiring.keys {
            self.deadlines.retain(&stays);
        }
        if self.collections == 0 {
            self.field_deadlines = KeyTree::default();
        } else if 0 < removed.collections {
            self.field_deadlines.retain(&stays);
        }
        self.set_namespaces(Arc::clone(&self.namespaces.settings));
        removed.keys
    }
}

impl KeyspaceWriteView<'_> {
    /// Removes all keys with `prefix` without visiting them, and so without events. Returns their number, which
    /// includes leases and keys that have just expired.
    pub(crate) fn remove_prefix(&mut self, prefix: &[u8]) -> usize {
        self.keyspace.removals = RemovedKeyTable::with_floor(self.keyspace.applied);
        (self.keyspace.applied, self.changed) = (self.revision_for_this_write(), true);
        self.changes.is_incomplete = true;
        self.keyspace.remove_prefix(prefix)
    }
}

/// Returns the lowest key above all that begin with `prefix`, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}
