//! RDB's encodings of lengths and strings, checksummed as they are read.
//!
//! ```text
//!   number   00 6 bits | 01 14 bits | 0x80 u32 | 0x81 u64                             big-endian
//!   string   number: how many bytes | the bytes
//!            0xc0 i8 | 0xc1 i16 | 0xc2 i32                                            little-endian
//!            0xc3 | number: how many bytes it is packed into | number: how many it has | LZF
//! ```
//!
//! The compact encodings of small collections, and of the nodes of lists and streams:
//!
//! ```text
//!   listpack   bytes u32 | count u16 | (item | its length) ... | 0xff                       little-endian
//!   ziplist    bytes u32 | tail u32 | count u16 | (length of the previous | item) ... | 0xff
//!   intset     width u32 | count u32 | integer ...
//! ```
//!
//! The server decodes the same for `RESTORE`, but this crate must not depend on it (decision 8).

use std::io::{self, ErrorKind, Read};

use bytes::Buf;
use crc::{CRC_64_REDIS, Crc, Digest, Table};

use super::{TEXT_BYTES_MAX, Text};

static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// An RDB reader.
pub(super) struct Packed<R> {
    input: R,
    sum: Digest<'static, u64, Table<16>>,
    /// How many bytes were read.
    pub(super) read: u64,
}

/// What a string begins with.
enum Length {
    Bytes(u64),
    /// A specially encoded string.
    Packed(u8),
}

/// The error for corrupt data.
pub(super) fn corrupt(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

impl<R: Read> Read for Packed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.sum.update(&buffer[..count]);
        self.read += count as u64;
        Ok(count)
    }
}

impl<R: Read> Packed<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, sum: CRC64.digest(), read: 0 }
    }

    /// Returns the checksum of all that was read.
    pub(super) fn sum(&self) -> u64 {
        self.sum.clone().finalize()
    }

    /// Reads this many bytes.
    pub(super) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads this many bytes, allocating only as data arrives.
    pub(super) fn bytes(&mut self, count: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = self.take(count).read_to_end(&mut bytes)?;
        if (read as u64) < count { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
    }

    /// Skips this many bytes.
    pub(super) fn pass(&mut self, count: u64) -> io::Result<()> {
        let passed = io::copy(&mut self.take(count), &mut io::sink())?;
        if passed < count { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }

    fn length(&mut self) -> io::Result<Length> {
        let [first] = self.array()?;
        let six_bits = first & 0x3f;
        Ok(match first {
            0..=0x3f => Length::Bytes(six_bits.into()),
            0x40..=0x7f => {
                Length::Bytes(u16::from_be_bytes([six_bits, self.array::<1>()?[0]]).into())
            }
            0x80 => Length::Bytes(u32::from_be_bytes(self.array()?).into()),
            0x81 => Length::Bytes(u64::from_be_bytes(self.array()?)),
            0x82..=0xbf => return Err(corrupt("invalid number encoding")),
            0xc0..=0xff => Length::Packed(six_bits),
        })
    }

    pub(super) fn number(&mut self) -> io::Result<u64> {
        match self.length()? {
            Length::Bytes(number) => Ok(number),
            Length::Packed(_) => Err(corrupt("expected a number, found a string")),
        }
    }

    pub(super) fn numbers<const N: usize>(&mut self) -> io::Result<[u64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.number()?;
        }
        Ok(numbers)
    }

    /// Reads a time in Unix milliseconds.
    pub(super) fn time(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a string, keeping only the start of one that exceeds the cluster's limit.
    pub(super) fn text(&mut self) -> io::Result<Text> {
        self.text_within(TEXT_BYTES_MAX)
    }

    /// The same, with another bound.
    pub(super) fn text_within(&mut self, bytes_max: u64) -> io::Result<Text> {
        let decimal = |number: i32| Ok(Text::whole(number.to_string().into_bytes()));
        match self.length()? {
            Length::Bytes(len) => {
                let head = self.bytes(len.min(bytes_max))?;
                self.pass(len - head.len() as u64)?;
                Ok(Text { head, len })
            }
            Length::Packed(0) => decimal(i8::from_le_bytes(self.array()?).into()),
            Length::Packed(1) => decimal(i16::from_le_bytes(self.array()?).into()),
            Length::Packed(2) => decimal(i32::from_le_bytes(self.array()?)),
            Length::Packed(3) => {
                let (packed, len) = (self.number()?, self.number()?);
                if bytes_max < len {
                    self.pass(packed)?;
                    return Ok(Text { head: Vec::new(), len });
                }
                // Redis compresses only if that is shorter.
                let packed = if len < packed { None } else { Some(self.bytes(packed)?) };
                let unpacked =
                    packed.and_then(|packed| unpack(&packed, usize::try_from(len).ok()?));
                unpacked.map(Text::whole).ok_or_else(|| corrupt("a compressed string is corrupt"))
            }
            Length::Packed(_) => Err(unknown_packing()),
        }
    }

    /// Skips a string.
    pub(super) fn skip_string(&mut self) -> io::Result<()> {
        let count = match self.length()? {
            Length::Bytes(count) => count,
            Length::Packed(kind @ 0..=2) => 1 << kind,
            Length::Packed(3) => {
                let packed = self.number()?;
                self.number()?;
                packed
            }
            Length::Packed(_) => return Err(unknown_packing()),
        };
        self.pass(count)
    }
}

fn unknown_packing() -> io::Error {
    corrupt("unknown string encoding")
}

/// Decompresses LZF to this length. Each step is a literal run or a back-reference.
fn unpack(mut packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    while let Some((step, rest)) = packed.split_first() {
        packed = rest;
        let (kind, low) = (step >> 5, usize::from(step & 0x1f));
        if kind == 0 {
            let new = packed.split_off(..=low)?;
            out.extend_from_slice(new);
        } else {
            let more = if kind == 7 { *packed.split_off_first()? } else { 0 };
            let back = low << 8 | usize::from(*packed.split_off_first()?);
            let from = out.len().checked_sub(back + 1)?;
            let count = usize::from(kind) + usize::from(more) + 2;
            // An overlapping reference repeats itself.
            for at in from..from + count {
                out.push(out[at]);
            }
        }
        if len < out.len() {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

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

/// Reads the items between a header of this many bytes and the end mark.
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
