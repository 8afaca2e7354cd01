//! Redis's dump format for streams: pieces (listpacks) of entries, then the groups.
//!
//! ```text
//!   pieces | (first id as a string | piece) ... | entries | last id | first id | greatest deleted id | entries added
//!   groups | (name | last id | entries read | pending | (id | when u64 | how often) ...
//!            | consumers | (name | last seen u64 | active u64 | pending | id ...) ...) ...
//!
//!   piece, a listpack   entries | deleted ones | fields | field ... | 0 | entry ...
//!   entry               1 deleted, 2 fields as above | time | number | fields | (field | value) ... | items before this
//! ```
//!
//! Entry ids are relative to the first id of their piece. Dumps of Redis 5 and 6 lack the counts after the last id, and
//! the entries read; `active` came with 7.2.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use steadfast_codec::limits;
use steadfast_codec::types::LogTime;

use super::packed::{END, len_bytes, listpack};
use super::{length, put_length, put_string, string};
use crate::commands::stream::group::{Group, Pending};
use crate::commands::stream::id::{ID_BYTES, Id};
use crate::commands::stream::{Stream, fits};
use crate::keyspace::collection::Collection;

/// What Redis 5 and 6 write, 7.0, and 7.2.
pub(super) const FIRST: u8 = 15;
pub(super) const SECOND: u8 = 19;
pub(super) const THIRD: u8 = 21;

const IS_DELETED: u64 = 1;
const HAS_SAME_FIELDS: u64 = 2;
/// Most entries of a piece.
const PIECE: usize = 100;

/// Parses a stream from the front of `input`.
pub(super) fn stream(kind: u8, input: &mut &[u8]) -> Option<Collection> {
    let mut stream = Stream::default();
    for _ in 0..length(input)? {
        let first = string(input)?;
        (first.len() == ID_BYTES).then_some(())?;
        take_piece(&mut stream, Id::of(&first), &listpack(&string(input)?)?)?;
    }
    (length(input)? == stream.len()).then_some(())?;
    let (last, mut deleted, mut added) = (id(input)?, Id::ZERO, stream.len() as u64);
    if kind != FIRST {
        let _first = id(input)?;
        (deleted, added) = (id(input)?, number(input)?);
    }
    (stream.head().last <= last).then_some(())?;
    stream.set_counts(last, deleted, added);
    for _ in 0..length(input)? {
        take_group(&mut stream, kind, input)?;
    }
    Some(stream.into())
}

fn number(input: &mut &[u8]) -> Option<u64> {
    length(input).map(|number| number as u64)
}

fn id(input: &mut &[u8]) -> Option<Id> {
    Some(Id::new(number(input)?, number(input)?))
}

/// Parses a raw id, without a string header.
fn raw_id(input: &mut &[u8]) -> Option<Id> {
    let (id, rest) = input.split_at_checked(ID_BYTES)?;
    *input = rest;
    Some(Id::of(id))
}

fn is_name(name: &[u8]) -> bool {
    name.len() <= limits::KEY_BYTES_MAX
}

/// Parses the entries of a piece.
fn take_piece(stream: &mut Stream, first: Id, items: &[Vec<u8>]) -> Option<()> {
    let mut items = items.iter();
    let mut next = || items.next().map(Vec::as_slice);
    // A number may be lower than that of the first entry.
    let whole =
        |item: &[u8]| str::from_utf8(item).ok()?.parse::<i64>().ok().map(i64::cast_unsigned);
    let (_entries, _deleted) = (next()?, next()?);
    let fields = whole(next()?)?;
    let fields = (0..fields).map(|_| next()).collect::<Option<Vec<_>>>()?;
    next()?;
    while let Some(flags) = next() {
        let (flags, ms, number) = (whole(flags)?, whole(next()?)?, whole(next()?)?);
        let mut parts = Vec::new();
        if flags & HAS_SAME_FIELDS == 0 {
            for _ in 0..whole(next()?)? {
                parts.extend([next()?, next()?]);
            }
        } else {
            for field in &fields {
                parts.extend([*field, next()?]);
            }
        }
        next()?;
        if flags & IS_DELETED == 0 {
            let parts: Vec<_> = parts.into_iter().map(Bytes::copy_from_slice).collect();
            let (ms, number) = (first.ms().wrapping_add(ms), first.number().wrapping_add(number));
            let id = Id::new(ms, number);
            (stream.head().last < id && !parts.is_empty() && fits(&parts)).then_some(())?;
            stream.add(id, &parts);
        }
    }
    Some(())
}

