//! The parts that commits across shards have prepared in a shard, of either kind, and what has to wait for them.

use steadfast_codec::types::Revision;

use super::ShardStateMachine;
use crate::entry::LogCommand;
use crate::entry::direct::{DirectCommitId, DirectStep};
use crate::entry::meta::MetaCommand;
use crate::entry::request::{UploadStep, WriteRequest};
use crate::entry::two_phase::{CommitId, TwoPhaseStep};
use crate::keyspace::AppliedKeyChanges;

/// Names a shard's part of a commit across shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartId {
    Coordinated(CommitId),
    Direct(DirectCommitId),
}

impl LogCommand {
    /// Returns the part that the command applies or drops.
    pub fn finished_part(&self) -> Option<PartId> {
        if let Self::TwoPhase(TwoPhaseStep::Finish { id, .. }) = self {
            Some(PartId::Coordinated(*id))
        } else if let Self::TwoPhase(TwoPhaseStep::Direct(DirectStep::Finish { id, .. })) = self {
            Some(PartId::Direct(*id))
        } else {
            None
        }
    }
}

impl ShardStateMachine {
    pub fn has_locks(&self) -> bool {
        self.keyspace.has_locks()
    }

    pub fn prepared_parts(&self) -> impl Iterator<Item = PartId> {
        let coordinated = self.prepared_part().map(|part| PartId::Coordinated(part.id));
        coordinated.into_iter().chain(self.direct_parts().map(|(id, _)| PartId::Direct(id)))
    }

    pub fn is_prepared(&self, id: PartId) -> bool {
        self.revision_before(id).is_some()
    }

    /// Returns the shard's revision before a prepared part.
    pub(super) fn revision_before(&self, id: PartId) -> Option<Revision> {
        match id {
            PartId::Coordinated(id) => self.prepared_part().filter(|part| part.id == id).map(|it| it.revision_before),
            PartId::Direct(id) => self.direct.part(id).map(|it| it.revision_before),
        }
    }

    /// Returns the revision up to which all writes are applied. Some later ones are only reserved for prepared parts.
    pub fn revision_before_parts(&self) -> Revision {
        self.prepared_parts().filter_map(|id| self.revision_before(id)).min().unwrap_or(self.revision())
    }

    /// Drops a part from this copy of the state, to see what it blocks without it. Returns whether it was prepared.
    pub fn drop_part(&mut self, id: PartId) -> bool {
        let (was_prepared, changes) = (self.is_prepared(id), &mut AppliedKeyChanges::default());
        match id {
            _ if !was_prepared => {}
            PartId::Coordinated(_) => self.finish_prepared_part(false, changes),
            PartId::Direct(id) => self.finish_direct_part(id, false, changes),
        }
        was_prepared
    }

    /// Returns a copy of the state in which no slot is locked: the keys of the prepared parts are as they were before
    /// them. So is the revision, which must not promise their writes.
    #[must_use]
    pub fn without_prepared_parts(&self) -> Self {
        let mut copy = self.clone();
        copy.keyspace.forget_locks(self.revision_before_parts());
        copy
    }

    /// Whether a command must wait until a prepared part is applied or dropped.
    pub fn is_blocked(&self, command: &LogCommand) -> bool {
        match command {
            LogCommand::Write(request) => self.is_write_blocked(request),
            // The parts' writes depend on these.
            LogCommand::OwnSlots { .. }
            | LogCommand::Meta(
                MetaCommand::Namespaces(_)
                | MetaCommand::RaiseRevision(_)
                | MetaCommand::RestoreCordon(_)
                | MetaCommand::AlignedSeal { .. }
                | MetaCommand::Seal(_),
            ) => self.has_locks(),
            LogCommand::Meta(_) | LogCommand::TwoPhase(_) => false,
        }
    }

    pub(super) fn is_write_blocked(&self, request: &WriteRequest) -> bool {
        match request.upload.as_deref() {
            _ if !self.has_locks() => false,
            _ if request.batch_options().is_some_and(|batch| batch.has_met_lock) => true,
            Some((upload, UploadStep::Commit { .. })) => {
                self.uploads.request(upload.id).is_some_and(|staged| self.is_write_blocked(&staged))
            }
            Some((_, UploadStep::Piece(_) | UploadStep::Discard)) => false,
            None => {
                request.keys().any(|key| self.keyspace.is_locked(key))
                    || request.calls().any(|call| call.is_locked_in(&self.keyspace))
            }
        }
    }
}
