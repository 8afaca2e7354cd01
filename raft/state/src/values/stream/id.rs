//! Entry ids: a time in milliseconds, and a sequence number within it.

use std::fmt;
use std::ops::RangeInclusive;

use steadfast_codec::types::LogTime;

use crate::entry::call::Output;
use crate::failure::Failure;

/// Redis's error for an invalid id.
pub const INVALID: Failure =
    Failure::invalid("Invalid stream ID specified as stream command argument");

/// The id of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(u128);

/// Bytes of an encoded id. They sort in id order.
pub const ID_BYTES: usize = 16;

impl Id {
    /// Lower than any entry's id.
    pub const ZERO: Self = Self(0);
    /// The greatest.
    pub const MAX: Self = Self(u128::MAX);

    /// Builds an id from its parts.
    pub fn new(ms: u64, number: u64) -> Self {
        Self(u128::from(ms) << 64 | u128::from(number))
    }

    /// Parses an id, whose sequence number may be omitted.
    pub fn parse(text: &[u8], number: u64) -> Result<Self, Failure> {
        let mut parts = text.splitn(2, |byte| *byte == b'-').map(whole);
        match (parts.next().flatten(), parts.next()) {
            (Some(ms), None) => Ok(Self::new(ms, number)),
            (Some(ms), Some(Some(number))) => Ok(Self::new(ms, number)),
            _ => Err(INVALID),
        }
    }

    /// Parses the bounds of a range: `-` and `+` are the least and the greatest id, and a leading ( excludes.
    pub fn range(first: &[u8], last: &[u8]) -> Result<RangeInclusive<Self>, Failure> {
        Ok(Self::start(first)?..=Self::end(last)?)
    }

    /// Parses the start of a range.
    pub fn start(text: &[u8]) -> Result<Self, Failure> {
        match text {
            b"-" => Ok(Self::ZERO),
            b"+" => Ok(Self::MAX),
            [b'(', rest @ ..] if !rest.is_empty() => {
                let next = Self::parse(rest, 0)?.next();
                next.ok_or_else(|| "invalid start ID for the interval".into())
            }
            _ => Self::parse(text, 0),
        }
    }

    fn end(text: &[u8]) -> Result<Self, Failure> {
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

    /// Returns the next one, if there is one.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Returns the id generated at this time for the entry after `self`.
    pub fn next_at(self, now: LogTime) -> Option<Self> {
        if self.ms() < now.0 { Some(Self::new(now.0, 0)) } else { self.next() }
    }

    /// Returns the next id when only its time is specified.
    pub fn next_of(self, ms: u64) -> Option<Self> {
        match self.next() {
            _ if self.ms() != ms => Some(Self::new(ms, 0)),
            next => next.filter(|next| next.ms() == ms),
        }
    }

    /// Returns its time.
    pub fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Returns its sequence number.
    #[expect(clippy::cast_possible_truncation, reason = "the lower half of 128 bits")]
    pub fn number(self) -> u64 {
        self.0 as u64
    }

    /// Returns its bytes.
    pub fn to_bytes(self) -> [u8; ID_BYTES] {
        self.0.to_be_bytes()
    }

    /// Reads it off the front of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        let bytes = bytes.first_chunk();
        Self(u128::from_be_bytes(*bytes.expect("a record has all its parts")))
    }

    /// Returns it as a reply.
    pub fn output(self) -> Output {
        Output::Bytes(self.to_string().into())
    }
}

/// Parses a part of an id. As in C, spaces and a plus may come first.
pub fn whole(text: &[u8]) -> Option<u64> {
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms(), self.number())
    }
}
