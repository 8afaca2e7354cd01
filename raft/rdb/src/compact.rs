//! The compact encodings of small collections, and of the nodes of lists and streams.
//!
//! ```text
//!   listpack   bytes u32 | count u16 | (entry | its length) ... | 0xff                       little-endian
//!   ziplist    bytes u32 | tail u32 | count u16 | (length of the previous | entry) ... | 0xff
//!   intset     width u32 | count u32 | integer ...
//! ```
//!
//! An entry's first byte says whether it is an integer or a string, and how long it is.

use bytes::Buf;

pub(crate) const LISTPACK_HEADER_BYTES: usize = 6;
const ZIPLIST_HEADER_BYTES: usize = 10;
/// The last byte of a listpack or ziplist.
pub(crate) const END_MARKER: u8 = 0xff;

/// Decodes a listpack, ziplist or intset into its entries, with integers in decimal. `None`: the input is malformed.
pub(crate) type RdbCompactDecodeFn = fn(&[u8]) -> Option<Vec<Vec<u8>>>;

pub(crate) fn parse_intset(mut input: &[u8]) -> Option<Vec<Vec<u8>>> {
    let width = input.try_get_u32_le().ok().filter(|width| matches!(width, 2 | 4 | 8))?;
    let count = input.try_get_u32_le().ok()?;
    let entries = (0..count).map(|_| decode_integer_as_text(&mut input, width as usize)).collect::<Option<_>>()?;
    input.is_empty().then_some(entries)
}

pub(crate) fn parse_listpack(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    decode_entries(input, LISTPACK_HEADER_BYTES, decode_listpack_entry)
}

pub(crate) fn parse_ziplist(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    decode_entries(input, ZIPLIST_HEADER_BYTES, decode_ziplist_entry)
}

fn decode_entries(input: &[u8], header_bytes: usize, entry: fn(&mut &[u8]) -> Option<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    (u32::from_le_bytes(*input.first_chunk()?) as usize == input.len()).then_some(())?;
    let mut rest = input.get(header_bytes..)?.strip_suffix(&[END_MARKER])?;
    std::iter::from_fn(|| (!rest.is_empty()).then(|| entry(&mut rest))).collect()
}

fn decode_listpack_entry(input: &mut &[u8]) -> Option<Vec<u8>> {
    let before = input.len();
    let entry = match *input.split_off_first()? {
        small @ ..0x80 => format_decimal(small.into()),
        tag @ 0x80..0xc0 => decode_string(input, tag & 0x3f, 0)?,
        tag @ 0xc0..0xe0 => {
            // Thirteen bits, of which the highest is the sign.
            let bits = i16::from_be_bytes([tag, *input.split_off_first()?]);
            format_decimal((bits << 3 >> 3).into())
        }
        tag @ 0xe0..0xf0 => decode_string(input, tag & 0x0f, 1)?,
        0xf0 => {
            let len = input.try_get_u32_le().ok()?;
            input.split_off(..len as usize)?.to_vec()
        }
        tag @ 0xf1..=0xf4 => decode_integer_as_text(input, [2, 3, 4, 8][usize::from(tag - 0xf1)])?,
        _ => return None,
    };
    input.split_off(..backlen_bytes(before - input.len()))?;
    Some(entry)
}

/// Returns the size of the length that follows a listpack entry. The odd bounds are Redis's.
pub(crate) fn backlen_bytes(entry_bytes: usize) -> usize {
    [0, 128, 16_383, 2_097_151, 268_435_455].partition_point(|from| *from <= entry_bytes)
}

fn decode_ziplist_entry(input: &mut &[u8]) -> Option<Vec<u8>> {
    let prevlen_bytes = if *input.first()? == 0xfe { 5 } else { 1 };
    input.split_off(..prevlen_bytes)?;
    match *input.split_off_first()? {
        tag @ ..0x80 => decode_string(input, tag & 0x3f, (tag >> 6).into()),
        0x80 => decode_string(input, 0, 4),
        0xfe => decode_integer_as_text(input, 1),
        0xc0 => decode_integer_as_text(input, 2),
        0xf0 => decode_integer_as_text(input, 3),
        0xd0 => decode_integer_as_text(input, 4),
        0xe0 => decode_integer_as_text(input, 8),
        tag @ 0xf1..=0xfd => Some(format_decimal((tag - 0xf1).into())),
        _ => None,
    }
}

/// Reads a string whose big-endian length begins with `high_bits` and has `more_bytes`.
fn decode_string(input: &mut &[u8], high_bits: u8, more_bytes: usize) -> Option<Vec<u8>> {
    let low = input.split_off(..more_bytes)?.iter();
    let len = low.fold(usize::from(high_bits), |len, byte| len << 8 | usize::from(*byte));
    input.split_off(..len).map(<[u8]>::to_vec)
}

fn decode_integer_as_text(input: &mut &[u8], bytes: usize) -> Option<Vec<u8>> {
    Some(format_decimal(input.split_off(..bytes)?.get_int_le(bytes)))
}

fn format_decimal(integer: i64) -> Vec<u8> {
    integer.to_string().into_bytes()
}
