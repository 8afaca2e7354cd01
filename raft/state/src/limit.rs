//! Errors of limits that Redis does not have, and how they [undo a transaction](FailureKind::is_limit).

use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};

/// The error for too long a string before 0.3, when the limit was no setting.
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
    Failure::from_static(FailureKind::ReplyTooLarge, "the answer would be too large; read it in parts with GETRANGE");
pub const REPLIES_TOO_LARGE: Failure = Failure::from_static(
    FailureKind::ReplyTooLarge,
    "the answers are too large together; this command was not carried out",
);
pub(crate) const VALUES_TOO_LARGE: Failure =
    Failure::from_static(FailureKind::ReplyTooLarge, "the values are too large together");
pub const SCRIPT_REPLY_TOO_LARGE: Failure =
    Failure::from_static(FailureKind::ReplyTooLarge, "the answer of the script is too large");

/// A read or a script has exceeded its [budget](steadfast_codec::budget).
pub const OVER_BUDGET: Failure = Failure::from_static(
    FailureKind::OutOfMemory,
    "the command needs more memory while it runs than memory_limit has room for; nothing was changed, so work on less at once",
);

pub const NEEDS_FULL_RUN: Failure = Failure::from_static(FailureKind::Slow, "the script needs more time");
pub(crate) const NEEDS_OTHER_SHARDS: Failure =
    Failure::from_static(FailureKind::OtherShards, "the script needs other shards");
pub(crate) const NEEDS_LOCKED_KEYS: Failure = Failure::from_static(FailureKind::Locked, "the script needs locked keys");
/// The leader acts on this itself: it runs the batch again after a pause.
pub const NEEDS_WAITERS_SERVED: Failure =
    Failure::from_static(FailureKind::Locked, "the script would take the item of a blocked client");
/// As after any failure of this kind, the sender of a pipeline then sends its commands one by one.
pub(crate) const NEEDS_OWN_BATCH: Failure =
    Failure::from_static(FailureKind::ReplyTooLarge, "the script would take an item that its pipeline has pushed");

/// Redis's error for an unknown script hash. Clients then send the source.
pub const NO_SCRIPT: Failure = Failure::custom("NOSCRIPT No matching script. Please use EVAL.");

/// A payload of `RESTORE` has an item that is too large, or is malformed.
pub(crate) const BAD_RESTORE_PAYLOAD: Failure = Failure::from_static(FailureKind::Limit, "Bad data format");

/// The failure of a script that `SCRIPT KILL` has ended.
pub const KILLED: Failure =
    Failure::from_static(FailureKind::ScriptTimeout, "the script was ended by SCRIPT KILL; nothing was changed");

/// Returns the failure of a batch of several scripts, of which `SCRIPT KILL` has ended the call at `position`.
pub fn killed_at(position: usize) -> Failure {
    KILLED.with_suffix(&format!(" (the script was command {})", position + 1))
}

impl RedisReply {
    /// Whether a command changed nothing, because its reply would have exceeded the limit.
    pub fn is_too_large(&self) -> bool {
        self.failed_with(FailureKind::ReplyTooLarge)
    }

    /// Whether a read exceeded a limit that is higher for a [paged](crate::commands::paged) one.
    pub fn needs_paged_read(&self) -> bool {
        self.is_too_large() || self.failed_with(FailureKind::TooManyVisits)
    }
}

/// Returns the limit that a call exceeded, if `output` says so.
pub fn as_limit_failure(output: &RedisReply) -> Option<&Failure> {
    output.failure().filter(|failure| failure.kind().is_limit())
}
