//! Keeps the shard's log within its bounds: snapshot, then purge (decisions 9 and 10).
//!
//! The log triggers it ([`GroupsDueForSnapshot`]) when a shard's log since its last snapshot is as large as the snapshot, or
//! when old entries pin the oldest segment of an overlong log. Safety comes from the order: the snapshot is durable and
//! verified before openraft learns of it, and only then is the log purged, up to the older of the two retained
//! snapshots. A node's shards compact one at a time.
//!
//! openraft keeps what a follower is being sent, so a slow follower keeps the log from being purged:
//!
//! ```text
//!   log    |--- below the older snapshot ---|-------|-------|
//!   slow follower    ^ is here                      newest  ^ the others are here
//! ```
//!
//! A follower that has been sent a snapshot needs the log after it, however long it takes to load that snapshot.
//!
//! Both are allowed while there is space. When space runs low, such a follower's stream is closed
//! ([`ReplicaNetwork::set_retention_start`]) and it gets the snapshot instead: perhaps repeatedly under heavy writes,
//! and the log again once they ease.
//!
//! [`ReplicaNetwork::set_retention_start`]: crate::replica::network::ReplicaNetwork::set_retention_start
//!
//! # Scheduling
//!
//! The shards of a node build their snapshots one at a time (decision 10), and large ones [at their turn](stagger).
//!
//! While a snapshot is written, the state retains overwritten values and the log gets less disk bandwidth. One shard at
//! a time bounds both costs, for any number of shards.
//!
//! ```text
//!   log pressure ----------------------------+
//!                                            +--> queue, first come first served --> build
//!   requested --> gate, one at a time -------+
//! ```
//!
//! A shard under log pressure must not wait long, because a full log blocks all writes. So at most one explicitly
//! requested snapshot is in the queue. A shard that stops gives up its place and its permit, although a write in progress
//! may still finish.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use openraft::async_runtime::watch::WatchReceiver;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, LogPosition};
use steadfast_io::snapshot::SnapshotError;
use steadfast_io::wal::GroupsDueForSnapshot;
use steadfast_sys::disk::DiskIoThreadMode;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime::{BackgroundPace, watch};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::stagger;
use crate::replica::Shard;
use crate::replica::types::to_log_position;

/// Minimum interval between a shard's snapshots, so that a log that cannot shrink (another shard pins it) does not keep
/// the disk busy.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(200);
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often free log space is checked while the log is short of space.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long openraft may take to adopt a finished snapshot.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct SnapshotRequestWaiter {
    begun: oneshot::Sender<()>,
    saved: oneshot::Sender<Result<LogPosition, Arc<SnapshotError>>>,
}

#[derive(Clone, Debug)]
pub struct SnapshotRequestHandle {
    begun: Shared<oneshot::Receiver<()>>,
    /// Receives the snapshot's position, or the error. Closed if the replica stopped.
    pub saved: Shared<oneshot::Receiver<Result<LogPosition, Arc<SnapshotError>>>>,
}

impl SnapshotRequestHandle {
    /// Whether work on the requested snapshot has begun; until then the request is queued.
    pub fn has_begun(&self) -> bool {
        self.begun.clone().now_or_never().is_some()
    }
}

/// Takes a snapshot when the log is short of space or on request, until the log is closed.
pub(crate) async fn run_compaction(
    shard: Shard,
    queue: SnapshotQueue,
    mut pressure: watch::LatestValueReceiver<GroupsDueForSnapshot>,
    mut askers: mpsc::Receiver<SnapshotRequestWaiter>,
) {
    let group = shard.group();
    loop {
        let due = stagger::wait_for_turn(&mut pressure, group, || shard.time_until_snapshot_turn(), || queue.is_idle());
        let asker = tokio::select! {
            biased;
            // A log that is kept for a follower stays due, and would leave no turn for a request.
            Some(asker) = askers.recv() => Some(asker),
            due = due => {
                if due.is_none() {
                    return;
                }
                None
            }
        };
        let queued = shard.snapshots().begin_work();
        let Some(permit) = acquire_snapshot_permit(&queue, &mut pressure, group).await else { return };
        drop(queued);
        if asker.is_none() && !pressure.borrow().includes(group) {
            // Earlier snapshots have relieved the log pressure.
            continue;
        }
        let is_due = asker.is_some() || pressure.borrow().due.contains(&group);
        if !is_due && shard.resume_postponed_purge().await {
            drop(permit);
            tokio::time::sleep(SNAPSHOT_INTERVAL_MIN).await;
            continue;
        }
        // The requester may be gone; the snapshot is still taken and kept.
        let asker = asker.map(|SnapshotRequestWaiter { begun, saved }| {
            begun.send(()).unwrap_or(());
            saved
        });
        let saved = shard.snapshot_and_purge(permit).await;
        let pause = match &saved {
            Ok(_) => SNAPSHOT_INTERVAL_MIN,
            Err(error) => {
                tracing::warn!(%group, %error, "snapshot failed; earlier ones are intact");
                SNAPSHOT_RETRY_INTERVAL
            }
        };
        if let Some(asker) = asker {
            drop(asker.send(saved.map_err(Arc::new)));
        }
        tokio::time::sleep(pause).await;
    }
}

