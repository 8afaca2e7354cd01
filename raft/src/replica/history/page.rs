//! Events as bytes: the same in memory and between nodes, and never on disk.
//!
//! ```text
//!   cursor   index u64 | offset u32
//!   record   cursor | revision u64 | effect u8 | operation length u8 | key header | operation | name
//!   page     start cursor | end cursor | record ...
//! ```

use bytes::{Buf, Bytes};
use steadfast_codec::types::{Database, Key, KeyHeader, LogPosition, Revision};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout, limits};
use steadfast_state::keyspace::event::{KeyEffect, KeyEvent};

/// Bytes of an encoded watch event besides its operation and its key.
const RECORD_HEAD_BYTES: usize = 22;

/// All effects that a write can have on a key, by their number on the wire.
pub(super) const EFFECTS: [KeyEffect; 8] = [
    KeyEffect::Put { created: false, new_deadline: false },
    KeyEffect::Put { created: true, new_deadline: false },
    KeyEffect::Put { created: false, new_deadline: true },
    KeyEffect::Put { created: true, new_deadline: true },
    KeyEffect::Deleted,
    KeyEffect::Emptied,
    KeyEffect::Expired,
    KeyEffect::Evicted,
];

/// A position in a shard's watch events, the same on every replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchEventCursor {
    /// The index of the log entry that made the event.
    pub index: u64,
    /// How many events of that log entry come before the cursor.
    pub offset: u32,
}

impl WatchEventCursor {
    /// The cursor after all events of a sealed shard. The events of its slots go on in its children.
    pub const SEALED: Self = Self { index: u64::MAX, offset: 0 };

    /// Returns the cursor after all events of the entry at `index`.
    pub(crate) fn after_entry(index: u64) -> Self {
        Self { index: index + 1, offset: 0 }
    }

    /// Returns the cursor after all events of the entries up to `applied`.
    pub fn after_applied(applied: Option<LogPosition>) -> Self {
        applied.map_or_else(Self::default, |applied| Self::after_entry(applied.index))
    }

    pub(super) fn next(self) -> Self {
        Self { offset: self.offset.saturating_add(1), ..self }
    }
}

layout!(struct WatchEventCursor { index, offset });

/// All watch events between two cursors whose keys match the reader's prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchEventPage {
    pub start: WatchEventCursor,
    /// Where the next page starts.
    pub end: WatchEventCursor,
    pub(super) records: Bytes,
}

impl WatchEventPage {
    /// Returns the page that starts and ends at `cursor`.
    pub fn empty(cursor: WatchEventCursor) -> Self {
        Self { start: cursor, end: cursor, records: Bytes::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether the page ended because of its size, so that more events are likely to follow.
    pub fn is_full(&self) -> bool {
        limits::HISTORY_PAGE_BYTES <= self.records.len()
    }

    /// Removes the first event, and moves the start past it.
    pub fn pop(&mut self) -> Option<KeyEvent> {
        self.try_pop().expect("pages are validated when they are decoded")
    }

    fn try_pop(&mut self) -> Result<Option<KeyEvent>, DecodeError> {
        if self.is_empty() {
            return Ok(None);
        }
        let record = EncodedEventRef::decode_next(&mut &self.records[..])?;
        if !(self.start..self.end).contains(&record.cursor) {
            return Err(DecodeError::invalid("an event out of order"));
        }
        let (event, length) = (record.to_event()?, record.bytes.len());
        self.start = record.cursor.next();
        self.records.advance(length);
        Ok(Some(event))
    }
}

impl Encode for WatchEventPage {
    fn put(&self, out: &mut impl ByteSink) {
        (self.start, self.end).put(out);
        out.put_raw(&self.records);
    }
}

impl Decode for WatchEventPage {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (start, end): (WatchEventCursor, WatchEventCursor) = input.read()?;
        if end < start {
            return Err(DecodeError::invalid("a page that ends before it starts"));
        }
        let page = Self { start, end, records: input.read_raw(input.remaining_bytes().len())? };
        let mut unchecked = page.clone();
        while unchecked.try_pop()?.is_some() {}
        Ok(page)
    }
}

/// An encoded watch event, which can be filtered without allocating.
pub(super) struct EncodedEventRef<'a> {
    pub(super) cursor: WatchEventCursor,
    revision: Revision,
    effect: u8,
    operation: &'a [u8],
    db: Database,
    pub(super) key: &'a [u8],
    /// All bytes of the encoded event.
    pub(super) bytes: &'a [u8],
}

impl<'a> EncodedEventRef<'a> {
    pub(super) fn decode_next(input: &mut &'a [u8]) -> Result<Self, DecodeError> {
        let mut head = *input;
        let (cursor, revision, effect, operation_bytes, KeyHeader { db, name_bytes }): (_, _, _, u8, _) =
            head.read()?;
        let head_bytes = input.len() - head.len();
        let operation_bytes = usize::from(operation_bytes);
        let length = head_bytes + operation_bytes + name_bytes;
        let bytes = input.split_off(..length).ok_or_else(|| DecodeError::invalid("a truncated event"))?;
        let (operation, key) = bytes[head_bytes..].split_at(operation_bytes);
        Ok(Self { cursor, revision, effect, operation, db, key, bytes })
    }

    fn to_event(&self) -> Result<KeyEvent, DecodeError> {
        let key = Key::new(self.db, Bytes::copy_from_slice(self.key));
        let effect = EFFECTS.get(usize::from(self.effect));
        let operation = String::from_utf8(self.operation.to_vec());
        Ok(KeyEvent {
            key: key.map_err(|error| DecodeError::Invalid(error.to_string()))?,
            effect: *effect.ok_or_else(|| DecodeError::Invalid(format!("effect {}", self.effect)))?,
            operation: operation.map_err(|error| DecodeError::Invalid(error.to_string()))?.into(),
            revision: self.revision,
        })
    }
}

pub(super) fn encoded_event_bytes(event: &KeyEvent) -> usize {
    RECORD_HEAD_BYTES + event.operation.len() + event.key.encoded_len()
}

pub(super) fn encode_event(out: &mut Vec<u8>, cursor: WatchEventCursor, event: &KeyEvent) {
    let effect = (0..).zip(EFFECTS).find(|(_, effect)| *effect == event.effect);
    let effect: u8 = effect.expect("all effects are listed").0;
    let operation_bytes = u8::try_from(event.operation.len()).expect("names of operations are short");
    (cursor, event.revision, effect, operation_bytes).put(out);
    KeyHeader { db: event.key.db(), name_bytes: event.key.as_bytes().len() }.put(out);
    out.extend_from_slice(event.operation.as_bytes());
    out.extend_from_slice(event.key.as_bytes());
}
