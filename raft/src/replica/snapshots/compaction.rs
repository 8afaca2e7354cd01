//! Keeps the shard's log within its bounds: snapshot, then purge (D2, D3).
//!
//! The log triggers it ([`Pressure`]) when a shard's log since its last snapshot is as large as the snapshot, or when
//! old entries pin the oldest segment of an overlong log. Safety comes from the order: the snapshot is durable and
//! verified before openraft learns of it, and only then is the log purged, up to the older of the two retained
//! snapshots. A node's shards compact in turn.
//!
//! openraft keeps what a follower is being sent, so a slow follower keeps the log from being purged:
//!
//! ```text
//!   log    |--- below the older snapshot ---|-------|-------|
//!   slow follower    ^ is here                      newest  ^ the others are here
//! ```
//!
//! That is allowed while there is space. When space runs low, its stream is closed ([`Network::keep_from`]) and it gets
//! the snapshot instead: perhaps repeatedly under heavy writes, and the log again once they ease.
//!
//! [`Network::keep_from`]: crate::replica::network::Network::keep_from
//!
//! # Scheduling
//!
//! The shards of a node build their snapshots one at a time (D3).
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
//! requested snapshot is in the queue. A shard that stops gives up its place and its turn, although a write in progress
//! may still finish.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, LogPosition};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::replica::Shard;
use crate::replica::types::position;
use crate::snapshot::SnapshotError;
use crate::sys::runtime::watch;
use crate::wal::Pressure;

/// Minimum interval between a shard's snapshots, so that a log that cannot shrink (another shard pins it) does not keep
/// the disk busy.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Time until a snapshot that failed is tried again.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often free log space is checked while the log is under pressure.
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long openraft may take to adopt a finished snapshot.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A caller waiting for a snapshot.
#[derive(Debug)]
pub struct SnapshotRequester {
    begun: oneshot::Sender<()>,
    saved: oneshot::Sender<Result<LogPosition, SnapshotError>>,
}

/// A requested snapshot.
#[derive(Debug)]
pub struct RequestedSnapshot {
    begun: oneshot::Receiver<()>,
    /// The result; closed if the replica stopped.
    pub saved: oneshot::Receiver<Result<LogPosition, SnapshotError>>,
}

impl RequestedSnapshot {
    /// Whether it has started; until then it is queued.
    pub fn has_begun(&mut self) -> bool {
        self.begun.try_recv().is_ok()
    }
}

/// Takes a snapshot on log pressure or on request, until the log is closed.
pub async fn run(
    shard: Shard,
    turns: SnapshotQueue,
    mut pressure: watch::Receiver<Pressure>,
    mut askers: mpsc::Receiver<SnapshotRequester>,
) {
    let group = shard.group();
    loop {
        let asker = tokio::select! {
            biased;
            pressed = pressure.wait_for(|pressure| pressure.asks(group)) => {
                if pressed.is_err() {
                    return;
                }
                None
            }
            Some(asker) = askers.recv() => Some(asker),
        };
        let Some(turn) = wait_for_turn(&turns, &mut pressure, group).await else { return };
        if asker.is_none() && !pressure.borrow().asks(group) {
            // Earlier snapshots have relieved the log pressure.
            continue;
        }
        let is_due = asker.is_some() || pressure.borrow().due.contains(&group);
        if !is_due && shard.still_purges().await {
            drop(turn);
            tokio::time::sleep(SNAPSHOT_INTERVAL_MIN).await;
            continue;
        }
        // The requester may be gone; the snapshot is still taken and kept.
        let asker = asker.map(|SnapshotRequester { begun, saved }| {
            begun.send(()).unwrap_or(());
            saved
        });
        let saved = shard.snapshot(turn).await;
        let pause = match &saved {
            Ok(_) => SNAPSHOT_INTERVAL_MIN,
            Err(error) => {
                tracing::warn!(%group, %error, "snapshot failed; earlier ones are intact");
                SNAPSHOT_RETRY_INTERVAL
            }
        };
        if let Some(asker) = asker {
            drop(asker.send(saved));
        }
        tokio::time::sleep(pause).await;
    }
}

/// Drops the streams of followers that pin the log when it runs low on space, until it closes.
pub async fn keep_room(shard: Shard, mut pressure: watch::Receiver<Pressure>) {
    let group = shard.group();
    while pressure.wait_for(|pressure| pressure.asks(group)).await.is_ok() {
        if shard.log().is_short() {
            let floor = shard.log().state().floor;
            shard.inner.network.keep_from(floor.map_or(0, |floor| floor.index + 1));
        }
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
    }
}

