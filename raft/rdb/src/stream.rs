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
//! ```

use std::io::{self, Read};

use crate::compact::listpack;
use crate::decoder::malformed;
use crate::item::{Delivery, ItemReader, RdbItem, StreamCounters, StreamId, parse_integer};
use crate::types::*;

const STREAM_ITEM_FLAG_DELETED: u64 = 1;
const STREAM_ITEM_FLAG_SAMEFIELDS: u64 = 2;

pub(crate) fn read(reader: &mut ItemReader<'_, impl Read>, rdb_type: u8) -> io::Result<()> {
    reader.repeat(node)?;
    let (length, last_generated_id) = (reader.decoder.length()?, reader.decoder.lengths()?);
    let (mut max_deleted_id, mut entries_added) = ([0, 0], length);
    if RDB_TYPE_STREAM_LISTPACKS_2 <= rdb_type {
        let _first_id: StreamId = reader.decoder.lengths()?;
        (max_deleted_id, entries_added) = (reader.decoder.lengths()?, reader.decoder.length()?);
    }
    let counters = StreamCounters { length, last_generated_id, max_deleted_id, entries_added };
    (reader.emit)(RdbItem::Counters(counters))?;
    reader.repeat(|reader| group(reader, rdb_type))?;
    if RDB_TYPE_STREAM_LISTPACKS_4 <= rdb_type {
        skip_producers(reader)?;
    }
    Ok(())
}

fn node(reader: &mut ItemReader<'_, impl Read>) -> io::Result<()> {
    let [master_ms, master_sequence] = raw_id(&reader.string()?)?;
    let Some(entries) = reader.compact(listpack)? else { return Ok(()) };
    let mut entries = entries.iter();
    let mut next = || entries.next().ok_or_else(malformed);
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
            return Err(malformed());
        }
        let id = [master_ms.wrapping_add(ms), master_sequence.wrapping_add(sequence)];
        (reader.emit)(RdbItem::StreamEntry { id, fields: fields.into_iter().cloned().collect() })?;
    }
    Ok(())
}

fn group(reader: &mut ItemReader<'_, impl Read>, rdb_type: u8) -> io::Result<()> {
    let (name, last_id) = (reader.string()?, reader.decoder.lengths()?);
    let has_entries_read = RDB_TYPE_STREAM_LISTPACKS_2 <= rdb_type;
    let entries_read = has_entries_read.then(|| reader.decoder.length()).transpose()?;
    let mut pending = Vec::new();
    reader.repeat(|ItemReader { decoder, .. }| {
        let id = raw_id(&decoder.array::<16>()?)?;
        pending.push(Delivery {
            id,
            delivered_at_ms: decoder.unix_ms()?,
            count: decoder.length()?,
        });
        Ok(())
    })?;
    (reader.emit)(RdbItem::Group { name, last_id, entries_read, pending })?;
    reader.repeat(|reader| {
        let (name, seen_at_ms) = (reader.string()?, reader.decoder.unix_ms()?);
        if RDB_TYPE_STREAM_LISTPACKS_3 <= rdb_type {
            let _active_at_ms = reader.decoder.unix_ms()?;
        }
        (reader.emit)(RdbItem::Consumer { name, seen_at_ms })?;
        reader.repeat(|reader| {
            let id = raw_id(&reader.decoder.array::<16>()?)?;
            (reader.emit)(RdbItem::ConsumerPending(id))
        })
    })
}

/// Skips what Redis remembers to detect repeated entries: `XADD` has no such option here.
fn skip_producers(reader: &mut ItemReader<'_, impl Read>) -> io::Result<()> {
    reader.decoder.lengths::<2>()?;
    reader.repeat(|reader| {
        reader.decoder.skip_string()?;
        reader.repeat(|reader| {
            reader.decoder.skip_string()?;
            reader.decoder.lengths::<2>().map(drop)
        })
    })?;
    reader.decoder.lengths::<2>().map(drop)
}

fn raw_id(bytes: &[u8]) -> io::Result<StreamId> {
    let (&[ms, sequence], []) = bytes.as_chunks() else { return Err(malformed()) };
    Ok([ms, sequence].map(u64::from_be_bytes))
}