fn take_group(stream: &mut Stream, kind: u8, input: &mut &[u8]) -> Option<()> {
    let (name, last) = (string(input)?, id(input)?);
    let read = if kind == FIRST { stream.read_upto(last) } else { Some(number(input)?) };
    (stream.group(&name).is_none() && is_name(&name)).then_some(())?;
    // All ones: Redis does not know.
    let group = stream.add_group(&name, last, read.filter(|read| *read != u64::MAX));
    let mut given = Vec::new();
    for _ in 0..length(input)? {
        let (id, when) = (raw_id(input)?, input.try_get_u64_le().ok()?);
        given.push((id, LogTime(when), number(input)?));
    }
    for _ in 0..length(input)? {
        let (name, seen) = (string(input)?, input.try_get_u64_le().ok()?);
        if kind == THIRD {
            input.try_get_u64_le().ok()?;
        }
        is_name(&name).then_some(())?;
        let consumer = stream.see(group, &name, LogTime(seen)).number;
        for _ in 0..length(input)? {
            let id = raw_id(input)?;
            let at = given.binary_search_by_key(&id, |(id, _, _)| *id).ok()?;
            let (_, delivered_at, times) = given[at];
            stream.give(group, id, Pending { consumer, delivered_at, times });
        }
    }
    Some(())
}

/// Appends a stream.
pub(super) fn put(out: &mut Vec<u8>, stream: &Stream) {
    let (all, head) = (stream.all(), stream.head());
    put_length(out, all.len().div_ceil(PIECE) as u64);
    for start in all.clone().step_by(PIECE) {
        put_piece(out, stream, start..all.end.min(start + PIECE));
    }
    put_length(out, all.len() as u64);
    let first = stream.first().map_or(Id::ZERO, |it| it.id);
    [head.last, first, head.deleted].into_iter().for_each(|id| put_id(out, id));
    put_length(out, head.added);
    let groups = stream.groups();
    put_length(out, groups.len() as u64);
    for (name, group) in groups {
        put_string(out, name.bytes());
        put_id(out, group.last);
        put_length(out, group.read.unwrap_or(u64::MAX));
        put_members(out, stream, group);
    }
}

fn put_members(out: &mut Vec<u8>, stream: &Stream, group: Group) {
    let every = Id::ZERO..=Id::MAX;
    let pending = stream.all_pending(stream.pending(group, &every));
    put_length(out, pending.len() as u64);
    for (id, pending) in pending {
        out.put_slice(&id.to_bytes());
        out.put_u64_le(pending.delivered_at.0);
        put_length(out, pending.times);
    }
    let consumers = stream.consumers(group);
    put_length(out, consumers.len() as u64);
    for (name, consumer) in consumers {
        put_string(out, name.bytes());
        out.put_u64_le(consumer.seen.0);
        let taken = stream.taken(stream.taken_by(consumer, &every));
        put_length(out, taken.len() as u64);
        taken.for_each(|id| out.put_slice(&id.to_bytes()));
    }
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_length(out, id.ms());
    put_length(out, id.number());
}

fn put_piece(out: &mut Vec<u8>, stream: &Stream, places: Range<usize>) {
    let mut items = Items::default();
    // The master entry has no fields.
    [places.len() as u64, 0, 0, 0].into_iter().for_each(|number| items.number(number));
    let first = stream.entries(places.clone()).next().map_or(Id::ZERO, |it| it.id);
    for entry in stream.entries(places) {
        let parts: Vec<_> = entry.fields().collect();
        // An entry may have a lower number than the first, at a later time.
        let (ms, number) = (entry.id.ms() - first.ms(), entry.id.number());
        let number = number.wrapping_sub(first.number());
        [0, ms, number, parts.len() as u64 / 2].into_iter().for_each(|it| items.number(it));
        parts.iter().for_each(|part| items.text(part.bytes()));
        items.number(4 + parts.len() as u64);
    }
    put_string(out, &first.to_bytes());
    put_string(out, &items.packed());
}

/// The items of a listpack.
#[derive(Default)]
struct Items {
    bytes: Vec<u8>,
    count: usize,
}

impl Items {
    fn number(&mut self, number: u64) {
        match u8::try_from(number) {
            Ok(small @ ..0x80) => self.item(&[small], &[]),
            _ => self.item(&[0xf4], &number.to_le_bytes()),
        }
    }

    fn text(&mut self, text: &[u8]) {
        let len = u32::try_from(text.len()).expect("a text is bounded");
        match u8::try_from(len) {
            Ok(short @ ..0x40) => self.item(&[0x80 | short], text),
            _ => self.item(&[&[0xf0], &len.to_le_bytes()[..]].concat(), text),
        }
    }

    /// Appends an item, and how long it is: seven bits in a byte, of which all but the first are marked.
    fn item(&mut self, head: &[u8], text: &[u8]) {
        let len = head.len() + text.len();
        self.bytes.extend([head, text].concat());
        let last = len_bytes(len) - 1;
        for at in (0..=last).rev() {
            let bits = u8::try_from(len >> (7 * at) & 0x7f).expect("7 bits");
            self.bytes.push(if at == last { bits } else { bits | 0x80 });
        }
        self.count += 1;
    }

    fn packed(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes.len() + 7);
        out.put_u32_le(u32::try_from(self.bytes.len() + 7).expect("what is dumped is bounded"));
        // A count that overflows is saturated, so the reader must count.
        out.put_u16_le(u16::try_from(self.count).unwrap_or(u16::MAX));
        out.put_slice(&self.bytes);
        out.put_u8(END);
        out
    }
}