/// Drops the replication streams of followers that pin the log whenever it runs low on space. Runs until the log is
/// closed.
pub(crate) async fn cut_off_laggards_if_log_full(
    shard: Shard,
    mut pressure: watch::LatestValueReceiver<GroupsDueForSnapshot>,
) {
    let group = shard.group();
    while pressure.wait_for(|pressure| pressure.includes(group)).await.is_ok() {
        if shard.log().is_low_on_space() {
            let floor = shard.log().state().floor;
            shard.inner.network.set_retention_start(floor.map_or(0, |floor| floor.index + 1));
        }
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
    }
}

/// Waits for a snapshot permit, with priority as soon as `group` must free log space. `None`: the log is closed.
pub(crate) async fn acquire_snapshot_permit(
    queue: &SnapshotQueue,
    pressure: &mut watch::LatestValueReceiver<GroupsDueForSnapshot>,
    group: GroupId,
) -> Option<SnapshotPermit> {
    let pressed = async {
        pressure.wait_for(|pressure| pressure.includes(group)).await.ok()?;
        Some(queue.acquire_for_log_pressure().await)
    };
    tokio::select! {
        biased;
        permit = pressed => permit,
        permit = queue.acquire_for_request() => Some(permit),
    }
}

impl Shard {
    /// Requests a snapshot, which is taken even if the caller stops waiting. `None`: queue full.
    pub fn request_snapshot(&self) -> Option<SnapshotRequestHandle> {
        let ((asker_begun, begun), (asker_saved, saved)) = (oneshot::channel(), oneshot::channel());
        let asker = SnapshotRequestWaiter { begun: asker_begun, saved: asker_saved };
        let mut last = self.inner.last_snapshot_request.lock();
        self.inner.snapshot_requests.try_send(asker).ok()?;
        Some(last.insert(SnapshotRequestHandle { begun: begun.shared(), saved: saved.shared() }).clone())
    }

    pub fn last_snapshot_request(&self) -> Option<SnapshotRequestHandle> {
        self.inner.last_snapshot_request.lock().clone()
    }

    fn time_until_snapshot_turn(&self) -> Option<Duration> {
        let replicas = self.member_replicas();
        let rank = replicas.iter().position(|replica| *replica == self.replica_id())?;
        let snapshot_bytes = self.snapshots().metrics.bytes.get().cast_unsigned();
        let wall_ms = self.time().system_clock().wall_ms();
        stagger::time_until_turn(wall_ms, snapshot_bytes, rank as u64, replicas.len() as u64)
    }

    /// Snapshots the applied state and purges the log below it. Returns the position of the newest snapshot.
    pub(crate) async fn snapshot_and_purge(&self, permit: SnapshotPermit) -> Result<LogPosition, SnapshotError> {
        let saved = self.save_snapshot(permit).await?;
        if self.register_snapshot_with_raft(saved).await {
            // A stopped replica purges nothing; its next start does.
            self.trigger_log_purge_if_pending().await;
        }
        Ok(saved)
    }

    /// Purges entries that no snapshot needs. Returns whether they remain because they are being sent to followers;
    /// until that ends, another snapshot would free nothing.
    async fn trigger_log_purge_if_pending(&self) -> bool {
        let state = self.log().state();
        let Some(floor) = state.floor.filter(|floor| state.purged < Some(*floor)) else {
            return false;
        };
        let index = self.last_index_that_snapshot_receivers_have().map_or(floor.index, |it| it.min(floor.index));
        self.raft().trigger().purge_log(index).await.is_ok()
    }

