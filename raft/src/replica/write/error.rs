//! Why a proposed command has no reply.
//!
//! One match, without a wildcard, classifies openraft's write errors: an upgrade that adds a variant fails to compile
//! until someone decides whether it may have taken effect (decisions 1 and 3).

use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason};

use crate::replica::types::OpenraftTypeConfig;

/// Why a command has no reply. After `Unconfirmed`, `LeaderChanged` or `Halted` it may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalError {
    /// The command was never appended: this replica does not lead, or is about to stop leading. It may be rerouted.
    NotLeader,
    /// The command was not queued: too many commands are in flight.
    TooManyCommands,
    /// The command was not queued: too many bytes are in flight.
    TooManyBytes,
    /// The command is a share of a direct commit or has several clients, and was not proposed: one of its slots is locked.
    Locked,
    /// The command is a share of a direct commit, and was not proposed: the shard is held or slowed, or needs to be
    /// without parts.
    Paused,
    /// The deadline passed while the command was queued.
    ExpiredInQueue,
    /// The deadline passed while the command's entry was in flight.
    Unconfirmed,
    /// The command's entry was discarded here, or this replica's disk has stalled. It may commit on the others.
    LeaderChanged,
    /// The replica stopped while processing the command.
    Halted,
}

pub(crate) fn classify_write_error(error: &ClientWriteError<OpenraftTypeConfig>) -> ProposalError {
    match error {
        // openraft gives this error only before it appends. Afterwards it gives `LogEntryDiscarded`.
        ClientWriteError::ForwardToLeader(forward) => match forward.reason {
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer | ForwardReason::LeaseExpired => {
                ProposalError::NotLeader
            }
        },
        ClientWriteError::LogEntryDiscarded(_) => ProposalError::LeaderChanged,
        ClientWriteError::PreconditionFailed(_) => ProposalError::NotLeader,
        ClientWriteError::ChangeMembershipError(error) => classify_membership_error(error),
    }
}

/// Membership errors are all raised before an entry is appended.
fn classify_membership_error<CLID, NID, E>(error: &ChangeMembershipError<CLID, NID, E>) -> ProposalError
where
    CLID: openraft::vote::RaftCommittedLeaderId,
    NID: openraft::NodeId,
    E: openraft::errors::ErrorSource,
{
    match error {
        ChangeMembershipError::InProgress(_)
        | ChangeMembershipError::EmptyMembership(_)
        | ChangeMembershipError::LearnerNotFound(_)
        | ChangeMembershipError::UnsupportedMembershipTransition(_)
        | ChangeMembershipError::UncommittedLeaderLog(_)
        | ChangeMembershipError::NodeMetadataChanged(_)
        | ChangeMembershipError::UnprovenReadWriteIntersection(_)
        | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
        | ChangeMembershipError::UserDefined(_) => ProposalError::NotLeader,
    }
}
