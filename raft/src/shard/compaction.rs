//! Keeps the shard's log within its bounds: snapshot, then purge (D2, D3).
//!
//! The log says when ([`Pressure`]): once a shard's log since its last snapshot is as large as that, or where old
//! entries pin the oldest segment of a log that is too long. The order is what makes it safe: the snapshot is
//! durable and was read back before openraft hears of it, and only then does log go, that below the older of
//! the two snapshots that are kept. The shards of a node do so by turns.
//!
//! openraft keeps what a follower is being sent, so a slow follower keeps the log from being purged:
//!
//! ```text
//!   log    |--- below the older snapshot ---|-------|-------|
//!   slow follower    ^ is here                      newest  ^ the others are here
//! ```
//!
//! It may, while there is room. Where little is left, what is sent to it ends ([`Network::keep_from`]), and it gets the
//! snapshot instead: perhaps again and again while many write, and the log once fewer do.
//!
//! [`Network::keep_from`]: super::network::Network::keep_from
//!
//! # Turns
//!
//! Whose turn it is to build a snapshot: the shards of a node build one after another (D3).
//!
//! While a snapshot is written, the state keeps what is replaced meanwhile, and the disk has less for
//! the log. One shard at a time bounds both, however many there are.
//!
//! ```text
//!   pressed by the log ----------------------+
//!                                            +--> queue, first come first served --> build
//!   asked for --> door, one passes at a time +
//! ```
//!
//! A shard that the log presses must not wait for long: once the log is full, nothing is written
//! at all. So of those that are merely asked for, one at most stands in the queue. A shard that stops
//! gives up its place, and its turn too: what it is writing at that moment may still run to its end.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::Shard;
use super::types::position;
use crate::limits;
use crate::runtime::watch;
use crate::snapshot::SnapshotError;
use crate::types::{GroupId, LogPosition};
use crate::wal::Pressure;

/// Shortest time between two snapshots of a shard, so that a log that cannot be relieved (another
/// shard pins it) does not keep the disk busy.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Time until a snapshot that failed is tried again.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two looks at how much room a log has left that asks for snapshots.
const ROOM_LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// How long openraft may take to adopt a snapshot that lies ready.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Somebody who waits for a snapshot.
#[derive(Debug)]
pub struct SnapshotRequester {
    begun: oneshot::Sender<()>,
    saved: oneshot::Sender<Result<LogPosition, SnapshotError>>,
}

/// A snapshot that was asked for.
#[derive(Debug)]
pub struct RequestedSnapshot {
    begun: oneshot::Receiver<()>,
    /// What came of it; closed if the replica stopped.
    pub saved: oneshot::Receiver<Result<LogPosition, SnapshotError>>,
}

impl RequestedSnapshot {
    /// Whether it has been begun: till then it waits for its turn.
    pub fn has_begun(&mut self) -> bool {
        self.begun.try_recv().is_ok()
    }
}

/// Snapshots whenever the log, or somebody, asks this shard to, until the log is closed.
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
            // The turns before this one have relieved the log.
            continue;
        }
        let is_due = asker.is_some() || pressure.borrow().due.contains(&group);
        if !is_due && shard.still_purges().await {
            drop(turn);
            tokio::time::sleep(SNAPSHOT_INTERVAL_MIN).await;
            continue;
        }
        // Whoever asked may have gone; the snapshot is taken, and stays.
        let asker = asker.map(|SnapshotRequester { begun, saved }| {
            begun.send(()).unwrap_or(());
            saved
        });
        let saved = shard.snapshot(turn).await;
        let pause = match &saved {
            Ok(_) => SNAPSHOT_INTERVAL_MIN,
            Err(error) => {
                tracing::warn!(%group, %error, "snapshot failed; the earlier ones stand");
                SNAPSHOT_RETRY_INTERVAL
            }
        };
        if let Some(asker) = asker {
            drop(asker.send(saved));
        }
        tokio::time::sleep(pause).await;
    }
}

/// Gives up followers that hold the log up where it runs out of room, until it is closed.
pub async fn keep_room(shard: Shard, mut pressure: watch::Receiver<Pressure>) {
    let group = shard.group();
    while pressure.wait_for(|pressure| pressure.asks(group)).await.is_ok() {
        if shard.log().is_short() {
            let floor = shard.log().state().floor;
            shard.inner.network.keep_from(floor.map_or(0, |floor| floor.index + 1));
        }
        tokio::time::sleep(ROOM_LOOK_INTERVAL).await;
    }
}

/// Waits for the turn of `group`, with those that the log presses as soon as it is one of them.
/// `None`: the log is closed.
pub(super) async fn wait_for_turn(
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
    /// Asks for a snapshot, which is taken also if nobody waits for it. `None`: too many wait.
    pub fn ask_snapshot(&self) -> Option<RequestedSnapshot> {
        let ((asker_begun, begun), (asker_saved, saved)) = (oneshot::channel(), oneshot::channel());
        let asker = SnapshotRequester { begun: asker_begun, saved: asker_saved };
        self.inner
            .snapshot_askers
            .try_send(asker)
            .is_ok()
            .then_some(RequestedSnapshot { begun, saved })
    }

    /// Saves a snapshot of what is applied now, and lets the log below it go. Returns the position
    /// that the newest snapshot reflects.
    pub async fn snapshot(&self, turn: SnapshotTurn) -> Result<LogPosition, SnapshotError> {
        let saved = self.save(turn).await?;
        if self.adopt(saved).await {
            // A replica that stopped purges nothing, and its next start sees to the log.
            self.still_purges().await;
        }
        Ok(saved)
    }

    /// Has the log go that no snapshot needs. Returns whether it is still there, because it is being sent to
    /// followers: until that is over another snapshot would give nothing back.
    async fn still_purges(&self) -> bool {
        let state = self.log().state();
        let Some(floor) = state.floor.filter(|floor| state.purged < Some(*floor)) else {
            return false;
        };
        self.raft().trigger().purge_log(floor.index).await.is_ok()
    }

    /// Sees to it that what is applied now is in a snapshot. The turn ends with that: openraft may
    /// want one of its own to adopt it.
    async fn save(&self, _turn: SnapshotTurn) -> Result<LogPosition, SnapshotError> {
        let content = self.content().clone();
        match self.snapshots().newest_position().await? {
            // Nothing was applied since: all that can be given up is the fall-back.
            Some(newest) if content.position == Some(newest) => {
                self.snapshots().drop_older(newest).await?;
                Ok(newest)
            }
            // A newer one came from a peer: it counts here once it was installed.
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

/// The turns of one node. Cheap to clone; all clones are one.
#[derive(Clone, Debug)]
pub struct SnapshotQueue {
    /// A load takes one permit, and whatever writes a snapshot all.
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

    /// Waits for a turn that the log needs.
    pub async fn pressed(&self) -> SnapshotTurn {
        self.take(limits::SNAPSHOT_LOADS_MAX).await
    }

    /// Waits for a turn that somebody asks for.
    pub async fn asked(&self) -> SnapshotTurn {
        let _door = self.door.lock().await;
        self.pressed().await
    }
}
