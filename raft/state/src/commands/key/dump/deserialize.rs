//! The payload of `RESTORE` as a value.
//!
//! This runs in apply, so replicas of all releases must accept the same payloads, and make the same of them.

use bytes::Bytes;
use steadfast_codec::limits::KEY_BYTES_MAX;
use steadfast_codec::types::{LogTime, Value};
use steadfast_rdb::types::*;
use steadfast_rdb::{
    CollectionKind, DumpPayload, RdbCollectionEncoding, RdbCollectionItem, RdbDecoder, RdbPendingEntry, RdbScore,
    RdbStreamId, RdbStringLimits, malformed_collection_error,
};

use super::serialize::RDB_TYPE_BLOOM;
use crate::commands::number::parse_float;
use crate::failure::Failure;
use crate::limit;
use crate::values::collection::{Collection, KeyContent};
use crate::values::hash::FIELD_DEADLINE_MAX;
use crate::values::stream::group::{ConsumerGroup, PendingEntry};
use crate::values::stream::id::StreamEntryId;
use crate::values::stream::{Stream, entry_fits_value_size_limit};

/// The RDB version of Redis 7.4, which has neither of the later types of streams.
const REDIS_7_RDB_VERSION: u16 = 12;
/// The latest RDB version of Redis that is known to encode values the same way: Redis 8.8's.
const RDB_VERSION_MAX: u16 = 14;
/// The RDB version that Valkey 9 writes.
const VALKEY_RDB_VERSION: u16 = 80;

pub fn decode_dump_payload(bytes: &[u8], value_bytes_max: usize) -> Result<KeyContent, Failure> {
    unpack_dump_payload(&check_dump_payload(bytes)?, value_bytes_max)
}

pub(super) fn check_dump_payload(bytes: &[u8]) -> Result<DumpPayload<'_>, Failure> {
    let payload = DumpPayload::parse(bytes).ok_or(limit::BAD_RESTORE_PAYLOAD)?;
    if RDB_VERSION_MAX < payload.version && payload.version != VALKEY_RDB_VERSION || !payload.is_intact {
        return Err("DUMP payload version or checksum are wrong".into());
    }
    Ok(payload)
}

pub(super) fn unpack_dump_payload(payload: &DumpPayload<'_>, value_bytes_max: usize) -> Result<KeyContent, Failure> {
    let limits = RdbStringLimits { string_bytes_max: value_bytes_max, compact_bytes_max: value_bytes_max };
    let (rdb_type, mut decoder) = payload.type_and_decoder(limits).ok_or(limit::BAD_RESTORE_PAYLOAD)?;
    let content = if rdb_type == RDB_TYPE_STRING {
        let string = decoder.read_string().ok().filter(|string| string.is_whole());
        string.and_then(|it| Value::try_from(Bytes::from(it.head)).ok()).map(KeyContent::Value)
    } else {
        read_collection(rdb_type, payload.version, &mut decoder, value_bytes_max).map(KeyContent::Collection)
    };
    content.filter(|_| decoder.is_empty()).ok_or(limit::BAD_RESTORE_PAYLOAD)
}

fn read_collection(
    rdb_type: u8,
    version: u16,
    decoder: &mut RdbDecoder<&[u8]>,
    value_bytes_max: usize,
) -> Option<Collection> {
    // Listed here, so that a type which the decoder learns does not change what is applied.
    let encoding = match rdb_type {
        RDB_TYPE_HASH_2.. if version == VALKEY_RDB_VERSION => RdbCollectionEncoding::new(rdb_type, true)?,
        RDB_TYPE_STREAM_LISTPACKS_4 | RDB_TYPE_STREAM_LISTPACKS_5 if REDIS_7_RDB_VERSION < version => {
            RdbCollectionEncoding::new(rdb_type, false)?
        }
        RDB_TYPE_LIST
        | RDB_TYPE_SET
        | RDB_TYPE_HASH
        | RDB_TYPE_ZSET_2
        | RDB_TYPE_LIST_ZIPLIST..=RDB_TYPE_STREAM_LISTPACKS_3
        | RDB_TYPE_HASH_METADATA
        | RDB_TYPE_HASH_LISTPACK_EX => RdbCollectionEncoding::new(rdb_type, false)?,
        RDB_TYPE_BLOOM => RdbCollectionEncoding::new(RDB_TYPE_LIST, false)?,
        _ => return None,
    };
    let mut builder = CollectionBuilder::new(encoding.kind, value_bytes_max);
    if rdb_type == RDB_TYPE_BLOOM {
        builder = CollectionBuilder(Building::Items(Collection::Bloom(Default::default())));
    }
    encoding.read(decoder, |item| if builder.add(item) { Ok(()) } else { Err(malformed_collection_error()) }).ok()?;
    builder.finish()
}

/// Makes a collection of the items that Redis has written.
#[derive(Debug)]
pub struct CollectionBuilder(Building);

#[derive(Debug)]
enum Building {
    Items(Collection),
    Stream(RestoredStreamBuilder),
}

