//! Where two versions of a sequence may differ. The leaves that both share are passed over unread.

use std::collections::BTreeMap;
use std::ops::Range;

use super::leaf::SequenceLeaf;
use super::{ItemSequence, SequenceNode};

impl ItemSequence {
    /// Returns the stretches between the shared leaves, in order, each by its indexes in `earlier` and in this sequence.
    pub(crate) fn unshared_ranges(&self, earlier: &Self) -> Vec<(Range<usize>, Range<usize>)> {
        let mut starts = BTreeMap::new();
        earlier.root.for_each_leaf(&mut 0, &mut |leaf, start| _ = starts.insert(leaf.0.as_ptr(), start));
        let (mut ranges, mut old, mut new) = (Vec::new(), 0, 0);
        self.root.for_each_leaf(&mut 0, &mut |leaf, start| {
            if let Some(&old_start) = starts.get(&leaf.0.as_ptr()).filter(|old_start| old <= **old_start) {
                ranges.push((old..old_start, new..start));
                (old, new) = (old_start + leaf.len(), start + leaf.len());
            }
        });
        ranges.push((old..earlier.len, new..self.len));
        ranges.retain(|(old, new)| !old.is_empty() || !new.is_empty());
        ranges
    }
}

impl SequenceNode {
    /// Calls `see` with each leaf and the index of its first entry, counted on from `start`.
    fn for_each_leaf(&self, start: &mut usize, see: &mut impl FnMut(&SequenceLeaf, usize)) {
        match self {
            Self::Leaf(leaf) => {
                see(leaf, *start);
                *start += leaf.len();
            }
            Self::Branch(children) => children.iter().for_each(|child| child.node.for_each_leaf(start, see)),
        }
    }
}
