//! Membership: makes the cluster match its map. [`LocalMembershipReconciler`] owns the lock under which this node
//! joins and leaves. [`LocalMembershipReconciler::connect_and_open_meta_replica`] starts the tasks; operators come in through [`changes`].
//!
//! ```text
//!   replica of shard 0 -- applied --> map --+--> routing table
//!   or a peer, while that replica lags      +--> peers        whom the transport dials
//!                                           +--> replicas     opened, closed, erased
//!                                           +--> members      each leader changes its group
//!                                           +--> controller   the meta leader picks the next change
//!                                           +--> reshards     shards are split and merged
//! ```
//!
//! The tasks end with the replica of the meta shard. A node that restarts has the map in its own
//! snapshot and log, so it serves its shards even while the meta shard has no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join3};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use steadfast_codec::types::{ClusterId, GroupId, ShardId};
use steadfast_codec::{CollectMap, limits};
use steadfast_raft::node::context::{NodeContext, RoutingTable};
use steadfast_raft::node::leaders::LeaderBalancer;
use steadfast_raft::node::replicas::{LocalReplicas, ReplicaAssignment};
use steadfast_raft::replica::Shard;
use steadfast_raft::routing::RequestRouter;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_sys::runtime;
use tokio::time::Instant;

use super::erasure::erase_log_daily;
use super::scrub::Scrubber;
use super::status::StatusMonitor;

pub mod changes;
mod controller;
mod copies;
pub mod maps;
mod members;
pub mod peers;
pub mod progress;
pub mod reshards;
pub mod upgrade;

/// Time between attempts to erase the data of replicas that this node no longer has.
const ERASE_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps this node, and the shards that it leads, in line with the cluster map.
pub struct LocalMembershipReconciler {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    leaders: Arc<LeaderBalancer>,
    router: Arc<RequestRouter>,
    monitor: Arc<StatusMonitor>,
    pub scrubber: Scrubber,
    /// Whether the replica of the meta shard is open or being repaired. Locked to open or close that replica: two
    /// replicas on one log would vote twice.
    joined: tokio::sync::Mutex<bool>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapUnclaimError {
    /// The node's claim will never be released.
    #[error("the cluster is already bootstrapped; a claim can no longer be released")]
    Bootstrapped,
    /// The node may or may not still hold its claim.
    #[error("{0}")]
    Unknown(String),
}

impl LocalMembershipReconciler {
    pub fn new(
        ctx: Arc<NodeContext>,
        replicas: Arc<LocalReplicas>,
        leaders: Arc<LeaderBalancer>,
        router: Arc<RequestRouter>,
        monitor: Arc<StatusMonitor>,
    ) -> Self {
        let scrubber = Scrubber::new(Arc::clone(&ctx), Arc::clone(&replicas), Arc::clone(&router));
        Self { ctx, replicas, leaders, router, monitor, scrubber, joined: tokio::sync::Mutex::default() }
    }

