//! Turns the states of a lost cluster's shards into those of a new cluster.

use std::sync::Arc;

use steadfast_codec::types::{ClusterId, LogTime, MembershipOperationId, NodeId, Revision};

use super::ShardStateMachine;
use crate::entry::membership::{MembershipOperationStep, ReshardPhase};
use crate::entry::meta::{MetaCommand, Seal, ShardRecord};
use crate::entry::session::EphemeralKey;
use crate::keyspace::AppliedKeyChanges;
use crate::keyspace::removals::RemovedKeyTable;

/// More mutations than a shard can have applied after a copy of it was made: a million a second, for twelve days.
const LOST_REVISIONS_MAX: u64 = 1 << 40;
/// More mutations than a shard can apply in a millisecond. At this rate since 1970, revisions stay below 2^53 for two
/// more centuries.
const REVISIONS_PER_MS_MAX: u64 = 1 << 10;

/// Returns a revision above any that a cluster can have given by `now`, whose copy has reached `last_known`. The time
/// counts too, since the copy may be old, or may have been restored before.
pub fn revision_floor(last_known: Revision, now: LogTime) -> Revision {
    Revision(last_known.0.saturating_add(LOST_REVISIONS_MAX).max(now.0.saturating_mul(REVISIONS_PER_MS_MAX)))
}

impl ShardStateMachine {
    /// Returns an empty shard with the slots of one that was lost.
    pub fn replacing(lost: &ShardRecord) -> Self {
        let mut state = Self::default();
        state.assign_slots(&lost.slots, lost.epoch);
        state
    }

    /// Drops the shard's sessions with their keys, its unfinished two-phase commits, partly logged requests and seal.
    /// `ephemeral` names the keys that release 0.3 has stored for sessions, on any shard.
    pub fn end_sessions_and_commits(&mut self, ephemeral: &[EphemeralKey]) {
        self.finish_prepared_part(false, &mut AppliedKeyChanges::default());
        self.end_direct_commits();
        (self.two_phase, self.uploads, self.seal) = Default::default();
        self.keyspace.sessions.clear();
        self.keyspace.remove_ephemeral_keys();
        for EphemeralKey { key, revision } in ephemeral {
            if self.keyspace.get(key).is_some_and(|stored| stored.revision() == *revision) {
                self.keyspace.remove(key.sort_key());
            }
        }
    }

    /// Decides a split or merge in this copy of shard 0, which was read before it had learnt of that.
    pub fn decide_reshard(&mut self, operation: MembershipOperationId) {
        let decision = Box::new(MembershipOperationStep::Reshard { operation, phase: ReshardPhase::Decided });
        self.apply_meta_command(&MetaCommand::Decide { at: self.meta.version(), decision });
    }

    /// Seals this copy of a shard where it is, if it was read before its seal. Parts that are still prepared are dropped.
    pub fn seal_here(&mut self, seal: Seal) {
        self.finish_prepared_part(false, &mut AppliedKeyChanges::default());
        self.end_direct_commits();
        self.apply_meta_command(&MetaCommand::Seal(seal));
    }

    /// Replaces a checkpoint in a copy of a shard's state.
    pub fn replace_checkpoint(&mut self, number: u16, value: &[u8]) {
        self.keyspace.replace_checkpoint(number, value);
    }

    /// Drops from a copy of a shard's state what only `WATCH` needs to know of removed keys.
    pub fn forget_removed_keys(&mut self) {
        self.keyspace.set_removals(RemovedKeyTable::with_floor(self.revision()));
    }

    pub fn skip_lost_revisions(&mut self, now: LogTime) {
        self.keyspace.raise_revision(revision_floor(self.revision(), now));
    }

    /// Makes the cluster map that of a new cluster with only `node`. `None`: the cluster map has no such node.
    pub fn keep_only_node(&mut self, cluster: ClusterId, node: NodeId) -> Option<()> {
        self.meta = Arc::new(self.meta.for_sole_survivor(cluster, node)?);
        Some(())
    }
}
