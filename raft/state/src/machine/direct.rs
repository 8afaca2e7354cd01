//! What a shard records of [direct commits](crate::entry::direct): as a participant its parts, and as a home its
//! decisions.
//!
//! # Invariants
//!
//! 1. No two parts share a slot, and none shares one with the coordinator's part.
//! 2. A part changes no key, and ends only by a `Finish`. Applying it cannot fail, and has the results that it voted with.
//! 3. A commit that was once resolved as undecided is never decided.
//! 4. A shard is sealed only without parts and decisions. So to a part that is still prepared, a sealed home means abort.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use steadfast_codec::types::{LogTime, NodeId, ReleaseVersion, Revision, ShardId, Slot};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, layout, limits};

use super::ShardStateMachine;
use crate::commands::request::execute;
use crate::entry::LogCommand;
use crate::entry::direct::{DirectCommitId, DirectRole, DirectStep};
use crate::entry::reply::LogCommandResult;
use crate::entry::request::WriteRequest;
use crate::keyspace::AppliedKeyChanges;
use crate::rules::Rule;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DirectCommits {
    parts: Arc<BTreeMap<DirectCommitId, Arc<DirectPart>>>,
    /// The participants of each commit that is decided here, until all have finished it.
    decisions: Arc<BTreeMap<DirectCommitId, Vec<ShardId>>>,
    /// For each node, the latest commit that was resolved as undecided.
    refused_up_to: Arc<BTreeMap<NodeId, DirectCommitId>>,
}

/// A request that has voted for its commit, and waits for the decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DirectPart {
    home: ShardId,
    /// The release and the time as of which the request ran, and runs again.
    release: ReleaseVersion,
    time: LogTime,
    pub(super) revision_before: Revision,
    revision_after: Revision,
    pub(super) slots: BTreeSet<Slot>,
    /// The request without its conditions. `None`: it only reads.
    pub(super) writes: Option<WriteRequest>,
}

struct OptionalRequest;

impl CustomFieldCodec<Option<WriteRequest>> for OptionalRequest {
    fn put(&self, request: &Option<WriteRequest>, out: &mut impl ByteSink) {
        request.put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<Option<WriteRequest>, DecodeError> {
        match input.read()? {
            None => Ok(None),
            Some(LogCommand::Write(request)) => Ok(Some(request)),
            Some(_) => Err(DecodeError::OutOfBounds { what: "kind of a part" }),
        }
    }
}

layout!(struct DirectCommits { parts, decisions, refused_up_to });
layout!(struct DirectPart { home, release, time, revision_before, revision_after, slots, writes: OptionalRequest });

impl DirectCommits {
    pub(super) fn part(&self, id: DirectCommitId) -> Option<&DirectPart> {
        self.parts.get(&id).map(Arc::as_ref)
    }
}

impl ShardStateMachine {
    /// Returns the direct commits of which this shard has prepared a part, each with its home.
    pub fn direct_parts(&self) -> impl Iterator<Item = (DirectCommitId, ShardId)> {
        self.direct.parts.iter().map(|(id, part)| (*id, part.home))
    }

    /// Returns the participants of each direct commit that this shard has decided and not forgotten.
    pub fn direct_decisions(&self) -> &Arc<BTreeMap<DirectCommitId, Vec<ShardId>>> {
        &self.direct.decisions
    }

    /// Applies or drops a part outside the log, for a cluster that has stopped.
    pub fn finish_direct_part_offline(&mut self, id: DirectCommitId, is_committed: bool) {
        self.finish_direct_part(id, is_committed, &mut AppliedKeyChanges::default());
    }

