//! A sequence of byte strings: the structure underlying collections.
//!
//! ```text
//!   branch     | 90 entries | 77, from "k" | 81, from "t" |      counts, and where each child begins
//!                 /               |               \
//!   leaves    | a c f ... |  | k m p ... |  | t z ... |          each one piece of memory, two KiB or one entry
//! ```
//!
//! An entry is found by index, since each child stores its count, or, in a sorted sequence, by prefix. So a list's
//! thousandth item, a member's rank and a random member cost the same as any lookup.
//!
//! It is a persistent B+tree like that of keys ([`crate::keyspace::tree`]), but separate, because its entries are small
//! and belong to one key. A ten-byte item takes 14 bytes here, against some 50 as its own allocation, and adjacent
//! items are read together. A leaf is changed in place while it has room and nobody shares it. Otherwise a change
//! copies two KiB into a new leaf, and a clone (a snapshot in progress, a reply) may keep the old one.
//!
//! # Invariants
//!
//! 1. All leaves are equally deep. None but the root is empty; a root that is a branch has two children at
//!    least.
//! 2. A leaf has at most [`LEAF_BYTES`], or one entry. A branch has at most [`FANOUT`] children.
//! 3. `len` of a child counts its entries, and `bytes` their bytes.
//! 4. Where entries ascend, `from` of a child is at or below all in it and above those of the children before
//!    it. The first child takes whatever lies below the second, so its `from` means nothing.
//! 5. A node that shrinks to a quarter of that is merged with a neighbour whenever the two fit into a half.

use std::hint::black_box;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, slice};

use bytes::Bytes;
use smallvec::SmallVec;
use steadfast_codec::budget;

use self::leaf::{SequenceLeaf, SequenceLeafPackInput};

mod difference;
mod leaf;

/// Bytes of a leaf past which it is split.
pub(crate) const LEAF_BYTES: usize = 2 << 10;
/// Most children of a branch.
pub(crate) const FANOUT: usize = 64;
const OFFSET_BYTES: usize = 4;
/// Longest piece of a leaf that is copied for a reply. A longer one is shared: it pins the leaf.
const COPIED_BYTES_MAX: usize = 1 << 10;

const CACHE_LINE_BYTES: usize = 64;
const PREFETCHED_LINES_MAX: usize = 8;

/// Entries read at once when iterating backwards.
const REVERSE_BATCH_LEN: usize = 128;

/// Byte strings in insertion order or sorted order.
#[derive(Clone, Default)]
pub struct ItemSequence {
    pub(crate) root: SequenceNode,
    len: usize,
    bytes: u64,
    changed: bool,
}

/// How to locate an entry.
#[derive(Clone, Copy, Debug)]
enum ItemSequenceLocator<'a> {
    /// By index. One past the last means the end.
    Index(usize),
    /// By prefix, in a sorted sequence.
    Prefix(&'a [u8]),
}

#[derive(Clone)]
pub(crate) enum SequenceNode {
    Leaf(SequenceLeaf),
    Branch(Arc<Vec<SequenceChild>>),
}

#[derive(Clone)]
pub(crate) struct SequenceChild {
    pub(crate) from: Separator,
    pub(crate) len: usize,
    pub(crate) bytes: u64,
    pub(crate) node: SequenceNode,
}

/// The boundary at which a child of a B+tree branch begins.
#[derive(Clone, Default)]
pub(crate) struct Separator {
    /// The [first bytes](head_of) decide most comparisons, without a cache miss for the rest.
    head: u64,
    pub(crate) bytes: Arc<[u8]>,
}

/// An entry, or a part of one, borrowed in place.
#[derive(Clone, Copy)]
pub struct SequenceItemRef<'a> {
    leaf: &'a Arc<[u8]>,
    start: usize,
    end: usize,
}

impl ItemSequence {
    /// Returns a sequence of entries that fit into one leaf.
    pub(super) fn of_few(entries: &[&[u8]]) -> Self {
        let pieces: SmallVec<_, 16> = entries.iter().map(|entry| SequenceLeafPackInput::One(entry)).collect();
        let root = SequenceNode::Leaf(SequenceLeaf::pack(&pieces));
        let (len, bytes) = root.totals();
        Self { root, len, bytes, changed: false }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether the sequence has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Marks the sequence as changed, because associated data has changed.
    pub(crate) fn mark_changed(&mut self) {
        self.changed = true;
    }

    /// Returns the entry at this index, from 0.
    pub(crate) fn get(&self, at: usize) -> Option<SequenceItemRef<'_>> {
        self.range(at..self.len).next()
    }

