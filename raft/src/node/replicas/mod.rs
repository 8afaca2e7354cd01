//! Opening and closing the replicas of a node.
//!
//! A replica has one log for ever, and two replicas on one log would vote twice. So each group is
//! opened by one alone: the meta shard's by whoever holds `joined`, every other by the one task
//! that follows the map.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use super::follow::{self, Place};
use super::routing::RoutingTable;
use super::{Inner, controller, members};
use crate::runtime;
use crate::shard::network::Network;
use crate::shard::snapshots::{Found, OpenError, ShardSnapshots};
use crate::shard::time::ShardTime;
use crate::shard::{Parts, Shard, ShardError, fetch};
use crate::types::{GroupId, ReplicaId, ShardId};

/// Time until peers are asked again for a snapshot.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// Time until a replica that the disk did not give up is asked for again, at first.
const REOPEN_PAUSE_MIN: Duration = Duration::from_millis(500);
/// The longest such time.
const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Why a replica is not open.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotOpen {
    /// What it has on disk could not be had.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The log here is of a later replica of this node than the map has: a newer map will say so.
    #[error("the map is older than the log")]
    OldMap,
    /// It would not start from that: nor would it the next time.
    #[error(
        "{0}; start the node again, and if that does not help, start a new one on an empty \
         directory and replace this one"
    )]
    Shard(#[from] ShardError),
}

impl Inner {
    /// Takes the place that the node was claimed for, unless it has. To its end, whoever waits.
    pub(super) async fn join(self: &Arc<Self>) -> Result<(), String> {
        let inner = Arc::clone(self);
        let joining =
            self.to_the_end(async move { inner.take_place(&mut *inner.joined.lock().await).await });
        joining.await.unwrap_or_else(|| Err("this node is stopping".into()))
    }

    /// Knows its peers, opens its replica of the meta shard, and follows the map. The caller holds
    /// `joined`.
    pub(super) async fn take_place(self: &Arc<Self>, joined: &mut bool) -> Result<(), String> {
        if *joined {
            return Ok(());
        }
        let claim = self.directory.claimed();
        let claim = claim.ok_or("this node is claimed no more: it was released meanwhile")?;
        let peers: BTreeMap<_, _> =
            claim.nodes.iter().filter(|(node, _)| *node != claim.node).cloned().collect();
        self.transport().set_peers(&peers);
        let place = Place::in_meta(&claim);
        let opened = self.open(&place).await.map_err(|error| error.to_string())?;
        *joined = true;
        tracing::info!(cluster = %claim.cluster, node = %claim.node, "this node has joined");
        if let Some(shard) = opened {
            self.follow(&shard);
            return Ok(());
        }
        let inner = Arc::clone(self);
        self.own(runtime::spawn(async move {
            match inner.repair(&place).await {
                Ok(shard) => inner.follow(&shard),
                Err(error) => inner.fail(error.to_string()),
            }
        }));
        Ok(())
    }

    /// Follows the map, for as long as the replica of the meta shard runs, and has it be what it
    /// should while that replica leads.
    fn follow(self: &Arc<Self>, meta: &Shard) {
        meta.own(runtime::spawn(follow::run(Arc::clone(self), meta.clone())));
        let (inner, shard) = (Arc::clone(self), meta.clone());
        meta.own(runtime::spawn(async move { members::keep(&inner, &shard).await }));
        meta.own(runtime::spawn(controller::run(Arc::clone(self), meta.clone())));
    }

    /// Closes the replica of a cluster that was never founded.
    ///
    /// The caller holds `joined`. Where it gives up waiting the replica stays listed, so that none
    /// is opened beside it.
    pub(super) async fn leave(&self, joined: &mut bool) {
        for shard in self.shards() {
            shard.stop().await;
            self.unlist(shard.group().shard);
        }
        self.table.send_replace(Arc::default());
        self.transport().set_peers(&BTreeMap::new());
        *joined = false;
    }

    /// Returns whether any replica here has voted or holds any log.
    pub(super) fn has_raft_state(&self) -> bool {
        let wal = self.directory.wal();
        wal.groups().into_iter().any(|group| {
            let state = wal.group(group).state();
            state.vote.is_some() || state.last.is_some()
        })
    }

