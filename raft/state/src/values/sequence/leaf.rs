//! The leaves of a sequence: many entries in one allocation.

use std::ops::Range;
use std::sync::Arc;

use steadfast_codec::budget;

use super::{
    CACHE_LINE_BYTES, ItemSequenceLocator, LEAF_BYTES, OFFSET_BYTES, SequenceChild, SequenceItemRef, prefetch_lines,
};

/// Entries in one allocation: their offsets and that of their end, then their bytes, then spare room. An empty leaf may
/// have no bytes at all.
#[derive(Clone, Default)]
pub(crate) struct SequenceLeaf(pub(crate) Arc<[u8]>);

/// What a leaf is packed from.
pub(super) enum SequenceLeafPackInput<'a> {
    One(&'a [u8]),
    /// Some of the entries of another leaf.
    Range(&'a SequenceLeaf, Range<usize>),
}

impl SequenceLeaf {
    pub(crate) fn len(&self) -> usize {
        if self.0.is_empty() { 0 } else { self.entry_offset(0) / OFFSET_BYTES - 1 }
    }

    /// Returns the bytes of the entries and their offsets.
    pub(crate) fn bytes(&self) -> usize {
        if self.0.is_empty() { 0 } else { self.entry_offset(self.len()) - OFFSET_BYTES }
    }

    fn entry_offset(&self, at: usize) -> usize {
        let bytes = self.0[OFFSET_BYTES * at..].first_chunk();
        u32::from_le_bytes(*bytes.expect("the leaf has this entry")) as usize
    }

    pub(super) fn byte_range(&self, entries: Range<usize>) -> Range<usize> {
        if self.0.is_empty() { 0..0 } else { self.entry_offset(entries.start)..self.entry_offset(entries.end) }
    }

    pub(super) fn item(&self, at: usize) -> SequenceItemRef<'_> {
        let Range { start, end } = self.byte_range(at..at + 1);
        SequenceItemRef { leaf: &self.0, start, end }
    }

    pub(super) fn search(&self, place: &[u8]) -> (usize, Option<SequenceItemRef<'_>>) {
        let at = self.index_of(ItemSequenceLocator::Prefix(place));
        (at, (at < self.len()).then(|| self.item(at)).filter(|item| item.bytes().starts_with(place)))
    }

    /// Returns the index of the entry at `position`, or of the first after it.
    fn index_of(&self, position: ItemSequenceLocator<'_>) -> usize {
        let place = match position {
            ItemSequenceLocator::Index(at) => return at,
            ItemSequenceLocator::Prefix(place) => place,
        };
        // These misses overlap, whereas each step of a binary search waits for the one before.
        prefetch_lines(&self.0, LEAF_BYTES / CACHE_LINE_BYTES);
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = (low + high) / 2;
            if bytes_less_than(self.item(middle).bytes(), place) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Puts `entry` in this leaf. Returns the length of the entry it replaced, and the leaves split off to the right.
    pub(super) fn insert_or_replace(
        &mut self,
        position: ItemSequenceLocator<'_>,
        may_replace: bool,
        entry: &[u8],
    ) -> (Option<usize>, Vec<SequenceChild>) {
        let at = self.index_of(position);
        let is_target = |there: &Range<usize>| match position {
            ItemSequenceLocator::Index(_) => true,
            ItemSequenceLocator::Prefix(place) => self.0[there.clone()].starts_with(place),
        };
        let replaced = (may_replace && at < self.len()).then(|| self.byte_range(at..at + 1)).filter(is_target);
        let replaced_len = replaced.as_ref().map(Range::len);
        if self.splice_in_place(at..at + usize::from(replaced.is_some()), Some(entry)) {
            return (replaced_len, Vec::new());
        }
        let mut parts = self.insert_splitting_if_full(at, replaced_len.is_some(), entry).into_iter().flatten();
        *self = parts.next().expect("there is an entry at least");
        let mut last = self.clone();
        (replaced_len, parts.map(|part| SequenceChild::after_split(&mut last, part, position)).collect())
    }

    /// Replaces the entries `gone` with `entry`, if any. Returns false, and changes nothing, if the leaf is shared, or its
    /// allocation would be too small or much too large.
    pub(super) fn splice_in_place(&mut self, gone: Range<usize>, entry: Option<&[u8]>) -> bool {
        let (count, cut, added) = (self.len(), self.byte_range(gone.clone()), entry.unwrap_or_default());
        let (end, first_kept) = (self.byte_range(0..count).end, gone.start + usize::from(entry.is_some()));
        let new_count = first_kept + count - gone.end;
        // Where a byte goes that lies before the cut, and one that lies behind it.
        let moved = |at: usize| at + OFFSET_BYTES * new_count - OFFSET_BYTES * count;
        let moved_behind = |at: usize| moved(at) + added.len() - cut.len();
        let (new_end, room) = (moved_behind(end), self.0.len());
        let fits =
            (room - room / 4..=room).contains(&new_end) && (new_end <= OFFSET_BYTES + LEAF_BYTES || new_count == 1);
        let Some(bytes) = fits.then(|| Arc::get_mut(&mut self.0)).flatten() else { return false };
        let middle = (OFFSET_BYTES * gone.end..cut.start, OFFSET_BYTES * first_kept);
        let tail = (cut.end..end, moved_behind(cut.end));
        for (part, to) in if count < new_count { [tail, middle] } else { [middle, tail] } {
            if to != part.start {
                bytes.copy_within(part, to);
            }
        }
        bytes[moved(cut.start)..][..added.len()].copy_from_slice(added);
        let (offsets, _) = bytes[..OFFSET_BYTES * (new_count + 1)].as_chunks_mut();
        for (at, offset) in offsets.iter_mut().enumerate() {
            let old = u32::from_le_bytes(*offset) as usize;
            *offset = encode_offset(match at {
                _ if at < gone.start => moved(old),
                _ if at < first_kept => moved(cut.start),
                _ => moved_behind(old),
            });
        }
        true
    }

    /// Returns the leaf's entries with one inserted or replaced: as one leaf, or as several if they are too large.
    fn insert_splitting_if_full(&self, at: usize, replaces: bool, entry: &[u8]) -> [Option<Self>; 3] {
        let (count, is_full) = (self.len(), LEAF_BYTES < self.bytes() + OFFSET_BYTES + entry.len());
        if is_full && !replaces && 0 < count && (at == 0 || at == count) {
            // With ascending or descending inserts, the existing leaf stays full.
            let (this, new) = (Some(self.clone()), Some(Self::pack(&[SequenceLeafPackInput::One(entry)])));
            return if at == 0 { [new, this, None] } else { [this, new, None] };
        }
        let (before, after) = (0..at, at + usize::from(replaces)..count);
        let all = [
            SequenceLeafPackInput::Range(self, before),
            SequenceLeafPackInput::One(entry),
            SequenceLeafPackInput::Range(self, after),
        ];
        let all = Self::pack(&all);
        let count = all.len();
        if all.bytes() <= LEAF_BYTES || count == 1 {
            return [Some(all), None, None];
        }
        let (first, second) = if LEAF_BYTES / 2 < entry.len() {
            (at, at + 1)
        } else {
            let is_lower = |at: &usize| all.entry_offset(*at) < all.bytes() / 2;
            ((1..count - 1).take_while(is_lower).count() + 1, count)
        };
        let part =
            |range: Range<usize>| (!range.is_empty()).then(|| Self::pack(&[SequenceLeafPackInput::Range(&all, range)]));
        [part(0..first), part(first..second), part(second..count)]
    }

    pub(super) fn pack(pieces: &[SequenceLeafPackInput<'_>]) -> Self {
        budget::check();
        let (mut count, mut bytes) = (0, 0);
        for piece in pieces {
            let (entries, len) = match piece {
                SequenceLeafPackInput::One(entry) => (1, entry.len()),
                SequenceLeafPackInput::Range(leaf, range) => (range.len(), leaf.byte_range(range.clone()).len()),
            };
            (count, bytes) = (count + entries, bytes + len);
        }
        let mut end = OFFSET_BYTES * (count + 1);
        let mut packed: Arc<[u8]> = std::iter::repeat_n(0, leaf_capacity(end + bytes)).collect();
        let all = Arc::get_mut(&mut packed).expect("nobody else has it yet");
        let mut number = 0;
        let mut begin = |all: &mut [u8], start: usize| {
            all[OFFSET_BYTES * number..][..OFFSET_BYTES].copy_from_slice(&encode_offset(start));
            number += 1;
        };
        for piece in pieces {
            let source = match piece {
                SequenceLeafPackInput::One(entry) => {
                    begin(all, end);
                    entry
                }
                SequenceLeafPackInput::Range(leaf, range) => {
                    let span = leaf.byte_range(range.clone());
                    range.clone().for_each(|at| begin(all, end + leaf.entry_offset(at) - span.start));
                    &leaf.0[span]
                }
            };
            all[end..end + source.len()].copy_from_slice(source);
            end += source.len();
        }
        begin(all, end);
        Self(packed)
    }
}

fn encode_offset(offset: usize) -> [u8; OFFSET_BYTES] {
    u32::try_from(offset).expect("an entry is bounded").to_le_bytes()
}

/// Returns the room for a leaf that needs `bytes`: what the allocator would set aside anyway, with its four sizes for each
/// power of two.
fn leaf_capacity(bytes: usize) -> usize {
    const ARC_HEADER_BYTES: usize = 16;
    let block = bytes + ARC_HEADER_BYTES;
    if LEAF_BYTES < bytes { bytes } else { block.next_multiple_of(block.next_power_of_two() / 8) - ARC_HEADER_BYTES }
}

/// Returns `a < b`. Entries mostly begin with a hash or a score, so the first bytes decide without a call of `memcmp`.
fn bytes_less_than(a: &[u8], b: &[u8]) -> bool {
    let differing = a.iter().zip(b).take(8).find(|(a, b)| a != b);
    differing.map_or_else(|| a < b, |(a, b)| a < b)
}
