//! The binary encoding shared by the log, the peer protocol, snapshots and a node's small files. The crate also has the ids,
//! the limits, the [budget] of requests, and the table of which release brought each [`Feature`].
//!
//! A type with a byte representation implements [`Encode`] and [`Decode`], usually through one
//! [`layout!`] that lists its fields in order. A field is encoded as its type says, unless the layout
//! names another [`CustomFieldCodec`] for it. `docs/internals/formats.md` has the table of encodings.
//!
//! # Invariants
//!
//! 1. Decoding checks every length against the input, and allocates little beyond what it has read.
//! 2. Decoding from [`Bytes`] does not copy byte strings, keys or values: they are slices of the
//!    input. Copy one before keeping it for long, or it pins a whole receive buffer.
//! 3. A tag or version keeps its meaning forever. An unknown one is an error, never skipped.
//! 4. A limit on decoding may be raised but not lowered: data written under the old one still exists.
//! 5. The types and the order of the fields in a layout are the format. Golden-byte tests pin them.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

pub mod budget;
mod collect;
mod feature;
mod formats;
mod impls;
mod key;
pub mod limits;
mod macros;
mod slot_set;
pub mod types;

#[cfg(test)]
mod tests;

pub use self::collect::CollectMap;
pub use self::feature::Feature;
pub use self::formats::{
    ConvertingCodec, CustomFieldCodec, Formatted, KeyNameCodec, LIST32, LengthPrefixedListCodec, LongListCodec,
    MILLIS32, MILLIS64, NODE_OR_ZERO, NODES, OptionalValueCodec, SLOTS, TruncatingTextCodec, U16PrefixedBytesCodec,
    ValidatedListCodec,
};
pub use self::slot_set::SlotSet;

/// Most items of a list that memory is reserved for before they are read.
pub const RESERVED_ITEMS_MAX: usize = 256;

/// Why bytes could not be decoded. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes were written by another release.
    #[error(
        "format version {found} of {what} is unknown; this release knows version {known}: upgrade \
         the older one"
    )]
    UnknownVersion {
        what: &'static str,
        found: u8,
        /// The latest version that this release reads.
        known: u8,
    },
    /// The bytes name a variant that this release does not know.
    #[error("tag {tag} of a {what} is unknown; if a newer release wrote it, upgrade this one")]
    UnknownTag { what: &'static str, tag: u8 },
    #[error("the bytes end too early")]
    Truncated,
    #[error("{bytes} bytes follow the end")]
    TrailingBytes { bytes: usize },
    /// A length or count exceeds its limit.
    #[error("a {what} is out of bounds: {found}, where the limit is {max}")]
    TooLarge { what: &'static str, found: usize, max: usize },
    /// A field has a value that no correct node writes.
    #[error("a {what} is out of bounds")]
    OutOfBounds { what: &'static str },
    #[error("{0}")]
    Invalid(String),
}

impl DecodeError {
    pub fn invalid(what: impl Into<String>) -> Self {
        Self::Invalid(what.into())
    }
}

pub trait Encode {
    /// Appends the value to `out`.
    ///
    /// # Panics
    ///
    /// If the value breaks a bound that is checked with [`ByteSink::assert_encodable`].
    fn put(&self, out: &mut impl ByteSink);

    /// Returns how many bytes [`Encode::put`] writes. It neither allocates nor checks bounds.
    fn encoded_len(&self) -> usize {
        let mut counter = CountingSink(0);
        self.put(&mut counter);
        counter.0
    }

    /// Appends only that `range` of the bytes that [`Encode::put`] writes, so that a large value need not be copied whole.
    fn put_range(&self, range: Range<usize>, out: &mut impl ByteSink) {
        self.put(&mut RangeSink { skipped: range.start, wanted: range.len(), out });
    }

    /// Returns the encoded value, in one allocation of the exact size.
    fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_len());
        self.put(&mut out);
        out.freeze()
    }
}

pub trait Decode: Sized {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError>;

    /// Reads a value that must fill `input`.
    fn from_bytes(mut input: impl ByteSource) -> Result<Self, DecodeError> {
        let value = input.read()?;
        input.expect_end()?;
        Ok(value)
    }

