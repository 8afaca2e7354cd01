//! What operators ask of a [`Node`]: bootstrap, membership changes, leader transfers and snapshots.

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_cluster::membership::changes::{
    MembershipChangeError, MembershipChangeRequest, to_membership_change_error,
};
use steadfast_cluster::membership::progress::MembershipOperationProgress;
use steadfast_cluster::placement::plan;
use steadfast_cluster::placement::plan::{PlacementPlan, PlannedReplicaMove};
use steadfast_cluster::status::work::describe_work;
use steadfast_codec::limits;
use steadfast_codec::types::{LogPosition, MembershipOperationId, NodeId, ReleaseVersion, ShardId, SlotMapEpoch};
use steadfast_raft::node::api::{BootstrapError, BootstrapRequest, BootstrappedCluster, ReplicaStateHash};
use steadfast_raft::node::leaders::transfer::LeaderTransferError;
use steadfast_raft::node::replicas::snapshot::SnapshotRequestError;
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest};
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Node, NodeInner};

pub mod backup;
pub mod follow;
mod formation;
pub mod jobs;
mod joins;
mod load;
pub mod restore;
pub mod stops;
mod succession;

const ERASURE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a membership change is planned, at most, while the cluster map keeps changing under it.
const REPLAN_ATTEMPTS_MAX: usize = 8;

/// Does an operator's work: bootstrap, membership changes, leader transfers, snapshots, backups and restores.
#[derive(Clone, Copy, Debug)]
pub struct AdminHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
    allows_eviction: bool,
}

impl Node {
    pub fn admin(&self) -> AdminHandle<'_> {
        AdminHandle { node: self, inner: &self.inner, allows_eviction: false }
    }
}

