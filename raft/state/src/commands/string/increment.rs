//! Counters: adding to the number under a key.

use bytes::Bytes;
use steadfast_codec::types::Value;

use crate::commands::args::integer;
use crate::entry::increment::{Increment, IncrementError, IncrementResult, TtlPolicy};
use crate::keyspace::Edit;
use crate::keyspace::stored::{Plain, Stored};

/// Longest decimal text of a sum: that of the minimum.
pub const SUM_BYTES_MAX: u64 = 20;

/// Adds to a number, or returns why it is unchanged.
pub fn increment(
    edit: &mut Edit<'_>,
    asked: &Increment,
) -> Result<IncrementResult, IncrementError> {
    let before = edit.get(&asked.key);
    let (created, kept) = (before.is_none(), before.and_then(Stored::deadline));
    let value = sum(before, asked)?;
    let deadline = match asked.life {
        TtlPolicy::OfCreated(ttl) if created => Some(edit.deadline(ttl)),
        TtlPolicy::Renewed(ttl) => Some(edit.deadline(ttl)),
        TtlPolicy::Kept | TtlPolicy::OfCreated(_) => edit.or_default_deadline(&asked.key, kept),
    };
    let text = Value::try_from(Bytes::from(value.to_string())).expect("twenty bytes at most");
    edit.put(&asked.key, &text, deadline);
    Ok(IncrementResult { value, created, deadline })
}

fn sum(before: Option<&Stored>, asked: &Increment) -> Result<i64, IncrementError> {
    let current = match before {
        None => asked.initial,
        Some(stored) => {
            let value = stored.plain().map(Plain::value_bytes);
            value.and_then(integer).ok_or(IncrementError::NotANumber)?
        }
    };
    let sum = current.checked_add(asked.by).ok_or(IncrementError::Overflow { current })?;
    let below = asked.min.is_some_and(|min| sum < min);
    let above = asked.max.is_some_and(|max| max < sum);
    if below || above { Err(IncrementError::PastBound { current }) } else { Ok(sum) }
}
