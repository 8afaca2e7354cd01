//! Errors of limits that Redis does not have, and how they [undo a transaction](FailureKind::is_limit).

use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};

/// Before 0.3 the limit was no setting.
pub(crate) const STRING_TOO_LONG_V0_2: Failure =
    Failure::from_static(FailureKind::Limit, "string exceeds maximum allowed size (proto-max-bulk-len)");
pub(crate) const STRING_TOO_LONG: Failure =
    Failure::from_static(FailureKind::Limit, "string exceeds maximum allowed size (value_bytes_max)");
pub(crate) const TOO_MANY_VISITS: Failure = Failure::from_static(
    FailureKind::TooManyVisits,
    "this command would look at too many items at once; nothing was changed",
);
/// A read found a string that is too long to be returned at once.
pub(crate) const STRING_REPLY_TOO_LARGE: Failure =
    Failure::from_static(FailureKind::Limit, "the answer would be too large; read it in parts with GETRANGE");
pub const REPLIES_TOO_LARGE: Failure =
    Failure::from_static(FailureKind::Limit, "the answers are too large together; this command was not carried out");

/// The only reply of a batch with a script that needs more than a brief run. Clients never see it.
pub const NEEDS_FULL_RUN: Failure = Failure::from_static(FailureKind::Slow, "the script needs more time");
/// The only reply of a batch with a script that needs keys of other shards, or locked ones. Clients never see it.
pub const NEEDS_OTHER_SHARDS: Failure = Failure::from_static(FailureKind::CrossSlot, "the script needs other shards");

/// Redis's error for an unknown script hash. Clients then send the source.
pub const NO_SCRIPT: Failure = Failure::custom("NOSCRIPT No matching script. Please use EVAL.");

/// What the errors about the size of a reply say, in every release. Their kind does not travel between nodes.
const TOO_LARGE_PHRASES: [&str; 3] =
    ["the answer would be too large", "are too large together", "the answer of the script is too large"];
/// A payload of `RESTORE` has an item that is too large, or is malformed.
pub(crate) const BAD_RESTORE_PAYLOAD: Failure = Failure::from_static(FailureKind::Limit, "Bad data format");

impl RedisReply {
    /// Whether a command or its transaction changed nothing, because its reply would have exceeded the limit.
    pub fn is_too_large(&self) -> bool {
        self.failure().is_some_and(|failure| {
            matches!(failure.kind(), FailureKind::Limit | FailureKind::Generic | FailureKind::RolledBack)
                && TOO_LARGE_PHRASES.iter().any(|phrase| failure.message().contains(phrase))
        })
    }

    /// Whether a read exceeded a limit that is higher for a [paged](crate::commands::paged) one.
    pub fn needs_paged_read(&self) -> bool {
        self.is_too_large() || self.failure().is_some_and(|failure| failure.message() == TOO_MANY_VISITS.message())
    }
}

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
