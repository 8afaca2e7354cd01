//! `DUMP` and `RESTORE`: serializing keys in Redis's format.
//!
//! ```text
//!   type u8 | what it holds | version u16 | crc64 of all before it            little-endian
//!
//!   0 string   1 list: length | string ...   2 set: the same   4 hash: length | (field | value) ...
//!   5 zset: length | (member | score f64) ...                  others: see [`packed`] and [`stream`]
//!   24 hash with field TTLs: earliest deadline u64 | length | (end | field | value) ...
//!      end: 0 no TTL, 1 the earliest deadline, 2 is 1 ms later ...
//!
//!   string   length | bytes, or 0b11 and how it is packed: 0 i8, 1 i16, 2 i32, 3 LZF
//!   length   00 6 bits | 01 14 bits | 0x80 u32 | 0x81 u64                     big-endian
//! ```

use bytes::{Buf, BufMut, Bytes};
use crc::{CRC_64_REDIS, Crc};
use steadfast_codec::limits;
use steadfast_codec::types::{LogTime, Value};

use crate::commands::args::{MILLISECOND, Moment, SYNTAX_ERROR};
use crate::commands::bloom::Bloom;
use crate::commands::hash::{END_MAX, Hash};
use crate::commands::list::List;
use crate::commands::number::float;
use crate::commands::set::Set;
use crate::commands::zset::{Scored, SortedSet};
use crate::commands::{Failure, Keys, Operation, Run, limit};
use crate::entry::call::Output;
use crate::keyspace::collection::{Collection, Content};
use crate::keyspace::counted_bytes;
use crate::keyspace::map::Pair;
use crate::keyspace::stored::Stored;
use crate::permissions::Category;

mod packed;
mod stream;

/// What Redis 5 writes: every later one reads it.
const VERSION: u16 = 9;
/// The latest version whose values are known to be the same.
const VERSION_MAX: u16 = 12;
const FOOTER_BYTES: usize = 10;
const CRC64: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
const BAD_FORMAT: Failure = limit::PAYLOAD;

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
/// A Bloom filter, as a list of its records. Redis has no such type, and refuses it.
const BLOOM: u8 = 200;
const HASH_WITH_ENDS: u8 = 24;
/// The first version with field TTLs.
const VERSION_OF_ENDS: u16 = 12;

/// Returns a key as bytes.
pub const DUMP: Operation = Operation {
    name: "DUMP",
    words: "key",
    summary: "Serialises a key's value for RESTORE, here or in Redis.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let Some(stored) = view.get(&key) else { return Ok(Output::Nil) };
            // A dump is no larger than the stored value.
            let bytes = usize::try_from(counted_bytes(stored)).unwrap_or(usize::MAX);
            view.room()
                .claim(bytes, "read it in parts with LRANGE, HSCAN, SSCAN, ZSCAN or XRANGE")?;
            Ok(Output::Bytes(dumped(stored).into()))
        }))
    }),
};

