//! The replicas on this node. [`LocalReplicas`] owns them and their shared resources. Other parts look
//! them up here; only the cluster's `membership` opens and closes them.
//!
//! Two replicas on one log would vote twice, so each group has a single opener: the holder of the
//! join lock for the meta shard, and the task that follows the map for all others.
//!
//! A replica that the map puts here is open, or is being opened or rebuilt. If it halts, or there is no hope that it
//! opens, the node ends: only then do a service manager and an operator notice.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, ReplicaId, ShardId};
use steadfast_io::snapshot::SnapshotError;
use steadfast_io::transport::bootstrap::BootstrapClaim;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_state::commands::key::cursors::{ScanCursors, ShardScanCursors};
use steadfast_state::commands::script_host::ScriptHost;
use steadfast_sys::disk::is_disk_full_or_out_of_fds;
use steadfast_sys::mutant::Mutant;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use self::children::{DerivedChild, Lineage};
use self::threads::ReplicaThreads;
use super::api::RequestRefusal;
use super::context::NodeContext;
use super::is_age_within;
use crate::replica::counts::EvictedExpiredCounts;
use crate::replica::election::gate::ElectionGate;
use crate::replica::hits::HitCounters;
use crate::replica::idle_times::IdleTimes;
use crate::replica::load::ReplicaLoad;
use crate::replica::marks::KeptMarks;
use crate::replica::messages::MessageOutbox;
use crate::replica::network::ReplicaNetwork;
use crate::replica::read::linearizable::ReadBatch;
use crate::replica::snapshots::compaction::SnapshotQueue;
use crate::replica::snapshots::fetch::SnapshotFetchError;
use crate::replica::snapshots::{RecoveredShardState, ShardRecoveryError, ShardSnapshots, fetch};
use crate::replica::time::ShardClock;
use crate::replica::waits::KeyWaitQueues;
use crate::replica::write::capacity::NodeMemoryCapacity;
use crate::replica::write::headroom::MemoryHeadroom;
use crate::replica::write::pacer::ProposalPacer;
use crate::replica::write::script_runner::ScriptRunner;
use crate::replica::{Shard, ShardOpenParams, ShardStartError};

mod admission;
pub mod children;
pub(crate) mod defragment;
mod log_owners;
pub mod memory;
pub(crate) mod room;
pub mod snapshot;
mod threads;

pub use log_owners::LogOwnerReplicaByGroup;

/// Time until peers are asked again for the snapshot that a replica needs in order to open.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// The first pause before opening a replica is retried after a disk error.
const REOPEN_BACKOFF_MIN: Duration = Duration::from_millis(500);
const REOPEN_BACKOFF_MAX: Duration = Duration::from_secs(15);
/// How long disk errors may last, other than a lack of space or descriptors, before the node ends.
const REOPEN_PATIENCE: Duration = Duration::from_secs(60);
/// How long all peers may be connected and offer no snapshot to a replica that needs one to open, unless they report that
/// they load their own.
const REPAIR_PATIENCE: Duration = Duration::from_secs(15 * 60);

#[derive(Debug, thiserror::Error)]
pub enum OpenReplicaError {
    #[error(transparent)]
    Storage(#[from] ShardRecoveryError),
    /// The local log is of a later replica than the cluster map lists for this node: a newer map will list that
    /// replica.
    #[error("the map is older than the log")]
    StaleMap,
    #[error(
        "its snapshots are lost, and no other replica has one; nothing was changed; bootstrap a new cluster on empty \
         directories, and run `steadfast restore` with a backup"
    )]
    NoCopy,
    /// Retrying would not help.
    #[error(
        "{0}; start the node again, and if that does not help, start a new one on an empty \
         directory and replace this one"
    )]
    Shard(#[from] ShardStartError),
}

#[derive(Clone, Debug)]
pub struct ReplicaAssignment {
    pub group: GroupId,
    pub me: ReplicaId,
    pub replicas: Vec<ReplicaId>,
}

