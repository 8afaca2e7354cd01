//! Redis's compact encodings of small collections, across its releases.
//!
//! ```text
//!   listpack  bytes u32 | items u16 | (item | how long it was) ... | 0xff                 little-endian
//!   ziplist   bytes u32 | last u32 | items u16 | (how long the one before was | item) ... | 0xff
//!   intset    bytes of a number u32 | count u32 | number ...
//! ```
//!
//! Each item begins with a byte that says whether it is a number, and how long it is.

use bytes::Buf;

use super::{add, hash, length, list, set, sorted_set, string};
use crate::commands::hash::Hash;
use crate::keyspace::collection::Collection;

const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
const SET_LISTPACK: u8 = 20;
/// After the earliest deadline: triples of field, value and deadline, with 0 for no TTL.
const HASH_LISTPACK_WITH_ENDS: u8 = 25;

/// In a list of listpacks: an item that is packed with no others.
const PLAIN: usize = 1;
/// The last byte of a listpack, and of a ziplist.
pub(super) const END: u8 = 0xff;

/// Parses a collection of one of these kinds from the front of `input`.
pub(super) fn collection(kind: u8, input: &mut &[u8]) -> Option<Collection> {
    match kind {
        LIST_ZIPLIST => Some(list(&ziplist(&string(input)?)?)),
        SORTED_SET_ZIPLIST => sorted_set(&ziplist(&string(input)?)?),
        HASH_ZIPLIST => hash(&ziplist(&string(input)?)?),
        SET_INTSET => set(&intset(&string(input)?)?),
        HASH_LISTPACK => hash(&listpack(&string(input)?)?),
        HASH_LISTPACK_WITH_ENDS => {
            take(input, 8)?;
            let items = listpack(&string(input)?)?;
            let (fields, rest) = items.as_chunks();
            let mut hash = Hash::default();
            for [field, value, end] in fields {
                add(&mut hash, field, value, str::from_utf8(end).ok()?.parse().ok()?)?;
            }
            rest.is_empty().then(|| hash.into())
        }
        SORTED_SET_LISTPACK => sorted_set(&listpack(&string(input)?)?),
        SET_LISTPACK => set(&listpack(&string(input)?)?),
        LIST_OF_ZIPLISTS | LIST_OF_LISTPACKS => {
            let mut items = Vec::new();
            for _ in 0..length(input)? {
                if kind == LIST_OF_ZIPLISTS {
                    items.extend(ziplist(&string(input)?)?);
                } else if length(input)? == PLAIN {
                    items.push(string(input)?);
                } else {
                    items.extend(listpack(&string(input)?)?);
                }
            }
            Some(list(&items))
        }
        _ => None,
    }
}

fn intset(mut input: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (width, count) = (input.try_get_u32_le().ok()?, input.try_get_u32_le().ok()?);
    let width = usize::try_from(width).ok().filter(|width| [2, 4, 8].contains(width))?;
    let numbers = (0..count).map(|_| number(&mut input, width));
    let numbers = numbers.collect::<Option<_>>()?;
    input.is_empty().then_some(numbers)
}

pub(super) fn listpack(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut input = packed(input, 6)?;
    let mut items = Vec::new();
    while !input.is_empty() {
        let before = input.len();
        items.push(listed(&mut input)?);
        let len = before - input.len();
        take(&mut input, len_bytes(len))?;
    }
    Some(items)
}

/// Returns the size of the length that follows an item for backward traversal: seven bits per byte.
pub(super) fn len_bytes(len: usize) -> usize {
    match len {
        ..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

fn listed(input: &mut &[u8]) -> Option<Vec<u8>> {
    let first = input.try_get_u8().ok()?;
    let low = |bits: u32| usize::from(first & ((1 << bits) - 1));
    let mut next = || input.try_get_u8().ok().map(usize::from);
    let len = match first {
        0..0x80 => return Some(first.to_string().into_bytes()),
        0x80..0xc0 => low(6),
        0xc0..0xe0 => {
            // Thirteen bits, the highest of which is the sign.
            let number = i16::try_from(low(5) << 8 | next()?).ok()?;
            return Some((number << 3 >> 3).to_string().into_bytes());
        }
        0xe0..0xf0 => low(4) << 8 | next()?,
        0xf0 => usize::try_from(input.try_get_u32_le().ok()?).ok()?,
        0xf1..=0xf3 => return number(input, usize::from(first - 0xef)),
        0xf4 => return number(input, 8),
        _ => return None,
    };
    take(input, len).map(<[u8]>::to_vec)
}

fn ziplist(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut input = packed(input, 10)?;
    let mut items = Vec::new();
    while !input.is_empty() {
        if input.try_get_u8().ok()? == 0xfe {
            take(&mut input, 4)?;
        }
        items.push(zipped(&mut input)?);
    }
    Some(items)
}

fn zipped(input: &mut &[u8]) -> Option<Vec<u8>> {
    let first = input.try_get_u8().ok()?;
    let len = match first {
        0..0x40 => usize::from(first),
        0x40..0x80 => usize::from(first & 0x3f) << 8 | usize::from(input.try_get_u8().ok()?),
        0x80 => usize::try_from(input.try_get_u32().ok()?).ok()?,
        0xc0 => return number(input, 2),
        0xd0 => return number(input, 4),
        0xe0 => return number(input, 8),
        0xf0 => return number(input, 3),
        0xfe => return number(input, 1),
        0xf1..=0xfd => return Some((first - 0xf1).to_string().into_bytes()),
        _ => return None,
    };
    take(input, len).map(<[u8]>::to_vec)
}

/// Returns what is between the head and the last byte.
fn packed(input: &[u8], head: usize) -> Option<&[u8]> {
    let len = usize::try_from(input.first_chunk().map(|len| u32::from_le_bytes(*len))?).ok()?;
    let (last, rest) = input.split_last()?;
    (len == input.len() && *last == END).then(|| rest.get(head..))?
}

/// Parses an integer of this many bytes.
fn number(input: &mut &[u8], bytes: usize) -> Option<Vec<u8>> {
    let number = (bytes <= input.len()).then(|| input.get_int_le(bytes))?;
    Some(number.to_string().into_bytes())
}

fn take<'a>(input: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(count)?;
    *input = rest;
    Some(taken)
}
