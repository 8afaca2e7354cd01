//! What the state machine replies.

use smallvec::SmallVec;
use steadfast_codec::types::{LogTime, Revision, SlotMapEpoch, Value};

use super::call::RedisReply;
use super::increment::{IncrementError, IncrementResult};
use super::meta::RestoreRefusal;
use super::modifiers::IdempotencyError;
use super::namespace::NamespaceViolation;
use super::session::{SessionError, SessionResult};
use crate::failure::{Failure, FailureKind};

/// The reply to one command of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCommandReply {
    pub result: LogCommandResult,
    /// The shard's count of mutations right after the command: the revision of the last key that it wrote.
    pub applied: Revision,
    /// The shard's time as the command was applied.
    pub log_time: LogTime,
}

/// The result of one command of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogCommandResult {
    /// A request was decided.
    Write(WriteResult),
    /// The shard does not own the slot of one of the request's keys, so nothing changed.
    WrongShard {
        /// The version of the slot map that the shard knows. 0: it owns nothing yet.
        epoch: SlotMapEpoch,
    },
    /// The request would have exceeded a limit of a namespace, so nothing changed.
    OverLimit(Box<NamespaceViolation>),
    /// The shard has no room for an upload, or has dropped it, so nothing changed.
    NoUpload,
    /// A commit across shards has locked one of the request's slots, so nothing changed.
    Locked,
    /// The fence of a restore has refused the write, so nothing changed.
    Restore(RestoreRefusal),
    /// The shard has taken this step of a commit, or has refused it.
    TwoPhase { is_accepted: bool },
    /// The shard owns the slots of its newest `OwnSlots`, this one or a later one.
    Owned {
        /// The version of the slot map in force.
        epoch: SlotMapEpoch,
    },
    /// The cluster map has the requested change, or is in a state in which the command is ignored.
    Meta {
        /// The cluster map's count of changes.
        version: SlotMapEpoch,
        /// Whether this command changed the map.
        changed: bool,
    },
}

/// What came of a [request](super::request::WriteRequest).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The request's commands ran.
    Executed {
        /// Whether all conditions held. If not, a transaction's other commands ran.
        succeeded: bool,
        /// Whether the request is a transaction that changed a key, and so has a revision.
        changed: bool,
        /// One result for each command.
        results: SmallVec<KeyCommandResult, 1>,
    },
    /// A condition did not hold, so nothing ran.
    ConditionFailed {
        /// The revision of a single command's key, if there is such a key.
        current: Option<Revision>,
    },
    /// A command other than a call failed, so nothing changed.
    Aborted {
        /// Whether all conditions held, which says what list the command is in.
        succeeded: bool,
        /// The failed command's index in its list.
        index: u16,
        /// Why the command failed.
        reason: AbortReason,
    },
    /// A batch was undone as a whole, so nothing changed. This is the only result after which a request runs again, and
    /// the failure's kind says how: with a higher limit, more time, other shards or in smaller batches.
    Undone(Failure),
}

/// The result of a [`KeyCommand`](super::request::KeyCommand).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyCommandResult {
    /// The key was read.
    Found(Option<VersionedValue>),
    Stored {
        /// Whether the key is new.
        created: bool,
        /// When the key expires, if ever.
        deadline: Option<LogTime>,
    },
    Deleted {
        existed: bool,
    },
    /// The sum was stored.
    Incremented(IncrementResult),
    /// The reply of a call.
    Output(RedisReply),
    Session(Box<SessionResult>),
    /// In a transaction across shards: a result, and the revision and time that its own shard had after it.
    OfShard {
        result: Box<Self>,
        revision: Revision,
        log_time: LogTime,
    },
}

/// A string as a transaction read it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedValue {
    /// The string.
    pub value: Value,
    pub revision: Revision,
    pub deadline: Option<LogTime>,
}

/// Why a command aborted its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AbortReason {
    /// An increment failed.
    #[error(transparent)]
    Increment(#[from] IncrementError),
    /// A key that is read does not hold a string.
    #[error("the key holds a collection, and no plain value")]
    WrongType,
    /// The values that were found are too large together.
    #[error("the values that it finds are too large together")]
    ReadTooLarge,
    /// A session command failed, or the request's fence does not hold.
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Idempotency(#[from] IdempotencyError),
}

impl LogCommandResult {
    /// Whether the state machine ran the command. A result computed before the command was logged holds only then.
    pub fn is_accepted(&self) -> bool {
        matches!(self, Self::Write(WriteResult::Executed { .. }) | Self::TwoPhase { is_accepted: true })
    }
}

impl WriteResult {
    /// Returns the result of a request that its modifiers refuse.
    pub(crate) fn refused(reason: impl Into<AbortReason>) -> Self {
        Self::Aborted { succeeded: false, index: 0, reason: reason.into() }
    }

    /// Returns the result of a single command or a batch that ran.
    pub fn executed(results: impl IntoIterator<Item = KeyCommandResult>) -> Self {
        Self::Executed { succeeded: true, changed: false, results: results.into_iter().collect() }
    }

    pub fn was_undone_by(&self, kind: FailureKind) -> bool {
        matches!(self, Self::Undone(why) if why.kind() == kind)
    }

    /// Returns the results of the request's commands: none unless they ran.
    pub fn results(&self) -> &[KeyCommandResult] {
        if let Self::Executed { results, .. } = self { results } else { &[] }
    }

    /// Returns about how many bytes the commands' results hold, where an item of a reply counts as at least
    /// `item_bytes_min`.
    pub fn weighed_bytes(&self, item_bytes_min: u8) -> usize {
        fn heap_bytes(result: &KeyCommandResult, item_bytes_min: u8) -> usize {
            match result {
                KeyCommandResult::Output(reply) => reply.weighed_bytes(item_bytes_min),
                KeyCommandResult::Session(result) => result.approx_bytes(),
                KeyCommandResult::Found(found) => found.as_ref().map_or(0, |it| it.value.as_bytes().len()),
                KeyCommandResult::OfShard { result, .. } => {
                    size_of::<KeyCommandResult>() + heap_bytes(result, item_bytes_min)
                }
                KeyCommandResult::Stored { .. }
                | KeyCommandResult::Deleted { .. }
                | KeyCommandResult::Incremented(_) => 0,
            }
        }
        size_of_val(self.results()) + self.results().iter().map(|it| heap_bytes(it, item_bytes_min)).sum::<usize>()
    }

    /// Returns the replies of the request's Redis calls.
    pub fn call_replies(&self) -> impl Iterator<Item = &RedisReply> {
        self.results()
            .iter()
            .filter_map(|result| if let KeyCommandResult::Output(output) = result { Some(output) } else { None })
    }

    /// Returns the replies of the request's Redis calls. An undone batch has its failure as the one reply. `None`: the
    /// calls did not run.
    pub fn into_call_replies(self) -> Option<Vec<RedisReply>> {
        if let Self::Undone(why) = self {
            return Some(vec![why.into()]);
        }
        let Self::Executed { results, .. } = self else { return None };
        let mut outputs = Vec::with_capacity(results.len());
        outputs.extend(
            results
                .into_iter()
                .filter_map(|result| if let KeyCommandResult::Output(output) = result { Some(output) } else { None }),
        );
        Some(outputs)
    }
}
