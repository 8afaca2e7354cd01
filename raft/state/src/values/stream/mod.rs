//! Streams: entries in the order of their ids, and groups whose consumers share them.
//!
//! A whole stream is stored as records in one [`ItemSequence`], in byte order. So a change costs its own size, whatever
//! the stream holds, and counting the records between two positions costs only their lookups.
//!
//! ```text
//!   0 head                             last id | greatest deleted id | entries ever added u64 | last number u64
//!   1 group     | name                 number u64 | last id it was given | entries it has read i64
//!   2 consumer  | group u64 | name     number u64 | times u64
//!   3 pending   | group u64 | id       consumer u64 | when it was given u64 | how often u64
//!   4 taken     | consumer u64 | id     under consumer 0, since 0.3: see `producers`
//!   5 entry     | id                   field | value | ...
//!
//!   id: time u64 | number u64      name, field, value: length of 1 or 4 bytes | bytes      big-endian
//!   times: no delivery yet, 1 bit | periods of empty reads, 21 bits | last active, 42 bits      the first two since 0.6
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
pub mod producers;

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};

use super::map::{length_prefixed_range, put_length_prefixed};
use super::sequence::{ItemSequence, SequenceItemRef};
use crate::context::ReplyBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::values::stream::id::{ID_BYTES, StreamEntryId};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stream(pub(crate) ItemSequence);

pub(crate) const METADATA: u8 = 0;

const GROUP: u8 = 1;

const CONSUMER: u8 = 2;

pub(crate) const PENDING: u8 = 3;

pub(crate) const CONSUMER_PENDING: u8 = 4;

pub(crate) const ENTRY: u8 = 5;

pub(crate) const TOO_LARGE_HINT: &str = "ask for fewer entries with COUNT";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamMetadata {
    /// The greatest id that an entry ever had.
    pub last_id: StreamEntryId,
    pub max_deleted_id: StreamEntryId,
    pub entries_added: u64,
    /// The last number that a group or a consumer got.
    pub(crate) last_number: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct StreamEntry<'a> {
    pub id: StreamEntryId,
    record: SequenceItemRef<'a>,
}

impl StreamMetadata {
    fn encode(&self) -> Vec<u8> {
        let (added, numbers) = (self.entries_added.to_be_bytes(), self.last_number.to_be_bytes());
        [&[METADATA], &self.last_id.to_bytes()[..], &self.max_deleted_id.to_bytes(), &added, &numbers].concat()
    }

    pub(crate) fn decode(record: &[u8]) -> Self {
        let (last_id, max_deleted_id) = (
            StreamEntryId::decode_leading_bytes(&record[1..]),
            StreamEntryId::decode_leading_bytes(&record[1 + ID_BYTES..]),
        );
        let mut numbers = &record[1 + 2 * ID_BYTES..];
        Self { last_id, max_deleted_id, entries_added: numbers.get_u64(), last_number: numbers.get_u64() }
    }
}

impl<'a> StreamEntry<'a> {
    pub(crate) fn from_record(record: SequenceItemRef<'a>) -> Self {
        Self { id: StreamEntryId::decode_leading_bytes(&record.bytes()[1..]), record }
    }

    /// Returns the entry's fields and values, alternating.
    pub(crate) fn fields(self) -> impl Iterator<Item = SequenceItemRef<'a>> {
        let mut at = 1 + ID_BYTES;
        std::iter::from_fn(move || {
            let text = (at < self.record.len()).then(|| length_prefixed_range(self.record.bytes(), at))?;
            at = text.end;
            Some(self.record.slice(text))
        })
    }

    pub(crate) fn to_reply(self) -> RedisReply {
        let fields = self.fields().map(|it| RedisReply::Bytes(it.to_bytes())).collect();
        RedisReply::List(vec![self.id.to_reply(), RedisReply::List(fields)])
    }
}

impl Stream {
    pub(crate) fn records(&self) -> &ItemSequence {
        &self.0
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        self.0.take_changed()
    }

    /// Appends a record. Returns whether it is valid and in order.
    pub(crate) fn append_record_if_valid(&mut self, record: &[u8]) -> bool {
        let last = self.0.len().checked_sub(1).and_then(|last| self.0.get(last));
        let ascends = last.map_or(record.first() == Some(&METADATA), |last| last.bytes() < record);
        let is_right = ascends && is_valid_record(record);
        if is_right {
            self.0.insert_sorted(record);
        }
        is_right
    }

    pub(crate) fn metadata(&self) -> StreamMetadata {
        self.0.get(0).map_or_else(StreamMetadata::default, |head| StreamMetadata::decode(head.bytes()))
    }

    pub(crate) fn set_metadata(&mut self, head: &StreamMetadata) {
        self.0.upsert_sorted(&head.encode(), 1);
    }

