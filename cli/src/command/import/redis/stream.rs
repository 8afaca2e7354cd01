//! Streams, from Redis's format to the records of an export.
//!
//! `raft/src/data/key/dump/stream.rs` describes the first, and `raft/src/data/stream/mod.rs` the second.

use std::collections::BTreeMap;
use std::io::{self, Read};

use super::collection::{Reader, malformed, parse};
use super::packed::listpack;
use crate::api::KEY_BYTES_MAX;

/// The RDB types that brought counters (Redis 7.0), the time a consumer was active (7.2), and producer ids (8.6).
const WITH_COUNTERS: u8 = 19;
const WITH_ACTIVE_TIME: u8 = 21;
const WITH_PRODUCERS: u8 = 26;

/// Flags of an entry.
const DELETED: u64 = 1;
const SAME_FIELDS: u64 = 2;

/// The first byte of a record.
const HEAD: u8 = 0;
const GROUP: u8 = 1;
const CONSUMER: u8 = 2;
const PENDING: u8 = 3;
const ENTRY: u8 = 5;

/// Reads a stream with this RDB type.
pub(super) fn read(reader: &mut Reader<'_, impl Read>, code: u8) -> io::Result<()> {
    reader.repeat(node)?;
    let [len, last_ms, last_sequence] = reader.input.numbers()?;
    let [_, _, deleted_ms, deleted_sequence, added] =
        if WITH_COUNTERS <= code { reader.input.numbers()? } else { [0, 0, 0, 0, len] };
    let mut serial = 0;
    reader.repeat(|reader| group(reader, code, &mut serial))?;
    if WITH_PRODUCERS <= code {
        skip_producers(reader)?;
    }
    let head = [last_ms, last_sequence, deleted_ms, deleted_sequence, added, serial];
    reader.push(&[record(HEAD, &head, &[], &[])], 0)
}

/// Reads a listpack of entries.
fn node(reader: &mut Reader<'_, impl Read>) -> io::Result<()> {
    let [ms, sequence] = id(&reader.string()?)?;
    let words = reader.decode(listpack)?;
    let [_live, _deleted, count, rest @ ..] = &words[..] else {
        // A node that was too long has no words.
        return if words.is_empty() { Ok(()) } else { Err(malformed()) };
    };
    let mut rest = rest;
    let mut take = |count: usize| rest.split_off(..count).ok_or_else(malformed);
    let number = |word: &[u8]| parse(word).map(i64::cast_unsigned);
    let fields = take(parse(count)?)?;
    take(1)?;
    while let Ok([flags]) = take(1) {
        let (flags, offset) = (number(flags)?, take(2)?);
        let id = [ms.wrapping_add(number(&offset[0])?), sequence.wrapping_add(number(&offset[1])?)];
        let texts: Vec<_> = if flags & SAME_FIELDS == 0 {
            let pairs: usize = parse(&take(1)?[0])?;
            take(pairs.saturating_mul(2))?.iter().collect()
        } else {
            fields.iter().zip(take(fields.len())?).flat_map(<[_; 2]>::from).collect()
        };
        take(1)?;
        if texts.is_empty() {
            return Err(malformed());
        }
        if flags & DELETED == 0 {
            reader.push(&[record(ENTRY, &id, &texts, &[])], 0)?;
        }
    }
    Ok(())
}

/// Reads a consumer group. It and its consumers get the numbers after `serial`.
fn group(reader: &mut Reader<'_, impl Read>, code: u8, serial: &mut u64) -> io::Result<()> {
    *serial += 1;
    let (group, group_name, [ms, sequence]) = (*serial, name(reader)?, reader.input.numbers()?);
    // All ones means unknown in both formats.
    let read = if WITH_COUNTERS <= code { reader.input.number()? } else { u64::MAX };
    reader.push(&[record(GROUP, &[], &[&group_name], &[group, ms, sequence, read])], 0)?;
    let mut deliveries = BTreeMap::new();
    reader.repeat(|Reader { input, .. }| {
        deliveries.insert(id(&input.array::<16>()?)?, (input.time()?, input.number()?));
        Ok(())
    })?;
    reader.repeat(|reader| {
        *serial += 1;
        let (name, seen) = (name(reader)?, reader.input.time()?);
        if WITH_ACTIVE_TIME <= code {
            reader.input.time()?;
        }
        reader.push(&[record(CONSUMER, &[group], &[&name], &[*serial, seen])], 0)?;
        reader.repeat(|reader| {
            let id = id(&reader.input.array::<16>()?)?;
            let (time, count) = deliveries.remove(&id).ok_or_else(malformed)?;
            reader.push(&[record(PENDING, &[group, id[0], id[1]], &[], &[*serial, time, count])], 0)
        })
    })
}

/// Skips what Redis remembers to detect repeated entries: `XADD` has no such option here.
fn skip_producers(reader: &mut Reader<'_, impl Read>) -> io::Result<()> {
    reader.input.numbers::<2>()?;
    reader.repeat(|reader| {
        reader.input.skip_string()?;
        reader.repeat(|reader| {
            reader.input.skip_string()?;
            reader.input.numbers::<2>().map(drop)
        })
    })?;
    reader.input.numbers::<2>().map(drop)
}

fn name(reader: &mut Reader<'_, impl Read>) -> io::Result<Vec<u8>> {
    let name = reader.string()?;
    if KEY_BYTES_MAX < name.len() {
        reader.refuse(format!("with a group or consumer name of more than {KEY_BYTES_MAX} bytes"));
    }
    Ok(name)
}

fn id(bytes: &[u8]) -> io::Result<[u64; 2]> {
    let (&[ms, sequence], []) = bytes.as_chunks() else { return Err(malformed()) };
    Ok([ms, sequence].map(u64::from_be_bytes))
}

/// Every record is numbers, then strings, then numbers.
fn record(kind: u8, before: &[u64], texts: &[&Vec<u8>], after: &[u64]) -> Vec<u8> {
    let mut record = vec![kind];
    record.extend(before.iter().flat_map(|number| number.to_be_bytes()));
    for text in texts {
        match u32::try_from(text.len()).expect("a string is bounded") {
            short @ ..0x80 => record.push(short.to_le_bytes()[0]),
            long => record.extend((1 << 31 | long).to_be_bytes()),
        }
        record.extend_from_slice(text);
    }
    record.extend(after.iter().flat_map(|number| number.to_be_bytes()));
    record
}
