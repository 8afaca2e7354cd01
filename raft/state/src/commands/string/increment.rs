//! Counters: adding to the number under a key.

use bytes::Bytes;
use steadfast_codec::types::Value;

use crate::commands::args::integer;
use crate::entry::increment::{Counted, Increment, TtlPolicy, Uncounted};
use crate::entry::{CommandResult, Condition};
use crate::keyspace::Edit;
use crate::keyspace::stored::{Plain, Stored};

/// Longest decimal text of a sum: that of the minimum.
pub const SUM_BYTES_MAX: u64 = 20;

/// Adds to a number, if the condition holds.
pub fn increment_if(edit: &mut Edit<'_>, asked: &Increment, condition: Condition) -> CommandResult {
    match edit.check(&asked.key, condition).map(|()| increment(edit, asked)) {
        Ok(Ok(counted)) => CommandResult::Counted(counted),
        Ok(Err(uncounted)) => CommandResult::Uncounted(uncounted),
        Err(current) => CommandResult::ConditionFailed { current },
    }
}

/// Adds to a number, or returns why it is unchanged.
pub fn increment(edit: &mut Edit<'_>, asked: &Increment) -> Result<Counted, Uncounted> {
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
    Ok(Counted { value, created, deadline })
}

fn sum(before: Option<&Stored>, asked: &Increment) -> Result<i64, Uncounted> {
    let current = match before {
        None => asked.initial,
        Some(stored) => {
            let value = stored.plain().map(Plain::value_bytes);
            value.and_then(integer).ok_or(Uncounted::NotANumber)?
        }
    };
    let sum = current.checked_add(asked.by).ok_or(Uncounted::Overflow { current })?;
    let below = asked.min.is_some_and(|min| sum < min);
    let above = asked.max.is_some_and(|max| max < sum);
    if below || above { Err(Uncounted::PastBound { current }) } else { Ok(sum) }
}
