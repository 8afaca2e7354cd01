//! The replicas on this node. [`Replicas`] owns them and their shared resources. Other parts look
//! them up here; only [`crate::cluster::membership`] opens and closes them.
//!
//! Two replicas on one log would vote twice, so each group has a single opener: the holder of the
//! join lock for the meta shard, and the task that follows the map for all others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, ShardId};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use super::api::Refusal;
use super::context::Context;
use super::within;
use crate::replica::log_time::Samples;
use crate::replica::network::Network;
use crate::replica::snapshots::compaction::SnapshotQueue;
use crate::replica::snapshots::{Found, OpenError, ShardSnapshots, fetch};
use crate::replica::time::ShardTime;
use crate::replica::write::capacity::Capacity;
use crate::replica::write::pacer::Pacer;
use crate::replica::{Parts, Shard, ShardError};
use crate::transport::bootstrap::Claim;

mod log_owners;
mod memory;
pub mod snapshot;

pub(crate) use log_owners::LogOwners;

/// Time until peers are asked again for a snapshot.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// The first pause before opening is retried after a disk error.
const REOPEN_PAUSE_MIN: Duration = Duration::from_millis(500);
const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Why a replica is not open.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotOpen {
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The log here is of a later replica of this node than the map has: a newer map will say so.
    #[error("the map is older than the log")]
    OldMap,
    /// Retrying would not help.
    #[error(
        "{0}; start the node again, and if that does not help, start a new one on an empty \
         directory and replace this one"
    )]
    Shard(#[from] ShardError),
}

/// A replica that this node should have.
#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub(crate) group: GroupId,
    pub(crate) me: ReplicaId,
    /// All replicas of the group.
    pub(crate) replicas: Vec<ReplicaId>,
}

impl Assignment {
    /// Returns this node's place in the meta shard of the cluster that it was claimed for.
    pub(crate) fn in_meta(claim: &Claim) -> Self {
        Self {
            group: GroupId::first(ShardId::META),
            me: ReplicaId::in_meta(claim.node),
            replicas: claim.nodes.iter().map(|(node, _)| ReplicaId::in_meta(*node)).collect(),
        }
    }
}

/// The replicas on this node, and the resources that they share.
pub(crate) struct Replicas {
    ctx: Arc<Context>,
    shards: RwLock<BTreeMap<ShardId, Shard>>,
    /// Why replicas that should be here are not open.
    absent: Mutex<BTreeMap<ShardId, String>>,
    /// Locked while any log is erased.
    log_owners: tokio::sync::Mutex<LogOwners>,
    /// Readings of the peers' clocks.
    samples: Arc<Mutex<Samples>>,
    reads_wait: Arc<Notify>,
    pacer: Pacer,
    /// A permit for each read that may run off the runtimes.
    long_reads: Arc<Semaphore>,
    capacity: Capacity,
    snapshot_queue: SnapshotQueue,
}

