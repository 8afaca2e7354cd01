//! The default encodings of standard types and of [`crate::types`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use super::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout};
use crate::limits;
use crate::types::{
    BootNumber, ClusterId, DirectoryId, GroupId, LeaderTerm, LogPosition, LogTime, MembershipOperationId, NodeId,
    ReleaseVersion, ReplicaId, ReplicaRole, Revision, ShardId, Slot, SlotMapEpoch, TtlMs, Value, ValueMetadata, Vote,
    WalSequence,
};

const _: () = assert!(limits::LARGE_VALUE_BYTES_MAX <= u32::MAX as usize);

/// Implements `Encode` and `Decode` from two expressions. Type parameters must have an encoding themselves.
macro_rules! encoding {
    ($(<$($param:ident),+>)? for $type:ty, |$this:pat_param, $out:ident| $put:expr, |$input:ident| $get:expr) => {
        impl$(<$($param: Encode),+>)? Encode for $type {
            #[inline]
            fn put(&self, $out: &mut impl ByteSink) {
                let $this = self;
                $put;
            }
        }

        impl$(<$($param: Decode),+>)? Decode for $type {
            #[inline]
            fn get($input: &mut impl ByteSource) -> Result<Self, DecodeError> {
                $get
            }
        }
    };
}

macro_rules! integers {
    ($($type:ty),+) => {$(
        impl Encode for $type {
            #[inline]
            fn put(&self, out: &mut impl ByteSink) {
                put_endian(out, self.to_le_bytes(), self.to_be_bytes());
            }
        }

        impl Decode for $type {
            #[inline]
            fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
                get_endian(input, Self::from_le_bytes, Self::from_be_bytes)
            }
        }
    )+};
}

#[inline]
fn put_endian<S: ByteSink, const N: usize>(out: &mut S, little: [u8; N], big: [u8; N]) {
    out.put_raw(if S::LITTLE_ENDIAN { &little } else { &big });
}

#[inline]
fn get_endian<S: ByteSource, T, const N: usize>(
    input: &mut S,
    little: impl FnOnce([u8; N]) -> T,
    big: impl FnOnce([u8; N]) -> T,
) -> Result<T, DecodeError> {
    let bytes = input.read()?;
    Ok(if S::LITTLE_ENDIAN { little(bytes) } else { big(bytes) })
}

integers!(u8, u16, u32, u64, u128, i64);

/// A tuple is its members, in order.
macro_rules! tuples {
    ($(($($param:ident $index:tt),+))+) => {$(
        encoding!(<$($param),+> for ($($param),+),
            |tuple, out| { $(tuple.$index.put(out);)+ },
            |input| Ok(($(input.read::<$param>()?),+)));
    )+};
}

tuples!((A 0, B 1) (A 0, B 1, C 2) (A 0, B 1, C 2, D 3) (A 0, B 1, C 2, D 3, E 4));

impl<T: Encode> Encode for &T {
    #[inline]
    fn put(&self, out: &mut impl ByteSink) {
        T::put(self, out);
    }
}

impl<const N: usize> Encode for [u8; N] {
    #[inline]
    fn put(&self, out: &mut impl ByteSink) {
        out.put_raw(self);
    }
}

impl<const N: usize> Decode for [u8; N] {
    #[inline]
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let array = *input.remaining_bytes().first_chunk().ok_or(DecodeError::Truncated)?;
        input.skip(N)?;
        Ok(array)
    }
}

encoding!(for (), |(), out| out.put_raw(&[]), |_input| Ok(()));
encoding!(<T> for Box<T>, |value, out| T::put(value, out), |input| input.read().map(Self::new));
encoding!(<T> for Arc<T>, |value, out| T::put(value, out), |input| input.read().map(Self::new));

encoding!(for bool, |flag, out| u8::from(*flag).put(out), |input| match input.read()? {
    0 => Ok(false),
    1 => Ok(true),
    tag => Err(DecodeError::UnknownTag { what: "flag", tag }),
});

encoding!(<T> for Option<T>,
    |option, out| match option {
        Some(value) => (true, value).put(out),
        None => false.put(out),
    },
    |input| input.read::<bool>()?.then(|| input.read()).transpose());

encoding!(for Bytes, |bytes, out| out.put_bytes32(bytes), |input| {
    let len: u32 = input.read()?;
    input.read_raw(len as usize)
});

encoding!(for String,
|text, out| {
    out.assert_encodable(|| text.len() <= limits::TEXT_BYTES_MAX, "text");
    out.put_bytes16(text.as_bytes());
},
|input| {
    let len = input.read_len16(limits::TEXT_BYTES_MAX, "text")?;
    let text = Self::from_utf8(input.read_raw(len)?.into());
    text.map_err(|error| DecodeError::invalid(format!("a text is not UTF-8: {error}")))
});

