//! Errors of limits that Redis does not have, and how they [undo a transaction](FailureKind::is_limit).

use crate::entry::call::Output;
use crate::failure::{Failure, FailureKind};

pub(crate) const STRING: Failure =
    Failure::fixed(FailureKind::Limit, "string exceeds maximum allowed size (proto-max-bulk-len)");
pub(crate) const VISITS: Failure = Failure::fixed(
    FailureKind::TooManyVisits,
    "this command would look at too many items at once; nothing was changed",
);
/// A payload of `RESTORE` has an item that is too large, or is malformed.
pub(crate) const PAYLOAD: Failure = Failure::fixed(FailureKind::Limit, "Bad data format");

/// Returns the limit that a call exceeded, if `output` says so.
pub fn exceeded(output: &Output) -> Option<&Failure> {
    output.failure().filter(|failure| failure.kind().is_limit())
}

/// Returns the error of a whole transaction if one of its replies is `output`, and that undoes it.
pub fn aborting(output: &Output) -> Option<Failure> {
    exceeded(output).map(Failure::to_rolled_back)
}

/// Returns the error of a transaction with these replies, if it was undone.
pub fn aborted(outputs: &[Output]) -> Option<Failure> {
    let [Output::Failed(failure)] = outputs else { return None };
    (failure.kind() == FailureKind::RolledBack).then(|| failure.clone())
}