/// Stores what was dumped.
pub const RESTORE: Operation = Operation {
    name: "RESTORE",
    words: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    summary: "Creates a key from DUMP output, from here or from Redis.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    run: Run::Copy(|args| {
        let key = args.key()?;
        let moment = args.moment(MILLISECOND, Moment::In)?;
        let serialized = args.bytes()?.clone();
        let (mut replace, mut absolute) = (false, false);
        while let Some(option) = args.option() {
            match option.as_str() {
                "REPLACE" => replace = true,
                "ABSTTL" => absolute = true,
                // Hints for eviction; ignored here.
                "IDLETIME" => {
                    let seconds = u64::try_from(args.option_integer()?);
                    seconds.or(Err(Failure::invalid("Invalid IDLETIME value, must be >= 0")))?;
                }
                "FREQ" => {
                    let frequency = u8::try_from(args.option_integer()?);
                    frequency
                        .or(Err(Failure::invalid("Invalid FREQ value, must be >= 0 and <= 255")))?;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if moment.ms() < 0 {
            return Err("Invalid TTL value, must be >= 0".into());
        }
        let content = restored(&serialized)?;
        Ok(Box::new(move |edit| {
            if !replace && edit.get(&key).is_some() {
                return Err(Failure::custom("BUSYKEY Target key name already exists."));
            }
            let moment = if absolute { Moment::At(moment.ms()) } else { moment };
            let deadline: Option<LogTime> = (moment.ms() != 0).then(|| moment.after(edit.now()));
            if deadline.is_some_and(|deadline| deadline <= edit.now()) {
                edit.remove(&key);
            } else {
                edit.put_content(&key, content, deadline);
            }
            Ok(Output::Done)
        }))
    }),
};

fn dumped(stored: &Stored) -> Vec<u8> {
    let (mut out, mut version) = (Vec::new(), VERSION);
    match stored.content() {
        Content::Value(value) => {
            out.put_u8(STRING);
            put_string(&mut out, value.as_bytes());
        }
        Content::Collection(Collection::Hash(hash)) if hash.ends().is_some() => {
            version = VERSION_OF_ENDS;
            put_hash_with_ends(&mut out, &hash);
        }
        Content::Collection(collection) => {
            out.put_u8(match &collection {
                Collection::List(_) => LIST,
                Collection::Set(_) => SET,
                Collection::Hash(_) => HASH,
                Collection::SortedSet(_) => SORTED_SET,
                Collection::Stream(_) => stream::SECOND,
                Collection::Bloom(_) => BLOOM,
            });
            // Streams have several counts instead.
            if !matches!(collection, Collection::Stream(_)) {
                put_length(&mut out, collection.len() as u64);
            }
            put_items(&mut out, &collection);
        }
    }
    out.put_u16_le(version);
    out.put_u64_le(CRC64.checksum(&out));
    out
}

fn put_hash_with_ends(out: &mut Vec<u8>, hash: &Hash) {
    let first = hash.first_end().expect("there is one at least").0;
    out.put_u8(HASH_WITH_ENDS);
    out.put_u64_le(first);
    put_length(out, hash.len() as u64);
    for Pair { name, value } in hash.fields().iter() {
        put_length(out, hash.end(name.bytes()).map_or(0, |end| end.0 - first + 1));
        put_string(out, name.bytes());
        put_string(out, value.bytes());
    }
}

fn put_items(out: &mut Vec<u8>, collection: &Collection) {
    match collection {
        Collection::List(_) | Collection::Bloom(_) => {
            collection.entries().iter().for_each(|item| put_string(out, item.bytes()));
        }
        Collection::Set(set) => set.iter().for_each(|it| put_string(out, it.name.bytes())),
        Collection::Hash(hash) => {
            for Pair { name, value } in hash.fields().iter() {
                put_string(out, name.bytes());
                put_string(out, value.bytes());
            }
        }
        Collection::SortedSet(set) => {
            for Scored { member, score } in set.range(0..set.len()) {
                put_string(out, member.bytes());
                out.put_f64_le(score);
            }
        }
        Collection::Stream(stream) => stream::put(out, stream),
    }
}

fn put_length(out: &mut Vec<u8>, len: u64) {
    match (len, u32::try_from(len)) {
        (..64, _) => out.put_u8(u8::try_from(len).expect("6 bits")),
        (64..16_384, _) => out.put_u16(0x4000 | u16::try_from(len).expect("14 bits")),
        (_, Ok(len)) => {
            out.put_u8(0x80);
            out.put_u32(len);
        }
        (_, Err(_)) => {
            out.put_u8(0x81);
            out.put_u64(len);
        }
    }
}

fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn restored(serialized: &[u8]) -> Result<Content, Failure> {
    let payload = serialized.len().checked_sub(FOOTER_BYTES).ok_or(BAD_FORMAT)?;
    let (mut payload, mut footer) = serialized.split_at(payload);
    let version = footer.get_u16_le();
    let covered = &serialized[..serialized.len() - 8];
    if VERSION_MAX < version || footer.get_u64_le() != CRC64.checksum(covered) {
        return Err("DUMP payload version or checksum are wrong".into());
    }
    let kind = payload.try_get_u8().map_err(|_empty| BAD_FORMAT)?;
    let content = if kind == STRING {
        let bytes = string(&mut payload).ok_or(BAD_FORMAT)?;
        let value = Value::try_from(Bytes::from(bytes));
        Content::Value(value?)
    } else {
        Content::Collection(collection(kind, &mut payload).ok_or(BAD_FORMAT)?)
    };
    if payload.is_empty() { Ok(content) } else { Err(BAD_FORMAT) }
}

/// Parses a collection from the front of `input`. It has at least one item, and no duplicates.
fn collection(kind: u8, input: &mut &[u8]) -> Option<Collection> {
    let collection = match kind {
        LIST | SET | HASH => {
            let count = length(input)?.checked_mul(if kind == HASH { 2 } else { 1 })?;
            let strings = (0..count).map(|_| string(input)).collect::<Option<Vec<_>>>()?;
            match kind {
                LIST => list(&strings),
                SET => set(&strings)?,
                _hash => hash(&strings)?,
            }
        }
        SORTED_SET => {
            let mut set = SortedSet::default();
            for _ in 0..length(input)? {
                let (member, score) = (string(input)?, input.try_get_f64_le().ok()?);
                (!score.is_nan() && set.set(&member, score).is_none()).then_some(())?;
            }
            set.into()
        }
        BLOOM => {
            let mut filter = Bloom::default();
            for _ in 0..length(input)? {
                filter.load(&string(input)?).then_some(())?;
            }
            filter.into()
        }
        HASH_WITH_ENDS => {
            let (first, mut hash) = (input.try_get_u64_le().ok()?, Hash::default());
            for _ in 0..length(input)? {
                let after = length(input)? as u64;
                let end = if after == 0 { 0 } else { first.checked_add(after - 1)? };
                add(&mut hash, &string(input)?, &string(input)?, end)?;
            }
            hash.into()
        }
        // A stream exists even without entries.
        stream::FIRST | stream::SECOND | stream::THIRD => return stream::stream(kind, input),
        _ => packed::collection(kind, input)?,
    };
    (!collection.is_empty()).then_some(collection)
}

fn list(strings: &[Vec<u8>]) -> Collection {
    let mut list = List::default();
    strings.iter().for_each(|item| list.push(item));
    list.into()
}

fn set(strings: &[Vec<u8>]) -> Option<Collection> {
    let mut set = Set::default();
    strings.iter().all(|member| set.add(member)).then(|| set.into())
}

fn hash(strings: &[Vec<u8>]) -> Option<Collection> {
    let mut hash = Hash::default();
    let (pairs, rest) = strings.as_chunks();
    let is_new = |[field, value]: &[Vec<u8>; 2]| hash.add(field, value, None);
    (rest.is_empty() && pairs.iter().all(is_new)).then(|| hash.into())
}

/// Adds a new field with a deadline; 0 for none.
fn add(hash: &mut Hash, field: &[u8], value: &[u8], end: u64) -> Option<()> {
    let end = (end != 0).then_some(LogTime(end));
    (end.is_none_or(|end| end <= END_MAX) && hash.add(field, value, end)).then_some(())
}

fn sorted_set(strings: &[Vec<u8>]) -> Option<Collection> {
    let mut set = SortedSet::default();
    let (pairs, rest) = strings.as_chunks();
    let is_new = |[member, score]: &[Vec<u8>; 2]| {
        let score = float(score).ok();
        score.is_some_and(|score| set.set(member, score).is_none())
    };
    (rest.is_empty() && pairs.iter().all(is_new)).then(|| set.into())
}

/// Parses a string from the front of `input`.
fn string(input: &mut &[u8]) -> Option<Vec<u8>> {
    let number = |number: i64| Some(number.to_string().into_bytes());
    match input.first()? {
        0xc0 => {
            input.advance(1);
            number(input.try_get_i8().ok()?.into())
        }
        0xc1 => {
            input.advance(1);
            number(input.try_get_i16_le().ok()?.into())
        }
        0xc2 => {
            input.advance(1);
            number(input.try_get_i32_le().ok()?.into())
        }
        0xc3 => {
            input.advance(1);
            let (packed, len) = (length(input)?, length(input)?);
            let (packed, rest) = input.split_at_checked(packed)?;
            *input = rest;
            unpacked(packed, len)
        }
        _ => {
            // A snapshot with a longer item could not be loaded.
            let len = length(input).filter(|len| *len <= limits::VALUE_BYTES_MAX)?;
            let (bytes, rest) = input.split_at_checked(len)?;
            *input = rest;
            Some(bytes.to_vec())
        }
    }
}

fn length(input: &mut &[u8]) -> Option<usize> {
    let first = input.try_get_u8().ok()?;
    let len = match first >> 6 {
        0 => first.into(),
        1 => u64::from(first & 0x3f) << 8 | u64::from(input.try_get_u8().ok()?),
        2 if first == 0x80 => input.try_get_u32().ok()?.into(),
        2 if first == 0x81 => input.try_get_u64().ok()?,
        _ => return None,
    };
    usize::try_from(len).ok()
}

/// Decompresses LZF: literal runs and back-references.
fn unpacked(mut input: &[u8], len: usize) -> Option<Vec<u8>> {
    if limits::VALUE_BYTES_MAX < len {
        return None;
    }
    let mut out = Vec::with_capacity(len);
    while let Ok(control) = input.try_get_u8() {
        if control < 32 {
            let (literal, rest) = input.split_at_checked(usize::from(control) + 1)?;
            out.extend_from_slice(literal);
            input = rest;
        } else {
            let mut count = usize::from(control >> 5) + 2;
            if count == 9 {
                count += usize::from(input.try_get_u8().ok()?);
            }
            let back = usize::from(control & 0x1f) << 8 | usize::from(input.try_get_u8().ok()?);
            let from = out.len().checked_sub(back + 1)?;
            // A back-reference may overlap its own output.
            (from..from + count).for_each(|at| out.push(out[at]));
        }
        if len < out.len() {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

#[cfg(test)]
mod tests;
