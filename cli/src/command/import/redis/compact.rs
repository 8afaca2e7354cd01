//! The compact encodings in which Redis keeps small collections, and the nodes of lists and streams.
//!
//! ```text
//!   listpack   bytes u32 | count u16 | (item | its length) ... | 0xff                       little-endian
//!   ziplist    bytes u32 | tail u32 | count u16 | (length of the previous | item) ... | 0xff
//!   intset     width u32 | count u32 | integer ...
//! ```
//!
//! Nodes decode the same for `RESTORE`, but this crate depends on none of theirs (decision 8).

use bytes::Buf;

/// Decodes an encoding into its items, with integers in decimal. `None`: it is malformed.
pub(super) type Decoder = fn(&[u8]) -> Option<Vec<Vec<u8>>>;

pub(super) fn intset(mut input: &[u8]) -> Option<Vec<Vec<u8>>> {
    let width = input.try_get_u32_le().ok().filter(|width| matches!(width, 2 | 4 | 8))?;
    let count = input.try_get_u32_le().ok()?;
    let items = (0..count).map(|_| integer(&mut input, width as usize)).collect::<Option<_>>()?;
    input.is_empty().then_some(items)
}

pub(super) fn listpack(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    items(input, 6, |input| {
        let before = input.len();
        let item = match *input.split_off_first()? {
            small @ ..0x80 => Some(decimal(small.into())),
            tag @ 0x80..0xc0 => string(input, tag & 0x3f, 0),
            tag @ 0xc0..0xe0 => {
                let bits = i16::from_be_bytes([tag, *input.split_off_first()?]);
                Some(decimal((bits << 3 >> 3).into()))
            }
            tag @ 0xe0..0xf0 => string(input, tag & 0x0f, 1),
            0xf0 => {
                let len = input.try_get_u32_le().ok()?;
                input.split_off(..len as usize).map(<[u8]>::to_vec)
            }
            tag @ 0xf1..=0xf4 => integer(input, [2, 3, 4, 8][usize::from(tag - 0xf1)]),
            _ => None,
        }?;
        // The length takes one more byte from each of these on.
        let len = before - input.len();
        input.split_off(..[0, 128, 16_383, 2_097_151].partition_point(|from| *from <= len))?;
        Some(item)
    })
}

pub(super) fn ziplist(input: &[u8]) -> Option<Vec<Vec<u8>>> {
    items(input, 10, |input| {
        input.split_off(..if input[0] == 0xfe { 5 } else { 1 })?;
        match *input.split_off_first()? {
            tag @ ..0x80 => string(input, tag & 0x3f, (tag >> 6).into()),
            0x80 => string(input, 0, 4),
            0xfe => integer(input, 1),
            0xc0 => integer(input, 2),
            0xf0 => integer(input, 3),
            0xd0 => integer(input, 4),
            0xe0 => integer(input, 8),
            tag @ 0xf1..=0xfd => Some(decimal((tag - 0xf1).into())),
            _ => None,
        }
    })
}

/// Reads the items between a header of so many bytes and the end mark.
fn items(
    input: &[u8],
    header: usize,
    item: fn(&mut &[u8]) -> Option<Vec<u8>>,
) -> Option<Vec<Vec<u8>>> {
    (u32::from_le_bytes(*input.first_chunk()?) as usize == input.len()).then_some(())?;
    let mut rest = input.get(header..)?.strip_suffix(&[0xff])?;
    std::iter::from_fn(|| (!rest.is_empty()).then(|| item(&mut rest))).collect()
}

/// Reads a string whose big-endian length begins with `high` and has `more` bytes.
fn string(input: &mut &[u8], high: u8, more: usize) -> Option<Vec<u8>> {
    let low = input.split_off(..more)?.iter();
    let len = low.fold(usize::from(high), |len, byte| len << 8 | usize::from(*byte));
    input.split_off(..len).map(<[u8]>::to_vec)
}

fn integer(input: &mut &[u8], bytes: usize) -> Option<Vec<u8>> {
    Some(decimal(input.split_off(..bytes)?.get_int_le(bytes)))
}

fn decimal(integer: i64) -> Vec<u8> {
    integer.to_string().into_bytes()
}
