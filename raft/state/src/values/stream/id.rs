//! Entry ids: a time in milliseconds, and a sequence number within it.

use std::fmt;
use std::ops::RangeInclusive;

use steadfast_codec::types::LogTime;

use crate::entry::call::RedisReply;
use crate::failure::Failure;

pub(crate) const INVALID_ID: Failure =
    Failure::invalid_argument("Invalid stream ID specified as stream command argument");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamEntryId(u128);

/// Bytes of an encoded id. They sort in id order.
pub(crate) const ID_BYTES: usize = 16;

impl StreamEntryId {
    /// Lower than any entry's id.
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const MAX: Self = Self(u128::MAX);

    pub(crate) fn new(ms: u64, number: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(number))
    }

    /// Parses an id, whose sequence number may be omitted.
    pub(crate) fn parse(text: &[u8], number: u64) -> Result<Self, Failure> {
        let mut parts = text.splitn(2, |byte| *byte == b'-').map(parse_id_part);
        match (parts.next().flatten(), parts.next()) {
            (Some(ms), None) => Ok(Self::new(ms, number)),
            (Some(ms), Some(Some(number))) => Ok(Self::new(ms, number)),
            _ => Err(INVALID_ID),
        }
    }

    /// Parses the bounds of a range: `-` and `+` are the least and the greatest id, and a leading ( excludes.
    pub(crate) fn parse_range(first: &[u8], last: &[u8]) -> Result<RangeInclusive<Self>, Failure> {
        Ok(Self::parse_range_start(first)?..=Self::parse_range_end(last)?)
    }

    pub(crate) fn parse_range_start(text: &[u8]) -> Result<Self, Failure> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            [b'(', rest @ ..] if !rest.is_empty() => {
                let next = Self::parse(rest, 0)?.successor();
                next.ok_or_else(|| "invalid start ID for the interval".into())
            }
            _ => Self::parse(text, 0),
        }
    }

    fn parse_range_end(text: &[u8]) -> Result<Self, Failure> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            [b'(', rest @ ..] if !rest.is_empty() => {
                let before = Self::parse(rest, u64::MAX)?.0.checked_sub(1);
                before.map(Self).ok_or_else(|| "invalid end ID for the interval".into())
            }
            _ => Self::parse(text, u64::MAX),
        }
    }

    pub(crate) fn successor(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Returns the id generated at this time for the entry after `self`.
    pub(crate) fn next_auto(self, now: LogTime) -> Option<Self> {
        if self.ms() < now.0 { Some(Self::new(now.0, 0)) } else { self.successor() }
    }

    /// Returns the next id when only its time is specified.
    pub(crate) fn next_in_ms(self, ms: u64) -> Option<Self> {
        match self.successor() {
            _ if self.ms() != ms => Some(Self::new(ms, 0)),
            next => next.filter(|next| next.ms() == ms),
        }
    }

    pub(crate) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    #[expect(clippy::cast_possible_truncation, reason = "the lower half of 128 bits")]
    pub(crate) fn sequence(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn to_bytes(self) -> [u8; ID_BYTES] {
        self.0.to_be_bytes()
    }

    pub(crate) fn decode_leading_bytes(bytes: &[u8]) -> Self {
        let bytes = bytes.first_chunk();
        Self(u128::from_be_bytes(*bytes.expect("a record has all its parts")))
    }

    pub(crate) fn to_reply(self) -> RedisReply {
        RedisReply::Bytes(self.to_string().into())
    }
}

/// Parses a part of an id. As in C, spaces and a plus may come first.
pub(crate) fn parse_id_part(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

impl fmt::Display for StreamEntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.sequence())
    }
}