    /// Returns the count of entries below `place`, and the one with that prefix. Requires sorted entries.
    pub(crate) fn search(&self, place: &[u8]) -> (usize, Option<SequenceItemRef<'_>>) {
        let (mut node, mut before) = (&self.root, 0);
        loop {
            match node {
                SequenceNode::Branch(children) => {
                    let (at, _) = find_child(children, ItemSequenceLocator::Prefix(place));
                    before += children[..at].iter().map(|child| child.len).sum::<usize>();
                    node = &children[at].node;
                }
                SequenceNode::Leaf(leaf) => {
                    let (at, found) = leaf.search(place);
                    return (before + at, found);
                }
            }
        }
    }

    /// Returns the entry with the prefix `place`, like [`Self::search`] but without the cost of counting.
    pub(crate) fn find(&self, place: &[u8]) -> Option<SequenceItemRef<'_>> {
        let mut node = &self.root;
        loop {
            match node {
                SequenceNode::Branch(children) => {
                    node = &children[find_child(children, ItemSequenceLocator::Prefix(place)).0].node;
                }
                SequenceNode::Leaf(leaf) => return leaf.search(place).1,
            }
        }
    }

    pub fn range(&self, range: Range<usize>) -> SequenceIter<'_> {
        let end = range.end.min(self.len);
        let (mut path, mut node, mut at) = (Vec::new(), &self.root, range.start);
        let left = end.saturating_sub(at);
        if left == 0 {
            return SequenceIter { path, leaf: None, at: 0, left };
        }
        loop {
            match node {
                SequenceNode::Branch(children) => {
                    let (child, ItemSequenceLocator::Index(rest)) =
                        find_child(children, ItemSequenceLocator::Index(at))
                    else {
                        unreachable!("a number leads to a number")
                    };
                    path.push(children[child + 1..].iter());
                    (node, at) = (&children[child].node, rest);
                }
                SequenceNode::Leaf(leaf) => return SequenceIter { path, leaf: Some(leaf), at, left },
            }
        }
    }

    pub fn iter(&self) -> SequenceIter<'_> {
        self.range(0..self.len)
    }

    /// Returns all entries with their indexes, the last first.
    pub(crate) fn iter_rev(&self) -> impl Iterator<Item = (usize, SequenceItemRef<'_>)> {
        // A stretch at a time: leaves are read forwards.
        let stretches = (0..self.len.div_ceil(REVERSE_BATCH_LEN)).rev();
        stretches.flat_map(|number| {
            let start = number * REVERSE_BATCH_LEN;
            let items: Vec<_> = (start..).zip(self.range(start..start + REVERSE_BATCH_LEN)).collect();
            items.into_iter().rev()
        })
    }

    /// Inserts an entry before this index, or at the end.
    pub(crate) fn insert(&mut self, at: usize, entry: &[u8]) {
        self.insert_or_replace(ItemSequenceLocator::Index(at), false, entry);
    }

    pub fn push(&mut self, entry: &[u8]) {
        self.insert(self.len, entry);
    }

    pub(crate) fn replace(&mut self, at: usize, entry: &[u8]) {
        self.insert_or_replace(ItemSequenceLocator::Index(at), true, entry);
    }

    pub(crate) fn insert_sorted(&mut self, entry: &[u8]) {
        self.insert_or_replace(ItemSequenceLocator::Prefix(entry), false, entry);
    }

    /// Inserts an entry into a sorted sequence, replacing the one with the same first `place` bytes, if any. Returns
    /// whether there was none. No such prefix may be a prefix of another.
    pub(crate) fn upsert_sorted(&mut self, entry: &[u8], place: usize) -> bool {
        self.insert_or_replace(ItemSequenceLocator::Prefix(&entry[..place]), true, entry)
    }

    /// Inserts `entry`, or replaces the entry at `position` if `may_replace`. Returns whether none was replaced.
    fn insert_or_replace(&mut self, position: ItemSequenceLocator<'_>, may_replace: bool, entry: &[u8]) -> bool {
        let (replaced_len, right) = self.root.insert_or_replace(position, may_replace, entry);
        if !right.is_empty() {
            let left = SequenceChild::new(Separator::default(), std::mem::take(&mut self.root));
            self.root = SequenceNode::Branch(Arc::new(std::iter::once(left).chain(right).collect()));
        }
        self.len += usize::from(replaced_len.is_none());
        self.bytes = self.bytes + entry.len() as u64 - replaced_len.unwrap_or(0) as u64;
        self.changed = true;
        replaced_len.is_none()
    }

    /// Brings the sequence's root node into the processor's cache.
    pub(crate) fn prefetch(&self) {
        match &self.root {
            SequenceNode::Leaf(leaf) => prefetch_bytes(&leaf.0),
            SequenceNode::Branch(children) => _ = black_box(children[0].len),
        }
    }

    /// Removes `range`. The cost is what remains of the leaves at its ends, whatever lies between.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        let range = range.start..range.end.min(self.len);
        if range.is_empty() {
            return;
        }
        self.changed = true;
        if range.len() == self.len {
            *self = Self { changed: true, ..Self::default() };
            return;
        }
        self.len -= range.len();
        self.bytes -= self.root.remove_range(range);
        self.collapse_root();
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(SequenceItemRef<'_>) -> bool) {
        self.root.retain(&stays);
        let (len, bytes) = self.root.totals();
        self.changed |= len != self.len;
        (self.len, self.bytes) = (len, bytes);
        self.collapse_root();
    }

    /// Replaces a root branch that has fewer than two children, since a root branch must have at least two.
    fn collapse_root(&mut self) {
        while let SequenceNode::Branch(children) = &self.root
            && children.len() < 2
        {
            self.root = children.first().map(|only| only.node.clone()).unwrap_or_default();
        }
    }
}