    /// Reads a version byte, which must be `known`, and a value that fills the rest of `input`.
    fn from_versioned(mut input: impl ByteSource, known: u8, what: &'static str) -> Result<Self, DecodeError> {
        input.expect_version(known, what)?;
        Self::from_bytes(input)
    }
}

pub trait ByteSink: Sized {
    /// The byte order of integers.
    const LITTLE_ENDIAN: bool = false;

    /// Appends bytes without a length.
    fn put_raw(&mut self, bytes: &[u8]);

    /// Panics unless `holds`: the caller should have validated the value. Skipped when only
    /// measuring, so that callers can measure a value before they validate it.
    #[inline]
    fn assert_encodable(&self, holds: impl FnOnce() -> bool, what: &str) {
        assert!(holds(), "cannot encode: a {what} is out of bounds");
    }

    /// Appends a length or count as a `u16`.
    #[inline]
    fn put_len16(&mut self, len: usize) {
        let len = u16::try_from(len);
        self.assert_encodable(|| len.is_ok(), "16-bit length");
        len.unwrap_or_default().put(self);
    }

    /// Appends a length or count as a `u32`.
    #[inline]
    fn put_len32(&mut self, len: usize) {
        let len = u32::try_from(len);
        self.assert_encodable(|| len.is_ok(), "32-bit length");
        len.unwrap_or_default().put(self);
    }

    /// Appends a `u16` length and the bytes.
    #[inline]
    fn put_bytes16(&mut self, bytes: &[u8]) {
        self.put_len16(bytes.len());
        self.put_raw(bytes);
    }

    /// Appends a `u32` length and the bytes.
    #[inline]
    fn put_bytes32(&mut self, bytes: &[u8]) {
        self.put_len32(bytes.len());
        self.put_raw(bytes);
    }

    /// Appends a `u16` count and the items.
    fn put_list16(&mut self, items: impl ExactSizeIterator<Item: Encode>) {
        self.put_len16(items.len());
        items.for_each(|item| item.put(self));
    }

    /// Appends a `u32` count and the items.
    fn put_list32(&mut self, items: impl ExactSizeIterator<Item: Encode>) {
        self.put_len32(items.len());
        items.for_each(|item| item.put(self));
    }
}

/// Where bytes are decoded from: [`Bytes`], or a slice, from which byte strings are copied.
pub trait ByteSource: Sized {
    /// The byte order of integers.
    const LITTLE_ENDIAN: bool = false;

    fn remaining_bytes(&self) -> &[u8];

    fn skip(&mut self, len: usize) -> Result<(), DecodeError>;

    fn read_raw(&mut self, len: usize) -> Result<Bytes, DecodeError>;

    #[inline]
    fn read<T: Decode>(&mut self) -> Result<T, DecodeError> {
        T::get(self)
    }

    #[inline]
    fn read_len16(&mut self, max: usize, what: &'static str) -> Result<usize, DecodeError> {
        check_limit(self.read::<u16>()?.into(), max, what)
    }

    #[inline]
    fn read_len32(&mut self, max: usize, what: &'static str) -> Result<usize, DecodeError> {
        check_limit(self.read::<u32>()? as usize, max, what)
    }

    fn read_items<T: Decode, C: FromIterator<T>>(&mut self, count: usize) -> Result<C, DecodeError> {
        (0..count).map(|_| self.read()).collect()
    }

    /// Reads `count` items into one allocation, unless the items are many.
    #[inline]
    fn read_vec<T: Decode>(&mut self, count: usize) -> Result<Vec<T>, DecodeError> {
        let mut items = Vec::with_capacity(count.min(self.remaining_bytes().len()).min(RESERVED_ITEMS_MAX));
        for _ in 0..count {
            items.push(self.read()?);
        }
        Ok(items)
    }

    /// Reads a version byte, which must be `known`.
    fn expect_version(&mut self, known: u8, what: &'static str) -> Result<(), DecodeError> {
        match self.read()? {
            found if found == known => Ok(()),
            found => Err(DecodeError::UnknownVersion { what, found, known }),
        }
    }

