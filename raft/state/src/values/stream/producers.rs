//! The messages that producers added lately, by which `XADD IDMP` recognises a resend.
//!
//! Their records lie among those of kind 4, under the number 0, which no consumer has. Dumps omit them.
//!
//! ```text
//!   0 settings                         duration in seconds u64 | most per producer u64 | messages ever noted u64
//!   1 | producer | message             note
//!   2 | producer | number u64          note
//!   3 | number u64                     note
//!
//!   note: producer | message | number u64 | when it was added u64 | id       producer, message: XXH3 u128
//! ```
//!
//! # Invariants
//!
//! 1. A note is in all three indexes, or in none.
//! 2. Notes are numbered in the order of their times.

use bytes::{Buf, BufMut};
use steadfast_codec::types::LogTime;

use super::id::{ID_BYTES, StreamEntryId};
use super::{CONSUMER_PENDING, Stream};

const PREFIX: [u8; 9] = [CONSUMER_PENDING, 0, 0, 0, 0, 0, 0, 0, 0];
const SETTINGS: u8 = 0;
const BY_MESSAGE: u8 = 1;
const BY_PRODUCER: u8 = 2;
const BY_AGE: u8 = 3;
const SETTINGS_BYTES: usize = 24;
const NOTE_BYTES: usize = 48 + ID_BYTES;
/// Most expired messages that are forgotten when `XADD IDMP` remembers a new one. More than one, so none pile up.
const EXPIRED_AT_ONCE: usize = 4;

/// How long a stream remembers the messages of `XADD IDMP` to detect resends, and how many of each producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerSettings {
    pub duration_s: u64,
    pub messages_max: u64,
    /// How many messages the stream has ever noted.
    pub added: u64,
}

impl ProducerSettings {
    fn decode(record: &[u8]) -> Option<Self> {
        let mut value = &record.last_chunk::<SETTINGS_BYTES>()?[..];
        Some(Self { duration_s: value.get_u64(), messages_max: value.get_u64(), added: value.get_u64() })
    }
}

impl Default for ProducerSettings {
    fn default() -> Self {
        Self { duration_s: 100, messages_max: 100, added: 0 }
    }
}

/// The hashes of a producer's id, and of the id that it gave a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageId {
    pub producer: u128,
    pub message: u128,
}

#[derive(Clone, Copy, Debug)]
struct MessageNote {
    of: MessageId,
    number: u64,
    added_at: LogTime,
    entry: StreamEntryId,
}

fn place(index: u8, key: &[&[u8]]) -> Vec<u8> {
    [&PREFIX[..], &[index], &key.concat()].concat()
}

impl MessageId {
    fn place(self) -> Vec<u8> {
        place(BY_MESSAGE, &[&self.producer.to_be_bytes(), &self.message.to_be_bytes()])
    }
}

impl MessageNote {
    fn decode(record: &[u8]) -> Option<Self> {
        let mut note = &record.last_chunk::<NOTE_BYTES>()?[..];
        let of = MessageId { producer: note.get_u128(), message: note.get_u128() };
        let (number, added_at) = (note.get_u64(), LogTime(note.get_u64()));
        Some(Self { of, number, added_at, entry: StreamEntryId::decode_leading_bytes(note) })
    }

    fn places(self) -> [Vec<u8>; 3] {
        let number = self.number.to_be_bytes();
        [self.of.place(), place(BY_PRODUCER, &[&self.of.producer.to_be_bytes(), &number]), place(BY_AGE, &[&number])]
    }

    fn is_expired(self, settings: ProducerSettings, now: LogTime) -> bool {
        settings.duration_s <= now.0.saturating_sub(self.added_at.0) / 1_000
    }
}

pub(crate) fn is_producer_record(record: &[u8]) -> bool {
    match record.strip_prefix(&PREFIX) {
        Some([SETTINGS, rest @ ..]) => rest.len() == SETTINGS_BYTES,
        Some([BY_MESSAGE, rest @ ..]) => rest.len() == 32 + NOTE_BYTES,
        Some([BY_PRODUCER, rest @ ..]) => rest.len() == 24 + NOTE_BYTES,
        Some([BY_AGE, rest @ ..]) => rest.len() == 8 + NOTE_BYTES,
        _ => false,
    }
}

impl Stream {
    /// Returns the stream's settings for `XADD IDMP`, once it has been given some or has remembered a message.
    pub(crate) fn producer_settings(&self) -> Option<ProducerSettings> {
        ProducerSettings::decode(self.0.find(&place(SETTINGS, &[]))?.bytes())
    }

    /// Replaces the stream's settings for `XADD IDMP`. As in Redis, the stream then forgets all remembered messages.
    pub(crate) fn reset_producers(&mut self, settings: ProducerSettings) {
        for index in [BY_MESSAGE, BY_PRODUCER, BY_AGE] {
            self.0.remove(self.prefix_range(&place(index, &[])));
        }
        self.set_producer_settings(settings);
    }