impl SequenceNode {
    /// Returns the number of the node's entries, and their bytes.
    pub(crate) fn totals(&self) -> (usize, u64) {
        match self {
            Self::Leaf(leaf) => (leaf.len(), (leaf.bytes() - OFFSET_BYTES * leaf.len()) as u64),
            Self::Branch(children) => children.iter().fold((0, 0), |(len, bytes), it| (len + it.len, bytes + it.bytes)),
        }
    }

    /// Puts `entry` below this node. Returns the length of the entry it replaced, and the nodes split off to the right.
    fn insert_or_replace(
        &mut self,
        position: ItemSequenceLocator<'_>,
        may_replace: bool,
        entry: &[u8],
    ) -> (Option<usize>, Vec<SequenceChild>) {
        let children = match self {
            Self::Leaf(leaf) => return leaf.insert_or_replace(position, may_replace, entry),
            Self::Branch(children) => Arc::make_mut(children),
        };
        let (at, position) = find_child(children, position);
        let child = &mut children[at];
        let (replaced_len, right) = child.node.insert_or_replace(position, may_replace, entry);
        if right.is_empty() {
            child.len += usize::from(replaced_len.is_none());
            child.bytes = child.bytes + entry.len() as u64 - replaced_len.unwrap_or(0) as u64;
            return (replaced_len, right);
        }
        (child.len, child.bytes) = child.node.totals();
        // Where entries come in order the lower part stays full.
        let middle = if at + 1 == children.len() { FANOUT } else { FANOUT / 2 };
        children.splice(at + 1..at + 1, right);
        if children.len() <= FANOUT {
            return (replaced_len, Vec::new());
        }
        let upper = children.split_off(middle);
        (replaced_len, vec![SequenceChild::new(upper[0].from.clone(), Self::Branch(Arc::new(upper)))])
    }