    /// Returns the index after which followers that were sent a snapshot need the log, while it has room for that.
    fn last_index_that_snapshot_receivers_have(&self) -> Option<u64> {
        let network = &self.inner.network;
        let may_wait = !self.log().is_low_on_space() && !Mutant::LogOutrunsSnapshot.is_enabled();
        let followers = self.followers().filter(|_| may_wait).unwrap_or_default();
        let mut receivers = network.snapshot_receivers.lock();
        receivers.retain(|replica, index| {
            let Some(follower) = followers.iter().find(|it| it.replica == *replica) else { return false };
            let has_caught_up = Some(*index) <= follower.matched_index && follower.is_caught_up();
            *index = follower.matched_index.unwrap_or(0).max(*index);
            !has_caught_up && network.is_connected_to(replica.node())
        });
        receivers.values().copied().min()
    }

    /// Has openraft go on with a purge that it has postponed for a follower. Returns whether there is one.
    async fn resume_postponed_purge(&self) -> bool {
        let state = self.log().state();
        if self.is_leader() || state.floor <= state.purged || Mutant::DeposedLeaderKeepsLog.is_enabled() {
            return self.trigger_log_purge_if_pending().await && self.is_leader();
        }
        // A deposed leader resumes only for a request that reaches further, and with a full log it can make no newer
        // snapshot. openraft lowers this index to the newest snapshot, and the log still keeps what is above its floor.
        self.raft().trigger().purge_log(u64::MAX).await.is_ok()
    }

    /// Ensures that a snapshot covers the applied state, then releases the permit: openraft may need a permit of its
    /// own to adopt the snapshot.
    async fn save_snapshot(&self, _permit: SnapshotPermit) -> Result<LogPosition, SnapshotError> {
        let content = self.read_applied_state().clone();
        match self.snapshots().newest_position().await? {
            // Nothing was applied since: only the fallback snapshot can be dropped.
            Some(newest) if content.position == Some(newest) => {
                self.snapshots().verify_newest_and_delete_older(newest).await?;
                Ok(newest)
            }
            // A newer one came from a peer: it is valid here only once installed.
            _ => self.snapshots().save(content).await,
        }
    }

    /// Has openraft take over the newest snapshot. Returns whether it did.
    async fn register_snapshot_with_raft(&self, saved: LogPosition) -> bool {
        self.snapshots().set_ready_for_raft(saved);
        if self.raft().trigger().snapshot().await.is_err() {
            return false;
        }
        let mut metrics = self.raft().metrics();
        let adopted = async {
            loop {
                let snapshot = metrics.borrow_watched().snapshot.as_ref().map(to_log_position);
                if Some(saved) <= snapshot {
                    return true;
                }
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
        };
        tokio::time::timeout(ADOPTION_TIMEOUT, adopted).await.unwrap_or(false)
    }
}

/// Makes a node's replicas take turns to load and write snapshots. Cheap to clone; clones share state.
#[derive(Clone, Debug)]
pub struct SnapshotQueue {
    /// Loading a snapshot takes one permit; writing one takes all.
    queue: Arc<Semaphore>,
    request_gate: Arc<Mutex<()>>,
}

/// A turn to load or write a snapshot, which is released when dropped.
#[derive(Debug)]
pub struct SnapshotPermit {
    _held: OwnedSemaphorePermit,
}

impl Default for SnapshotQueue {
    fn default() -> Self {
        let queue = Arc::new(Semaphore::new(limits::SNAPSHOT_LOADS_MAX.into()));
        Self { queue, request_gate: Arc::default() }
    }
}

impl SnapshotQueue {
    pub(super) fn is_idle(&self) -> bool {
        self.queue.available_permits() == usize::from(limits::SNAPSHOT_LOADS_MAX)
    }

    async fn acquire(&self, permits: u8) -> SnapshotPermit {
        let held = Arc::clone(&self.queue).acquire_many_owned(permits.into()).await;
        SnapshotPermit { _held: held.expect("nobody closes it") }
    }

    pub(crate) async fn acquire_for_load(&self) -> SnapshotPermit {
        self.acquire(1).await
    }

    pub fn acquire_for_log_pressure(&self) -> BoxFuture<'_, SnapshotPermit> {
        Box::pin(async move { self.acquire(limits::SNAPSHOT_LOADS_MAX).await })
    }

    pub(crate) async fn acquire_for_request(&self) -> SnapshotPermit {
        let _door = self.request_gate.lock().await;
        self.acquire_for_log_pressure().await
    }

    /// Runs other work that visits all keys of a shard. Side by side, such work would keep requests from the cores.
    pub(crate) async fn run_in_turn<T: Send + 'static>(
        &self,
        thread: DiskIoThreadMode,
        work: impl FnOnce(&mut BackgroundPace) -> T + Send + 'static,
    ) -> io::Result<T> {
        let _turn = self.acquire_for_request().await;
        thread.run(move || Ok(work(&mut BackgroundPace::begin(thread)))).await
    }
}
