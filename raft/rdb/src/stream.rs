//! Streams.
//!
//! ```text
//!   stream     nodes | (master id | listpack) ... | length | last id
//!              | first id | max deleted id | entries added                       since Redis 7.0
//!              | groups | group ... | producers                                  the last since 8.6
//!   listpack   entries | deleted entries | fields | master field ... | 0 | entry ...
//!   entry      flags | id relative to the master id | values, or pairs | pair ... | size of the entry
//!   group      name | last id | entries read (7.0) | pending | (id | delivery time | delivery count) ...
//!              | consumers | (name | seen time | active time (7.2) | pending | id ...) ...
//!              | released | id ...                                               since 8.8
//! ```

use std::io::{self, Read};

use crate::compact::parse_listpack;
use crate::decoder::malformed_collection_error;
use crate::item::{RdbCollectionItem, RdbItemReader, RdbPendingEntry, RdbStreamId, RdbStreamMetadata, parse_integer};
use crate::types::*;

const STREAM_ITEM_FLAG_DELETED: u64 = 1;
const STREAM_ITEM_FLAG_SAMEFIELDS: u64 = 2;

pub(crate) fn read_stream(reader: &mut RdbItemReader<'_, impl Read>, rdb_type: u8) -> io::Result<()> {
    reader.read_count_then_each_item(read_stream_node)?;
    let (length, last_generated_id) = (reader.decoder.read_length()?, reader.decoder.read_lengths()?);
    let (mut max_deleted_id, mut entries_added) = ([0, 0], length);
    if RDB_TYPE_STREAM_LISTPACKS_2 <= rdb_type {
        let _first_id: RdbStreamId = reader.decoder.read_lengths()?;
        (max_deleted_id, entries_added) = (reader.decoder.read_lengths()?, reader.decoder.read_length()?);
    }
    let counters = RdbStreamMetadata { length, last_generated_id, max_deleted_id, entries_added };
    (reader.emit)(RdbCollectionItem::Counters(counters))?;
    reader.read_count_then_each_item(|reader| read_consumer_group(reader, rdb_type))?;
    if RDB_TYPE_STREAM_LISTPACKS_4 <= rdb_type {
        skip_producer_ids(reader)?;
    }
    Ok(())
}

fn read_stream_node(reader: &mut RdbItemReader<'_, impl Read>) -> io::Result<()> {
    let [master_ms, master_sequence] = decode_stream_id(&reader.read_string()?)?;
    let Some(entries) = reader.read_compact_entries(parse_listpack)? else { return Ok(()) };
    let mut entries = entries.iter();
    let mut next = || entries.next().ok_or_else(malformed_collection_error);
    // A sequence number may be lower than that of the master id.
    let integer = |entry: &Vec<u8>| parse_integer(entry).map(i64::cast_unsigned);
    let (_live, _deleted) = (next()?, next()?);
    let master_fields = (0..integer(next()?)?).map(|_| next()).collect::<io::Result<Vec<_>>>()?;
    let _terminator = next()?;
    while let Ok(flags) = next() {
        let (flags, ms, sequence) = (integer(flags)?, integer(next()?)?, integer(next()?)?);
        let mut fields = Vec::new();
        if flags & STREAM_ITEM_FLAG_SAMEFIELDS == 0 {
            for _ in 0..integer(next()?)? {
                fields.extend([next()?, next()?]);
            }
        } else {
            for field in &master_fields {
                fields.extend([*field, next()?]);
            }
        }
        let _size = next()?;
        if flags & STREAM_ITEM_FLAG_DELETED != 0 {
            continue;
        }
        if fields.is_empty() {
            return Err(malformed_collection_error());
        }
        let id = [master_ms.wrapping_add(ms), master_sequence.wrapping_add(sequence)];
        (reader.emit)(RdbCollectionItem::StreamEntry { id, fields: fields.into_iter().cloned().collect() })?;
    }
    Ok(())
}

fn read_consumer_group(reader: &mut RdbItemReader<'_, impl Read>, rdb_type: u8) -> io::Result<()> {
    let (name, last_id) = (reader.read_string()?, reader.decoder.read_lengths()?);
    let has_entries_read = RDB_TYPE_STREAM_LISTPACKS_2 <= rdb_type;
    let entries_read = has_entries_read.then(|| reader.decoder.read_length()).transpose()?;
    let mut pending = Vec::new();
    reader.read_count_then_each_item(|RdbItemReader { decoder, .. }| {
        let id = decode_stream_id(&decoder.read_fixed_bytes::<16>()?)?;
        pending.push(RdbPendingEntry { id, delivered_at_ms: decoder.read_unix_ms()?, count: decoder.read_length()? });
        Ok(())
    })?;
    (reader.emit)(RdbCollectionItem::Group { name, last_id, entries_read, pending })?;
    reader.read_count_then_each_item(|reader| {
        let (name, seen_at_ms) = (reader.read_string()?, reader.decoder.read_unix_ms()?);
        if RDB_TYPE_STREAM_LISTPACKS_3 <= rdb_type {
            let _active_at_ms = reader.decoder.read_unix_ms()?;
        }
        (reader.emit)(RdbCollectionItem::Consumer { name, seen_at_ms })?;
        reader.read_count_then_each_item(|reader| {
            let id = decode_stream_id(&reader.decoder.read_fixed_bytes::<16>()?)?;
            (reader.emit)(RdbCollectionItem::ConsumerPending(id))
        })
    })?;
    if rdb_type < RDB_TYPE_STREAM_LISTPACKS_5 {
        return Ok(());
    }
    reader.read_count_then_each_item(|reader| {
        let id = decode_stream_id(&reader.decoder.read_fixed_bytes::<16>()?)?;
        (reader.emit)(RdbCollectionItem::ReleasedPending(id))
    })
}

/// Skips the ids that Redis keeps to detect repeated stream entries: steadfast's `XADD` has no `IDMP` option.
fn skip_producer_ids(reader: &mut RdbItemReader<'_, impl Read>) -> io::Result<()> {
    reader.decoder.read_lengths::<2>()?;
    let mut has_ids = false;
    reader.read_count_then_each_item(|reader| {
        reader.decoder.skip_string()?;
        reader.read_count_then_each_item(|reader| {
            has_ids = true;
            reader.decoder.skip_string()?;
            reader.decoder.read_lengths::<2>().map(drop)
        })
    })?;
    reader.decoder.read_lengths::<2>()?;
    if has_ids { (reader.emit)(RdbCollectionItem::ProducerIds) } else { Ok(()) }
}

fn decode_stream_id(bytes: &[u8]) -> io::Result<RdbStreamId> {
    let (&[ms, sequence], []) = bytes.as_chunks() else { return Err(malformed_collection_error()) };
    Ok([ms, sequence].map(u64::from_be_bytes))
}
