//! The [relocation](crate::relocation) of collections.

use std::sync::Arc;

use super::collection::Collection;
use super::sequence::SequenceNode;
use super::zset::SortedSet;
use crate::relocation::{Relocator, relocate_arc, relocate_bytes, relocate_vec};

impl Collection {
    pub(crate) fn relocate(&mut self, relocator: &mut dyn Relocator) {
        match self {
            Self::Hash(hash) => {
                hash.fields.entries.root.relocate(relocator);
                hash.deadlines.iter_mut().for_each(|it| it.relocate(relocator));
            }
            Self::List(list) => list.0.root.relocate(relocator),
            Self::Set(set) => set.0.entries.root.relocate(relocator),
            Self::SortedSet(set) => set.relocate(relocator),
            Self::Stream(stream) => stream.0.root.relocate(relocator),
            Self::Bloom(filter) => filter.0.root.relocate(relocator),
        }
    }
}

impl SortedSet {
    fn relocate(&mut self, relocator: &mut dyn Relocator) {
        self.scores.entries.root.relocate(relocator);
        self.ranked.root.relocate(relocator);
    }
}

impl SequenceNode {
    fn relocate(&mut self, relocator: &mut dyn Relocator) {
        match self {
            Self::Leaf(leaf) => relocate_bytes(&mut leaf.0, relocator),
            Self::Branch(branch) => {
                relocate_arc(branch, relocator, Vec::new);
                let Some(children) = Arc::get_mut(branch) else { return };
                relocate_vec(children, relocator);
                for child in children {
                    // Those of a list are empty, and share one block.
                    if !child.from.bytes.is_empty() {
                        relocate_bytes(&mut child.from.bytes, relocator);
                    }
                    child.node.relocate(relocator);
                }
            }
        }
    }
}
