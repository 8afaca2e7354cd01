//! Lists: items in insertion order.

use std::ops::{Deref, DerefMut, Range};

use super::sequence::{ItemSequence, SequenceItemRef};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List(pub(super) ItemSequence);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    Left,
    Right,
}

impl List {
    pub(crate) fn push_at(&mut self, end: ListEnd, item: &[u8]) {
        match end {
            ListEnd::Left => self.0.insert(0, item),
            ListEnd::Right => self.0.push(item),
        }
    }

    /// Returns the index range of up to `count` items at an end.
    pub(crate) fn range_at_end(&self, end: ListEnd, count: usize) -> Range<usize> {
        let count = count.min(self.len());
        match end {
            ListEnd::Left => 0..count,
            ListEnd::Right => self.len() - count..self.len(),
        }
    }

    /// Resolves a client's index; negative ones count from the back.
    pub(crate) fn resolve_index(&self, at: i64) -> Option<usize> {
        let from_end = || self.len().checked_sub(usize::try_from(at.unsigned_abs()).ok()?);
        let place = if at < 0 { from_end() } else { usize::try_from(at).ok() };
        place.filter(|place| *place < self.len())
    }

    /// Returns all items with their indexes, forwards or in reverse.
    pub(crate) fn iter_indexed(&self, behind: bool) -> impl Iterator<Item = (usize, SequenceItemRef<'_>)> {
        let (forwards, backwards) = if behind { (0, self.len()) } else { (self.len(), 0) };
        let forwards = self.range(0..forwards).enumerate();
        forwards.chain(self.iter_rev().take(backwards))
    }
}

impl From<ItemSequence> for List {
    fn from(items: ItemSequence) -> Self {
        Self(items)
    }
}

impl Deref for List {
    type Target = ItemSequence;

    fn deref(&self) -> &ItemSequence {
        &self.0
    }
}

impl DerefMut for List {
    fn deref_mut(&mut self) -> &mut ItemSequence {
        &mut self.0
    }
}
