//! Writes that a clone of a [tree](super::tree) keeps beside its nodes.
//!
//! A write to a clone copies each node on its path, and counts a reference to each of the node's members. In a large
//! tree, that is hundreds of cache misses. Scripts run on a clone that is dropped after a few writes, and mostly look up
//! single keys, which this small map answers. The writes enter the nodes only when something needs the keys in order.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::stored::StoredKeyValue;

/// Further writes would mostly find their branches copied already.
const WRITES_MAX: usize = 1_024;

/// For each sort key that was written, its item, or `None` if it was removed.
type WritesByPlace = BTreeMap<Box<[u8]>, Option<StoredKeyValue>>;

#[derive(Clone, Debug)]
pub(super) struct DeferredWrites<Root> {
    by_place: WritesByPlace,
    /// The tree with all of these writes, once something has needed it.
    applied: OnceLock<Root>,
}

impl<Root> Default for DeferredWrites<Root> {
    fn default() -> Self {
        Self { by_place: BTreeMap::new(), applied: OnceLock::new() }
    }
}

impl<Root> DeferredWrites<Root> {
    /// Whether no further write may be deferred.
    pub(super) fn is_closed(&self) -> bool {
        WRITES_MAX <= self.by_place.len() || self.applied.get().is_some()
    }

    /// Returns the last write at `place`, if there was one.
    pub(super) fn get(&self, place: &[u8]) -> Option<&Option<StoredKeyValue>> {
        self.by_place.get(place)
    }

    /// Adds a write, and returns the last one at `place`, if there was one.
    pub(super) fn insert(&mut self, place: &[u8], item: Option<StoredKeyValue>) -> Option<Option<StoredKeyValue>> {
        debug_assert!(!self.is_closed(), "the applied tree would lack this write");
        self.by_place.insert(place.into(), item)
    }

    /// Returns the item at `place`, to be changed. It is `present`, unless an earlier write has replaced that.
    pub(super) fn get_or_insert(&mut self, place: &[u8], present: StoredKeyValue) -> Option<&mut StoredKeyValue> {
        debug_assert!(!self.is_closed(), "the applied tree would lack this write");
        self.by_place.entry(place.into()).or_insert(Some(present)).as_mut()
    }

    /// Returns the tree that `apply` makes of the writes. It is made once.
    pub(super) fn applied(&self, apply: impl FnOnce(&WritesByPlace) -> Root) -> &Root {
        self.applied.get_or_init(|| apply(&self.by_place))
    }
}
