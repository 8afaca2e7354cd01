//! A map from names to values: a hash's fields, a set's members, and a sorted set's members with their scores.
//!
//! Entries are ordered by hash, not by any client's choice. So the cursor of `HSCAN` and similar is a plain number,
//! valid on any node and indefinitely, whatever is added or removed meanwhile: the hash up to which the client has
//! scanned. Small maps are returned in name order, unless a [hash](super::hash) knows a better one.
//!
//! ```text
//!   hash u64 | length of the name: 1 or 4 bytes | name | value
//! ```

use std::ops::Range;

use bytes::BufMut;
use xxhash_rust::xxh3::xxh3_64;

use super::sequence::{ItemSequence, SequenceItemRef, SequenceIter};

/// Most fields or members that are returned in name order: as many as a small set has in Redis.
pub(crate) const ORDERED_NAMES_MAX: usize = 128;
/// Hash bits in a scan's cursor: as many as survive in clients that parse it as a float.
const CURSOR_BITS: u32 = 52;
pub(super) const HASH_BYTES: usize = 8;
/// The flag in a length prefix that takes four bytes instead of one.
const IS_LONG: u32 = 1 << 31;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldMap {
    pub(super) entries: ItemSequence,
}

#[derive(Clone, Copy, Debug)]
pub struct FieldPair<'a> {
    pub name: SequenceItemRef<'a>,
    pub value: SequenceItemRef<'a>,
}

impl<'a> FieldPair<'a> {
    pub fn decode(entry: SequenceItemRef<'a>) -> Self {
        let name = length_prefixed_range(entry.bytes(), HASH_BYTES);
        Self { value: entry.slice(name.end..entry.len()), name: entry.slice(name) }
    }
}

/// Makes a map of entries that are sorted, and have the form of a map's.
impl From<ItemSequence> for FieldMap {
    fn from(entries: ItemSequence) -> Self {
        Self { entries }
    }
}

impl FieldMap {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns all entries in storage order.
    pub(crate) fn entries(&self) -> &ItemSequence {
        &self.entries
    }

    /// Returns whether the map has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        self.entries.take_changed()
    }

    pub(crate) fn mark_changed(&mut self) {
        self.entries.mark_changed();
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<SequenceItemRef<'_>> {
        let place = encode_hash_and_name(name, 0);
        let entry = self.entries.find(&place);
        entry.map(|entry| entry.slice(place.len()..entry.len()))
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    /// Sets a name's value. Returns whether the name is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        let mut entry = encode_hash_and_name(name, value.len());
        let place = entry.len();
        entry.put_slice(value);
        self.entries.upsert_sorted(&entry, place)
    }

    /// Adds a name without a value, unless it exists. Returns whether it is new.
    pub(crate) fn add(&mut self, name: &[u8]) -> bool {
        let entry = encode_hash_and_name(name, 0);
        let is_new = self.entries.find(&entry).is_none();
        if is_new {
            self.entries.insert_sorted(&entry);
        }
        is_new
    }

    /// Removes a name. Returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let (at, entry) = self.entries.search(&encode_hash_and_name(name, 0));
        let was_there = entry.is_some();
        if was_there {
            self.entries.remove(at..at + 1);
        }
        was_there
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(FieldPair<'_>) -> bool) {
        self.entries.retain(|entry| stays(FieldPair::decode(entry)));
    }

    pub(crate) fn remove_at(&mut self, at: usize) {
        self.entries.remove(at..at + 1);
    }

    /// Returns how many entries come before a name, in the order of hashes.
    pub(crate) fn index_of(&self, name: &[u8]) -> usize {
        self.entries.search(&encode_hash_and_name(name, 0)).0
    }

    /// Returns the entry at this index, in the order of hashes.
    pub(crate) fn get_at(&self, at: usize) -> Option<FieldPair<'_>> {
        self.entries.get(at).map(FieldPair::decode)
    }

    /// Returns all pairs: in the order of their names if they are few, and otherwise of their hashes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = FieldPair<'_>> {
        let (few, many) = if self.len() <= ORDERED_NAMES_MAX { (self.len(), 0) } else { (0, self.len()) };
        let mut few: Vec<_> = decode_pairs(self.entries.range(0..few)).collect();
        few.sort_unstable_by_key(|pair| pair.name.bytes());
        few.into_iter().chain(decode_pairs(self.entries.range(0..many)))
    }

    /// Returns about `count` entries, or `bytes` bytes, and the next cursor: 0 is both the start and the end. An entry
    /// present throughout is returned exactly once, whatever changes between the calls.
    pub(crate) fn scan(&self, cursor: u64, count: usize, bytes: usize) -> (Vec<FieldPair<'_>>, u64) {
        let from = cursor.min((1 << CURSOR_BITS) - 1) << (64 - CURSOR_BITS);
        let (start, _) = self.entries.search(&from.to_be_bytes());
        // As in Redis, a small map is returned whole.
        let count = if self.len() <= ORDERED_NAMES_MAX { ORDERED_NAMES_MAX } else { count };
        let (mut page, mut room, mut last) = (Vec::new(), bytes, 0);
        for entry in self.entries.range(start..self.len()) {
            let next = entry_cursor(entry);
            let is_full = count <= page.len() || room < entry.len();
            if is_full && next != last && !page.is_empty() {
                return (page, next);
            }
            (last, room) = (next, room.saturating_sub(entry.len()));
            page.push(FieldPair::decode(entry));
        }
        (page, 0)
    }
}

fn decode_pairs(entries: SequenceIter<'_>) -> impl Iterator<Item = FieldPair<'_>> {
    entries.map(FieldPair::decode)
}

fn entry_cursor(entry: SequenceItemRef<'_>) -> u64 {
    let hash = entry.bytes().first_chunk();
    u64::from_be_bytes(*hash.expect("it was made with all its parts")) >> (64 - CURSOR_BITS)
}

/// Returns the prefix of a name's entry, with capacity for `more` bytes.
fn encode_hash_and_name(name: &[u8], more: usize) -> Vec<u8> {
    let mut place = Vec::with_capacity(HASH_BYTES + 4 + name.len() + more);
    place.put_u64(xxh3_64(name));
    put_length_prefixed(&mut place, name);
    place
}

/// Appends bytes with a length prefix of one or four bytes.
pub(crate) fn put_length_prefixed(out: &mut Vec<u8>, text: &[u8]) {
    match u8::try_from(text.len()) {
        Ok(short @ ..0x80) => out.put_u8(short),
        _ => out.put_u32(IS_LONG | u32::try_from(text.len()).expect("a text is bounded")),
    }
    out.put_slice(text);
}

/// Returns the range of the bytes whose length prefix is at `at`.
pub(crate) fn length_prefixed_range(bytes: &[u8], at: usize) -> Range<usize> {
    let (start, len) = match bytes[at] {
        short @ ..0x80 => (at + 1, usize::from(short)),
        _ => {
            let long = bytes[at..].first_chunk();
            let long = u32::from_be_bytes(*long.expect("it was made with all its parts"));
            (at + 4, (long & !IS_LONG) as usize)
        }
    };
    start..start + len
}
