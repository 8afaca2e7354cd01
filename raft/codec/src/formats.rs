//! Encodings for fields that differ from the default of their type.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;

use super::{Decode, DecodeError, Encode, Sink, Source};
use crate::limits;
use crate::types::{NodeId, Slot};

/// An encoding of `T` other than its default.
pub trait Format<T> {
    /// Appends `value` to `out`.
    fn put(&self, value: &T, out: &mut impl Sink);
    /// Reads a value from the front of `input`.
    fn get(&self, input: &mut impl Source) -> Result<T, DecodeError>;

    /// Reads a value that must fill `input`.
    fn decode(&self, mut input: impl Source) -> Result<T, DecodeError> {
        let value = self.get(&mut input)?;
        input.end().map(|()| value)
    }
}

/// A value, to be encoded in the format `F`.
#[derive(Debug)]
pub struct Formatted<'a, F, T>(pub F, pub &'a T);

impl<T, F: Format<T>> Encode for Formatted<'_, F, T> {
    fn put(&self, out: &mut impl Sink) {
        self.0.put(self.1, out);
    }
}

/// A count and that many items. Decoding refuses a count above the limit.
#[derive(Clone, Copy, Debug)]
pub enum List {
    /// A `u16` count, its limit, and its name in errors.
    U16(usize, &'static str),
    /// The same with a `u32` count.
    U32(usize, &'static str),
}

/// A list with a `u32` count that only the input's length limits.
pub const LIST32: List = List::U32(usize::MAX, "list");
/// A list with at most one item per node of a cluster.
pub const NODES: List = List::U16(limits::NODES_MAX, "number of nodes");

impl List {
    /// Reads the count.
    #[inline]
    pub fn get_len(self, input: &mut impl Source) -> Result<usize, DecodeError> {
        match self {
            Self::U16(max, what) => input.read_len16(max, what),
            Self::U32(max, what) => input.read_len32(max, what),
        }
    }
}

impl<T: Encode + Decode> Format<Vec<T>> for List {
    #[inline]
    fn put(&self, items: &Vec<T>, out: &mut impl Sink) {
        match self {
            Self::U16(..) => out.list16(items.iter()),
            Self::U32(..) => out.list32(items.iter()),
        }
    }

    #[inline]
    fn get(&self, input: &mut impl Source) -> Result<Vec<T>, DecodeError> {
        let count = self.get_len(input)?;
        input.items(count)
    }
}

/// A list, a condition that it must meet in both directions, and the condition's name in errors.
#[derive(Debug)]
pub struct Checked<T>(pub List, pub fn(&[T]) -> bool, pub &'static str);

impl<T: Encode + Decode> Format<Vec<T>> for Checked<T> {
    fn put(&self, items: &Vec<T>, out: &mut impl Sink) {
        out.require(|| self.1(items), self.2);
        self.0.put(items, out);
    }

    fn get(&self, input: &mut impl Source) -> Result<Vec<T>, DecodeError> {
        let items: Vec<T> = self.0.get(input)?;
        if self.1(&items) { Ok(items) } else { Err(DecodeError::OutOfBounds { what: self.2 }) }
    }
}

/// Ranges of slots in canonical form: ascending, and neither empty nor adjacent.
pub const SLOTS: Checked<RangeInclusive<Slot>> = Checked(
    List::U16(usize::MAX, "list"),
    |slots| {
        slots.iter().all(|range| range.start() <= range.end())
            && slots.is_sorted_by(|a, b| a.end().number() + 1 < b.start().number())
    },
    "slot range",
);

/// A flag and, if it is set, a value in the given format.
#[derive(Debug)]
pub struct Optional<F>(pub F);

impl<T, F: Format<T>> Format<Option<T>> for Optional<F> {
    #[inline]
    fn put(&self, option: &Option<T>, out: &mut impl Sink) {
        option.is_some().put(out);
        if let Some(value) = option {
            self.0.put(value, out);
        }
    }

    #[inline]
    fn get(&self, input: &mut impl Source) -> Result<Option<T>, DecodeError> {
        input.read::<bool>()?.then(|| self.0.get(input)).transpose()
    }
}

/// A `T` that is encoded as a `W`: the conversions to `W` and back.
#[derive(Debug)]
pub struct Via<T, W>(pub fn(&T) -> W, pub fn(W) -> Result<T, DecodeError>);

impl<T, W: Encode + Decode> Format<T> for Via<T, W> {
    #[inline]
    fn put(&self, value: &T, out: &mut impl Sink) {
        self.0(value).put(out);
    }

    #[inline]
    fn get(&self, input: &mut impl Source) -> Result<T, DecodeError> {
        self.1(input.read()?)
    }
}

/// Whole milliseconds as a `u32`, saturating.
pub const MILLIS32: Via<Duration, u32> = Via(
    |duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX),
    |ms| Ok(Duration::from_millis(ms.into())),
);

/// Whole milliseconds as a `u64`, saturating.
pub const MILLIS64: Via<Duration, u64> = Via(
    |duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
    |ms| Ok(Duration::from_millis(ms)),
);

/// A node id, or 0 for none.
pub const NODE_OR_ZERO: Via<Option<NodeId>, u32> =
    Via(|node| node.map_or(0, |node| node.0), |id| Ok((id != 0).then_some(NodeId(id))));

/// A byte string with a `u16` length.
#[derive(Debug)]
pub struct Bytes16;

impl Format<Bytes> for Bytes16 {
    fn put(&self, bytes: &Bytes, out: &mut impl Sink) {
        out.bytes16(bytes);
    }

    fn get(&self, input: &mut impl Source) -> Result<Bytes, DecodeError> {
        let len: u16 = input.read()?;
        input.read_raw(len.into())
    }
}

/// A text like any other, except that encoding cuts it to [`limits::TEXT_BYTES_MAX`] and does not panic.
#[derive(Debug)]
pub struct TruncatedText;

impl Format<String> for TruncatedText {
    fn put(&self, text: &String, out: &mut impl Sink) {
        out.bytes16(&text.as_bytes()[..text.floor_char_boundary(limits::TEXT_BYTES_MAX)]);
    }

    fn get(&self, input: &mut impl Source) -> Result<String, DecodeError> {
        input.read()
    }
}
