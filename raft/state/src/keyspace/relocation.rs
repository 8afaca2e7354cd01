//! The [relocation](crate::relocation) of keys, and of the trees that order them.

use std::sync::Arc;

use super::Keyspace;
use super::stored::{StoredCollection, StoredKeyValue};
use super::tree::{KeyTreeNode, child_index};
use crate::relocation::{
    MemoryBlock, RelocationCursor, RelocationStep, Relocator, relocate, relocate_arc, relocate_bytes, relocate_vec,
};

/// The count of references before the content of a [`triomphe::Arc`].
const COUNT_BYTES: usize = size_of::<usize>();

struct TreeWalk<'a> {
    relocator: &'a mut dyn Relocator,
    /// Takes new entries for the index of deadlines. `None`: the tree is an index, whose items are the keys' own.
    index_entries: Option<&'a mut Vec<StoredKeyValue>>,
}

impl Keyspace {
    pub(crate) fn relocate(&mut self, cursor: &mut RelocationCursor, relocator: &mut dyn Relocator) -> RelocationStep {
        let mut index_entries = Vec::new();
        let roots = [self.stored.root_mut(), self.deadlines.root_mut(), self.field_deadlines.root_mut()];
        let Some(root) = roots.into_iter().nth(cursor.trees) else { return RelocationStep::Done };
        if !owns_path(root, cursor.from.as_deref()) {
            return RelocationStep::Shared;
        }
        let mut walk = TreeWalk { relocator, index_entries: (cursor.trees == 0).then_some(&mut index_entries) };
        cursor.from = walk.visit(root, cursor.from.as_deref());
        cursor.trees += usize::from(cursor.from.is_none());
        index_entries.into_iter().for_each(|entry| drop(self.deadlines.insert(entry)));
        RelocationStep::Paused
    }
}

impl TreeWalk<'_> {
    /// Visits a subtree, or its rest if an earlier step has stopped at `from`. Returns where this step stops.
    fn visit(&mut self, node: &mut Arc<KeyTreeNode>, from: Option<&[u8]>) -> Option<Arc<[u8]>> {
        Arc::get_mut(node)?;
        if from.is_none() {
            relocate_arc(node, self.relocator, || KeyTreeNode::Branch(Vec::new()));
        }
        let children = match Arc::get_mut(node)? {
            KeyTreeNode::Branch(children) => children,
            KeyTreeNode::Leaf(leaf) => {
                relocate_vec(&mut leaf.items, self.relocator);
                let entries = self.index_entries.as_mut()?;
                for stored in &mut leaf.items {
                    if relocate_key(stored, self.relocator) && stored.deadline().is_some() {
                        entries.push(stored.to_deadline_index_entry());
                    }
                }
                return None;
            }
        };
        if from.is_none() {
            relocate_vec(children, self.relocator);
        }
        let first = from.map_or(0, |from| child_index(children, from));
        for (index, child) in children.iter_mut().enumerate().skip(first) {
            if first < index && (self.relocator.is_step_over() || !owns_path(&child.node, None)) {
                return Some(Arc::clone(&child.from));
            }
            let from = from.filter(|from| index == first && (index == 0 || *from != &*child.from));
            if from.is_none() {
                relocate_bytes(&mut child.from, self.relocator);
            }
            if let Some(next) = self.visit(&mut child.node, from) {
                return Some(next);
            }
        }
        None
    }
}

/// Whether no other tree shares a node on the way to the leaf of `from`, or else to the first leaf. A walk waits at such a
/// node. If it went past, the pages of the keys below would seem empty.
fn owns_path(node: &Arc<KeyTreeNode>, from: Option<&[u8]>) -> bool {
    Arc::strong_count(node) == 1
        && match &**node {
            KeyTreeNode::Branch(children) => {
                owns_path(&children[from.map_or(0, |from| child_index(children, from))].node, from)
            }
            KeyTreeNode::Leaf(_) => true,
        }
}

/// Returns whether the key's own block has moved. A string that stays is not even read.
fn relocate_key(stored: &mut StoredKeyValue, relocator: &mut dyn Relocator) -> bool {
    match stored {
        StoredKeyValue::Flat(flat) => {
            let block_of = |it: &triomphe::Arc<[u8]>| MemoryBlock {
                address: triomphe::Arc::as_ptr(it).addr(),
                bytes: COUNT_BYTES + it.len(),
            };
            relocate(&mut flat.0, relocator, block_of, |it| *it = triomphe::Arc::from(&it[..]))
        }
        StoredKeyValue::Collection(shared) => {
            let Some(own) = triomphe::Arc::get_mut(shared) else { return false };
            own.collection.relocate(relocator);
            let block_of = |it: &[u8]| MemoryBlock { address: it.as_ptr().addr(), bytes: it.len() };
            relocate(&mut own.sort_key, relocator, |it| block_of(it), |it| *it = it.clone());
            let bytes = COUNT_BYTES + size_of_val(own);
            let block_of =
                |it: &triomphe::Arc<StoredCollection>| MemoryBlock { address: triomphe::Arc::as_ptr(it).addr(), bytes };
            relocate(shared, relocator, block_of, |it| *it = triomphe::Arc::new((**it).clone()))
        }
    }
}
