//! The leader of shard 0 takes each split and merge to its next phase. It goes by the map and by what the nodes say, so
//! the next leader resumes where this one stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, MembershipOperationId, NodeId};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::node::replicas::children::{CHILD_PROGRESS, ChildProgress};
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest, ReshardPhase};
use steadfast_state::entry::meta::{MetaCommand, ShardRecord};
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::machine::meta::reshards::Reshard;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, sleep};

use crate::membership::LocalMembershipReconciler;
use crate::placement::resharding::{nodes_taking_part, why_nodes_unfit};
use crate::status::work::describe_work;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may be unfit before a reshard that is not decided is cancelled: longer than a failover.
const UNFIT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long the parents are kept for nodes that answer but make no progress with a child's snapshot, once a majority has one.
const LAGGARD_TIME_MAX: Duration = Duration::from_secs(30);
/// How long the drafts may wait for memory, or be unready while no first pass advances, besides the time for their keys.
const DRAFT_TIME_MIN: Duration = Duration::from_secs(60);
const DRAFT_TIME_PER_KEY: Duration = Duration::from_micros(20);

/// Drives the splits and merges for one term as leader of shard 0.
pub(in crate::membership) struct ReshardDriver<'a> {
    membership: &'a LocalMembershipReconciler,
    /// How long each operation has been held up, and by what.
    waits: BTreeMap<(MembershipOperationId, Obstacle), ObstacleWait>,
}

struct ObstacleWait {
    lasted: Duration,
    noted_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    UnfitNode,
    Memory,
    OtherShard,
    Drafts,
    Laggards,
}

impl<'a> ReshardDriver<'a> {
    pub(in crate::membership) fn new(membership: &'a LocalMembershipReconciler) -> Self {
        Self { membership, waits: BTreeMap::new() }
    }

