//! Encodings for fields that differ from the default of their type.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::{ByteSink, ByteSource, Decode, DecodeError, Encode};
use crate::limits;
use crate::types::{NodeId, Slot};

/// An encoding of `T` other than its default.
pub trait CustomFieldCodec<T> {
    fn put(&self, value: &T, out: &mut impl ByteSink);
    /// Reads a value from the front of `input`.
    fn get(&self, input: &mut impl ByteSource) -> Result<T, DecodeError>;

    /// Reads a value that must fill `input`.
    fn decode(&self, mut input: impl ByteSource) -> Result<T, DecodeError> {
        let value = self.get(&mut input)?;
        input.expect_end().map(|()| value)
    }
}

/// A value, to be encoded in the format `F`.
#[derive(Debug)]
pub struct Formatted<'a, F, T>(pub F, pub &'a T);

impl<T, F: CustomFieldCodec<T>> Encode for Formatted<'_, F, T> {
    fn put(&self, out: &mut impl ByteSink) {
        self.0.put(self.1, out);
    }
}

/// A count and that many items. Decoding refuses a count above the limit.
#[derive(Clone, Copy, Debug)]
pub enum LengthPrefixedListCodec {
    /// A `u16` count, its limit, and its name in errors.
    U16(usize, &'static str),
    /// A `u32` count, its limit, and its name in errors.
    U32(usize, &'static str),
}

/// A list with a `u32` count that only the input's length limits.
pub const LIST32: LengthPrefixedListCodec = LengthPrefixedListCodec::U32(usize::MAX, "list");
/// A list with at most one item per node of a cluster.
pub const NODES: LengthPrefixedListCodec = LengthPrefixedListCodec::U16(limits::NODES_MAX, "number of nodes");

impl LengthPrefixedListCodec {
    /// Reads the count.
    #[inline]
    pub fn decode_len(self, input: &mut impl ByteSource) -> Result<usize, DecodeError> {
        match self {
            Self::U16(max, what) => input.read_len16(max, what),
            Self::U32(max, what) => input.read_len32(max, what),
        }
    }
}

impl<T: Encode + Decode> CustomFieldCodec<Vec<T>> for LengthPrefixedListCodec {
    #[inline]
    fn put(&self, items: &Vec<T>, out: &mut impl ByteSink) {
        match self {
            Self::U16(..) => out.put_list16(items.iter()),
            Self::U32(..) => out.put_list32(items.iter()),
        }
    }

    #[inline]
    fn get(&self, input: &mut impl ByteSource) -> Result<Vec<T>, DecodeError> {
        let count = self.decode_len(input)?;
        input.read_vec(count)
    }
}

/// A list with a `u16` count, or 65,535 and then a `u32` count: for lists that earlier releases kept short.
#[derive(Clone, Copy, Debug)]
pub struct LongListCodec;

impl LongListCodec {
    #[inline]
    pub fn put_len(self, len: usize, out: &mut impl ByteSink) {
        out.put_len16(len.min(u16::MAX.into()));
        if usize::from(u16::MAX) <= len {
            out.put_len32(len);
        }
    }

    #[inline]
    pub fn decode_len(self, input: &mut impl ByteSource) -> Result<usize, DecodeError> {
        match input.read::<u16>()? {
            u16::MAX => match input.read::<u32>()? {
                len if len < u32::from(u16::MAX) => Err(DecodeError::OutOfBounds { what: "long count" }),
                len => Ok(len as usize),
            },
            len => Ok(len.into()),
        }
    }
}

impl<T: Encode + Decode> CustomFieldCodec<Vec<T>> for LongListCodec {
    #[inline]
    fn put(&self, items: &Vec<T>, out: &mut impl ByteSink) {
        self.put_len(items.len(), out);
        items.iter().for_each(|item| item.put(out));
    }

    #[inline]
    fn get(&self, input: &mut impl ByteSource) -> Result<Vec<T>, DecodeError> {
        let count = self.decode_len(input)?;
        input.read_vec(count)
    }
}

/// A list, a condition that it must meet in both directions, and the condition's name in errors.
#[derive(Debug)]
pub struct ValidatedListCodec<T>(pub LengthPrefixedListCodec, pub fn(&[T]) -> bool, pub &'static str);

impl<T: Encode + Decode> CustomFieldCodec<Vec<T>> for ValidatedListCodec<T> {
    fn put(&self, items: &Vec<T>, out: &mut impl ByteSink) {
        out.assert_encodable(|| self.1(items), self.2);
        self.0.put(items, out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Vec<T>, DecodeError> {
        let items: Vec<T> = self.0.get(input)?;
        if self.1(&items) { Ok(items) } else { Err(DecodeError::OutOfBounds { what: self.2 }) }
    }
}

/// Ranges of slots in canonical form: ascending, and neither empty nor adjacent.
pub const SLOTS: ValidatedListCodec<RangeInclusive<Slot>> = ValidatedListCodec(
    LengthPrefixedListCodec::U16(usize::MAX, "list"),
    |slots| {
        slots.iter().all(|range| range.start() <= range.end())
            && slots.is_sorted_by(|a, b| a.end().number() + 1 < b.start().number())
    },
    "slot range",
);

/// A flag and, if it is set, a value in the given format.
#[derive(Debug)]
pub struct OptionalValueCodec<F>(pub F);

impl<T, F: CustomFieldCodec<T>> CustomFieldCodec<Option<T>> for OptionalValueCodec<F> {
    #[inline]
    fn put(&self, option: &Option<T>, out: &mut impl ByteSink) {
        option.is_some().put(out);
        if let Some(value) = option {
            self.0.put(value, out);
        }
    }

    #[inline]
    fn get(&self, input: &mut impl ByteSource) -> Result<Option<T>, DecodeError> {
        input.read::<bool>()?.then(|| self.0.get(input)).transpose()
    }
}

/// A key's name or a bound of names: a `u16` length and the bytes. Since 0.3, the greatest length says that a `u32` one
/// follows.
#[derive(Debug)]
pub struct KeyNameCodec;

impl CustomFieldCodec<Bytes> for KeyNameCodec {
    fn put(&self, name: &Bytes, out: &mut impl ByteSink) {
        if name.len() < u16::MAX.into() { out.put_bytes16(name) } else { (u16::MAX, name).put(out) }
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Bytes, DecodeError> {
        match input.read()? {
            u16::MAX => input.read(),
            len => input.read_raw(len.into()),
        }
    }
}

/// A `T` that is encoded as a `W`: the conversions to `W` and back.
#[derive(Debug)]
pub struct ConvertingCodec<T, W>(pub fn(&T) -> W, pub fn(W) -> Result<T, DecodeError>);

impl<T, W: Encode + Decode> CustomFieldCodec<T> for ConvertingCodec<T, W> {
    #[inline]
    fn put(&self, value: &T, out: &mut impl ByteSink) {
        self.0(value).put(out);
    }

    #[inline]
    fn get(&self, input: &mut impl ByteSource) -> Result<T, DecodeError> {
        self.1(input.read()?)
    }
}

/// Whole milliseconds as a `u32`, saturating.
pub const MILLIS32: ConvertingCodec<Duration, u32> = ConvertingCodec(
    |duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX),
    |ms| Ok(Duration::from_millis(ms.into())),
);

/// Whole milliseconds as a `u64`, saturating.
pub const MILLIS64: ConvertingCodec<Duration, u64> = ConvertingCodec(
    |duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
    |ms| Ok(Duration::from_millis(ms)),
);

/// A node id, or 0 for none.
pub const NODE_OR_ZERO: ConvertingCodec<Option<NodeId>, u32> =
    ConvertingCodec(|node| node.map_or(0, |node| node.0), |id| Ok((id != 0).then_some(NodeId(id))));

/// A byte string with a `u16` length.
#[derive(Debug)]
pub struct U16PrefixedBytesCodec;

impl CustomFieldCodec<Bytes> for U16PrefixedBytesCodec {
    fn put(&self, bytes: &Bytes, out: &mut impl ByteSink) {
        out.put_bytes16(bytes);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Bytes, DecodeError> {
        let len: u16 = input.read()?;
        input.read_raw(len.into())
    }
}

/// A text like any other, except that encoding cuts it to [`limits::TEXT_BYTES_MAX`] and does not panic.
#[derive(Debug)]
pub struct TruncatingTextCodec;

impl CustomFieldCodec<String> for TruncatingTextCodec {
    fn put(&self, text: &String, out: &mut impl ByteSink) {
        out.put_bytes16(&text.as_bytes()[..text.floor_char_boundary(limits::TEXT_BYTES_MAX)]);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<String, DecodeError> {
        input.read()
    }
}
