//! Atomic counters: the increment command and its results.
//!
//! A counter is an ordinary value that holds a canonical decimal number: `+7` and `007` are not numbers.

use steadfast_codec::types::{Key, LogTime, TtlMs};

/// Adds to the number under a key. Nothing changes if the value is no number, or the sum is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Increment {
    /// The key.
    pub key: Key,
    /// How much is added.
    pub by: i64,
    /// The starting value for a missing key.
    pub initial: i64,
    /// The lower bound of the sum.
    pub min: Option<i64>,
    /// The upper bound of the sum.
    pub max: Option<i64>,
    /// The key's TTL.
    pub life: TtlPolicy,
}

/// What an increment does to the deadline of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TtlPolicy {
    /// Nothing: a key that it creates has no TTL.
    #[default]
    Kept,
    /// A key that it creates gets this TTL; an existing key keeps its deadline, or none.
    OfCreated(TtlMs),
    /// The key gets this TTL from now, whatever it had before.
    Renewed(TtlMs),
}

/// The result of a successful increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncrementResult {
    /// The sum.
    pub value: i64,
    /// Whether there was no such key before.
    pub created: bool,
    /// When the key expires, if ever.
    pub deadline: Option<LogTime>,
}

/// Why an increment failed. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncrementError {
    /// The value is not a 64-bit integer in canonical decimal form.
    #[error("what is stored there is no integer")]
    NotANumber,
    /// The sum would be outside the bounds.
    #[error("the sum would pass the bound; the number is {current}")]
    PastBound {
        /// The current value.
        current: i64,
    },
    /// The sum overflows 64 bits.
    #[error("the sum would not fit into 64 bits; the number is {current}")]
    Overflow {
        /// The current value.
        current: i64,
    },
}

impl TtlPolicy {
    /// Returns its time to live, if it names one.
    pub fn ttl(self) -> Option<TtlMs> {
        match self {
            Self::Kept => None,
            Self::OfCreated(ttl) | Self::Renewed(ttl) => Some(ttl),
        }
    }
}
