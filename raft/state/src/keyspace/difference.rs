//! The keys in which two versions of a tree differ. Nodes that both share are skipped, and values are compared by
//! address, so the cost follows what was written between the two.

use std::cmp::Ordering;
use std::sync::Arc;

use super::Keyspace;
use super::order::KeyOrder;
use super::stored::StoredKeyValue;
use super::tree::{KeyTree, KeyTreeNode};

/// How a key differs in the later of two versions of a tree.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyDifference<'a> {
    Stored(&'a StoredKeyValue),
    Removed(&'a StoredKeyValue),
}

/// What is left of a walk through a tree, which opens a node only when told to.
struct Walk<'a> {
    items: &'a [StoredKeyValue],
    /// The unopened nodes with their heights, the next one last.
    nodes: Vec<(&'a Arc<KeyTreeNode>, usize)>,
}

impl<'a> Walk<'a> {
    fn new(tree: &'a KeyTree<KeyOrder>) -> Self {
        let (mut node, mut height) = (tree.root(), 0);
        while let KeyTreeNode::Branch(children) = &**node {
            (node, height) = (&children[0].node, height + 1);
        }
        Self { items: &[], nodes: vec![(tree.root(), height)] }
    }

    /// Returns the next node, if no item comes before it.
    fn next_node(&self) -> Option<(&'a Arc<KeyTreeNode>, usize)> {
        self.nodes.last().copied().filter(|_| self.items.is_empty())
    }

    fn open_next_node(&mut self) {
        let Some((node, height)) = self.nodes.pop() else { return };
        match &**node {
            KeyTreeNode::Leaf(leaf) => self.items = &leaf.items,
            KeyTreeNode::Branch(children) => self.nodes.extend(children.iter().rev().map(|it| (&it.node, height - 1))),
        }
    }
}

impl Keyspace {
    pub(crate) fn for_each_difference<'a>(&'a self, earlier: &'a Self, see: impl FnMut(KeyDifference<'a>)) {
        self.stored.for_each_difference(&earlier.stored, see);
    }

    /// Returns what is stored under a sort key, even if it has expired.
    pub(crate) fn stored(&self, sort_key: &[u8]) -> Option<&StoredKeyValue> {
        self.stored.get(sort_key)
    }

    /// Returns a keyspace that has only this one's time, revision, totals and checkpoints.
    pub(crate) fn without_keys(&self) -> Self {
        let (totals, checkpoints) = (self.totals, self.checkpoints.clone());
        Self { totals, checkpoints, release: self.release, ..Self::new(self.now, self.applied) }
    }
}

impl KeyTree<KeyOrder> {
    /// Calls `see` for each key that differs from `earlier`, ascending. It may also be called for a key that was
    /// rewritten with equal contents.
    pub(super) fn for_each_difference<'a>(&'a self, earlier: &'a Self, mut see: impl FnMut(KeyDifference<'a>)) {
        let (mut old, mut new) = (Walk::new(earlier), Walk::new(self));
        loop {
            match (old.next_node(), new.next_node()) {
                (Some((one, _)), Some((other, _))) if Arc::ptr_eq(one, other) => {
                    old.nodes.pop();
                    new.nodes.pop();
                }
                // The lower node may yet be found within the higher.
                (Some((_, one)), Some((_, other))) if one < other => new.open_next_node(),
                (Some(_), _) => old.open_next_node(),
                (None, Some(_)) => new.open_next_node(),
                (None, None) if old.items.is_empty() && new.items.is_empty() => return,
                (None, None) => next_difference(&mut old.items, &mut new.items).into_iter().for_each(&mut see),
            }
        }
    }
}

/// Takes the least key off two ascending lists, and returns how it differs.
fn next_difference<'a>(old: &mut &'a [StoredKeyValue], new: &mut &'a [StoredKeyValue]) -> Option<KeyDifference<'a>> {
    let order = match (old.first(), new.first()) {
        (Some(one), Some(other)) if is_same_allocation(one, other) => {
            (*old, *new) = (&old[1..], &new[1..]);
            return None;
        }
        (Some(one), Some(other)) => one.sort_key().cmp(other.sort_key()),
        (Some(_), None) => Ordering::Less,
        (None, _) => Ordering::Greater,
    };
    let removed = order.is_le().then(|| old.split_off_first()).flatten().map(KeyDifference::Removed);
    order.is_ge().then(|| new.split_off_first()).flatten().map(KeyDifference::Stored).or(removed)
}

/// While the earlier tree holds a value, a write cannot change it in place.
fn is_same_allocation(one: &StoredKeyValue, other: &StoredKeyValue) -> bool {
    match (one, other) {
        (StoredKeyValue::Flat(one), StoredKeyValue::Flat(other)) => triomphe::Arc::ptr_eq(&one.0, &other.0),
        (StoredKeyValue::Collection(one), StoredKeyValue::Collection(other)) => triomphe::Arc::ptr_eq(one, other),
        (StoredKeyValue::Flat(_) | StoredKeyValue::Collection(_), _) => false,
    }
}
