//! A shard's leader watches the copy to a new replica, and gives it up only if it makes no progress (decision 55).

use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ReplicaId, ShardId};
use steadfast_raft::replica::Shard;
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::progress::WorkStep;
use tokio::time::Instant;

use super::LocalMembershipReconciler;
use crate::status::work::describe_work;

/// The new replica that a change of members waits for.
#[derive(Debug)]
pub(super) struct AwaitedCopy {
    replica: ReplicaId,
    matched_index: Option<u64>,
    applied_index: Option<u64>,
    advanced_at: Instant,
}

impl LocalMembershipReconciler {
    /// Takes in how far a new replica has come since `before`. Returns what to compare with next time, unless the change
    /// was given up.
    pub(super) async fn watch_copy(
        &self,
        shard: &Shard,
        before: Option<AwaitedCopy>,
        replica: ReplicaId,
        (matched_index, applied_index): (Option<u64>, Option<u64>),
    ) -> Option<AwaitedCopy> {
        let (id, me, target) = (shard.group().shard, self.ctx.node_id(), replica.node());
        let work = [target, me].map(|node| Some((node, self.monitor.work_of(node, id)?)));
        let work = work.into_iter().flatten().filter(|_| !Mutant::LoadHasFixedTime.is_enabled());
        // The sender stands still whenever the receiver does, and the leader's other snapshots hold up no copy.
        let is_cause = |node, step| node == target || step == WorkStep::Opening;
        let stalled = work.clone().find(|(node, it)| it.is_stalled && is_cause(*node, it.step));
        let is_advancing = work.clone().any(|(_, it)| !it.is_stalled);
        let is_no_further = |it: &AwaitedCopy| matched_index <= it.matched_index && applied_index <= it.applied_index;
        let unchanged = before.filter(|it| it.replica == replica && is_no_further(it) && !is_advancing);
        let copy = unchanged.unwrap_or_else(|| AwaitedCopy {
            replica,
            matched_index,
            applied_index,
            advanced_at: Instant::now(),
        });
        let (culprit, why) = match stalled {
            Some((node, work)) => (node, describe_work(node, work)),
            None if copy.advanced_at.elapsed() < limits::WORK_STALL_TIME => return Some(copy),
            None => (target, format!("{target} has made no progress while catching up with shard {id}")),
        };
        tracing::warn!(group = %shard.group(), %replica, why, "the membership change was abandoned");
        // A node that is down shows in the status, and may come back.
        if self.ctx.transport().peer(target).is_some_and(|peer| peer.is_connected()) {
            let advice =
                format!("no data was lost, and the copy is tried again; check the disk and the log of {culprit}");
            self.fail_operations_waiting_for(id, target, &format!("{why}; {advice}")).await;
        }
        self.decide(MembershipOperationStep::RollBack { shard: id }).await;
        None
    }

    async fn fail_operations_waiting_for(&self, shard: ShardId, target: NodeId, why: &str) {
        let table = self.ctx.routing_table();
        let map = table.cluster_map();
        let running = map.operations().iter().filter(|(_, it)| it.ended.is_none());
        for (&operation, _) in running.filter(|(_, it)| waits_for_copy(map, it, shard, target)) {
            self.decide(MembershipOperationStep::End { operation, failed: Some(why.to_owned()) }).await;
        }
    }

    async fn decide(&self, decision: MembershipOperationStep) {
        let command = MetaCommand::Decide { at: self.ctx.routing_table().version(), decision: decision.into() };
        // If another decision came first, the next stall brings this one again.
        if let Err(error) = self.router.change_map(command, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await {
            tracing::info!(%error, "the cluster map was not updated");
        }
    }

    /// Says how far the copy to a new replica, or the draft or first snapshot of a reshard's child, has come.
    pub(super) fn describe_running_copy(&self, map: &ClusterMap) -> Option<String> {
        let moves = map.pending_changes().iter().flat_map(|(shard, change)| {
            let old = map.shards().get(shard).map(|it| &it.replicas[..]).unwrap_or_default();
            let new = change.replicas.iter().filter(|it| !old.contains(it));
            new.chain(old).map(move |it| (it.node(), *shard, !old.contains(it)))
        });
        let children = map.unfinished_reshards().flat_map(|it| &it.children);
        let children = children.flat_map(|child| child.replicas.iter().map(|it| (it.node(), child.id(), true)));
        let work = moves.chain(children).filter_map(|(node, shard, is_new)| {
            Some((node, self.monitor.work_of(node, shard).filter(|it| is_new || it.step == WorkStep::Opening)?))
        });
        let (node, work) = work.min_by_key(|(_, it)| (!it.is_stalled, it.seconds_left.is_none()))?;
        Some(describe_work(node, work))
    }
}

fn waits_for_copy(map: &ClusterMap, operation: &MembershipOperationRecord, shard: ShardId, target: NodeId) -> bool {
    let has_shard = |node| map.shards().get(&shard).is_some_and(|it| it.replicas.iter().any(|it| it.node() == node));
    match operation.request {
        MembershipRequest::Add { .. } => operation.node == Some(target),
        MembershipRequest::Replace { node, .. } => has_shard(node) || operation.node == Some(target),
        MembershipRequest::Remove { node } => has_shard(node),
        MembershipRequest::SetReplicas { .. } => true,
        // The policy would not take a failed merge up again, and the others copy nothing.
        MembershipRequest::Merge { .. }
        | MembershipRequest::Split { .. }
        | MembershipRequest::SetAutoShards { .. }
        | MembershipRequest::Drain { .. }
        | MembershipRequest::Undrain { .. }
        | MembershipRequest::Pause
        | MembershipRequest::Resume => false,
    }
}