    pub(crate) fn len(&self) -> usize {
        self.all_entry_positions().len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn all_entry_positions(&self) -> Range<usize> {
        self.0.search(&[ENTRY]).0..self.0.len()
    }

    /// Returns the positions of the entries with these ids.
    pub(crate) fn range_of_ids(&self, ids: &RangeInclusive<StreamEntryId>) -> Range<usize> {
        self.prefix_id_range(&[ENTRY], ids)
    }

    /// Returns the positions of the entries after an id.
    pub(crate) fn range_after(&self, id: StreamEntryId) -> Range<usize> {
        let end = self.0.len();
        id.successor().map_or(end..end, |next| self.range_of_ids(&(next..=StreamEntryId::MAX)))
    }

    /// Returns the entries at these positions.
    pub(crate) fn entries(&self, places: Range<usize>) -> impl ExactSizeIterator<Item = StreamEntry<'_>> {
        self.0.range(places).map(StreamEntry::from_record)
    }

    pub(crate) fn entry(&self, id: StreamEntryId) -> Option<StreamEntry<'_>> {
        self.0.find(&[&[ENTRY], &id.to_bytes()[..]].concat()).map(StreamEntry::from_record)
    }

    pub(crate) fn first_entry(&self) -> Option<StreamEntry<'_>> {
        self.entries(self.all_entry_positions()).next()
    }

    pub(crate) fn entries_reply<'a>(
        entries: impl Iterator<Item = StreamEntry<'a>>,
        room: &mut ReplyBudget,
    ) -> Result<RedisReply, Failure> {
        let entries = entries.map(|it| room.charge_reply(it.to_reply(), TOO_LARGE_HINT));
        Ok(RedisReply::List(entries.collect::<Result<_, _>>()?))
    }

    pub(crate) fn set_id_counters(
        &mut self,
        last_id: StreamEntryId,
        max_deleted_id: StreamEntryId,
        entries_added: u64,
    ) {
        let head = StreamMetadata { last_id, max_deleted_id, entries_added, ..self.metadata() };
        self.set_metadata(&head);
    }

    /// Appends an entry. It must [fit](entry_fits_value_size_limit).
    pub(crate) fn append_entry(&mut self, id: StreamEntryId, fields: &[Bytes]) {
        let head = self.metadata();
        self.set_metadata(&StreamMetadata { last_id: id, entries_added: head.entries_added.saturating_add(1), ..head });
        self.0.insert_sorted(&encode_entry(id, fields));
    }

    /// Returns the positions of the records with `prefix`.
    pub(crate) fn prefix_range(&self, prefix: &[u8]) -> Range<usize> {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if let Some(next) = last.checked_add(1) {
                end.push(next);
                break;
            }
        }
        self.0.search(prefix).0..self.0.search(&end).0
    }

    /// Returns the positions of the records with `prefix` followed by one of these ids.
    fn prefix_id_range(&self, prefix: &[u8], ids: &RangeInclusive<StreamEntryId>) -> Range<usize> {
        let place = |id: StreamEntryId| self.0.search(&[prefix, &id.to_bytes()].concat()).0;
        let start = place(*ids.start());
        let end = ids.end().successor().map_or_else(|| self.prefix_range(prefix).end, place);
        start..end.max(start)
    }
}

/// Whether an entry with these fields and values is within the size limit.
pub(crate) fn entry_fits_value_size_limit(fields: &[Bytes], value_bytes_max: usize) -> bool {
    1 + ID_BYTES + fields.iter().map(|it| 4 + it.len()).sum::<usize>() <= value_bytes_max
}

fn encode_entry(id: StreamEntryId, fields: &[Bytes]) -> Vec<u8> {
    let bytes = fields.iter().map(|it| 4 + it.len()).sum::<usize>();
    let mut record = Vec::with_capacity(1 + ID_BYTES + bytes);
    record.put_u8(ENTRY);
    record.put_slice(&id.to_bytes());
    fields.iter().for_each(|it| put_length_prefixed(&mut record, it));
    record
}

pub(crate) fn is_valid_record(record: &[u8]) -> bool {
    /// Whether `bytes` holds `count` length-prefixed strings, then `behind` more bytes. `usize::MAX`: any count.
    fn has_valid_strings(mut bytes: &[u8], count: usize, behind: usize) -> bool {
        for _ in 0..count {
            let len = match bytes.first() {
                Some(0..0x80) => 1 + usize::from(bytes[0]),
                Some(_) if 4 <= bytes.len() => length_prefixed_range(bytes, 0).end,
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
        METADATA => rest.len() == 2 * ID_BYTES + 16,
        GROUP => has_valid_strings(rest, 1, 8 + ID_BYTES + 8),
        CONSUMER => rest.get(8..).is_some_and(|rest| has_valid_strings(rest, 1, 16)),
        PENDING => rest.len() == 8 + ID_BYTES + 24,
        CONSUMER_PENDING => rest.len() == 8 + ID_BYTES || producers::is_producer_record(record),
        ENTRY => rest.get(ID_BYTES..).is_some_and(|rest| has_valid_strings(rest, usize::MAX, 0)),
        _ => false,
    }
}