impl ReplicaAssignment {
    /// Returns this node's place in the meta shard of the cluster that it was claimed for.
    pub fn for_meta_shard(claim: &BootstrapClaim) -> Self {
        Self {
            group: GroupId::first_attempt(ShardId::META),
            me: ReplicaId::in_meta_shard(claim.node),
            replicas: claim.nodes.iter().map(|(node, _)| ReplicaId::in_meta_shard(*node)).collect(),
        }
    }
}

pub struct LocalReplicas {
    ctx: Arc<NodeContext>,
    /// The open replicas. Every request reads them, so they have no lock.
    shards: ArcSwap<BTreeMap<ShardId, Shard>>,
    /// What the closed replicas have removed. Locked while `shards` changes, so that each replica counts once.
    removed_by_closed: Mutex<EvictedExpiredCounts>,
    /// Why replicas that should be on this node are not open.
    absent: Mutex<BTreeMap<ShardId, String>>,
    /// Locked while any log is erased.
    log_owners: tokio::sync::Mutex<LogOwnerReplicaByGroup>,
    reads_wait: Arc<Notify>,
    pacer: ProposalPacer,
    /// A permit for each read that may run off the runtimes.
    long_reads: Arc<Semaphore>,
    pub capacity: NodeMemoryCapacity,
    /// The hits and misses of the reads that this node has received, and of the scripts and transactions that it has run.
    pub hits: Arc<HitCounters>,
    idle_times: Arc<IdleTimes>,
    pub cursors: Arc<ScanCursors>,
    pub script_runner: ScriptRunner,
    snapshot_queue: SnapshotQueue,
    pub waits: KeyWaitQueues,
    pub messages: MessageOutbox,
    pub marks: KeptMarks,
    pub threads: ReplicaThreads,
    lineage: Lineage,
    opened: Notify,
}

impl LocalReplicas {
    pub fn new(ctx: Arc<NodeContext>, log_owners: LogOwnerReplicaByGroup) -> Self {
        let headroom = MemoryHeadroom(ctx.io.memory).unless_overcommitted(ctx.config.settings.memory_bytes_max);
        Self {
            shards: ArcSwap::default(),
            removed_by_closed: Mutex::default(),
            absent: Mutex::default(),
            log_owners: tokio::sync::Mutex::new(log_owners),
            reads_wait: Arc::default(),
            pacer: ProposalPacer::new(limits::TURN_WAIT_MAX, ctx.config.settings.busy_requests_min),
            cursors: Arc::default(),
            script_runner: ScriptRunner::new(ctx.config.settings.script_limits, headroom, script_host(&ctx)),
            long_reads: Arc::new(Semaphore::new(limits::LONG_READS_MAX)),
            capacity: NodeMemoryCapacity::new(
                ctx.config.settings.memory_bytes_max,
                ctx.config.settings.lendable_bytes,
                headroom,
            ),
            hits: Arc::default(),
            idle_times: Arc::default(),
            snapshot_queue: SnapshotQueue::default(),
            waits: KeyWaitQueues::default(),
            messages: MessageOutbox::default(),
            marks: KeptMarks::default(),
            threads: ReplicaThreads::new(ctx.io.threads.clone()),
            lineage: Lineage::default(),
            opened: Notify::new(),
            ctx,
        }
    }

    pub fn get(&self, shard: ShardId) -> Option<Shard> {
        self.shards.load().get(&shard).cloned()
    }

    pub fn get_by_group(&self, group: GroupId) -> Option<Shard> {
        self.get(group.shard).filter(|shard| shard.group() == group)
    }

    pub fn all(&self) -> Vec<Shard> {
        self.shards.load().values().cloned().collect()
    }

    /// Returns the open replicas but those of shards that have been split or merged, whose keys count in their children.
    pub fn serving(&self) -> Vec<Shard> {
        self.shards.load().values().filter(|shard| !shard.is_sealed()).cloned().collect()
    }

    /// Returns how many keys the replicas have evicted or expired since the node started, closed ones included.
    pub fn removed_key_counts(&self) -> EvictedExpiredCounts {
        let of_closed = self.removed_by_closed.lock();
        let mut sum = *of_closed;
        self.shards.load().values().for_each(|shard| sum.add_replica(shard));
        sum
    }