    /// Runs a share of a direct commit, whose slots the shard owns and has not locked.
    pub(super) fn apply_direct_share(
        &mut self,
        request: &WriteRequest,
        role: &DirectRole,
        changes: &mut AppliedKeyChanges,
    ) -> LogCommandResult {
        // No earlier snapshot format has direct commits.
        self.keyspace.upgrade_release(Rule::ReshardsAndDirectCommits.release());
        if let DirectRole::Decision { id, finished, .. } = role {
            self.forget_decisions(finished.iter().map(|sequence| DirectCommitId { sequence: *sequence, ..*id }));
        }
        if !self.admits(role) {
            return LogCommandResult::Locked;
        }
        let (revision_before, mut savepoint) = (self.revision(), self.keyspace.savepoint(changes));
        request.written_keys().for_each(|key| savepoint.undo.save(&self.keyspace, &key));
        let result = match execute(request, &mut self.keyspace, changes) {
            Ok(result) => result,
            Err(violation) => return LogCommandResult::OverLimit(violation.into()),
        };
        let revision_after = self.revision();
        match role {
            _ if !request.agrees_by(&result) => self.keyspace.roll_back_to(savepoint, changes),
            DirectRole::Decision { id, participants, .. } => {
                Arc::make_mut(&mut self.direct.decisions).insert(*id, participants.clone());
            }
            DirectRole::Part { id, home } => {
                if request.written_keys().next().is_none() {
                    savepoint.keep_lookups(changes);
                }
                self.keyspace.roll_back_to(savepoint, changes);
                let writes = request.written_keys().next().map(|_| WriteRequest {
                    conditions: Vec::new(),
                    modifiers: None,
                    ..request.copy_without_shared_buffers()
                });
                let (release, time) = (self.keyspace.release(), self.now());
                let slots = request.keys().map(Slot::for_key_bytes).collect();
                let part = DirectPart { home: *home, release, time, revision_before, revision_after, slots, writes };
                self.keyspace.lock_slots(&part.slots, revision_after);
                Arc::make_mut(&mut self.direct.parts).insert(*id, part.into());
            }
        }
        LogCommandResult::Write(result)
    }

    fn admits(&self, role: &DirectRole) -> bool {
        let DirectCommits { parts, decisions, refused_up_to } = &self.direct;
        match role {
            DirectRole::Part { id, .. } => parts.len() < limits::DIRECT_PARTS_MAX && !parts.contains_key(id),
            DirectRole::Decision { id, .. } => {
                decisions.len() < limits::DIRECT_DECISIONS_MAX && refused_up_to.get(&id.node) < Some(id)
            }
        }
    }

    /// Returns whether the step is accepted.
    pub(super) fn apply_direct_step(&mut self, step: &DirectStep, changes: &mut AppliedKeyChanges) -> bool {
        match step {
            DirectStep::Finish { id, is_committed } => self.finish_direct_part(*id, *is_committed, changes),
            DirectStep::Forget(ids) => self.forget_decisions(ids.iter().copied()),
            DirectStep::Resolve(id) if self.direct.decisions.contains_key(id) => {}
            DirectStep::Resolve(id) => {
                self.keyspace.upgrade_release(Rule::ReshardsAndDirectCommits.release());
                let latest = Arc::make_mut(&mut self.direct.refused_up_to).entry(id.node).or_insert(*id);
                *latest = (*latest).max(*id);
                return false;
            }
        }
        true
    }

    fn forget_decisions(&mut self, ids: impl Iterator<Item = DirectCommitId>) {
        for id in ids {
            Arc::make_mut(&mut self.direct.decisions).remove(&id);
        }
    }

    /// # Panics
    ///
    /// If the request does not repeat what it voted with: other shards apply theirs, so it cannot be skipped.
    pub(super) fn finish_direct_part(
        &mut self,
        id: DirectCommitId,
        is_committed: bool,
        changes: &mut AppliedKeyChanges,
    ) {
        let Some(part) = self.direct.parts.get(&id).cloned() else { return };
        if let Some(writes) = part.writes.as_ref().filter(|_| is_committed) {
            let revision = self.keyspace.replay((part.release, part.time, part.revision_before), |keyspace| {
                execute(writes, keyspace, changes).expect("no limit applies to a replay");
            });
            assert_eq!(part.revision_after, revision, "a part ran on another state");
        }
        Arc::make_mut(&mut self.direct.parts).remove(&id);
        self.keyspace.unlock_slots(&part.slots);
    }

    /// Drops all parts and decisions.
    pub(super) fn end_direct_commits(&mut self) {
        std::mem::take(&mut self.direct).parts.values().for_each(|part| self.keyspace.unlock_slots(&part.slots));
    }

    pub(super) fn restore_direct_commits(&mut self, direct: DirectCommits) {
        direct.parts.values().for_each(|part| self.keyspace.lock_slots(&part.slots, part.revision_after));
        self.direct = direct;
    }
}

impl WriteRequest {
    /// A part outlives its entry, whose whole buffer a slice would pin.
    fn copy_without_shared_buffers(&self) -> Self {
        match (&self.to_bytes()[..]).read() {
            Ok(LogCommand::Write(copy)) => copy,
            _ => unreachable!("it was read from an entry"),
        }
    }
}