impl<'a> AdminHandle<'a> {
    /// Creates a cluster of the nodes in `request`, which include this node, or resumes an earlier call.
    pub fn init_cluster(
        self,
        request: BootstrapRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<BootstrappedCluster, BootstrapError>> {
        Box::pin(async move {
            self.check_seeds_are_free().await?;
            self.inner.bootstrap.init_cluster(request, deadline).await
        })
    }

    /// Returns a handle whose changes of membership may, or may not, give a node more data than it has memory for.
    #[must_use]
    pub fn allowing_eviction(self, allows_eviction: bool) -> Self {
        Self { allows_eviction, ..self }
    }

    /// Plans a change of membership without beginning it. `planned`: as in [`AdminHandle::begin_membership_change`].
    pub fn plan_membership_change(
        self,
        asked: &'a MembershipChangeRequest,
        planned: Option<SlotMapEpoch>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<PlacementPlan, MembershipChangeError>> {
        Box::pin(async move { Ok(self.plan_change(asked, planned, deadline).await?.1) })
    }

    async fn plan_change(
        self,
        asked: &MembershipChangeRequest,
        planned: Option<SlotMapEpoch>,
        deadline: Instant,
    ) -> Result<(Vec<MembershipRequest>, PlacementPlan), MembershipChangeError> {
        let (requests, mut plan) = self.inner.membership.plan_change(asked, planned, deadline).await?;
        if self.allows_eviction {
            plan.allow_eviction();
        }
        Ok((requests, plan))
    }

    /// Begins a change of membership if its plan is safe. `by`: who asks, and why. `planned`: the version of the
    /// cluster map whose plan the operator saw; on any other version nothing begins.
    pub fn begin_membership_change(
        self,
        asked: &'a MembershipChangeRequest,
        by: &'a str,
        planned: Option<SlotMapEpoch>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<MembershipOperationProgress, MembershipChangeError>> {
        Box::pin(async move {
            for _ in 0..REPLAN_ATTEMPTS_MAX {
                let (requests, plan) = self.plan_change(asked, planned, deadline).await?;
                if !plan.blocked.is_empty() {
                    return Err(MembershipChangeError::Unsafe(plan.into()));
                }
                let Some(operation) = self.begin_on(plan.map_version, requests, by, deadline).await? else { continue };
                let unknown = || MembershipChangeError::Unknown(format!("operation {operation} has probably started"));
                return self.operation_progress(operation).ok_or_else(unknown);
            }
            Err(MembershipChangeError::Unavailable(
                "the cluster map keeps changing; nothing was started; try again in a moment".into(),
            ))
        })
    }

    /// Returns the last operation. `None`: the cluster map has another version by now.
    async fn begin_on(
        self,
        at: SlotMapEpoch,
        requests: Vec<MembershipRequest>,
        by: &str,
        deadline: Instant,
    ) -> Result<Option<MembershipOperationId>, MembershipChangeError> {
        let (requested_by, history_max) = (by.to_owned(), limits::OPERATIONS_KEPT_MAX);
        let decision = Box::new(match <[_; 1]>::try_from(requests) {
            Ok([request]) => MembershipOperationStep::Begin { request, requested_by, history_max },
            Err(requests) => MembershipOperationStep::BeginAll { requests, requested_by, history_max },
        });
        let begun = self.inner.router.change_map(MetaCommand::Decide { at, decision }, deadline).await;
        let (version, changed) = begun.map_err(|error| to_membership_change_error(&error))?;
        Ok(changed.then_some(MembershipOperationId(version.0)))
    }

    /// Ends an upgrade that nodes were set to hold back, after which no node can be downgraded. Returns the release in
    /// effect.
    pub fn finish_upgrade(self, deadline: Instant) -> BoxFuture<'a, Result<ReleaseVersion, MembershipChangeError>> {
        Box::pin(async move {
            self.node.cluster_id().ok_or(MembershipChangeError::NoCluster)?;
            self.inner.membership.finish_upgrade(deadline).await
        })
    }

    /// Returns the recent membership operations, oldest first, as far as this node knows.
    pub fn membership_operations(self) -> Vec<MembershipOperationProgress> {
        let inner = self.inner;
        let table = inner.ctx.routing_table();
        let records = table.cluster_map().operations();
        // It is the same for all of them, and takes a while to find out.
        let ahead = inner.membership.remaining_work(table.cluster_map(), records.values());
        records
            .iter()
            .map(|(id, record)| inner.membership.build_progress(table.cluster_map(), *id, record, &ahead))
            .collect()
    }

    /// Returns how far a membership operation has come, as far as this node knows.
    pub fn operation_progress(self, operation: MembershipOperationId) -> Option<MembershipOperationProgress> {
        self.inner.membership.operation_progress(self.inner.ctx.routing_table().cluster_map(), operation)
    }

    /// Returns the changes of shards' members that are still to begin, as far as this node knows.
    pub fn pending_placement_changes(self) -> Vec<PlannedReplicaMove> {
        plan::remaining_changes(
            self.inner.ctx.routing_table().cluster_map(),
            &self.inner.monitor.placement_observations(),
        )
        .0
    }

    /// Makes `to` the leader of `shard`. Balancing leaves the leadership there for [`limits::MANUAL_LEADER_HOLD`], or
    /// until that leader's term ends.
    pub fn transfer_leader(
        self,
        shard: ShardId,
        to: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), LeaderTransferError>> {
        Box::pin(async move { self.inner.leaders.transfer_leader(shard, to, deadline).await })
    }

    /// Snapshots the local replica and compacts its log. Returns the last entry covered.
    pub fn take_snapshot(
        self,
        shard: ShardId,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<LogPosition, SnapshotRequestError>> {
        Box::pin(async move {
            let replica = self.inner.replicas.get(shard).ok_or(SnapshotRequestError::NoReplica { shard })?;
            if replica.read_applied_state().position.is_none() {
                return Err(SnapshotRequestError::NothingApplied { shard });
            }
            replica.request_snapshot().ok_or(SnapshotRequestError::Overloaded { shard })?;
            self.await_snapshot(shard, deadline).await
        })
    }

    /// Waits for the snapshot that was last requested of the local replica, and takes no other.
    pub fn await_snapshot(
        self,
        shard: ShardId,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<LogPosition, SnapshotRequestError>> {
        Box::pin(async move {
            let failed = |why: String| SnapshotRequestError::Failed { shard, why };
            let replica = self.inner.replicas.get(shard).ok_or(SnapshotRequestError::NoReplica { shard })?;
            let asked = replica.last_snapshot_request();
            let asked = asked.ok_or_else(|| failed("none has been requested since the replica started".into()))?;
            let work = match timeout_at(deadline, asked.saved.clone()).await {
                Ok(Ok(saved)) => return saved.map_err(|why| failed(why.to_string())),
                Ok(Err(_stopped)) => return Err(failed("the replica stopped".into())),
                Err(_elapsed) => self.inner.ctx.work.of_this_node(shard),
            };
            let progress = work.map(|work| describe_work("the node", work));
            Err(match progress {
                Some(stall) if work.is_some_and(|it| it.is_stalled) => failed(stall),
                _ if asked.has_begun() => SnapshotRequestError::StillRunning { shard, progress },
                _ => SnapshotRequestError::StillQueued { shard },
            })
        })
    }

    /// Waits until this node's replicas have all earlier writes, so that an erasure covers every acknowledged deletion.
    /// The error is a shard that lacks some.
    pub fn wait_for_earlier_writes(self, deadline: Instant) -> BoxFuture<'a, Result<(), ShardId>> {
        Box::pin(async move {
            let (began, me) = (Instant::now(), self.inner.ctx.node_id());
            loop {
                let table = self.inner.ctx.routing_table();
                let own =
                    table.cluster_map().shards().values().filter(|it| it.replicas.iter().any(|it| it.node() == me));
                let is_behind = |shard: &ShardId| {
                    self.inner.replicas.get(*shard).is_none_or(|it| !it.is_fresher_than(began.elapsed()))
                };
                // Each is asked, so that all refresh at once.
                match own.map(|it| it.group.shard).filter(is_behind).min() {
                    None => return Ok(()),
                    Some(shard) if deadline <= Instant::now() => return Err(shard),
                    Some(_) => sleep(ERASURE_POLL_INTERVAL).await,
                }
            }
        })
    }

    /// Begins to remove from this node's files what has been deleted or overwritten. All its replicas take snapshots.
    pub fn begin_erasure(self) {
        self.inner.ctx.directory.wal().begin_erasure();
    }

    /// Waits until no erasure runs. `shard` is that of the snapshot which it belongs to.
    pub fn await_erasure(self, shard: ShardId, deadline: Instant) -> BoxFuture<'a, Result<(), SnapshotRequestError>> {
        Box::pin(async move {
            let wal = self.inner.ctx.directory.wal();
            while wal.is_erasing() {
                if deadline <= Instant::now() {
                    let progress = "the node is erasing its log, which takes free disk space, and a leader and a \
                                    snapshot of each shard";
                    return Err(SnapshotRequestError::StillRunning { shard, progress: Some(progress.to_owned()) });
                }
                wal.refresh_free_space();
                sleep(ERASURE_POLL_INTERVAL).await;
            }
            Ok(())
        })
    }

    pub fn state_hash(self, shard: ShardId) -> BoxFuture<'a, Option<ReplicaStateHash>> {
        Box::pin(async move {
            let content = self.inner.replicas.get(shard)?.read_applied_state().clone();
            let thread = self.inner.ctx.io.snapshots.io_thread_mode();
            let hashed = thread.run(move || {
                let applied = content.position;
                Ok::<_, std::io::Error>(ReplicaStateHash { shard, applied, hash: content.state.content_hash() })
            });
            hashed.await.ok()
        })
    }
}
