//! What a shard records of [two-phase commits](crate::entry::two_phase): a participant its prepared part, and shard 0
//! the decisions.
//!
//! # Invariants
//!
//! 1. A shard has at most one prepared part of the coordinator, and prepares no id twice.
//! 2. A prepared part changes no key, and ends only by a `Finish`.
//! 3. Applying it cannot fail, and has the results that its coordinator saw.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{LeaderTerm, ShardId};
use steadfast_codec::{ByteSource, layout};

use super::ShardStateMachine;
use crate::commands::cross_shard::workspace::PartWrite;
use crate::entry::meta::MetaCommand;
use crate::entry::two_phase::{CommitId, PartHeader, TwoPhaseStep};
use crate::entry::{LogCommand, TimestampedLogCommands};
use crate::keyspace::AppliedKeyChanges;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TwoPhaseState {
    /// The greatest commit id that this shard has prepared or, in shard 0, decided.
    last_id: CommitId,
    /// In shard 0: the last commit of each participant. A participant prepares one only once its earlier ones are
    /// finished.
    committed: Arc<BTreeMap<ShardId, CommitId>>,
    /// The encoded writes of the prepared part, as they were logged.
    pub(super) writes: Arc<Vec<Bytes>>,
}

/// What a snapshot's header holds of a shard's two-phase commits.
#[derive(Debug)]
pub(super) struct TwoPhaseSnapshot {
    last_id: CommitId,
    committed: Arc<BTreeMap<ShardId, CommitId>>,
    prepared: Option<Arc<PartHeader>>,
}

layout!(struct TwoPhaseSnapshot { last_id, committed, prepared });

impl TwoPhaseState {
    pub(super) fn is_unused(&self) -> bool {
        self.last_id == CommitId::default()
    }

    /// Drops the last commits of the shards that are gone.
    pub(super) fn forget_shards(&mut self, is_gone: impl Fn(ShardId) -> bool) {
        if self.committed.keys().any(|shard| is_gone(*shard)) {
            Arc::make_mut(&mut self.committed).retain(|shard, _| !is_gone(*shard));
        }
    }

    fn received_bytes(&self) -> usize {
        self.writes.iter().map(Bytes::len).sum()
    }

    /// Appends a copy of `writes` to the shard's prepared writes. A slice would pin the buffer of their log entry.
    pub(super) fn append(&mut self, writes: &[u8]) {
        Arc::make_mut(&mut self.writes).push(Bytes::copy_from_slice(writes));
    }
}

impl ShardStateMachine {
    pub fn prepared_part(&self) -> Option<&PartHeader> {
        self.keyspace.prepared_part().map(Arc::as_ref)
    }

    /// Returns the header of the shard's prepared part of a two-phase commit, if this entry applies that part.
    pub fn part_applied_by(&self, entry: &TimestampedLogCommands) -> Option<&PartHeader> {
        let finish = |part: &PartHeader| LogCommand::TwoPhase(TwoPhaseStep::Finish { id: part.id, is_committed: true });
        self.prepared_part().filter(|part| entry.commands.contains(&finish(part)))
    }

    /// Returns whether `shard` must apply its prepared part of the two-phase commit `id`. `self` is a state of shard 0,
    /// whose last entry is of `term`. `None`: the commit is not decided yet.
    pub fn decision_for(&self, shard: ShardId, id: CommitId, term: LeaderTerm) -> Option<bool> {
        let is_committed = self.two_phase.committed.get(&shard) == Some(&id);
        (is_committed || id <= self.two_phase.last_id || id.term < term).then_some(is_committed)
    }

    /// Applies the writes that this copy of `shard` has prepared, if shard 0 (`meta`) has committed them. For a cluster
    /// that has stopped.
    pub fn apply_part_if_committed(&mut self, shard: ShardId, meta: &Self) {
        if self.prepared_part().is_some_and(|part| meta.two_phase.committed.get(&shard) == Some(&part.id)) {
            self.finish_prepared_part(true, &mut AppliedKeyChanges::default());
        }
    }

    /// Applies a step of a two-phase commit. Returns whether the shard has taken the step, now or before.
    pub(super) fn apply_two_phase_step(&mut self, step: &TwoPhaseStep, changes: &mut AppliedKeyChanges) -> bool {
        let prepared = self.prepared_part().map(|part| part.id);
        match step {
            TwoPhaseStep::Prepare { part, writes } => {
                let is_as_found = self.revision() == part.revision_before && self.keyspace.release() <= part.release;
                let is_valid = !self.has_locks()
                    && !self.restore_cordon().is_restoring()
                    && self.two_phase.last_id < part.id
                    && is_as_found;
                if is_valid {
                    self.two_phase.last_id = part.id;
                    self.two_phase.append(writes);
                    self.keyspace.lock(Arc::new(PartHeader::clone(part)));
                }
                is_valid
            }
            TwoPhaseStep::Append { id, offset, writes } => {
                let (offset, received) = (*offset as usize, self.two_phase.received_bytes());
                if prepared == Some(*id) && offset == received {
                    self.two_phase.append(writes);
                }
                prepared == Some(*id) && offset <= received
            }
            TwoPhaseStep::Decide { id, participants } => {
                let is_new = self.two_phase.last_id < *id;
                if is_new {
                    self.two_phase.last_id = *id;
                    Arc::make_mut(&mut self.two_phase.committed).extend(participants.iter().map(|it| (*it, *id)));
                }
                is_new
            }
            TwoPhaseStep::Finish { id, is_committed } => {
                if prepared == Some(*id) {
                    self.finish_prepared_part(*is_committed, changes);
                }
                true
            }
            TwoPhaseStep::Direct(step) => self.apply_direct_step(step, changes),
        }
    }

    /// # Panics
    ///
    /// If the writes do not repeat what the coordinator saw: other shards apply theirs, so it cannot be skipped.
    pub(super) fn finish_prepared_part(&mut self, is_committed: bool, changes: &mut AppliedKeyChanges) {
        let pieces = std::mem::take(&mut self.two_phase.writes);
        if let Some(part) = self.keyspace.prepared_part().filter(|_| is_committed).cloned() {
            let mut writes = if let [only] = &pieces[..] { only.clone() } else { pieces.concat().into() };
            let shares_before = self.keyspace.namespaces().shared_settings();
            let revision = self.keyspace.replay((part.release, part.time, part.revision_before), |keyspace| {
                while !writes.is_empty() {
                    let write: PartWrite = writes.read().expect("a committed part is whole");
                    write.apply(keyspace, changes).expect("no limit applies to a replay");
                }
            });
            assert_eq!(part.revision_after, revision, "a part ran on another state");
            // Snapshots and surveys read the shares from the map.
            let (shares, now) = (self.keyspace.namespaces().shared_settings(), self.now());
            if shares != shares_before {
                Arc::make_mut(&mut self.meta).apply(&MetaCommand::QuotaShares(shares), now);
            }
        }
        self.keyspace.unlock();
    }

    pub(super) fn two_phase_snapshot(&self) -> TwoPhaseSnapshot {
        let TwoPhaseState { last_id, committed, writes: _ } = self.two_phase.clone();
        TwoPhaseSnapshot { last_id, committed, prepared: self.keyspace.prepared_part().cloned() }
    }

    pub(super) fn restore_two_phase(&mut self, TwoPhaseSnapshot { last_id, committed, prepared }: TwoPhaseSnapshot) {
        self.two_phase = TwoPhaseState { last_id, committed, writes: Arc::default() };
        if let Some(part) = prepared {
            self.keyspace.lock(part);
        }
    }
}