/// Waits for the turn of `group`, with priority as soon as it is under log pressure. `None`: the log is closed.
pub(crate) async fn wait_for_turn(
    turns: &SnapshotQueue,
    pressure: &mut watch::Receiver<Pressure>,
    group: GroupId,
) -> Option<SnapshotTurn> {
    let pressed = async {
        pressure.wait_for(|pressure| pressure.asks(group)).await.ok()?;
        Some(turns.pressed().await)
    };
    tokio::select! {
        biased;
        turn = pressed => turn,
        turn = turns.asked() => Some(turn),
    }
}

impl Shard {
    /// Requests a snapshot, which is taken even if the caller stops waiting. `None`: queue full.
    pub fn ask_snapshot(&self) -> Option<RequestedSnapshot> {
        let ((asker_begun, begun), (asker_saved, saved)) = (oneshot::channel(), oneshot::channel());
        let asker = SnapshotRequester { begun: asker_begun, saved: asker_saved };
        self.inner
            .snapshot_askers
            .try_send(asker)
            .is_ok()
            .then_some(RequestedSnapshot { begun, saved })
    }

    /// Snapshots the applied state and purges the log below it. Returns the position of the newest snapshot.
    pub async fn snapshot(&self, turn: SnapshotTurn) -> Result<LogPosition, SnapshotError> {
        let saved = self.save(turn).await?;
        if self.adopt(saved).await {
            // A stopped replica purges nothing; its next start does.
            self.still_purges().await;
        }
        Ok(saved)
    }

    /// Purges entries that no snapshot needs. Returns whether they remain because they are being sent to followers;
    /// until that ends, another snapshot would free nothing.
    async fn still_purges(&self) -> bool {
        let state = self.log().state();
        let Some(floor) = state.floor.filter(|floor| state.purged < Some(*floor)) else {
            return false;
        };
        self.raft().trigger().purge_log(floor.index).await.is_ok()
    }

    /// Ensures that a snapshot covers the applied state, then releases the turn: openraft may need its own turn to
    /// adopt it.
    async fn save(&self, _turn: SnapshotTurn) -> Result<LogPosition, SnapshotError> {
        let content = self.content().clone();
        match self.snapshots().newest_position().await? {
            // Nothing was applied since: only the fallback snapshot can be dropped.
            Some(newest) if content.position == Some(newest) => {
                self.snapshots().drop_older(newest).await?;
                Ok(newest)
            }
            // A newer one came from a peer: it is valid here only once installed.
            _ => self.snapshots().save(content).await,
        }
    }

    /// Has openraft take over the newest snapshot. Returns whether it did.
    async fn adopt(&self, saved: LogPosition) -> bool {
        self.snapshots().make_ready(saved);
        if self.raft().trigger().snapshot().await.is_err() {
            return false;
        }
        let mut metrics = self.raft().metrics();
        let adopted = async {
            loop {
                let snapshot = metrics.borrow_watched().snapshot.as_ref().map(position);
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

/// A node's snapshot queue. Cheap to clone; clones share state.
#[derive(Clone, Debug)]
pub struct SnapshotQueue {
    /// Loading a snapshot takes one permit; writing one takes all.
    queue: Arc<Semaphore>,
    door: Arc<Mutex<()>>,
}

/// A turn. It ends when it is dropped.
#[derive(Debug)]
pub struct SnapshotTurn {
    _held: OwnedSemaphorePermit,
}

impl Default for SnapshotQueue {
    fn default() -> Self {
        let queue = Arc::new(Semaphore::new(limits::SNAPSHOT_LOADS_MAX.into()));
        Self { queue, door: Arc::default() }
    }
}

impl SnapshotQueue {
    async fn take(&self, permits: u8) -> SnapshotTurn {
        let held = Arc::clone(&self.queue).acquire_many_owned(permits.into()).await;
        SnapshotTurn { _held: held.expect("nobody closes it") }
    }

    /// Waits for a turn to load a snapshot at a start.
    pub async fn loading(&self) -> SnapshotTurn {
        self.take(1).await
    }

    /// Waits for a turn under log pressure.
    pub async fn pressed(&self) -> SnapshotTurn {
        self.take(limits::SNAPSHOT_LOADS_MAX).await
    }

    /// Waits for a turn for a requested snapshot.
    pub async fn asked(&self) -> SnapshotTurn {
        let _door = self.door.lock().await;
        self.pressed().await
    }
}