    /// Never returns.
    pub(in crate::membership) async fn run(mut self) {
        let mut tables = self.membership.ctx.watch_routing_table();
        loop {
            let waited = tables.wait_for(|table| running_operations(table.cluster_map()).next().is_some()).await;
            let table = waited.map(|table| Arc::clone(&table)).expect("the node keeps the sending end");
            let map = table.cluster_map();
            self.waits.retain(|(operation, _), _| running_operations(map).any(|(id, _)| id == *operation));
            let mut has_stepped = false;
            for (operation, request) in running_operations(map) {
                if !has_stepped && let Some(step) = self.next_step(map, operation, request).await {
                    has_stepped = self.propose(map, step).await;
                }
            }
            if !has_stepped {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn next_step(
        &mut self,
        map: &ClusterMap,
        operation: MembershipOperationId,
        request: &MembershipRequest,
    ) -> Option<MembershipOperationStep> {
        let enter = |phase| MembershipOperationStep::Reshard { operation, phase };
        let cancel =
            |why| MembershipOperationStep::End { operation, failed: Some(format!("{why}; the shards are unchanged")) };
        let reshard = map.reshards().get(&operation);
        if let Some(decided) = reshard.filter(|it| it.phase == ReshardPhase::Decided) {
            return self.may_retire(decided).await.then(|| enter(ReshardPhase::Retired));
        }
        let facts = self.membership.monitor.placement_observations();
        let parents = request.shards_to_replace();
        let unfit = why_nodes_unfit(map, &facts, &parents);
        let is_given_up = self.has_lasted((operation, Obstacle::UnfitNode), unfit.is_some(), UNFIT_TIME_MAX);
        if let Some(why) = unfit {
            return is_given_up.then(|| cancel(why));
        }
        let Some(reshard) = reshard else {
            if map.slots_of_children(request).is_none() {
                return Some(cancel(format!("a cluster has at most {} shards", limits::SHARDS_MAX)));
            }
            let drafting = MetaCommand::Decide { at: map.version(), decision: enter(ReshardPhase::Drafting).into() };
            return map.preview(&drafting).map(|_| enter(ReshardPhase::Drafting));
        };
        let mut progress = join_all(reshard.children.iter().map(|child| self.progress_of(child))).await.concat();
        let needed = nodes_taking_part(map, &facts, &parents);
        progress.retain(|(node, _)| needed.contains(node));
        let keys: u64 = parents.iter().filter_map(|shard| facts.shard_keys.get(shard)).sum();
        let time_max = DRAFT_TIME_MIN + DRAFT_TIME_PER_KEY * u32::try_from(keys).unwrap_or(u32::MAX);
        // A node makes room by finishing its snapshot, evicting and defragmenting, each of which walks through its keys.
        let short = progress.iter().find(|(_, it)| *it == Some(ChildProgress::LacksMemory)).map(|(node, _)| *node);
        if self.has_lasted((operation, Obstacle::Memory), short.is_some(), time_max) {
            return short
                .map(|node| cancel(format!("{node} is too near its memory_limit; raise that, or delete keys")));
        }
        let waits = progress.iter().any(|(_, it)| *it == Some(ChildProgress::WaitsForOtherShard));
        if self.has_lasted((operation, Obstacle::OtherShard), waits, UNFIT_TIME_MAX) {
            let why = "a transaction waits for another shard, which does not answer; see `steadfast cluster status`";
            return Some(cancel(why.to_owned()));
        }
        let Some(&(late, _)) = progress.iter().find(|(_, it)| *it != Some(ChildProgress::Drafted)) else {
            return Some(enter(ReshardPhase::Decided));
        };
        let is_advancing = needed.iter().any(|node| reshard.children.iter().any(|it| self.is_advancing(*node, it)));
        // The wait pauses and does not begin anew, or a node that restarts again and again would hold it up for ever.
        if let Some(wait) = self.waits.get_mut(&(operation, Obstacle::Drafts)).filter(|_| is_advancing) {
            wait.noted_at = Instant::now();
        }
        self.has_lasted((operation, Obstacle::Drafts), short.is_none(), time_max)
            .then(|| cancel(self.why_late(late, reshard)))
    }

    fn why_late(&self, node: NodeId, reshard: &Reshard) -> String {
        let mut work = reshard.children.iter().filter_map(|child| self.membership.monitor.work_of(node, child.id()));
        match work.find(|it| it.is_stalled) {
            Some(stalled) => format!("{}; check its log", describe_work(node, stalled)),
            None => format!("{node} could not keep up; check its log, or try again when there are fewer writes"),
        }
    }

    /// Whether a node reports long work on a child that has not stalled.
    fn is_advancing(&self, node: NodeId, child: &ShardRecord) -> bool {
        self.membership.monitor.work_of(node, child.id()).is_some_and(|it| !it.is_stalled)
    }

    /// Notes whether an operation is held up, and returns whether it has been for `time` without a break.
    fn has_lasted(&mut self, wait: (MembershipOperationId, Obstacle), is_held_up: bool, time: Duration) -> bool {
        if !is_held_up {
            self.waits.remove(&wait);
            return false;
        }
        let now = Instant::now();
        let wait = self.waits.entry(wait).or_insert(ObstacleWait { lasted: Duration::ZERO, noted_at: now });
        wait.lasted += now - std::mem::replace(&mut wait.noted_at, now);
        time <= wait.lasted
    }

    async fn may_retire(&mut self, reshard: &Reshard) -> bool {
        let progress = join_all(reshard.children.iter().map(|child| self.progress_of(child))).await;
        let saved = |child: &[(NodeId, Option<ChildProgress>)]| {
            child.iter().filter(|(_, it)| *it == Some(ChildProgress::Saved)).count()
        };
        let has_majorities = progress.iter().all(|child| child.len() / 2 < saved(child));
        let has_laggards = progress.concat().iter().any(|(_, it)| it.is_some_and(|it| it != ChildProgress::Saved));
        let is_saving = reshard.children.iter().zip(&progress).any(|(child, nodes)| {
            let mut laggards = nodes.iter().filter(|(_, it)| *it != Some(ChildProgress::Saved));
            laggards.any(|(node, _)| self.is_advancing(*node, child))
        });
        let obstacle = (reshard.operation, Obstacle::Laggards);
        let is_overdue = self.has_lasted(obstacle, has_majorities && !is_saving, LAGGARD_TIME_MAX);
        let is_hasty = Mutant::RetireBeforeSnapshots.is_enabled()
            || Mutant::RetireAfterOneSnapshot.is_enabled() && progress.iter().all(|child| 0 < saved(child))
            || Mutant::RetireAfterOneChild.is_enabled() && progress.iter().any(|child| child.len() / 2 < saved(child));
        has_majorities && !has_laggards || is_overdue || is_hasty
    }

    /// Asks the nodes of a child how far they have come. `None`: a node does not answer.
    async fn progress_of(&self, child: &ShardRecord) -> Vec<(NodeId, Option<ChildProgress>)> {
        let nodes = child.replicas.iter().map(|replica| replica.node());
        join_all(nodes.map(async |node| (node, self.progress_at(node, child.group).await))).await
    }

    async fn progress_at(&self, node: NodeId, child: GroupId) -> Option<ChildProgress> {
        let LocalMembershipReconciler { ctx, replicas, .. } = self.membership;
        if node == ctx.node_id() {
            return Some(replicas.child_progress(child));
        }
        ctx.transport().peer(node).filter(PeerHandle::is_connected)?.call(CHILD_PROGRESS, child, &()).await.ok()
    }

    /// Returns whether the step took effect.
    async fn propose(&self, map: &ClusterMap, step: MembershipOperationStep) -> bool {
        tracing::info!(?step, "a split or merge goes on");
        let router = &self.membership.router;
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        let command = MetaCommand::Decide { at: map.version(), decision: step.into() };
        let changed = router.change_map_between_batches(command, deadline).await;
        changed.inspect_err(|error| tracing::info!(%error, "the cluster map was not updated")).is_ok_and(|it| it.1)
    }
}

fn running_operations(map: &ClusterMap) -> impl Iterator<Item = (MembershipOperationId, &MembershipRequest)> {
    let running = map.operations().iter().filter(|(_, record)| record.ended.is_none());
    running.map(|(id, record)| (*id, &record.request)).filter(|(_, request)| !request.shards_to_replace().is_empty())
}