fn get_list16<T: Decode, C: FromIterator<T>>(input: &mut impl ByteSource) -> Result<C, DecodeError> {
    let count: u16 = input.read()?;
    input.read_items(count.into())
}

encoding!(<T> for Vec<T>, |items, out| out.put_list16(items.iter()), |input| get_list16(input));

impl<T: Encode> Encode for BTreeSet<T> {
    fn put(&self, out: &mut impl ByteSink) {
        out.put_list16(self.iter());
    }
}

impl<T: Decode + Ord> Decode for BTreeSet<T> {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        get_list16(input)
    }
}

impl<K: Encode, V: Encode> Encode for BTreeMap<K, V> {
    fn put(&self, out: &mut impl ByteSink) {
        out.put_list16(self.iter());
    }
}

impl<K: Decode + Ord, V: Decode> Decode for BTreeMap<K, V> {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        get_list16(input)
    }
}

encoding!(<T> for RangeInclusive<T>,
    |range, out| (range.start(), range.end()).put(out),
    |input| Ok(input.read()?..=input.read()?));

layout!(struct BootNumber { 0 });
layout!(struct ClusterId { 0 });
layout!(struct DirectoryId { 0 });
layout!(struct SlotMapEpoch { 0 });
layout!(struct LogTime { 0 });
layout!(struct NodeId { 0 });
layout!(struct MembershipOperationId { 0 });
layout!(struct ReplicaId { 0 });
layout!(struct Revision { 0 });
layout!(struct WalSequence { 0 });
layout!(struct ShardId { 0 });
layout!(struct LeaderTerm { number, leader });
layout!(struct LogPosition { term, index });
layout!(struct Vote { term, committed });
layout!(struct ReleaseVersion { major, minor });
layout!(enum ReplicaRole as u8, "role",
    [Self::Leader, Self::Follower, Self::Candidate, Self::Learner, Self::Halted]);

encoding!(for GroupId,
    |group, out| group.to_bits().put(out),
    |input| input.read().map(Self::from_bits));

encoding!(for Slot,
    |slot, out| slot.number().put(out),
    |input| Self::new(input.read()?).ok_or(DecodeError::OutOfBounds { what: "slot" }));

/// In the length of a value, since 0.3: its metadata precedes its bytes.
const HAS_METADATA: usize = 1 << 31;

/// In the length of a value, since 0.7: [`ValueMetadata::is_item`].
const IS_ITEM: usize = 1 << 30;

encoding!(for ValueMetadata, |it, out| (it.flags, it.is_stale, it.is_claimed).put(out), |input| {
    let (flags, is_stale, is_claimed) = input.read()?;
    Ok(Self { flags, is_stale, is_claimed, is_item: false })
});

impl Value {
    /// Encodes bytes and their metadata as a `Value`, without building one.
    #[inline]
    pub fn encode_parts(bytes: &[u8], metadata: ValueMetadata, out: &mut impl ByteSink) {
        let head = bytes.len() | if metadata.is_item { IS_ITEM } else { 0 };
        if metadata.has_fields() {
            out.put_len32(head | HAS_METADATA);
            metadata.put(out);
        } else {
            out.put_len32(head);
        }
        out.put_raw(bytes);
    }
}

encoding!(for Value, |value, out| Value::encode_parts(value.as_bytes(), value.metadata(), out), |input| {
    let head = input.read::<u32>()? as usize;
    let (len, has_metadata) = (head & !(HAS_METADATA | IS_ITEM), head & HAS_METADATA != 0);
    let len = crate::check_limit(len, limits::LARGE_VALUE_BYTES_MAX, "value")?;
    let metadata: ValueMetadata = if has_metadata { input.read()? } else { ValueMetadata::default() };
    if has_metadata && metadata.is_default() {
        return Err(DecodeError::OutOfBounds { what: "metadata of a value" });
    }
    let metadata = ValueMetadata { is_item: head & IS_ITEM != 0, ..metadata };
    Ok(Value::try_from(input.read_raw(len)?).expect("its length was checked").with_metadata(metadata))
});

const TTL_MS_RANGE: RangeInclusive<u64> = 1..=limits::TTL_MS_MAX;

encoding!(for TtlMs,
|ttl, out| {
    out.assert_encodable(|| TTL_MS_RANGE.contains(&ttl.0), "time to live");
    ttl.0.put(out);
},
|input| match input.read()? {
    ms if TTL_MS_RANGE.contains(&ms) => Ok(Self(ms)),
    _ => Err(DecodeError::OutOfBounds { what: "time to live" }),
});
