//! What the replicas of a shard do to match the map: activate a new group, and change its members.
//!
//! # Activation
//!
//! The first listed replica whose node is not leaving initializes the group, if the newest map still says `creating`.
//! The leader proposes `Own{slots, epoch}` to its group, then `Activate` to the meta shard. Each step
//! is idempotent, and replicas always initialize with the same list, so crashes cannot
//! make two groups.
//!
//! # Changing members
//!
//! The leader compares the map with Raft's membership and takes the next step
//! ([`steadfast_raft::replica::membership`]), so an interrupted change resumes by itself. At the end it
//! reports `Changed{number, made}`, on which the old or the new replicas erase their data. So a
//! report must be final:
//!
//! 1. A leader reads its membership, then the newest map, and steps or reports only in the same
//!    term and on the same membership.
//! 2. "Made" is reported once the new voters alone are committed. Nobody goes back from there, even
//!    if the change is cancelled.
//! 3. "Not made" is reported only for a cancelled change, once the old voters alone are committed.
//!    Every later leader reads the newest map, and sees the cancellation.
//! 4. A quorum confirms the leader after it has read the map, so a deposed leader never reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, ReplicaId, ReplicaRole, ShardId};
use steadfast_raft::node::api::ForwardingMode;
use steadfast_raft::node::context::RoutingTable;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::membership::{EffectiveMembership, MembershipStepResult, TargetMembership};
use steadfast_raft::routing::write::ShardAdminCommandRequest;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::{GroupCreationPhase, MetaCommand, ShardRecord};
use steadfast_state::machine::meta::{ClusterMap, NodePhase};
use tokio::time::Instant;

use super::LocalMembershipReconciler;

const STEP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const ACTIVATION_INTERVAL: Duration = Duration::from_millis(500);

/// Initializes a new shard's Raft group and gives it its slots, as far as that falls to this replica, until the cluster
/// map says that the shard's group is active.
pub(super) async fn drive_new_shard_until_active(membership: &LocalMembershipReconciler, shard: &Shard) {
    let group = shard.group();
    let mut tables = membership.ctx.watch_routing_table();
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let Some(record) = record_if_creating(&table, group) else { return };
        if let Err(why) = membership.run_activation_step(shard, record).await {
            tracing::info!(%group, why, "not bootstrapped yet");
        }
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = shard.wait_leadership_change() => {}
            () = tokio::time::sleep(ACTIVATION_INTERVAL) => {}
        }
    }
}

fn record_if_creating(table: &RoutingTable, group: GroupId) -> Option<&ShardRecord> {
    table.group_record(group).filter(|record| record.phase == GroupCreationPhase::Creating)
}

/// Reconciles a shard's members with the cluster map whenever the local replica leads.
pub(super) async fn run_raft_membership_reconciler(membership: &LocalMembershipReconciler, shard: &Shard) {
    let mut tables = membership.ctx.watch_routing_table();
    let mut copy = None;
    loop {
        drop(tables.borrow_and_update());
        let before = shard.leadership();
        let knew_members = shard.effective_membership_if_leader().is_some();
        let settled = membership.reconcile_steps(shard).await;
        let is_settled = match &settled {
            // A leader that does not know its membership yet will in a moment.
            Ok(MembershipStepResult::Complete) => before.leader != Some(shard.replica_id()) || knew_members,
            Ok(waits) => {
                tracing::debug!(
                    group = %shard.group(),
                    ?waits,
                    "the membership change is still pending"
                );
                false
            }
            Err(why) => {
                tracing::info!(group = %shard.group(), why, "the membership change failed");
                false
            }
        };
        let earlier = copy.take();
        if let Ok(MembershipStepResult::AwaitsReplica { replica, matched_index, applied_index }) = settled {
            copy = membership.watch_copy(shard, earlier, replica, (matched_index, applied_index)).await;
        }
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = shard.wait_leadership_change_from(&before) => {}
            () = tokio::time::sleep(STEP_RETRY_INTERVAL), if !is_settled => {}
        }
    }
}

