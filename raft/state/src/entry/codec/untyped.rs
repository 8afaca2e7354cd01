//! The results of batches as releases before 0.4 have them.
//!
//! Before 0.4, a batch that was undone had one reply for all its calls, and only the text of that reply said why. A
//! batch that names such a release still gets that result, since its sender and the other replicas expect it.

use crate::entry::call::RedisReply;
use crate::entry::reply::{KeyCommandResult, WriteResult};
use crate::entry::request::{BatchExecutionContext, WriteRequest};
use crate::failure::{Failure, FailureKind};
use crate::rules::Rule;

/// How release 0.3 says that a script must run across shards.
const OTHER_SHARDS: Failure = Failure::from_static(FailureKind::CrossSlot, "the script needs other shards");

/// Returns the result that releases before 0.4 give a batch that `why` has undone.
pub(crate) fn undone_as_reply(why: Failure, batch: &BatchExecutionContext) -> WriteResult {
    let error = if batch.is_transaction && why.kind().is_limit() { why.to_execabort_error() } else { why };
    WriteResult::executed([KeyCommandResult::Output(error.into())])
}

/// Reverses `undone_as_reply` for a result that a release before 0.4 may have made: that of a batch that names such a
/// release, or a recorded result.
///
/// Only a result that is one failure is looked at. That has changed nothing, so no text can make a write run twice.
pub fn restore_undone(result: &mut WriteResult, request: &WriteRequest) {
    let Some(batch) = request.batch_options() else { return };
    let is_typed = Rule::TypedUndoneResults.holds_in(batch.release) && request.modifiers().idempotency.is_none();
    let ([KeyCommandResult::Output(RedisReply::Failed(error))], false) = (result.results(), is_typed) else { return };
    let why = if batch.is_transaction && error.kind() == FailureKind::RolledBack {
        let cause = Failure::parse(error.message());
        if cause.kind() == FailureKind::OutOfMemory { cause } else { Failure::limit_exceeded(cause.to_string()) }
    } else if *error == OTHER_SHARDS || error.kind() == FailureKind::OtherShards {
        Failure::new(FailureKind::OtherShards, error.message().to_owned())
    } else if !batch.is_transaction && error.clone().with_kind_of_limit().kind() == FailureKind::ReplyTooLarge {
        error.clone()
    } else {
        return;
    };
    *result = WriteResult::Undone(why.with_kind_of_limit());
}

/// Whether releases before 0.4 keep no idempotency record of a batch whose first reply is this. Records are part of the
/// state, so their rule must stay exactly as it was.
pub(crate) fn is_left_unrecorded(first: &RedisReply) -> bool {
    const PHRASES: [&str; 3] =
        ["the answer would be too large", "are too large together", "the answer of the script is too large"];
    use FailureKind::{Generic, Limit, OtherShards, ReplyTooLarge, RolledBack};
    first.failure().is_some_and(|failure| {
        let has_phrase = PHRASES.iter().any(|phrase| failure.message().contains(phrase));
        failure.kind() == OtherShards
            || has_phrase && matches!(failure.kind(), Generic | Limit | ReplyTooLarge | RolledBack)
    })
}
