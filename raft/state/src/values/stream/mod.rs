//! Streams: entries in the order of their ids, and groups whose consumers share them.
//!
//! A whole stream is stored as records in one [`Sequence`], in byte order. So a change costs its own size, whatever the
//! stream holds, and counting the records between two positions costs only their lookups.
//!
//! ```text
//!   0 head                             last id | greatest deleted id | entries ever added u64 | last number u64
//!   1 group     | name                 number u64 | last id it was given | entries it has read i64
//!   2 consumer  | group u64 | name     number u64 | last seen u64
//!   3 pending   | group u64 | id       consumer u64 | when it was given u64 | how often u64
//!   4 taken     | consumer u64 | id
//!   5 entry     | id                   field | value | ...
//!
//!   id: time u64 | number u64      name, field, value: length of 1 or 4 bytes | bytes      big-endian
//! ```
//!
//! Groups and consumers have numbers, because a pending entry refers to both and their names may be long. Entries sort
//! last, so adding one appends.
//!
//! # Invariants
//!
//! 1. A stream has a head, so it exists even without entries.
//! 2. Numbers are never reused.
//! 3. For each `pending` there is one `taken`, and a consumer of the group with that number.

pub mod group;
pub mod id;

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};
use steadfast_codec::limits;

use super::map::{put_text, text_at};
use super::sequence::{Item, Sequence};
use crate::context::ReplyBudget;
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::values::stream::id::{ID_BYTES, Id};

/// Entries with their ids, and groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream(pub(crate) Sequence);

pub(crate) const HEAD: u8 = 0;

const GROUP: u8 = 1;

const CONSUMER: u8 = 2;

pub(crate) const PENDING: u8 = 3;

pub(crate) const TAKEN: u8 = 4;

pub(crate) const ENTRY: u8 = 5;

/// The hint in errors for stream replies that are too large.
pub(crate) const INSTEAD: &str = "ask for fewer entries with COUNT";

/// A stream's metadata.
#[derive(Clone, Copy, Debug, Default)]
pub struct Head {
    /// The greatest id that an entry ever had.
    pub last: Id,
    /// The greatest that was deleted.
    pub deleted: Id,
    /// How many entries were ever added.
    pub added: u64,
    /// The last number that a group or a consumer got.
    pub(crate) numbers: u64,
}

/// An entry.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// Its id.
    pub id: Id,
    record: Item<'a>,
}

impl Head {
    fn record(&self) -> Vec<u8> {
        let (added, numbers) = (self.added.to_be_bytes(), self.numbers.to_be_bytes());
        [&[HEAD], &self.last.to_bytes()[..], &self.deleted.to_bytes(), &added, &numbers].concat()
    }

    pub(crate) fn of(record: &[u8]) -> Self {
        let (last, deleted) = (Id::of(&record[1..]), Id::of(&record[1 + ID_BYTES..]));
        let mut numbers = &record[1 + 2 * ID_BYTES..];
        Self { last, deleted, added: numbers.get_u64(), numbers: numbers.get_u64() }
    }
}

impl<'a> Entry<'a> {
    fn of(record: Item<'a>) -> Self {
        Self { id: Id::of(&record.bytes()[1..]), record }
    }

    /// Returns its fields and values, alternating.
    pub fn fields(self) -> impl Iterator<Item = Item<'a>> {
        let mut at = 1 + ID_BYTES;
        std::iter::from_fn(move || {
            let text = (at < self.record.len()).then(|| text_at(self.record.bytes(), at))?;
            at = text.end;
            Some(self.record.part(text))
        })
    }

    /// Returns it as a reply.
    pub(crate) fn output(self) -> Output {
        let fields = self.fields().map(|it| Output::Bytes(it.to_bytes())).collect();
        Output::List(vec![self.id.output(), Output::List(fields)])
    }
}

impl Stream {
    /// Returns all its records.
    pub fn records(&self) -> &Sequence {
        &self.0
    }

    /// Returns and clears the changed flag.
    pub fn take_changed(&mut self) -> bool {
        self.0.take_changed()
    }

    /// Appends a record. Returns whether it is valid and in order.
    pub fn load(&mut self, record: &[u8]) -> bool {
        let last = self.0.len().checked_sub(1).and_then(|last| self.0.get(last));
        let ascends = last.map_or(record.first() == Some(&HEAD), |last| last.bytes() < record);
        let is_right = ascends && is_record(record);
        if is_right {
            self.0.add(record);
        }
        is_right
    }

    /// Returns its metadata.
    pub fn head(&self) -> Head {
        self.0.get(0).map_or_else(Head::default, |head| Head::of(head.bytes()))
    }

    pub(crate) fn set_head(&mut self, head: &Head) {
        self.0.settle(&head.record(), 1);
    }