    pub fn wait_until_open(&self, shard: ShardId) -> BoxFuture<'_, Shard> {
        Box::pin(async move {
            loop {
                let opened = self.opened.notified();
                if let Some(replica) = self.get(shard) {
                    return replica;
                }
                opened.await;
            }
        })
    }

    /// Takes the waiting linearizable reads of all shards, for one quorum check, unless a shard has `checks_max` already.
    pub(crate) fn take_pending_reads(&self, checks_max: usize) -> Vec<ReadBatch> {
        let taken: Vec<_> = self.shards.load().values().filter_map(|it| it.take_pending_reads(checks_max)).collect();
        self.pacer.record_quorum_check(taken.iter().map(ReadBatch::read_count).sum());
        taken
    }

    /// Returns the shards whose replicas should be on this node and are not open.
    pub fn unopened_shards(&self) -> Vec<ShardId> {
        self.absent.lock().keys().copied().collect()
    }

    pub fn why_unopened(&self, shard: ShardId) -> Option<String> {
        self.absent.lock().get(&shard).cloned()
    }

    /// Says why this node has no cluster map to route by.
    pub fn no_map_refusal(&self) -> RequestRefusal {
        let shard = ShardId::META;
        if self.ctx.tasks.is_stopping() {
            return RequestRefusal::Stopping { node: self.ctx.node_id() };
        }
        let Some(member) = self.ctx.directory.member() else { return RequestRefusal::NoCluster };
        match self.why_unopened(shard) {
            Some(why) => RequestRefusal::Halted { shard, node: member.node, why },
            None => RequestRefusal::Bootstrapping { shard },
        }
    }

    /// Returns the shards that hold keys, or a refusal if the cluster map is not known.
    pub fn all_data_shard_ids_in_cluster(&self) -> Result<Vec<ShardId>, RequestRefusal> {
        let table = self.ctx.routing_table();
        if !table.has_cluster_map() {
            return Err(self.no_map_refusal());
        }
        Ok(table.data_shards())
    }

    /// Whether the replica leads and a quorum has confirmed that recently.
    pub fn is_confirmed_leader(&self, shard: &Shard) -> bool {
        is_age_within(shard.ms_since_quorum_ack(), 2 * self.ctx.config.settings.election_max)
    }

    pub(crate) async fn wait_until_a_read_is_queued(&self) {
        self.reads_wait.notified().await;
    }

    /// Sends the heartbeats of all shards together, so that they take one write per peer.
    pub fn run_heartbeat_ticker(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut beat = tokio::time::interval(self.ctx.config.settings.heartbeat);
            beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                beat.tick().await;
                self.ctx.stalls.observe();
                self.forget_old_sealed();
                self.all().iter().for_each(Shard::trigger_heartbeats);
            }
        })
    }

    /// Waits until the outcome of every local proposal is known, or until `deadline`.
    pub fn wait_for_proposals(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let shards = self.all();
            let running = shards.iter().filter(|shard| shard.halt_reason().is_none());
            if timeout_at(deadline, join_all(running.map(Shard::wait_for_proposals))).await.is_err() {
                tracing::warn!("the outcome of some writes was unknown at shutdown");
            }
        })
    }

    /// Stops all replicas. The meta shard goes first, and with it the task that opens the other replicas.
    pub fn stop_all(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while let Some(shard) = self.all().into_iter().next() {
                self.set_replica(shard.group().shard, None);
                shard.stop().await;
            }
        })
    }

    pub fn fail_node_if_halted(&self) {
        for shard in self.all() {
            if let Some(why) = shard.failure() {
                let advice = "its log is kept; start the node again, and if it halts again, report the log lines above";
                self.fail_node(shard.group().shard, &format!("has halted: {why}; {advice}"));
            }
        }
    }

    fn fail_node(&self, shard: ShardId, what: &str) {
        self.ctx.tasks.signal_fatal_node_error(format!("the replica of shard {shard} {what}"));
    }

    /// Opens a replica, with a peer's snapshot if necessary. Disk errors are retried for a while. `None`: the cluster
    /// map no longer lists the replica, or it cannot be opened and the node ends.
    pub fn open_or_repair<'a>(&'a self, assignment: &'a ReplicaAssignment) -> BoxFuture<'a, Option<Shard>> {
        Box::pin(async move {
            let ReplicaAssignment { group, me, .. } = *assignment;
            let (mut pause, mut give_up_at) = (REOPEN_BACKOFF_MIN, None);
            loop {
                let why = match self.try_open_or_repair(assignment).await {
                    Ok(shard) => return Some(shard),
                    Err(OpenReplicaError::Storage(ShardRecoveryError::Io { source, .. }))
                        if is_disk_full_or_out_of_fds(&source)
                            || Instant::now() < *give_up_at.get_or_insert(Instant::now() + REOPEN_PATIENCE) =>
                    {
                        source.to_string()
                    }
                    Err(OpenReplicaError::StaleMap)
                        if self.ctx.with_cluster_map(|map| {
                            map.is_past_shard(group.shard) && map.running_shard(group.shard).is_none()
                        }) =>
                    {
                        self.absent.lock().remove(&group.shard);
                        return None;
                    }
                    Err(error @ OpenReplicaError::StaleMap) => error.to_string(),
                    Err(error) => {
                        let what = format!("cannot be opened: {error}");
                        self.fail_node(group.shard, &what);
                        self.absent.lock().insert(group.shard, what);
                        return None;
                    }
                };
                tracing::warn!(%group, %why, "the replica cannot be opened yet");
                let note = format!("cannot be opened yet: {why}; check the disk; retrying");
                self.absent.lock().insert(group.shard, note);
                if group.shard == ShardId::META {
                    tokio::time::sleep(pause).await;
                } else if tokio::time::timeout(pause, self.ctx.wait_until_unlisted(group, me)).await.is_ok() {
                    self.absent.lock().remove(&group.shard);
                    return None;
                }
                pause = (2 * pause).min(REOPEN_BACKOFF_MAX);
            }
        })
    }

    async fn try_open_or_repair(&self, assignment: &ReplicaAssignment) -> Result<Shard, OpenReplicaError> {
        match self.open(assignment).await? {
            Some(shard) => Ok(shard),
            None => self.repair_from_peer(assignment).await,
        }
    }

    /// Stops a replica. It stays among the open replicas until it has stopped, so that a cancelled call cannot let a
    /// second replica open on the same log.
    pub fn close<'a>(&'a self, shard: &'a Shard) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            shard.stop().await;
            self.keep_if_sealed(shard);
            self.threads.release(shard.group().shard);
            self.set_replica(shard.group().shard, None);
            // Those who wait for its keys may have to poll from now on.
            self.waits.wake_all();
        })
    }

    pub fn close_for_rebuild<'a>(&'a self, shard: &'a Shard) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.absent.lock().insert(shard.group().shard, "differed from the majority, and is being rebuilt".into());
            self.close(shard).await;
        })
    }

    fn insert(&self, shard: &Shard) {
        let id = shard.group().shard;
        self.absent.lock().remove(&id);
        self.set_replica(id, Some(shard));
        self.opened.notify_waiters();
        // Its keys may have changed without an entry that was applied here.
        self.waits.wake_all();
    }

    fn set_replica(&self, id: ShardId, replica: Option<&Shard>) {
        let mut of_closed = self.removed_by_closed.lock();
        if let Some(closed) = self.get(id) {
            of_closed.add_replica(&closed);
        }
        self.shards.rcu(|shards| {
            let mut shards = BTreeMap::clone(shards);
            shards.remove(&id);
            shards.extend(replica.map(|replica| (id, replica.clone())));
            shards
        });
    }

    /// Fetches a snapshot from whichever peer has one, then opens the replica.
    async fn repair_from_peer(&self, assignment: &ReplicaAssignment) -> Result<Shard, OpenReplicaError> {
        let group = assignment.group;
        let log = self.ctx.directory.wal().group_log(group);
        let snapshots = ShardSnapshots::new(group, Arc::clone(&self.ctx.io.snapshots), log.clone())
            .of_node(&self.ctx.work, self.work_budgets());
        let others: Vec<_> = assignment.replicas.iter().filter(|replica| **replica != assignment.me).collect();
        let mut last_hope = Instant::now();
        while group.shard == ShardId::META || self.ctx.routing_table().lists_replica(group, assignment.me) {
            if others.is_empty() || REPAIR_PATIENCE < last_hope.elapsed() {
                return Err(OpenReplicaError::NoCopy);
            }
            for &to in &others {
                let Some(peer) = self.ctx.transport().peer(to.node()).filter(PeerHandle::is_connected) else {
                    last_hope = Instant::now();
                    continue;
                };
                if self.ctx.work.is_peer_advancing(to.node(), group.shard) {
                    last_hope = Instant::now();
                }
                match fetch::fetch_snapshot(&snapshots, &peer, *to, log.state().purged).await {
                    Ok(position) => {
                        tracing::warn!(%group, %position, from = %peer.node_id(), "snapshot fetched");
                        if let Some(shard) = self.open(assignment).await? {
                            return Ok(shard);
                        }
                    }
                    Err(error) => {
                        if let SnapshotFetchError::Snapshot(SnapshotError::Io(source)) = error {
                            return Err(ShardRecoveryError::Io { group, source }.into());
                        }
                        tracing::warn!(%group, from = %peer.node_id(), %error, "no snapshot yet");
                    }
                }
            }
            tokio::time::sleep(REPAIR_INTERVAL).await;
        }
        Err(OpenReplicaError::StaleMap)
    }

    /// Opens a replica. `None`: its snapshots are gone.
    pub fn open<'a>(
        &'a self,
        assignment: &'a ReplicaAssignment,
    ) -> BoxFuture<'a, Result<Option<Shard>, OpenReplicaError>> {
        Box::pin(async move {
            let ReplicaAssignment { group, me, .. } = *assignment;
            // A node keeps one replica of the meta shard for life.
            if group.shard == ShardId::META {
                return self.recover_and_start_replica(assignment).await;
            }
            let is_own = self.claim_log_unless_newer_owner(group, me).await;
            if !is_own.map_err(|source| ShardRecoveryError::Io { group, source })? {
                return Err(OpenReplicaError::StaleMap);
            }
            let opened = self.recover_and_start_replica(assignment).await;
            self.clear_opening_mark(group).await;
            opened
        })
    }

    /// Reads a replica's stored state. The child of a split or merge that has none is derived from its parents, which
    /// are returned too.
    async fn recover_or_derive(
        &self,
        &ReplicaAssignment { group, me, .. }: &ReplicaAssignment,
        snapshots: &ShardSnapshots,
    ) -> Result<(RecoveredShardState, Vec<Shard>), OpenReplicaError> {
        let recovered = snapshots.recover(&self.snapshot_queue).await?;
        let is_child = self.ctx.routing_table().is_new_child_on(group.shard, me.node());
        if !is_child || snapshots.has_verified() || !snapshots.can_start_as_child() {
            return Ok((recovered, Vec::new()));
        }
        if Mutant::ChildOpensEmpty.is_enabled() && self.ctx.directory.wal().group_log(group).state().vote.is_some() {
            return Ok((recovered, Vec::new()));
        }
        match self.derive_child(group, snapshots).await.map_err(|source| ShardRecoveryError::Io { group, source })? {
            Some(DerivedChild { content, parents }) => Ok((snapshots.start_as_child(content).await?, parents)),
            None if self.ctx.routing_table().lists_replica(group, me) => Ok((recovered, Vec::new())),
            None => Err(OpenReplicaError::StaleMap),
        }
    }

    async fn recover_and_start_replica(
        &self,
        assignment: &ReplicaAssignment,
    ) -> Result<Option<Shard>, OpenReplicaError> {
        let ReplicaAssignment { group, me, .. } = *assignment;
        let wal = self.ctx.directory.wal();
        let log = wal.group_log(group);
        let store = Arc::clone(&self.ctx.io.snapshots);
        let snapshots = ShardSnapshots::new(group, store, log.clone()).of_node(&self.ctx.work, self.work_budgets());
        let (recovered, parents) = self.recover_or_derive(assignment, &snapshots).await?;
        let content = match recovered {
            RecoveredShardState::Content(content) => *content,
            RecoveredShardState::SnapshotMissing => {
                tracing::error!(%group, "no snapshot is readable and the earlier log is gone");
                let why = "its snapshots cannot be read; one is being fetched from a peer";
                self.absent.lock().insert(group.shard, why.into());
                return Ok(None);
            }
        };
        let clock = Arc::clone(&self.ctx.io.clock);
        let time = ShardClock::new(me.node(), clock);
        time.observe_applied(content.state.now());
        let directory = Arc::clone(&self.ctx.directory);
        let condemn = Arc::new(move |node| directory.mark_peer_lost_data(node));
        let gate = ElectionGate::new(Arc::clone(&self.ctx.condition), self.ctx.config.settings.election_max);
        let network = ReplicaNetwork::new(self.ctx.transport().clone(), group, me, condemn, gate);
        let (time, pressure) = (Arc::new(time), wal.watch_snapshot_demand());
        let cluster = self.ctx.directory.member().map(|member| member.cluster).unwrap_or_default();
        let load = self.assign_thread(group.shard, &parents);
        let parts = ShardOpenParams {
            group,
            me,
            timers: self.ctx.config.settings.timers(),
            log,
            snapshots,
            content,
            network,
            time,
            longest_lease: self.ctx.directory.longest_lease(),
            reads_wait: Arc::clone(&self.reads_wait),
            pressure,
            pacer: self.pacer.clone(),
            long_reads: Arc::clone(&self.long_reads),
            snapshot_queue: self.snapshot_queue.clone(),
            capacity: self.capacity.clone(),
            script_runner: self.script_runner.clone(),
            headroom: MemoryHeadroom(self.ctx.io.memory),
            cursors: ShardScanCursors::new(Arc::clone(&self.cursors), cluster, &[group.shard]),
            waits: self.waits.clone(),
            outbox: self.messages.clone(),
            marks: self.marks.clone(),
            node_hits: Arc::clone(&self.hits),
            idle_times: Arc::clone(&self.idle_times),
            history_bytes_max: self.watch_history_bytes_max(),
            load,
        };
        let shard = Box::pin(Shard::open(parts)).await?;
        shard.take_over_from(&parents);
        self.insert(&shard);
        // The replica learns the time from the answers, and the peers its size.
        self.ctx.transport().trigger_status_exchange();
        tracing::info!(%group, %me, "replica open");
        Ok(Some(shard))
    }

    /// Chooses the thread of a replica that opens. The child of a split or merge begins with its part of the load.
    fn assign_thread(&self, shard: ShardId, parents: &[Shard]) -> Arc<ReplicaLoad> {
        let permille: u16 = parents.iter().map(|parent| parent.load().permille()).fold(0, u16::saturating_add);
        let permille = if parents.len() == 1 { permille / 2 } else { permille };
        let parents: Vec<_> = parents.iter().map(|parent| parent.group().shard).collect();
        self.threads.assign(shard, permille, &parents)
    }

    /// Returns how many bytes of recent events each replica may keep.
    pub fn watch_history_bytes_max(&self) -> usize {
        self.ctx.routing_table().watch_history_shares(self.ctx.node_id()).replica_bytes
    }

    /// Gives the replicas their shares of the memory for events, after the node's shards have changed.
    pub fn divide_watch_history(&self) {
        let bytes_max = self.watch_history_bytes_max();
        self.serving().iter().for_each(|shard| shard.limit_watch_history(bytes_max));
    }

    #[cfg(feature = "test-hooks")]
    pub fn snapshot_and_read_queues(&self) -> (&SnapshotQueue, &Semaphore) {
        (&self.snapshot_queue, &self.long_reads)
    }
}

fn script_host(ctx: &Arc<NodeContext>) -> ScriptHost {
    let ctx = Arc::downgrade(ctx);
    ScriptHost::new(move || {
        let fewest_replicas = |ctx: Arc<NodeContext>| {
            ctx.with_cluster_map(|map| map.shards().values().map(|shard| shard.replicas.len()).min())
        };
        ctx.upgrade().and_then(fewest_replicas).unwrap_or(0) / 2
    })
}

impl fmt::Debug for LocalReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalReplicas").finish_non_exhaustive()
    }
}