impl CollectionBuilder {
    pub fn new(kind: CollectionKind, value_bytes_max: usize) -> Self {
        Self(match kind {
            CollectionKind::List => Building::Items(Collection::List(Default::default())),
            CollectionKind::Set => Building::Items(Collection::Set(Default::default())),
            CollectionKind::SortedSet => Building::Items(Collection::SortedSet(Default::default())),
            CollectionKind::Hash => Building::Items(Collection::Hash(Default::default())),
            CollectionKind::Stream => Building::Stream(RestoredStreamBuilder { value_bytes_max, ..Default::default() }),
        })
    }

    /// Returns false if the item is invalid, oversized or a duplicate.
    pub fn add(&mut self, item: RdbCollectionItem) -> bool {
        match &mut self.0 {
            Building::Items(collection) => add_item(collection, item),
            Building::Stream(builder) => builder.add(item).is_some(),
        }
    }

    /// Returns the collection, unless it has no items. A stream exists even without entries.
    pub fn finish(self) -> Option<Collection> {
        match self.0 {
            Building::Items(collection) => Some(collection).filter(|it| !it.is_empty()),
            Building::Stream(builder) => Some(builder.stream.into()),
        }
    }
}

/// Adds `item` to `collection`. Returns false if the item is invalid, oversized or a duplicate.
fn add_item(collection: &mut Collection, item: RdbCollectionItem) -> bool {
    match (collection, item) {
        (Collection::List(list), RdbCollectionItem::Element(element)) => {
            list.push(&element);
            true
        }
        (Collection::Set(set), RdbCollectionItem::Element(member)) => set.add(&member),
        (Collection::Bloom(filter), RdbCollectionItem::Element(record)) => filter.load_record(&record),
        (Collection::Hash(hash), RdbCollectionItem::Field { name, value, expires_at_ms }) => {
            let deadline = (expires_at_ms != 0).then_some(LogTime(expires_at_ms));
            deadline.is_none_or(|it| it <= FIELD_DEADLINE_MAX) && hash.restore_field(&name, &value, deadline)
        }
        (Collection::SortedSet(set), RdbCollectionItem::Member { name, score }) => {
            let score = match score {
                RdbScore::Binary(score) => Some(score).filter(|score| !score.is_nan()),
                RdbScore::Text(text) => parse_float(&text).ok(),
            };
            score.is_some_and(|score| set.set(&name, score).is_none())
        }
        _ => false,
    }
}

#[derive(Debug, Default)]
struct RestoredStreamBuilder {
    stream: Stream,
    value_bytes_max: usize,
    /// The consumer group that was added last, its pending entries in the order of their ids, and its last consumer.
    group: Option<ConsumerGroup>,
    pending: Vec<RdbPendingEntry>,
    consumer: u64,
}

impl RestoredStreamBuilder {
    /// Adds `item` to the stream. Returns `None` if the item is invalid, oversized or out of order.
    fn add(&mut self, item: RdbCollectionItem) -> Option<()> {
        let stream = &mut self.stream;
        let id_of = |[ms, sequence]: RdbStreamId| StreamEntryId::new(ms, sequence);
        match item {
            RdbCollectionItem::StreamEntry { id, fields } => {
                let fields: Vec<_> = fields.into_iter().map(Bytes::from).collect();
                (stream.metadata().last_id < id_of(id) && entry_fits_value_size_limit(&fields, self.value_bytes_max))
                    .then_some(())?;
                stream.append_entry(id_of(id), &fields);
            }
            RdbCollectionItem::Counters(counters) => {
                let last = id_of(counters.last_generated_id);
                (counters.length == stream.len() as u64 && stream.metadata().last_id <= last).then_some(())?;
                stream.set_id_counters(last, id_of(counters.max_deleted_id), counters.entries_added);
            }
            RdbCollectionItem::Group { name, last_id, entries_read, pending } => {
                (name.len() <= KEY_BYTES_MAX && stream.group(&name).is_none()).then_some(())?;
                let read = entries_read.or_else(|| stream.entries_added_up_to(id_of(last_id)));
                let read = read.filter(|read| *read != u64::MAX);
                self.group = Some(stream.add_group(&name, id_of(last_id), read));
                self.pending = pending;
            }
            RdbCollectionItem::Consumer { name, seen_at_ms } => {
                (name.len() <= KEY_BYTES_MAX).then_some(())?;
                self.consumer = stream.touch_consumer(self.group?, &name, LogTime(seen_at_ms)).number;
            }
            RdbCollectionItem::ConsumerPending(id) => {
                let at = self.pending.binary_search_by_key(&id, |delivery| delivery.id).ok()?;
                let RdbPendingEntry { delivered_at_ms, count: delivery_count, .. } = self.pending[at];
                let (consumer, delivered_at) = (self.consumer, LogTime(delivered_at_ms));
                stream.assign_pending(self.group?, id_of(id), PendingEntry { consumer, delivered_at, delivery_count });
            }
            RdbCollectionItem::ReleasedPending(id) => {
                // Every pending entry has a consumer here. `XPENDING` in Redis shows the empty name for these too.
                self.consumer = stream.holder_of_released(self.group?).number;
                self.add(RdbCollectionItem::ConsumerPending(id))?;
            }
            // They serve only `XADD IDMP`, which is refused here.
            RdbCollectionItem::ProducerIds => {}
            RdbCollectionItem::Element(_)
            | RdbCollectionItem::Field { .. }
            | RdbCollectionItem::Member { .. }
            | RdbCollectionItem::Oversized => return None,
        }
        Some(())
    }
}