impl LocalMembershipReconciler {
    /// Takes the step in activating a new shard that falls to the local replica, if any does.
    async fn run_activation_step(&self, shard: &Shard, record: &ShardRecord) -> Result<(), String> {
        let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
        // Not `leads`, which lags behind the event that woke this task.
        if shard.role() == ReplicaRole::Leader {
            let (slots, epoch) = (record.slots.clone(), record.epoch);
            let own = LogCommand::OwnSlots { slots, epoch };
            let own = ShardAdminCommandRequest { shard: record.group.shard, command: own };
            self.router.send(&own, ForwardingMode::Proxy, deadline).await.map_err(|error| error.to_string())?;
            let activate = MetaCommand::Activate { group: record.group, epoch };
            let activated = self.router.change_map(activate, deadline).await;
            return activated.map(drop).map_err(|error| error.to_string());
        }
        let table = self.ctx.routing_table();
        let phase = |replica: &ReplicaId| table.cluster_map().nodes().get(&replica.node()).map(|it| it.phase);
        let first = record.replicas.iter().find(|it| !matches!(phase(it), Some(NodePhase::Leaving { .. })));
        if first == Some(&shard.replica_id()) && shard.is_uninitialized() {
            self.router.wait_for_newest_map(deadline).await?;
            if record_if_creating(&self.ctx.routing_table(), record.group) == Some(record) {
                return shard.initialize_group(&record.replicas).await.map_err(|error| error.to_string());
            }
        }
        Ok(())
    }

    /// Takes all steps toward a shard's target members that can be taken now. Returns the step that has to wait, or
    /// [`MembershipStepResult::Complete`].
    async fn reconcile_steps(&self, shard: &Shard) -> Result<MembershipStepResult, String> {
        let id = shard.group().shard;
        loop {
            let Some(seen) = shard.effective_membership_if_leader() else { return Ok(MembershipStepResult::Complete) };
            if members_match_map(self.ctx.routing_table().cluster_map(), id, &seen) {
                return Ok(MembershipStepResult::Complete);
            }
            let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
            self.router.wait_for_newest_map(deadline).await?;
            let table = self.ctx.routing_table();
            if table.group_record(shard.group()).is_none() {
                return Ok(MembershipStepResult::Complete);
            }
            match shard.step_toward_membership(&seen, &target_members(table.cluster_map(), id, &seen), deadline).await?
            {
                MembershipStepResult::Advanced => {}
                MembershipStepResult::Complete => {
                    self.commit_change_result_to_map(shard, &seen, table.cluster_map(), deadline).await?
                }
                waits @ (MembershipStepResult::Blocked(_) | MembershipStepResult::AwaitsReplica { .. }) => {
                    return Ok(waits);
                }
            }
        }
    }

    /// Records in the cluster map how a shard's pending change of members ended, if the shard has such a change.
    async fn commit_change_result_to_map(
        &self,
        shard: &Shard,
        seen: &EffectiveMembership,
        map: &ClusterMap,
        deadline: Instant,
    ) -> Result<(), String> {
        let id = shard.group().shard;
        let Some(change) = map.pending_changes().get(&id) else { return Ok(()) };
        if !shard.is_membership_committed(seen, deadline).await {
            return Err("no majority has confirmed the membership yet".into());
        }
        let completed = seen.voters_unless_joint() == Some(to_replica_set(&change.replicas));
        assert!(completed || change.is_rolling_back, "{id}: nobody goes back who was not told to");
        let report = MetaCommand::MembershipChanged { shard: id, number: change.number, completed };
        self.router.change_map(report, deadline).await.map_err(|error| error.to_string())?;
        tracing::info!(group = %shard.group(), completed, "the membership has changed");
        Ok(())
    }
}

/// Whether a shard's members are those of `map`. If `map` is stale, its next version wakes the reconciler.
fn members_match_map(map: &ClusterMap, shard: ShardId, seen: &EffectiveMembership) -> bool {
    !map.pending_changes().contains_key(&shard) && seen.matches(&target_members(map, shard, seen))
}

/// Returns the members that `map` asks for in a shard whose current members are `seen`.
fn target_members(map: &ClusterMap, shard: ShardId, seen: &EffectiveMembership) -> TargetMembership {
    let old = map.running_shard(shard).map(|record| to_replica_set(&record.replicas)).unwrap_or_default();
    let voters = match map.pending_changes().get(&shard) {
        Some(change) => {
            let new = to_replica_set(&change.replicas);
            // A completed change stands, even if it was cancelled meanwhile.
            if change.is_rolling_back && seen.voters_unless_joint().as_ref() != Some(&new) { old } else { new }
        }
        None => old,
    };
    let joined = map.nodes().iter().filter(|(_, node)| node.phase != NodePhase::Joining);
    let learners = match shard {
        ShardId::META => joined.map(|(node, _)| ReplicaId::in_meta_shard(*node)).collect(),
        _ => BTreeSet::new(),
    };
    TargetMembership { learners: learners.difference(&voters).copied().collect(), voters }
}

fn to_replica_set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}