    /// Joins the cluster that claimed this node. Idempotent, and safe to cancel.
    pub fn connect_and_open_meta_replica(self: &Arc<Self>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let membership = Arc::clone(self);
            let joining = self
                .ctx
                .run_uncancellable(async move { membership.join_locked(&mut *membership.joined.lock().await).await });
            joining.await.unwrap_or_else(|| Err("this node is stopping".into()))
        })
    }

    /// Sets the peers, opens the replica of the meta shard, and starts to follow the cluster map.
    async fn join_locked(self: &Arc<Self>, joined: &mut bool) -> Result<(), String> {
        if *joined {
            return Ok(());
        }
        let claim = self.ctx.directory.current_claim();
        let claim = claim.ok_or("this node is no longer claimed: it was released")?;
        let peers: BTreeMap<_, _> = claim.nodes.iter().filter(|(node, _)| *node != claim.node).cloned().collect_map();
        self.ctx.transport().set_peers(&peers);
        let assignment = ReplicaAssignment::for_meta_shard(&claim);
        let opened = self.replicas.open(&assignment).await.map_err(|error| error.to_string())?;
        *joined = true;
        tracing::info!(cluster = %claim.cluster, node = %claim.node, "this node has joined");
        if let Some(shard) = opened {
            self.spawn_map_tasks(&shard);
            return Ok(());
        }
        let membership = Arc::clone(self);
        self.ctx.tasks.add(runtime::spawn(async move {
            if let Some(shard) = membership.replicas.open_or_repair(&assignment).await {
                membership.spawn_map_tasks(&shard);
            }
        }));
        Ok(())
    }

    /// Spawns the tasks that live as long as the replica of the meta shard.
    fn spawn_map_tasks(self: &Arc<Self>, meta: &Shard) {
        let (membership, shard) = (Arc::clone(self), meta.clone());
        // One task, so that no older map can overtake a newer one.
        meta.spawn(async move {
            tokio::select! {
                biased;
                () = Box::pin(follow_cluster_map(Arc::clone(&membership), shard.clone())) => {}
                () = membership.fetch_newer_maps(&shard) => {}
            }
        });
        let (membership, shard) = (Arc::clone(self), meta.clone());
        meta.spawn(async move { members::run_raft_membership_reconciler(&membership, &shard).await });
        meta.spawn(controller::run_membership_controller(Arc::clone(self), meta.clone()));
        let (membership, shard) = (Arc::clone(self), meta.clone());
        meta.spawn(async move {
            let (scrubber, erasing) = (&membership.scrubber, erase_log_daily(&membership.ctx, &membership.monitor));
            join3(scrubber.run(), scrubber.close_when_diverged(&shard), erasing).await;
        });
    }

    /// Closes the replica of a cluster whose bootstrap was abandoned.
    async fn leave_abandoned_cluster(&self, joined: &mut bool) {
        for shard in self.replicas.all() {
            self.replicas.close(&shard).await;
        }
        self.ctx.set_routing_table(RoutingTable::default());
        self.ctx.transport().set_peers(&BTreeMap::new());
        *joined = false;
    }

    /// Frees this node from the bootstrap claim of `cluster`, unless Raft has made any state under that claim.
    pub(crate) async fn undo_bootstrap_claim(
        self: &Arc<Self>,
        cluster: ClusterId,
    ) -> Result<(), BootstrapUnclaimError> {
        let mut joined = self.joined.lock().await;
        if self.ctx.directory.member().is_none_or(|member| member.cluster != cluster) {
            return Ok(());
        }
        if self.ctx.directory.has_raft_state() {
            return Err(BootstrapUnclaimError::Bootstrapped);
        }
        self.leave_abandoned_cluster(&mut joined).await;
        // The replica may have voted, or been given entries, until it had stopped.
        if self.ctx.directory.has_raft_state() {
            return match self.join_locked(&mut joined).await {
                Ok(()) => Err(BootstrapUnclaimError::Bootstrapped),
                Err(why) => Err(self.halt_node_on_unclaim_failure(format!(
                    "the replica of the meta shard has voted, was closed for a release, and cannot \
                     be opened again: {why}"
                ))),
            };
        }
        let released = self.ctx.directory.release_claim(cluster).await;
        released.map_err(|error| self.halt_node_on_unclaim_failure(error.to_string()))
    }

    /// Fails the node, because it no longer knows whether a bootstrap has claimed it for a cluster.
    fn halt_node_on_unclaim_failure(&self, why: String) -> BootstrapUnclaimError {
        self.ctx.tasks.signal_fatal_node_error(why.clone());
        BootstrapUnclaimError::Unknown(why)
    }

    /// Returns the data replicas that the cluster map assigns to this node.
    fn assigned_replicas(&self) -> Vec<ReplicaAssignment> {
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        let records = table.cluster_map().running_shards();
        let assignment = |record: &ShardRecord| {
            let replicas = table.cluster_map().current_and_pending_replicas(record.group.shard);
            let mine = *replicas.iter().find(|replica| replica.node() == me)?;
            Some(ReplicaAssignment { group: record.group, me: mine, replicas })
        };
        records.filter(|record| record.group.shard != ShardId::META).filter_map(assignment).collect()
    }

    /// Closes replicas that the cluster map no longer lists. A replica that is still opening is closed later.
    async fn close_unlisted_replicas(&self) {
        let table = self.ctx.routing_table();
        if !table.has_cluster_map() {
            return;
        }
        for shard in self.replicas.all() {
            let group = shard.group();
            if group.shard != ShardId::META && !table.lists_replica(group, shard.replica_id()) {
                tracing::info!(%group, me = %shard.replica_id(), "the map no longer has this replica here");
                self.replicas.close(&shard).await;
            }
        }
    }
}

