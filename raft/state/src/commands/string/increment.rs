//! Counters: adding to the number under a key.

use bytes::Bytes;
use steadfast_codec::types::Value;

use crate::commands::args::parse_integer;
use crate::entry::increment::{IncrementCommand, IncrementError, IncrementResult, IncrementTtlPolicy};
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::{StoredKeyValue, StoredString};

/// Longest decimal text of a counter's sum: that of `i64::MIN`.
pub(crate) const SUM_BYTES_MAX: u64 = 20;

pub(crate) fn apply_increment(
    edit: &mut KeyspaceWriteView<'_>,
    asked: &IncrementCommand,
) -> Result<IncrementResult, IncrementError> {
    let before = edit.get(&asked.key);
    let (created, kept) = (before.is_none(), before.and_then(StoredKeyValue::deadline));
    let value = checked_sum(before, asked)?;
    let deadline = match asked.ttl_policy {
        IncrementTtlPolicy::OnCreate(ttl) if created => Some(edit.deadline_after(ttl)),
        IncrementTtlPolicy::Renew(ttl) => Some(edit.deadline_after(ttl)),
        IncrementTtlPolicy::Keep | IncrementTtlPolicy::OnCreate(_) => edit.deadline_or_default(&asked.key, kept),
    };
    let text = Value::try_from(Bytes::from(value.to_string())).expect("twenty bytes at most");
    super::put_keeping_flags(edit, &asked.key, text, deadline);
    Ok(IncrementResult { value, created, deadline })
}

fn checked_sum(before: Option<&StoredKeyValue>, asked: &IncrementCommand) -> Result<i64, IncrementError> {
    let current = match before {
        None => asked.initial,
        Some(stored) => {
            let value = stored.as_string().map(StoredString::value_bytes);
            value.and_then(parse_integer).ok_or(IncrementError::NotANumber)?
        }
    };
    let sum = current.checked_add(asked.by).ok_or(IncrementError::Overflow { current })?;
    let below = asked.min.is_some_and(|min| sum < min);
    let above = asked.max.is_some_and(|max| max < sum);
    if below || above { Err(IncrementError::OutOfBounds { current }) } else { Ok(sum) }
}
