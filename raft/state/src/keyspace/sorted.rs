//! Builds the trees of keys that come in order, as those of a snapshot do, without a search for any.

use std::marker::PhantomData;
use std::mem;
use std::sync::Arc;

use super::Keyspace;
use super::members::FANOUT;
use super::order::{DeadlineOrder, KeyOrder, TreeOrder};
use super::stored::StoredKeyValue;
use super::tree::{
    KeyTree, KeyTreeChild, KeyTreeLeaf, KeyTreeNode, prefetch_items, recompute_separator_prefixes, short_hash,
};
use super::usage::StoredTotals;

/// Items that ascend in the order `O`, in full leaves.
#[derive(Default)]
pub(crate) struct SortedItems<O> {
    leaves: Vec<KeyTreeChild>,
    /// The items after those of `leaves`. It is empty only before the first.
    last_leaf: Vec<StoredKeyValue>,
    order: PhantomData<O>,
}

impl<O: TreeOrder> SortedItems<O> {
    pub(crate) fn last(&self) -> Option<&StoredKeyValue> {
        self.last_leaf.last()
    }

    /// Adds an item that sorts after all others.
    pub(crate) fn push(&mut self, item: StoredKeyValue) {
        if self.last_leaf.len() == FANOUT {
            self.close_leaf();
        }
        self.last_leaf.reserve_exact(FANOUT - self.last_leaf.len());
        self.last_leaf.push(item);
    }

    fn close_leaf(&mut self) {
        let mut items = mem::take(&mut self.last_leaf);
        items.shrink_to_fit();
        let Some(first) = items.first() else { return };
        let from = O::sort_key(first).into();
        let hashes: Vec<_> = items.iter().map(|item| short_hash(&O::sort_key(item))).collect();
        self.leaves.push(KeyTreeChild::new(from, KeyTreeNode::Leaf(KeyTreeLeaf::new(&hashes, items))));
    }

    pub(super) fn into_tree(mut self) -> KeyTree<O> {
        self.close_leaf();
        let mut level = self.leaves;
        while 1 < level.len() {
            let mut below = level.into_iter();
            level = std::iter::from_fn(|| branch_over(below.by_ref().take(FANOUT).collect())).collect();
        }
        level.pop().map(|top| KeyTree::from_root(top.node)).unwrap_or_default()
    }
}

fn branch_over(mut children: Vec<KeyTreeChild>) -> Option<KeyTreeChild> {
    let from = Arc::clone(&children.first()?.from);
    recompute_separator_prefixes(&mut children);
    Some(KeyTreeChild::new(from, KeyTreeNode::Branch(children)))
}

impl Keyspace {
    /// Gives a keyspace without keys all its keys.
    pub(crate) fn store_sorted(&mut self, keys: SortedItems<KeyOrder>) {
        debug_assert!(self.is_empty(), "it would lose its keys");
        self.stored = keys.into_tree();
        self.totals = self.stored.root().usage();
        let mut expiring = Vec::with_capacity(self.totals.expiring_keys);
        for stored in self.stored.iter() {
            expiring.extend(stored.deadline().map(|deadline| (deadline, stored)));
            if let Some(end) = stored.first_field_deadline() {
                self.field_deadlines.insert(StoredKeyValue::field_deadline_entry(stored.sort_key(), end));
            }
            self.namespaces.update_usage(stored.sort_key(), |usage| usage + StoredTotals::for_key(stored));
        }
        // The sort is stable, so keys with equal deadlines stay in their order.
        expiring.sort_by_key(|(deadline, _)| *deadline);
        let mut deadlines = SortedItems::<DeadlineOrder>::default();
        for leaf in expiring.chunks(FANOUT) {
            prefetch_items(leaf.iter().map(|(_, stored)| *stored));
            leaf.iter().for_each(|(_, stored)| deadlines.push(stored.to_deadline_index_entry()));
        }
        self.deadlines = deadlines.into_tree();
    }
}

impl<O> std::fmt::Debug for SortedItems<O> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SortedItems").field("leaves", &self.leaves.len()).finish_non_exhaustive()
    }
}