    /// Returns how many entries it has.
    pub fn len(&self) -> usize {
        self.all().len()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the positions of its entries.
    pub fn all(&self) -> Range<usize> {
        self.0.find(&[ENTRY]).0..self.0.len()
    }

    /// Returns the positions of those with these ids.
    pub fn between(&self, ids: &RangeInclusive<Id>) -> Range<usize> {
        self.places(&[ENTRY], ids)
    }

    /// Returns the positions of those after an id.
    pub fn behind(&self, id: Id) -> Range<usize> {
        let end = self.0.len();
        id.next().map_or(end..end, |next| self.between(&(next..=Id::MAX)))
    }

    /// Returns the entries at these positions.
    pub fn entries(&self, places: Range<usize>) -> impl ExactSizeIterator<Item = Entry<'_>> {
        self.0.range(places).map(Entry::of)
    }

    /// Returns an entry.
    pub fn entry(&self, id: Id) -> Option<Entry<'_>> {
        self.0.find(&[&[ENTRY], &id.to_bytes()[..]].concat()).1.map(Entry::of)
    }

    /// Returns the first entry.
    pub fn first(&self) -> Option<Entry<'_>> {
        self.entries(self.all()).next()
    }

    /// Returns entries as replies.
    pub(crate) fn outputs<'a>(
        entries: impl Iterator<Item = Entry<'a>>,
        room: &mut ReplyBudget,
    ) -> Result<Output, Failure> {
        let entries = entries.map(|it| room.take(it.output(), INSTEAD));
        Ok(Output::List(entries.collect::<Result<_, _>>()?))
    }

    /// Sets its metadata.
    pub fn set_counts(&mut self, last: Id, deleted: Id, added: u64) {
        let head = Head { last, deleted, added, ..self.head() };
        self.set_head(&head);
    }

    /// Appends an entry. It must [fit](fits).
    pub fn add(&mut self, id: Id, fields: &[Bytes]) {
        let head = self.head();
        self.set_head(&Head { last: id, added: head.added.saturating_add(1), ..head });
        self.0.add(&record_of(id, fields));
    }

    /// Returns the positions of the records with `prefix`.
    pub(crate) fn with(&self, prefix: &[u8]) -> Range<usize> {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if let Some(next) = last.checked_add(1) {
                end.push(next);
                break;
            }
        }
        self.0.find(prefix).0..self.0.find(&end).0
    }

    /// Returns the positions of the records with `prefix` followed by one of these ids.
    fn places(&self, prefix: &[u8], ids: &RangeInclusive<Id>) -> Range<usize> {
        let place = |id: Id| self.0.find(&[prefix, &id.to_bytes()].concat()).0;
        let start = place(*ids.start());
        let end = ids.end().next().map_or_else(|| self.with(prefix).end, place);
        start..end.max(start)
    }
}

/// Whether an entry with these fields and values is within the size limit.
pub fn fits(fields: &[Bytes]) -> bool {
    1 + ID_BYTES + fields.iter().map(|it| 4 + it.len()).sum::<usize>() <= limits::VALUE_BYTES_MAX
}

/// Returns an entry's record.
fn record_of(id: Id, fields: &[Bytes]) -> Vec<u8> {
    let bytes = fields.iter().map(|it| 4 + it.len()).sum::<usize>();
    let mut record = Vec::with_capacity(1 + ID_BYTES + bytes);
    record.put_u8(ENTRY);
    record.put_slice(&id.to_bytes());
    fields.iter().for_each(|it| put_text(&mut record, it));
    record
}

/// Whether these bytes are a well-formed record.
pub(crate) fn is_record(record: &[u8]) -> bool {
    /// Whether they are strings followed by this many bytes.
    fn are_texts(mut bytes: &[u8], count: usize, behind: usize) -> bool {
        for _ in 0..count {
            let len = match bytes.first() {
                Some(0..0x80) => 1 + usize::from(bytes[0]),
                Some(_) if 4 <= bytes.len() => text_at(bytes, 0).end,
                _ => return false,
            };
            let Some(rest) = bytes.get(len..) else { return false };
            bytes = rest;
            if count == usize::MAX && bytes.is_empty() {
                return true;
            }
        }
        bytes.len() == behind
    }
    let Some((kind, rest)) = record.split_first() else { return false };
    match *kind {
        HEAD => rest.len() == 2 * ID_BYTES + 16,
        GROUP => are_texts(rest, 1, 8 + ID_BYTES + 8),
        CONSUMER => rest.get(8..).is_some_and(|rest| are_texts(rest, 1, 16)),
        PENDING => rest.len() == 8 + ID_BYTES + 24,
        TAKEN => rest.len() == 8 + ID_BYTES,
        ENTRY => rest.get(ID_BYTES..).is_some_and(|rest| are_texts(rest, usize::MAX, 0)),
        _ => false,
    }
}