    /// Removes some but not all entries, and returns their bytes.
    fn remove_range(&mut self, range: Range<usize>) -> u64 {
        let children = match self {
            Self::Leaf(leaf) => {
                let (before, after) = (0..range.start, range.end..leaf.len());
                let bytes = leaf.byte_range(range.clone()).len() as u64;
                if !leaf.splice_in_place(range, None) {
                    *leaf = SequenceLeaf::pack(&[
                        SequenceLeafPackInput::Range(leaf, before),
                        SequenceLeafPackInput::Range(leaf, after),
                    ]);
                }
                return bytes;
            }
            Self::Branch(children) => Arc::make_mut(children),
        };
        let (first, ItemSequenceLocator::Index(mut from)) =
            find_child(children, ItemSequenceLocator::Index(range.start))
        else {
            unreachable!("a number leads to a number")
        };
        let (mut at, mut left, mut bytes) = (first, range.len(), 0);
        while 0 < left {
            let child = &mut children[at];
            let gone = from..child.len.min(from + left);
            left -= gone.len();
            from = 0;
            if gone.len() == child.len {
                bytes += children.remove(at).bytes;
            } else {
                child.len -= gone.len();
                let cut_bytes = child.node.remove_range(gone);
                child.bytes -= cut_bytes;
                bytes += cut_bytes;
                at += 1;
            }
        }
        // What was cut lies at two ends.
        merge_if_small(children, first + 1);
        merge_if_small(children, first);
        bytes
    }

    fn retain(&mut self, stays: &impl Fn(SequenceItemRef<'_>) -> bool) {
        match self {
            Self::Leaf(leaf) => {
                let kept = (0..leaf.len()).map(|at| leaf.item(at)).filter(|item| stays(*item));
                let kept: Vec<_> = kept.map(|item| SequenceLeafPackInput::One(item.bytes())).collect();
                if kept.len() < leaf.len() {
                    *leaf = SequenceLeaf::pack(&kept);
                }
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                children.retain_mut(|child| {
                    child.node.retain(stays);
                    (child.len, child.bytes) = child.node.totals();
                    0 < child.len
                });
                (0..children.len()).rev().for_each(|at| merge_if_small(children, at));
            }
        }
    }

    fn should_merge(&self, right: &Self) -> bool {
        match (self, right) {
            (Self::Leaf(a), Self::Leaf(b)) => a.bytes() + b.bytes() <= LEAF_BYTES / 2,
            (Self::Branch(a), Self::Branch(b)) => a.len() + b.len() <= FANOUT / 2,
            (Self::Leaf(_), Self::Branch(_)) | (Self::Branch(_), Self::Leaf(_)) => {
                unreachable!("neighbours are equally deep")
            }
        }
    }

    fn is_small(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.bytes() <= LEAF_BYTES / 4,
            Self::Branch(children) => children.len() <= FANOUT / 4,
        }
    }

    /// Appends the entries of the right neighbour.
    fn append(&mut self, right: SequenceChild) {
        match (self, right.node) {
            (Self::Leaf(a), Self::Leaf(b)) => {
                *a = SequenceLeaf::pack(&[
                    SequenceLeafPackInput::Range(a, 0..a.len()),
                    SequenceLeafPackInput::Range(&b, 0..b.len()),
                ]);
            }
            (Self::Branch(a), Self::Branch(b)) => {
                let mut more = Arc::unwrap_or_clone(b);
                // It is no longer the first, so it must be known where it begins.
                more[0].from = right.from;
                Arc::make_mut(a).extend(more);
            }
            (Self::Leaf(_), Self::Branch(_)) | (Self::Branch(_), Self::Leaf(_)) => {
                unreachable!("neighbours are equally deep")
            }
        }
    }
}

impl SequenceChild {
    fn new(from: Separator, node: SequenceNode) -> Self {
        let (len, bytes) = node.totals();
        Self { from, len, bytes, node }
    }

    /// Returns the child for `leaf`, which follows `last`, and updates `last` to it.
    fn after_split(last: &mut SequenceLeaf, leaf: SequenceLeaf, position: ItemSequenceLocator<'_>) -> Self {
        let from = match position {
            ItemSequenceLocator::Index(_) => Separator::default(),
            ItemSequenceLocator::Prefix(_) => {
                // The shortest separator of the two, since it stays in memory.
                let (below, first) = (last.item(last.len() - 1).bytes(), leaf.item(0).bytes());
                let alike = below.iter().zip(first).take_while(|(a, b)| a == b).count();
                let bytes = &first[..first.len().min(alike + 1)];
                Separator { head: head_of(bytes), bytes: bytes.into() }
            }
        };
        *last = leaf.clone();
        Self::new(from, SequenceNode::Leaf(leaf))
    }
}