/// Follows the cluster map that `meta` applies, for ever.
async fn follow_cluster_map(membership: Arc<LocalMembershipReconciler>, meta: Shard) {
    let mut progress = meta.watch_progress();
    // One future per group: successive replicas share a log, so they must not overlap.
    let mut groups = BTreeSet::new();
    let mut running: FuturesUnordered<BoxFuture<'static, GroupId>> = FuturesUnordered::new();
    let mut announcing = std::pin::pin!(peers::announce_own_addresses(&membership));
    let mut erasing = std::pin::pin!(erase_former_replicas(&membership));
    let mut leaving_old_release = std::pin::pin!(membership.leave_old_release().fuse());
    loop {
        drop(progress.borrow_and_update());
        let map = Arc::clone(meta.read_applied_state().state.cluster_map());
        let applied_version = map.version();
        membership.adopt_map(map, &meta);
        // What this node stores follows only the map that it stores, and would restart with.
        let is_map_applied = || membership.ctx.routing_table().version() == applied_version;
        if is_map_applied() {
            membership.close_unlisted_replicas().await;
        }
        for assignment in membership.assigned_replicas() {
            if is_map_applied() && membership.has_left_old_release() && groups.insert(assignment.group) {
                running.push(Box::pin(run_replica(Arc::clone(&membership), assignment)));
            }
        }
        tokio::select! {
            biased;
            changed = progress.changed() => if changed.is_err() { return },
            Some(group) = running.next() => {
                groups.remove(&group);
            }
            () = &mut announcing => {}
            () = &mut erasing => {}
            () = &mut leaving_old_release => {}
        }
    }
}

/// Opens a replica, activates its group and reconciles its members, while the cluster map lists the replica and it has
/// not diverged.
async fn run_replica(membership: Arc<LocalMembershipReconciler>, assignment: ReplicaAssignment) -> GroupId {
    let opened = membership.replicas.open_or_repair(&assignment).await;
    let serving = async {
        let Some(shard) = opened else { return std::future::pending().await };
        let reconciling = async {
            members::drive_new_shard_until_active(&membership, &shard).await;
            join(
                members::run_raft_membership_reconciler(&membership, &shard),
                membership.take_part_in_reshards(&shard),
            )
            .await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = reconciling => {}
            () = membership.scrubber.close_when_diverged(&shard) => {}
        }
    };
    tokio::select! {
        biased;
        () = membership.ctx.wait_until_unlisted(assignment.group, assignment.me) => {}
        () = serving => {}
    }
    assignment.group
}

/// Erases the data of this node's former replicas, once a quorum confirms that the cluster map no longer lists them.
async fn erase_former_replicas(membership: &LocalMembershipReconciler) {
    let mut tables = membership.ctx.watch_routing_table();
    loop {
        drop(tables.borrow_and_update());
        let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
        if membership.replicas.has_leftover_data().await {
            let erased = match membership.router.wait_for_newest_map(deadline).await {
                Ok(()) => membership.replicas.erase_unlisted_groups().await.map_err(|error| error.to_string()),
                Err(why) => Err(why),
            };
            if let Err(why) = &erased {
                tracing::info!(why, "the data of former replicas cannot be removed yet");
            }
            // What was being opened just then is closed first.
            if erased.is_err() || membership.replicas.has_leftover_data().await {
                tokio::time::sleep(ERASE_INTERVAL).await;
                continue;
            }
        }
        tables.changed().await.expect("the node keeps the sending end");
    }
}

impl fmt::Debug for LocalMembershipReconciler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalMembershipReconciler").finish_non_exhaustive()
    }
}
