//! The items of a Redis collection as the lines of an import.
//!
//! A collection is fully decoded before its first line is sent, so one with an invalid item is
//! skipped as a whole. A stream becomes the records that the state machine's `stream` module describes.

use std::collections::BTreeMap;
use std::io;

use steadfast_client::api::KEY_BYTES_MAX;
use steadfast_client::api::bulk::Line;
use steadfast_client::api::command::Word;
use steadfast_rdb::{
    CollectionKind, RdbCollectionItem, RdbPendingEntry, RdbScore, RdbStreamId, RdbStreamMetadata,
    malformed_collection_error,
};

use super::key::RedisValue;
use crate::command::import::limits::VALUE_BYTES_MAX;

/// Memory limit for one collection, and the overhead counted per element.
pub(super) const COLLECTION_BYTES_MAX: u64 = 2 << 30;
const ELEMENT_OVERHEAD_BYTES: u64 = 64;
/// Maximum bytes of a hash field and its value together, so that they fit into one line of an import.
const PAIR_BYTES_MAX: usize = VALUE_BYTES_MAX + (64 << 10);
/// A line of an import takes no more of a collection's items once they and their overhead have this many bytes.
const LINE_BYTES_MAX: u64 = 256 << 10;
/// Latest time at which a field may expire, in Unix milliseconds.
const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// The first byte of each record that a Redis stream is imported as, which tells the record's kind.
const RECORD_HEADER: u8 = 0;
const RECORD_GROUP: u8 = 1;
const RECORD_CONSUMER: u8 = 2;
const RECORD_PENDING: u8 = 3;
const RECORD_ENTRY: u8 = 5;

#[derive(Default)]
pub(super) struct RdbCollectionConverter {
    type_name: &'static str,
    lines: Vec<Line>,
    /// The size of all lines, and the size at which a new line starts.
    bytes: u64,
    line_end: u64,
    /// Why the collection cannot be imported. Its rest is still read, to find the next key.
    skip_reason: Option<String>,
    counters: Option<RdbStreamMetadata>,
    /// Groups and consumers are numbered together: the last number, and that of the last group.
    serial: u64,
    group: u64,
    /// The number of the last group's consumer with the empty name.
    nameless_consumer: Option<u64>,
    has_producer_ids: bool,
    /// The last group's pending entries that no consumer has claimed yet.
    unclaimed_pending: BTreeMap<RdbStreamId, RdbPendingEntry>,
}

impl RdbCollectionConverter {
    pub(super) fn new(kind: CollectionKind) -> Self {
        let type_name = match kind {
            CollectionKind::List => "list",
            CollectionKind::Set => "set",
            CollectionKind::SortedSet => "zset",
            CollectionKind::Hash => "hash",
            CollectionKind::Stream => "stream",
        };
        Self { type_name, ..Self::default() }
    }