impl Replicas {
    pub(crate) fn new(ctx: Arc<Context>, log_owners: LogOwners) -> Self {
        Self {
            shards: RwLock::default(),
            absent: Mutex::default(),
            log_owners: tokio::sync::Mutex::new(log_owners),
            samples: Arc::default(),
            reads_wait: Arc::default(),
            pacer: Pacer::default(),
            long_reads: Arc::new(Semaphore::new(limits::LONG_READS_MAX)),
            capacity: Capacity::new(ctx.config.settings.memory_bytes_max),
            snapshot_queue: SnapshotQueue::default(),
            ctx,
        }
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<Shard> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner).get(&shard).cloned()
    }

    pub(crate) fn of_group(&self, group: GroupId) -> Option<Shard> {
        self.get(group.shard).filter(|shard| shard.group() == group)
    }

    pub(crate) fn all(&self) -> Vec<Shard> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Returns the shards whose replicas should be here and are not open.
    pub(crate) fn absent_shards(&self) -> Vec<ShardId> {
        self.absent().keys().copied().collect()
    }

    pub(crate) fn why_absent(&self, shard: ShardId) -> Option<String> {
        self.absent().get(&shard).cloned()
    }

    /// Says why this node has no map to route by.
    pub(crate) fn no_replica(&self) -> Refusal {
        let shard = ShardId::META;
        if self.ctx.tasks.is_stopping() {
            return Refusal::Stopping { node: self.ctx.me() };
        }
        let Some(member) = self.ctx.directory.member() else { return Refusal::NoCluster };
        match self.why_absent(shard) {
            Some(why) => Refusal::Halted { shard, node: member.node, why },
            None => Refusal::Founding { shard },
        }
    }

    /// Returns the shards that hold keys, as far as the map is known.
    pub(crate) fn data_shards(&self) -> Result<Vec<ShardId>, Refusal> {
        let table = self.ctx.table();
        if !table.is_known() {
            return Err(self.no_replica());
        }
        let shards = table.meta().shards().keys().copied();
        Ok(shards.filter(|shard| *shard != ShardId::META).collect())
    }

    /// Whether the replica leads and a quorum has confirmed that recently.
    pub(crate) fn is_confirmed(&self, shard: &Shard) -> bool {
        within(shard.confirmed_ms_ago(), 2 * self.ctx.config.settings.election_max)
    }

    /// Waits until a replica has reads to confirm.
    pub(crate) async fn reads_waiting(&self) {
        self.reads_wait.notified().await;
    }

    /// Records a reading of a peer's wall clock.
    pub(crate) fn observe_clock(&self, node: NodeId, wall_ms: u64) {
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        samples.observe(node, wall_ms, self.ctx.seams.clock.boottime());
    }

    /// Sends the heartbeats of all shards together, so that they take one write per peer.
    pub(crate) async fn send_heartbeats(&self) {
        let mut beat = tokio::time::interval(self.ctx.config.settings.heartbeat);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            beat.tick().await;
            self.all().iter().for_each(Shard::beat);
        }
    }

    /// Waits until the outcome of every local proposal is known, or until `deadline`.
    pub(crate) async fn settled(&self, deadline: Instant) {
        let shards = self.all();
        let running = shards.iter().filter(|shard| shard.halted().is_none());
        if timeout_at(deadline, join_all(running.map(Shard::settled))).await.is_err() {
            tracing::warn!("the outcome of some writes was unknown at shutdown");
        }
    }

    /// Stops all replicas. The meta shard goes first, and with it the task that opens the others.
    pub(crate) async fn stop_all(&self) {
        let pop = || self.shards.write().unwrap_or_else(PoisonError::into_inner).pop_first();
        while let Some((_, shard)) = pop() {
            shard.stop().await;
        }
    }

    /// Opens a replica, with a peer's snapshot if necessary. Disk errors are retried while the map
    /// lists it here. `None`: it will not open.
    pub(crate) async fn open_or_repair(&self, assignment: &Assignment) -> Option<Shard> {
        let Assignment { group, me, .. } = *assignment;
        let mut pause = REOPEN_PAUSE_MIN;
        loop {
            let why = match self.open_once(assignment).await {
                Ok(shard) => return Some(shard),
                Err(NotOpen::Storage(OpenError::Io { source, .. })) => source.to_string(),
                Err(error @ NotOpen::OldMap) => error.to_string(),
                Err(error) => {
                    tracing::error!(%group, %error, "the replica cannot be opened");
                    self.absent().insert(group.shard, format!("cannot be opened: {error}"));
                    return None;
                }
            };
            tracing::warn!(%group, %why, "the replica cannot be opened yet");
            let note = format!("cannot be opened yet: {why}; check the disk; retrying");
            self.absent().insert(group.shard, note);
            if tokio::time::timeout(pause, self.ctx.until_unlisted(group, me)).await.is_ok() {
                self.absent().remove(&group.shard);
                return None;
            }
            pause = (2 * pause).min(REOPEN_PAUSE_MAX);
        }
    }

    async fn open_once(&self, assignment: &Assignment) -> Result<Shard, NotOpen> {
        match self.open(assignment).await? {
            Some(shard) => Ok(shard),
            None => self.repair(assignment).await,
        }
    }

    /// Stops a replica. It stays listed until it has stopped, so that a cancelled call cannot let a
    /// second one open on the same log.
    pub(crate) async fn close(&self, shard: &Shard) {
        shard.stop().await;
        self.shards.write().unwrap_or_else(PoisonError::into_inner).remove(&shard.group().shard);
    }

    fn absent(&self) -> MutexGuard<'_, BTreeMap<ShardId, String>> {
        self.absent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, shard: Shard) {
        let id = shard.group().shard;
        self.absent().remove(&id);
        self.shards.write().unwrap_or_else(PoisonError::into_inner).insert(id, shard);
    }

    /// Fetches a snapshot from whichever peer has one, then opens the replica.
    pub(crate) async fn repair(&self, assignment: &Assignment) -> Result<Shard, NotOpen> {
        let group = assignment.group;
        let log = self.ctx.directory.wal().group(group);
        let snapshots =
            ShardSnapshots::new(group, Arc::clone(&self.ctx.seams.snapshots), log.clone());
        while group.shard == ShardId::META || self.ctx.table().lists(group, assignment.me) {
            for to in assignment.replicas.iter().filter(|replica| **replica != assignment.me) {
                let Some(peer) = self.ctx.transport().peer(to.node()) else { continue };
                match fetch::fetch(&snapshots, &peer, *to, log.state().purged).await {
                    Ok(position) => {
                        tracing::warn!(%group, %position, from = %peer.node(), "snapshot fetched");
                        if let Some(shard) = self.open(assignment).await? {
                            return Ok(shard);
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%group, from = %peer.node(), %error, "no snapshot yet");
                    }
                }
            }
            tokio::time::sleep(REPAIR_INTERVAL).await;
        }
        Err(NotOpen::OldMap)
    }

    /// Opens a replica. `None`: its snapshots are gone.
    pub(crate) async fn open(&self, assignment: &Assignment) -> Result<Option<Shard>, NotOpen> {
        let Assignment { group, me, .. } = *assignment;
        // A node keeps one replica of the meta shard for life.
        if group.shard == ShardId::META {
            return self.open_shard(assignment).await;
        }
        let is_own = self.begin_opening(group, me).await;
        if !is_own.map_err(|source| OpenError::Io { group, source })? {
            return Err(NotOpen::OldMap);
        }
        let opened = self.open_shard(assignment).await;
        self.finish_opening(group).await;
        opened
    }

    /// Opens a replica whose log is known to be its own.
    async fn open_shard(&self, assignment: &Assignment) -> Result<Option<Shard>, NotOpen> {
        let Assignment { group, me, .. } = *assignment;
        let wal = self.ctx.directory.wal();
        let log = wal.group(group);
        let store = Arc::clone(&self.ctx.seams.snapshots);
        let snapshots = ShardSnapshots::new(group, store, log.clone());
        let content = match snapshots.open(&self.snapshot_queue).await? {
            Found::Content(content) => *content,
            Found::Missing => {
                tracing::error!(%group, "no snapshot is readable and the earlier log is gone");
                let why = "its snapshots cannot be read; one is being fetched from a peer";
                self.absent().insert(group.shard, why.into());
                return Ok(None);
            }
        };
        let clock = Arc::clone(&self.ctx.seams.clock);
        let time = ShardTime::new(me.node(), clock, Arc::clone(&self.samples));
        time.observe_applied(content.state.now());
        let directory = Arc::clone(&self.ctx.directory);
        let condemn = Arc::new(move |node| directory.condemn(node));
        let network = Network::new(self.ctx.transport().clone(), group, me, condemn);
        let (time, pressure) = (Arc::new(time), wal.pressure());
        let parts = Parts {
            group,
            me,
            timers: self.ctx.config.settings.timers(),
            log,
            snapshots,
            content,
            network,
            time,
            promised: self.ctx.directory.lease(),
            reads_wait: Arc::clone(&self.reads_wait),
            pressure,
            pacer: self.pacer.clone(),
            long_reads: Arc::clone(&self.long_reads),
            turns: self.snapshot_queue.clone(),
            capacity: self.capacity.clone(),
            history_bytes_max: self.ctx.table().history_bytes_max(),
        };
        let (thread, opening) = (group.shard.0 as usize, Box::pin(Shard::open(parts)));
        let shard = self.ctx.seams.threads.spawning_on(thread, opening).await?;
        self.insert(shard.clone());
        tracing::info!(%group, %me, "replica open");
        Ok(Some(shard))
    }

    #[cfg(test)]
    pub(crate) fn queues(&self) -> (&SnapshotQueue, &Semaphore) {
        (&self.snapshot_queue, &self.long_reads)
    }
}