    /// Fails if any bytes are unread.
    fn expect_end(&self) -> Result<(), DecodeError> {
        match self.remaining_bytes().len() {
            0 => Ok(()),
            bytes => Err(DecodeError::TrailingBytes { bytes }),
        }
    }
}

#[inline]
fn check_limit(found: usize, max: usize, what: &'static str) -> Result<usize, DecodeError> {
    if found <= max { Ok(found) } else { Err(DecodeError::TooLarge { what, found, max }) }
}

impl ByteSink for BytesMut {
    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl ByteSink for Vec<u8> {
    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

struct CountingSink(usize);

impl ByteSink for CountingSink {
    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    #[inline]
    fn assert_encodable(&self, _holds: impl FnOnce() -> bool, _what: &str) {}
}

/// Drops the next `skipped` bytes, and passes on the `wanted` bytes that follow.
struct RangeSink<'a, S> {
    skipped: usize,
    wanted: usize,
    out: &'a mut S,
}

impl<S: ByteSink> ByteSink for RangeSink<'_, S> {
    const LITTLE_ENDIAN: bool = S::LITTLE_ENDIAN;

    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        let (before, rest) = bytes.split_at(self.skipped.min(bytes.len()));
        let within = &rest[..self.wanted.min(rest.len())];
        self.skipped -= before.len();
        self.wanted -= within.len();
        self.out.put_raw(within);
    }
}

impl<B: Buf + AsRef<[u8]>> ByteSource for B {
    #[inline]
    fn remaining_bytes(&self) -> &[u8] {
        self.as_ref()
    }

    #[inline]
    fn skip(&mut self, len: usize) -> Result<(), DecodeError> {
        (len <= self.remaining()).then(|| self.advance(len)).ok_or(DecodeError::Truncated)
    }

    #[inline]
    fn read_raw(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        (len <= self.remaining()).then(|| self.copy_to_bytes(len)).ok_or(DecodeError::Truncated)
    }
}

/// A sink or source whose integers are little-endian, as those of the write-ahead log are.
#[derive(Debug)]
pub struct LittleEndian<T>(pub T);

impl<S: ByteSink> ByteSink for LittleEndian<&mut S> {
    const LITTLE_ENDIAN: bool = true;

    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.0.put_raw(bytes);
    }
}

impl<S: ByteSource> ByteSource for LittleEndian<S> {
    const LITTLE_ENDIAN: bool = true;

    #[inline]
    fn remaining_bytes(&self) -> &[u8] {
        self.0.remaining_bytes()
    }

    #[inline]
    fn skip(&mut self, len: usize) -> Result<(), DecodeError> {
        self.0.skip(len)
    }

    #[inline]
    fn read_raw(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        self.0.read_raw(len)
    }
}

/// The envelope of a small file: `magic 8 | version u16 | body | CRC-32 of all before`.
///
/// It is the same in every version, so that a damaged file can be told from a newer one.
#[derive(Clone, Copy, Debug)]
pub struct FileEnvelope {
    /// What errors call the file.
    pub name: &'static str,
    pub magic: [u8; 8],
    /// The version that is written.
    pub version: u16,
}

impl FileEnvelope {
    /// Returns the bytes of a file whose body `put_body` writes.
    pub fn encode(self, put_body: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut out = BytesMut::new();
        (self.magic, self.version).put(&mut out);
        put_body(&mut out);
        crc32fast::hash(&out).put(&mut out);
        out.freeze()
    }

    /// Checks the checksum and the magic of a file. Returns its version and its body.
    pub fn decode(self, mut bytes: Bytes) -> Result<(u16, Bytes), DecodeError> {
        let crc: u32 = bytes.split_off(bytes.len().saturating_sub(4)).read()?;
        if crc != crc32fast::hash(&bytes) {
            return Err(DecodeError::invalid("its checksum does not match"));
        }
        if bytes.read::<[u8; 8]>()? != self.magic {
            return Err(DecodeError::invalid(format!("it is no {} file", self.name)));
        }
        Ok((bytes.read()?, bytes))
    }
}
