//! Atomic counters: the increment command and its results.
//!
//! A counter is an ordinary value that holds a canonical decimal number: `+7` and `007` are not numbers.

use steadfast_codec::types::{Key, LogTime, TtlMs};

/// Adds to the number under a key. Nothing changes if the value is no number, or the sum is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncrementCommand {
    pub key: Key,
    pub by: i64,
    /// The starting value for a missing key.
    pub initial: i64,
    pub min: Option<i64>,
    pub max: Option<i64>,
    pub ttl_policy: IncrementTtlPolicy,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IncrementTtlPolicy {
    /// Leaves the TTL alone: a key that the increment creates gets none.
    #[default]
    Keep,
    /// A key that the increment creates gets this TTL; an existing key keeps its deadline, or none.
    OnCreate(TtlMs),
    /// The key gets this TTL from now, whatever it had before.
    Renew(TtlMs),
}

/// The result of a successful increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncrementResult {
    pub value: i64,
    /// Whether the key is new.
    pub created: bool,
    pub deadline: Option<LogTime>,
}

/// Why an increment failed. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncrementError {
    /// The value is not a 64-bit integer in canonical decimal form.
    #[error("what is stored there is no integer")]
    NotANumber,
    #[error("the sum would pass the bound; the number is {current}")]
    OutOfBounds { current: i64 },
    #[error("the sum would not fit into 64 bits; the number is {current}")]
    Overflow {
        /// The current value.
        current: i64,
    },
}

impl IncrementTtlPolicy {
    pub fn ttl(self) -> Option<TtlMs> {
        match self {
            Self::Keep => None,
            Self::OnCreate(ttl) | Self::Renew(ttl) => Some(ttl),
        }
    }
}