    /// Opens a replica, if need be once a peer has helped out with a snapshot.
    ///
    /// A disk that does not answer is asked again until it does, for as long as the map has the
    /// replica here; what no retry heals is noted once. `None`: it is not open and will not be.
    pub(super) async fn open_or_repair(&self, place: &Place) -> Option<Shard> {
        let Place { group, me, .. } = *place;
        let mut pause = REOPEN_PAUSE_MIN;
        loop {
            let why = match self.open_once(place).await {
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
            let note = format!("cannot be opened yet: {why}; check the disk; it is tried again");
            self.absent().insert(group.shard, note);
            if tokio::time::timeout(pause, self.unlisted(group, me)).await.is_ok() {
                self.absent().remove(&group.shard);
                return None;
            }
            pause = (2 * pause).min(REOPEN_PAUSE_MAX);
        }
    }

    /// Waits until the map has no such replica.
    pub(super) async fn unlisted(&self, group: GroupId, replica: ReplicaId) {
        let mut tables = self.table.subscribe();
        let unlisted = tables.wait_for(|table| !table.lists(group, replica)).await;
        unlisted.expect("the node keeps the sending end");
    }

    async fn open_once(&self, place: &Place) -> Result<Shard, NotOpen> {
        match self.open(place).await? {
            Some(shard) => Ok(shard),
            None => self.repair(place).await,
        }
    }

    /// Stops a replica that the map no longer has here. What it has on disk is erased once the map
    /// is known to be new.
    pub(super) async fn close(&self, shard: &Shard) {
        let group = shard.group();
        tracing::info!(%group, me = %shard.me(), "the map has no such replica here any more");
        shard.stop().await;
        self.unlist(group.shard);
    }

    /// Returns why replicas that should be here are not open.
    pub(super) fn absent(&self) -> MutexGuard<'_, BTreeMap<ShardId, String>> {
        self.absent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes a table.
    pub(super) fn publish(&self, table: RoutingTable) {
        self.capacity.set_policy(table.meta().eviction());
        self.table.send_replace(Arc::new(table));
    }

    fn list(&self, shard: Shard) {
        let id = shard.group().shard;
        self.absent().remove(&id);
        self.shards.write().unwrap_or_else(PoisonError::into_inner).insert(id, shard);
    }

    fn unlist(&self, shard: ShardId) {
        self.shards.write().unwrap_or_else(PoisonError::into_inner).remove(&shard);
    }

    /// Fetches a snapshot from whichever peer has one, then opens the replica.
    async fn repair(&self, place: &Place) -> Result<Shard, NotOpen> {
        let group = place.group;
        let log = self.directory.wal().group(group);
        let snapshots = ShardSnapshots::new(group, Arc::clone(&self.seams.snapshots), log.clone());
        while group.shard == ShardId::META || self.table().lists(group, place.me) {
            for to in place.replicas.iter().filter(|replica| **replica != place.me) {
                let Some(peer) = self.transport().peer(to.node()) else { continue };
                match fetch::fetch(&snapshots, &peer, *to, log.state().purged).await {
                    Ok(position) => {
                        tracing::warn!(%group, %position, from = %peer.node(), "snapshot fetched");
                        if let Some(shard) = self.open(place).await? {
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
    async fn open(&self, place: &Place) -> Result<Option<Shard>, NotOpen> {
        let Place { group, me, .. } = *place;
        // Of the meta shard a node has one replica for life.
        if group.shard == ShardId::META {
            return self.open_own(place).await;
        }
        let is_own = self.hold(group, me).await;
        if !is_own.map_err(|source| OpenError::Io { group, source })? {
            return Err(NotOpen::OldMap);
        }
        let opened = self.open_own(place).await;
        self.opened(group).await;
        opened
    }

    /// Opens a replica whose log is known to be its own.
    async fn open_own(&self, place: &Place) -> Result<Option<Shard>, NotOpen> {
        let Place { group, me, .. } = *place;
        let wal = self.directory.wal();
        let log = wal.group(group);
        let store = Arc::clone(&self.seams.snapshots);
        let snapshots = ShardSnapshots::new(group, store, log.clone());
        let content = match snapshots.open(&self.snapshot_queue).await? {
            Found::Content(content) => *content,
            Found::Missing => {
                tracing::error!(%group, "no snapshot can be read and the log before is gone");
                let why = "its snapshots cannot be read; one is being fetched from a peer";
                self.absent().insert(group.shard, why.into());
                return Ok(None);
            }
        };
        let clock = Arc::clone(&self.seams.clock);
        let time = ShardTime::new(me.node(), clock, Arc::clone(&self.samples));
        time.observe_applied(content.state.now());
        let directory = Arc::clone(&self.directory);
        let condemn = Arc::new(move |node| directory.condemn(node));
        let network = Network::new(self.transport().clone(), group, me, condemn);
        let (time, pressure) = (Arc::new(time), wal.pressure());
        let parts = Parts {
            group,
            me,
            timers: self.config.settings.timers(),
            log,
            snapshots,
            content,
            network,
            time,
            promised: self.directory.lease(),
            reads_wait: Arc::clone(&self.reads_wait),
            pressure,
            pacer: self.pacer.clone(),
            long_reads: Arc::clone(&self.long_reads),
            turns: self.snapshot_queue.clone(),
            capacity: self.capacity.clone(),
            history_bytes_max: self.history_bytes_max(),
        };
        let (thread, opening) = (group.shard.0 as usize, Box::pin(Shard::open(parts)));
        let shard = self.seams.threads.spawning_on(thread, opening).await?;
        self.list(shard.clone());
        tracing::info!(%group, %me, "replica open");
        Ok(Some(shard))
    }
}
