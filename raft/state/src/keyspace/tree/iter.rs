//! The iterator over a tree's items, in their order.

use std::{fmt, slice};

use steadfast_codec::budget;

use super::{KeyTreeChild, KeyTreeNode};
use crate::keyspace::stored::StoredKeyValue;

pub struct KeyTreeIter<'a> {
    /// What is left of the branches above the leaf.
    pub(super) path: Vec<slice::Iter<'a, KeyTreeChild>>,
    pub(super) leaf: slice::Iter<'a, StoredKeyValue>,
}

impl<'a> KeyTreeIter<'a> {
    pub(crate) fn of(items: &'a [StoredKeyValue]) -> Self {
        Self { path: Vec::new(), leaf: items.iter() }
    }

    pub(super) fn descend(&mut self, node: &'a KeyTreeNode) {
        match node {
            KeyTreeNode::Leaf(leaf) => self.leaf = leaf.items.iter(),
            KeyTreeNode::Branch(children) => self.path.push(children.iter()),
        }
    }
}

impl<'a> Iterator for KeyTreeIter<'a> {
    type Item = &'a StoredKeyValue;

    fn next(&mut self) -> Option<&'a StoredKeyValue> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            // The caller may keep something for each item.
            budget::check();
            match self.path.last_mut()?.next() {
                Some(child) => self.descend(&child.node),
                None => drop(self.path.pop()),
            }
        }
    }
}

impl fmt::Debug for KeyTreeIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter").finish_non_exhaustive()
    }
}
