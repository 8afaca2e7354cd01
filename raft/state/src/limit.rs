//! Errors of limits that Redis does not have, and how they [undo a transaction](FailureKind::is_limit).

use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};

pub(crate) const STRING_TOO_LONG: Failure =
    Failure::from_static(FailureKind::Limit, "string exceeds maximum allowed size (proto-max-bulk-len)");
pub(crate) const TOO_MANY_VISITS: Failure = Failure::from_static(
    FailureKind::TooManyVisits,
    "this command would look at too many items at once; nothing was changed",
);
/// A payload of `RESTORE` has an item that is too large, or is malformed.
pub(crate) const BAD_RESTORE_PAYLOAD: Failure = Failure::from_static(FailureKind::Limit, "Bad data format");

/// Returns the limit that a call exceeded, if `output` says so.
pub fn as_limit_failure(output: &RedisReply) -> Option<&Failure> {
    output.failure().filter(|failure| failure.kind().is_limit())
}

/// Returns the error of a whole transaction if one of its replies is `output`, and that undoes it.
pub(crate) fn abort_error_for(output: &RedisReply) -> Option<Failure> {
    as_limit_failure(output).map(Failure::to_execabort_error)
}

/// Returns the error of a transaction with these replies, if it was undone.
pub fn find_abort_error(outputs: &[RedisReply]) -> Option<Failure> {
    let [RedisReply::Failed(failure)] = outputs else { return None };
    (failure.kind() == FailureKind::RolledBack).then(|| failure.clone())
}
