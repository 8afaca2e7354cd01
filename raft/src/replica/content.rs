//! A replica's content, and how entries are applied to it.

use std::io;

use openraft::StoredMembership;
use openraft::entry::EntryPayload;
use steadfast_codec::DecodeError;
use steadfast_codec::types::{LogPosition, LogTime, ReplicaId, Revision};
use steadfast_state::entry::tag::{TaggedCommand, decode_tagged_entry};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::release::CommandTooNewError;
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine};

use super::types::{EncodedEntry, OpenraftTypeConfig, RaftLogId, to_log_position};

pub type AppliedMembership = openraft::type_config::alias::StoredMembershipOf<OpenraftTypeConfig>;

#[derive(Clone, Debug, Default)]
pub struct AppliedReplicaState {
    pub state: ShardStateMachine,
    /// The last entry that `state` reflects.
    pub position: Option<LogPosition>,
    /// The membership in effect at `position`.
    pub membership: AppliedMembership,
}

#[derive(Debug)]
pub(super) struct CommittedEntry {
    id: RaftLogId,
    change: CommittedPayload,
    pub(super) tags: Vec<TaggedCommand>,
    /// The size of its commands in the log.
    pub(super) bytes: u64,
}

#[derive(Debug)]
enum CommittedPayload {
    Blank,
    Membership(AppliedMembership),
    State(TimestampedLogCommands),
}

/// An entry that is corrupt or unknown to this release.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnreadableEntryError {
    #[error("entry {0} cannot be read: {1}")]
    Malformed(LogPosition, DecodeError),
    #[error("entry {0} cannot be applied: {1}")]
    Unsupported(LogPosition, CommandTooNewError),
}

impl From<UnreadableEntryError> for io::Error {
    fn from(unreadable: UnreadableEntryError) -> Self {
        let kind = match unreadable {
            UnreadableEntryError::Unsupported(..)
            | UnreadableEntryError::Malformed(_, DecodeError::UnknownVersion { .. } | DecodeError::UnknownTag { .. }) => {
                io::ErrorKind::Unsupported
            }
            UnreadableEntryError::Malformed(..) => io::ErrorKind::InvalidData,
        };
        Self::new(kind, unreadable)
    }
}

impl CommittedEntry {
    /// Decodes an entry from openraft. `stamp` overrides the entry's timestamp, for a bug that fault tests plant.
    pub(super) fn decode(
        id: RaftLogId,
        payload: RaftPayload,
        stamp: Option<LogTime>,
    ) -> Result<Self, UnreadableEntryError> {
        let mut tags = Vec::new();
        let bytes = if let EntryPayload::Normal(EncodedEntry(bytes)) = &payload { bytes.len() as u64 } else { 0 };
        let change = match payload {
            EntryPayload::Blank => CommittedPayload::Blank,
            EntryPayload::Membership(membership) => {
                CommittedPayload::Membership(StoredMembership::new(Some(id), membership))
            }
            EntryPayload::Normal(EncodedEntry(bytes)) => {
                let entry;
                (tags, entry) = decode_tagged_entry(bytes)
                    .map_err(|error| UnreadableEntryError::Malformed(to_log_position(&id), error))?;
                let supported = entry.commands.iter().try_for_each(LogCommand::check_supported);
                supported.map_err(|error| UnreadableEntryError::Unsupported(to_log_position(&id), error))?;
                CommittedPayload::State(TimestampedLogCommands { stamp: stamp.unwrap_or(entry.stamp), ..entry })
            }
        };
        Ok(Self { id, change, tags, bytes })
    }

    pub(super) fn position(&self) -> LogPosition {
        to_log_position(&self.id)
    }

    /// Returns the replica whose term begins with this entry, if one does.
    pub(super) fn new_leader(&self) -> Option<ReplicaId> {
        matches!(self.change, CommittedPayload::Blank).then(|| self.position().term.leader)
    }

    /// Returns the entry's commands. `None` for a blank or membership entry.
    pub(super) fn command_batch(&self) -> Option<&TimestampedLogCommands> {
        if let CommittedPayload::State(entry) = &self.change { Some(entry) } else { None }
    }
}

impl AppliedReplicaState {
    pub(super) fn apply_committed_entry(
        &mut self,
        committed: &CommittedEntry,
        marked_revision: Option<Revision>,
    ) -> ApplyOutcome {
        debug_assert!(
            self.position.is_none_or(|last| last.index < committed.position().index),
            "entries are applied in order, each once"
        );
        if let CommittedPayload::Membership(membership) = &committed.change {
            self.membership.clone_from(membership);
        }
        self.position = Some(committed.position());
        let Some(entry) = committed.command_batch() else { return ApplyOutcome::default() };
        let outcome = self.state.apply_entry(entry, marked_revision);
        self.state.count_messages(&committed.tags, &outcome.replies);
        outcome
    }
}

type RaftPayload = <OpenraftTypeConfig as openraft::RaftTypeConfig>::Payload;
