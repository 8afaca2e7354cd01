//! Lists: items in insertion order.

use std::ops::{Deref, DerefMut, Range};

use super::sequence::{Item, Sequence};

/// Items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List(Sequence);

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The front.
    Left,
    /// The back.
    Right,
}

impl List {
    /// Pushes an item at an end.
    pub(crate) fn put(&mut self, end: End, item: &[u8]) {
        match end {
            End::Left => self.0.insert(0, item),
            End::Right => self.0.push(item),
        }
    }

    /// Returns the index range of up to `count` items at an end.
    pub(crate) fn at_end(&self, end: End, count: usize) -> Range<usize> {
        let count = count.min(self.len());
        match end {
            End::Left => 0..count,
            End::Right => self.len() - count..self.len(),
        }
    }

    /// Resolves a client's index; negative ones count from the back.
    pub(crate) fn place(&self, at: i64) -> Option<usize> {
        let from_end = || self.len().checked_sub(usize::try_from(at.unsigned_abs()).ok()?);
        let place = if at < 0 { from_end() } else { usize::try_from(at).ok() };
        place.filter(|place| *place < self.len())
    }

    /// Returns all items with their indexes, forwards or in reverse.
    pub(crate) fn from(&self, behind: bool) -> impl Iterator<Item = (usize, Item<'_>)> {
        let (forwards, backwards) = if behind { (0, self.len()) } else { (self.len(), 0) };
        let forwards = self.range(0..forwards).enumerate();
        forwards.chain(self.backwards().take(backwards))
    }
}

impl Deref for List {
    type Target = Sequence;

    fn deref(&self) -> &Sequence {
        &self.0
    }
}

impl DerefMut for List {
    fn deref_mut(&mut self) -> &mut Sequence {
        &mut self.0
    }
}