    fn set_producer_settings(&mut self, settings: ProducerSettings) {
        let mut record = place(SETTINGS, &[]);
        [settings.duration_s, settings.messages_max, settings.added].iter().for_each(|it| record.put_u64(*it));
        self.0.upsert_sorted(&record, record.len() - SETTINGS_BYTES);
    }

    /// Returns how many messages of `XADD IDMP` the stream remembers, some of which may have expired.
    pub fn noted_messages(&self) -> usize {
        self.prefix_range(&place(BY_AGE, &[])).len()
    }

    /// Returns the entry id that a message of `XADD IDMP` got, if the message is still remembered.
    pub(crate) fn entry_of_message(&self, message: MessageId, now: LogTime) -> Option<StreamEntryId> {
        let (note, settings) = (self.first_note(&message.place())?, self.producer_settings()?);
        (!note.is_expired(settings, now)).then_some(note.entry)
    }

    /// Remembers a message that `XADD IDMP` has just added, to detect a resend.
    pub(crate) fn note_message(&mut self, of: MessageId, entry: StreamEntryId, now: LogTime) {
        let settings = self.producer_settings().unwrap_or_default();
        self.forget(self.first_note(&of.place()));
        for _ in 0..EXPIRED_AT_ONCE {
            self.forget(self.first_note(&place(BY_AGE, &[])).filter(|it| it.is_expired(settings, now)));
        }
        let of_producer = place(BY_PRODUCER, &[&of.producer.to_be_bytes()]);
        if settings.messages_max <= self.prefix_range(&of_producer).len() as u64 {
            self.forget(self.first_note(&of_producer));
        }
        self.put_note(MessageNote { of, number: settings.added, added_at: now, entry });
        self.set_producer_settings(ProducerSettings { added: settings.added.saturating_add(1), ..settings });
    }

    /// Replaces the times at which the remembered messages of `XADD IDMP` were added.
    pub(crate) fn shift_message_times(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        let before = self.clone();
        let records = before.0.range(before.prefix_range(&place(BY_AGE, &[])));
        for note in records.filter_map(|record| MessageNote::decode(record.bytes())) {
            self.put_note(MessageNote { added_at: shift(note.added_at), ..note });
        }
    }

    /// Returns the position after the stream's last record for `XADD IDMP`.
    pub(crate) fn producer_records_end(&self) -> usize {
        self.prefix_range(&PREFIX).end
    }

    /// Imports an exported record for `XADD IDMP`. Any one of a remembered message's three records restores all three.
    pub(crate) fn import_producer_record(&mut self, record: &[u8]) {
        let before = self.producer_settings().unwrap_or_default();
        let mut settings = before;
        if record[PREFIX.len()] == SETTINGS {
            settings = ProducerSettings::decode(record).unwrap_or(before);
        } else if let Some(note) = MessageNote::decode(record) {
            for place in note.places() {
                self.forget(self.first_note(&place));
            }
            self.put_note(note);
            settings.added = note.number.saturating_add(1);
        }
        self.set_producer_settings(ProducerSettings { added: settings.added.max(before.added), ..settings });
    }

    fn put_note(&mut self, note: MessageNote) {
        for mut record in note.places() {
            record.put_u128(note.of.producer);
            record.put_u128(note.of.message);
            record.put_u64(note.number);
            record.put_u64(note.added_at.0);
            record.put_slice(&note.entry.to_bytes());
            self.0.upsert_sorted(&record, record.len() - NOTE_BYTES);
        }
    }

    fn first_note(&self, prefix: &[u8]) -> Option<MessageNote> {
        MessageNote::decode(self.0.get(self.prefix_range(prefix).next()?)?.bytes())
    }

    fn forget(&mut self, note: Option<MessageNote>) {
        for place in note.into_iter().flat_map(MessageNote::places) {
            self.0.remove(self.prefix_range(&place));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_expire_are_removed_and_are_valid_in_a_snapshot() {
        let mut stream = Stream::default();
        let of = |producer: u64| MessageId { producer: producer.into(), message: 7 };
        // Each producer adds one message, a second after the one before.
        for second in 0..300 {
            let id = StreamEntryId::new(second + 1, 0);
            stream.append_entry(id, &["f".into(), "v".into()]);
            stream.note_message(of(second), id, LogTime(1_000 * second));
        }
        assert_eq!((stream.noted_messages(), stream.records().len()), (100, 1 + 1 + 3 * 100 + 300));
        assert_eq!(stream.entry_of_message(of(299), LogTime(398_999)), Some(StreamEntryId::new(300, 0)));
        assert_eq!(stream.entry_of_message(of(299), LogTime(399_000)), None);
        let mut copy = Stream::default();
        assert!(stream.records().iter().all(|record| copy.append_record_if_valid(record.bytes())));
    }
}