    pub(super) fn add(&mut self, item: RdbCollectionItem) -> io::Result<()> {
        match item {
            RdbCollectionItem::Element(element) => self.push_item(&[element], 0),
            RdbCollectionItem::Field { name, value, expires_at_ms } => self.push_item(&[name, value], expires_at_ms),
            RdbCollectionItem::Member { name, score } => self.push_item(&[name, format_score(score)?], 0),
            RdbCollectionItem::StreamEntry { id, fields } => self.push_stream_record(RECORD_ENTRY, &id, &fields, &[]),
            RdbCollectionItem::Counters(counters) => self.counters = Some(counters),
            RdbCollectionItem::Group { name, last_id: [ms, sequence], entries_read, pending } => {
                (self.group, self.nameless_consumer) = (self.next_group_or_consumer_id(&name), None);
                self.unclaimed_pending = pending.into_iter().map(|delivery| (delivery.id, delivery)).collect();
                // All ones means unknown in both formats.
                let numbers = [self.group, ms, sequence, entries_read.unwrap_or(u64::MAX)];
                self.push_stream_record(RECORD_GROUP, &[], &[name], &numbers);
            }
            RdbCollectionItem::Consumer { name, seen_at_ms } => {
                let consumer = self.next_group_or_consumer_id(&name);
                self.nameless_consumer = name.is_empty().then_some(consumer).or(self.nameless_consumer);
                self.push_stream_record(RECORD_CONSUMER, &[self.group], &[name], &[consumer, seen_at_ms]);
            }
            RdbCollectionItem::ConsumerPending(id) => self.push_pending(id, self.serial)?,
            RdbCollectionItem::ReleasedPending(id) => {
                // Every pending entry has a consumer here. `XPENDING` in Redis shows the empty name for these too.
                if self.nameless_consumer.is_none() {
                    self.add(RdbCollectionItem::Consumer { name: Vec::new(), seen_at_ms: 0 })?;
                }
                self.push_pending(id, self.nameless_consumer.expect("it was just added"))?;
            }
            RdbCollectionItem::ProducerIds => self.has_producer_ids = true,
            RdbCollectionItem::Oversized => self.skip_key_for_oversized_item(),
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> RedisValue {
        if let Some(counters) = self.counters {
            let totals = [counters.entries_added, self.serial];
            let head = [counters.last_generated_id, counters.max_deleted_id, totals];
            self.push_stream_record(RECORD_HEADER, head.as_flattened(), &[], &[]);
        }
        let Self { lines, has_producer_ids, .. } = self;
        self.skip_reason.map_or(RedisValue::Collection { lines, has_producer_ids }, RedisValue::Unimportable)
    }

    fn push_pending(&mut self, id: RdbStreamId, consumer: u64) -> io::Result<()> {
        let delivery = self.unclaimed_pending.remove(&id).ok_or_else(malformed_collection_error)?;
        let numbers = [consumer, delivery.delivered_at_ms, delivery.count];
        self.push_stream_record(RECORD_PENDING, &[self.group, id[0], id[1]], &[], &numbers);
        Ok(())
    }

    /// Returns the number for a new group or consumer.
    fn next_group_or_consumer_id(&mut self, name: &[u8]) -> u64 {
        if KEY_BYTES_MAX < name.len() {
            let why = format!("with a group or consumer name of more than {KEY_BYTES_MAX} bytes");
            self.skip_reason = Some(why);
        }
        self.serial += 1;
        self.serial
    }

    /// Adds one of the records that a Redis stream is imported as. Each is numbers, then strings, then numbers.
    fn push_stream_record(&mut self, kind: u8, before: &[u64], strings: &[Vec<u8>], after: &[u64]) {
        let mut record = vec![kind];
        record.extend(before.iter().flat_map(|number| number.to_be_bytes()));
        for string in strings {
            match u32::try_from(string.len()).expect("a string is bounded") {
                short @ ..0x80 => record.push(short.to_le_bytes()[0]),
                long => record.extend((1 << 31 | long).to_be_bytes()),
            }
            record.extend_from_slice(string);
        }
        record.extend(after.iter().flat_map(|number| number.to_be_bytes()));
        self.push_item(&[record], 0);
    }

    /// Adds an item of one or two strings, which expires at `expiry_ms` unless that is 0.
    fn push_item(&mut self, args: &[Vec<u8>], expiry_ms: u64) {
        let bytes = args.iter().map(Vec::len).sum::<usize>();
        if PAIR_BYTES_MAX < bytes || args.iter().any(|arg| VALUE_BYTES_MAX < arg.len()) {
            self.skip_key_for_oversized_item();
        } else if COLLECTION_BYTES_MAX < self.bytes {
            self.skip_reason.get_or_insert_with(too_large_reason);
        }
        if self.skip_reason.is_some() {
            return;
        }
        if self.line_end <= self.bytes {
            let (kind, more) = (Some(self.type_name.to_owned()), !self.lines.is_empty());
            self.lines.push(Line { kind, more, ..Line::default() });
            self.line_end = self.bytes + LINE_BYTES_MAX;
        }
        self.bytes += bytes as u64 + ELEMENT_OVERHEAD_BYTES * args.len() as u64;
        let line = self.lines.last_mut().expect("the first item began one");
        let items = line.items.get_or_insert_default();
        if expiry_ms != 0 || line.fields_expire_at_ms.is_some() {
            let expiries = line.fields_expire_at_ms.get_or_insert_with(|| vec![0; items.len() / 2]);
            expiries.push(expiry_ms.min(EXPIRY_MS_MAX));
        }
        items.extend(args.iter().map(|arg| Word::of(arg)));
    }

    fn skip_key_for_oversized_item(&mut self) {
        self.skip_reason = Some(format!("with an item of more than {VALUE_BYTES_MAX} bytes"));
    }
}

pub(super) fn too_large_reason() -> String {
    format!("of more than {} GiB", COLLECTION_BYTES_MAX >> 30)
}

fn format_score(score: RdbScore) -> io::Result<Vec<u8>> {
    let text = match score {
        // The shortest text that reads back as the same number.
        RdbScore::Binary(score) => format!("{score:?}").into_bytes(),
        RdbScore::Text(text) => text,
    };
    let score = str::from_utf8(&text).ok().and_then(|text| text.parse::<f64>().ok());
    if score.is_some_and(|score| !score.is_nan()) { Ok(text) } else { Err(malformed_collection_error()) }
}
