//! Storing a value.

use steadfast_codec::types::{Key, TtlMs, Value};

use crate::entry::{CommandResult, Condition};
use crate::keyspace::Edit;

/// Stores a value, and with it a deadline or none.
pub fn put(
    edit: &mut Edit<'_>,
    key: &Key,
    value: &Value,
    ttl: Option<TtlMs>,
    condition: Condition,
) -> CommandResult {
    if let Err(current) = edit.check(key, condition) {
        return CommandResult::ConditionFailed { current };
    }
    let deadline = ttl.map(|ttl| edit.deadline(ttl)).or_else(|| edit.default_deadline(key));
    CommandResult::Stored { created: !edit.put(key, value, deadline), deadline }
}