/// Returns the index of the child that holds `position`, and the position within that child.
fn find_child<'a>(children: &[SequenceChild], position: ItemSequenceLocator<'a>) -> (usize, ItemSequenceLocator<'a>) {
    match position {
        ItemSequenceLocator::Prefix(place) => {
            let head = head_of(place);
            let is_at_or_below = |from: &Separator| from.head < head || from.head == head && *from.bytes <= *place;
            (children[1..].partition_point(|child| is_at_or_below(&child.from)), position)
        }
        ItemSequenceLocator::Index(mut at) => {
            let last = children.len() - 1;
            for (number, child) in children[..last].iter().enumerate() {
                if at < child.len {
                    return (number, ItemSequenceLocator::Index(at));
                }
                at -= child.len;
            }
            (last, ItemSequenceLocator::Index(at))
        }
    }
}

/// Returns the first eight bytes, padded with zeros. Strings with different heads sort as their heads do.
fn head_of(bytes: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(bytes.first_chunk().copied().unwrap_or_else(padded))
}

/// Brings the start of `bytes` into the processor's cache. Beyond it, the processor reads ahead by itself.
pub(crate) fn prefetch_bytes(bytes: &[u8]) {
    prefetch_lines(bytes, PREFETCHED_LINES_MAX);
}

fn prefetch_lines(bytes: &[u8], lines_max: usize) {
    black_box(bytes.iter().step_by(CACHE_LINE_BYTES).take(lines_max).fold(0, |all, byte| all ^ byte));
}

fn merge_if_small(children: &mut Vec<SequenceChild>, at: usize) {
    if children.get(at).is_none_or(|child| !child.node.is_small()) {
        return;
    }
    let fits = |left: &usize| match &children[*left..] {
        [left, right, ..] => left.node.should_merge(&right.node),
        _ => false,
    };
    if let Some(left) = [at.checked_sub(1), Some(at)].into_iter().flatten().find(fits) {
        let right = children.remove(left + 1);
        children[left].len += right.len;
        children[left].bytes += right.bytes;
        children[left].node.append(right);
    }
}

impl<'a> SequenceItemRef<'a> {
    pub fn bytes(self) -> &'a [u8] {
        &self.leaf[self.start..self.end]
    }

    pub fn len(self) -> usize {
        self.end - self.start
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub(crate) fn slice(self, part: Range<usize>) -> Self {
        let (start, end) = (self.start + part.start, self.start + part.end);
        assert!(start <= end && end <= self.end, "a part lies within");
        Self { start, end, ..self }
    }

    /// Returns the entry's bytes for a reply.
    pub fn to_bytes(self) -> Bytes {
        if self.len() <= COPIED_BYTES_MAX {
            return Bytes::copy_from_slice(self.bytes());
        }
        Bytes::from_owner(Arc::clone(self.leaf)).slice(self.start..self.end)
    }
}

pub struct SequenceIter<'a> {
    /// What is left of the branches above the leaf.
    path: Vec<slice::Iter<'a, SequenceChild>>,
    leaf: Option<&'a SequenceLeaf>,
    /// The next entry of the leaf.
    at: usize,
    /// How many entries are still to come.
    left: usize,
}

impl<'a> Iterator for SequenceIter<'a> {
    type Item = SequenceItemRef<'a>;

    fn next(&mut self) -> Option<SequenceItemRef<'a>> {
        self.left = self.left.checked_sub(1)?;
        loop {
            if let Some(leaf) = self.leaf.filter(|leaf| self.at < leaf.len()) {
                self.at += 1;
                return Some(leaf.item(self.at - 1));
            }
            // The caller may keep something for each entry.
            budget::check();
            (self.leaf, self.at) = (None, 0);
            match self.path.last_mut()?.next().map(|child| &child.node) {
                Some(SequenceNode::Leaf(leaf)) => self.leaf = Some(leaf),
                Some(SequenceNode::Branch(children)) => self.path.push(children.iter()),
                None => drop(self.path.pop()),
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for SequenceIter<'_> {}

impl Default for SequenceNode {
    fn default() -> Self {
        Self::Leaf(SequenceLeaf::default())
    }
}

impl PartialEq for ItemSequence {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().map(SequenceItemRef::bytes).eq(other.iter().map(SequenceItemRef::bytes))
    }
}

impl Eq for ItemSequence {}

impl fmt::Debug for ItemSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl fmt::Debug for SequenceItemRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.bytes().escape_ascii())
    }
}

impl fmt::Debug for SequenceIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter").field("left", &self.left).finish_non_exhaustive()
    }
}
