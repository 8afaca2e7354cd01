//! Lengths and strings.
//!
//! ```text
//!   length   00 6 bits | 01 14 bits | 0x80 u32 | 0x81 u64               big-endian
//!   string   length | bytes
//!            0xc0 i8 | 0xc1 i16 | 0xc2 i32                              little-endian
//!            0xc3 | compressed length | length | LZF
//! ```

use std::io::{self, ErrorKind, Read};

const RDB_ENC_INT8: u8 = 0;
const RDB_ENC_INT16: u8 = 1;
const RDB_ENC_INT32: u8 = 2;
const RDB_ENC_LZF: u8 = 3;

/// How much of a string is kept in memory.
#[derive(Clone, Copy, Debug)]
pub struct RdbStringLimits {
    /// The limit for a key, a value or an item of a collection.
    pub string_bytes_max: usize,
    /// The limit for a listpack, ziplist or intset.
    pub compact_bytes_max: usize,
}

/// A string that was read up to a limit.
#[derive(Debug, PartialEq, Eq)]
pub struct StringHead {
    /// The whole string, or at most the beginning of a string that exceeds the limit.
    pub head: Vec<u8>,
    pub len: u64,
}

impl StringHead {
    /// Whether `head` holds the whole string.
    pub fn is_whole(&self) -> bool {
        self.head.len() as u64 == self.len
    }
}

impl From<Vec<u8>> for StringHead {
    fn from(bytes: Vec<u8>) -> Self {
        Self { len: bytes.len() as u64, head: bytes }
    }
}

/// Reads lengths and strings. Invalid input is [`ErrorKind::InvalidData`] or [`ErrorKind::UnexpectedEof`].
#[derive(Debug)]
pub struct RdbDecoder<R> {
    pub(crate) input: R,
    pub(crate) limits: RdbStringLimits,
}

enum RdbStringHeader {
    Length(u64),
    Encoding(u8),
}

impl RdbDecoder<&[u8]> {
    pub fn is_empty(&self) -> bool {
        self.input.is_empty()
    }
}

impl<R: Read> RdbDecoder<R> {
    /// Reads a key, a value or an item.
    pub fn read_string(&mut self) -> io::Result<StringHead> {
        self.read_string_up_to(self.limits.string_bytes_max)
    }

    pub(crate) fn read_string_up_to(&mut self, bytes_max: usize) -> io::Result<StringHead> {
        let integer = match self.read_string_header()? {
            RdbStringHeader::Length(len) => {
                let head = self.read_bytes(usize::try_from(len).unwrap_or(usize::MAX).min(bytes_max))?;
                self.skip(len - head.len() as u64)?;
                return Ok(StringHead { head, len });
            }
            RdbStringHeader::Encoding(RDB_ENC_LZF) => return self.read_compressed_string(bytes_max),
            RdbStringHeader::Encoding(RDB_ENC_INT8) => i8::from_le_bytes(self.read_fixed_bytes()?).into(),
            RdbStringHeader::Encoding(RDB_ENC_INT16) => i16::from_le_bytes(self.read_fixed_bytes()?).into(),
            RdbStringHeader::Encoding(RDB_ENC_INT32) => i32::from_le_bytes(self.read_fixed_bytes()?),
            RdbStringHeader::Encoding(_) => return Err(corrupt_data_error("unknown string encoding")),
        };
        Ok(integer.to_string().into_bytes().into())
    }

    fn read_compressed_string(&mut self, bytes_max: usize) -> io::Result<StringHead> {
        let [compressed_len, len] = self.read_lengths()?;
        let Some(len) = usize::try_from(len).ok().filter(|len| *len <= bytes_max) else {
            self.skip(compressed_len)?;
            return Ok(StringHead { head: Vec::new(), len });
        };
        let invalid = || corrupt_data_error("a compressed string is corrupt");
        // At worst, each byte is a literal run of its own.
        let compressed_len = usize::try_from(compressed_len).ok().filter(|it| *it <= 2 * len);
        let compressed = self.read_bytes(compressed_len.ok_or_else(invalid)?)?;
        decompress_lzf(&compressed, len).map(StringHead::from).ok_or_else(invalid)
    }

    pub(crate) fn skip_string(&mut self) -> io::Result<()> {
        self.read_string_up_to(0).map(drop)
    }

    fn read_string_header(&mut self) -> io::Result<RdbStringHeader> {
        let [first] = self.read_fixed_bytes()?;
        let low_bits = first & 0x3f;
        Ok(RdbStringHeader::Length(match first {
            0..=0x3f => low_bits.into(),
            0x40..=0x7f => u16::from_be_bytes([low_bits, self.read_fixed_bytes::<1>()?[0]]).into(),
            0x80 => u32::from_be_bytes(self.read_fixed_bytes()?).into(),
            0x81 => u64::from_be_bytes(self.read_fixed_bytes()?),
            0x82..=0xbf => return Err(corrupt_data_error("invalid number encoding")),
            0xc0..=0xff => return Ok(RdbStringHeader::Encoding(low_bits)),
        }))
    }

    /// Reads a length, which is also how Redis writes most other numbers.
    pub(crate) fn read_length(&mut self) -> io::Result<u64> {
        match self.read_string_header()? {
            RdbStringHeader::Length(length) => Ok(length),
            RdbStringHeader::Encoding(_) => Err(corrupt_data_error("expected a number, found a string")),
        }
    }

    pub(crate) fn read_lengths<const N: usize>(&mut self) -> io::Result<[u64; N]> {
        let mut lengths = [0; N];
        for length in &mut lengths {
            *length = self.read_length()?;
        }
        Ok(lengths)
    }

    pub(crate) fn read_unix_ms(&mut self) -> io::Result<u64> {
        self.read_fixed_bytes().map(u64::from_le_bytes)
    }

    pub(crate) fn read_fixed_bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map(|()| bytes)
    }

    /// Reads `count` bytes. Allocates before it reads, so the caller must bound `count`.
    pub(crate) fn read_bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(count);
        self.input.by_ref().take(count as u64).read_to_end(&mut bytes)?;
        if bytes.len() < count { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(bytes) }
    }

    pub(crate) fn skip(&mut self, count: u64) -> io::Result<()> {
        if 0 < count && io::copy(&mut self.input.by_ref().take(count), &mut io::sink())? < count {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

/// Decompresses to exactly `len` bytes. Each step is a literal run or a back-reference.
fn decompress_lzf(mut input: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    while let Some(control) = input.split_off_first() {
        let (high_bits, low_bits) = (usize::from(control >> 5), usize::from(control & 0x1f));
        if high_bits == 0 {
            out.extend_from_slice(input.split_off(..=low_bits)?);
        } else {
            let extra = if high_bits == 7 { *input.split_off_first()? } else { 0 };
            let distance = (low_bits << 8 | usize::from(*input.split_off_first()?)) + 1;
            let start = out.len().checked_sub(distance)?;
            // A back-reference may overlap its own output.
            (start..start + high_bits + usize::from(extra) + 2).for_each(|at| out.push(out[at]));
        }
        if len < out.len() {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

pub(crate) fn corrupt_data_error(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

/// Returns the error for a collection that breaks the rules of its encoding or type.
pub fn malformed_collection_error() -> io::Error {
    corrupt_data_error("a collection is malformed")
}
