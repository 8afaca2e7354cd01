//! The adapter over [`State`](crate::state::State) that openraft drives. It decodes, locks and replies; every decision
//! is in `State`.
//!
//! Readers take the lock for one lookup, apply for one batch; nobody awaits under it. A snapshot
//! is built from an O(1) copy, so it stalls neither.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::{fmt, io};

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::capacity::Capacity;
use super::compaction::SnapshotQueue;
use super::content::{Content, Membership};
use super::counts;
use super::history::{Cursor, History};
use super::snapshot_data::SnapshotData;
use super::snapshots::ShardSnapshots;
use super::time::ShardTime;
use super::types::{RaftLogId, Replies, Types, log_id};
use super::waits::KeyWaits;
use crate::mutant::Mutant;
use crate::runtime::watch;
use crate::snapshot::Thread;
use crate::state::Applied;
use crate::types::{GroupId, LogPosition, LogTime, Revision};

type RaftSnapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotData>;
type RaftSnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// Most entries applied under one lock. Kept small, because space for this many is allocated each time.
const APPLY_ENTRIES_MAX: usize = 32;

/// One node's copy of one shard, shared by apply and readers.
pub struct Replica {
    /// Whose copy this is.
    pub group: GroupId,
    content: RwLock<Content>,
    /// The state's bytes as of the last batch, for summing over replicas.
    bytes: AtomicU64,
    /// The node's total memory usage.
    pub(super) capacity: Capacity,
    evicted: AtomicU64,
    expired: AtomicU64,
    applied: watch::Sender<Progress>,
    /// Notified while a key has a deadline. Following `applied` instead would wake a task for every entry.
    pub(super) has_deadline: Notify,
    halted: OnceLock<String>,
    /// The thread that frees discarded states.
    thread: Thread,
    /// Waiters for key changes.
    pub waits: KeyWaits,
    /// Its recent events.
    pub history: Arc<History>,
    /// Seconds for which each batch held the state's lock.
    pub(super) apply_seconds: Histogram,
}

/// A replica's apply progress, for waiters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last entry applied.
    pub position: Option<LogPosition>,
    /// The state's count of mutations.
    pub applied: Revision,
    /// The state's time.
    pub now: LogTime,
    /// When the next key expires, if one will.
    pub next_deadline: Option<LogTime>,
}

impl Replica {
    /// Returns a replica of `group` that holds `content`.
    pub fn new(
        group: GroupId,
        content: Content,
        thread: Thread,
        capacity: Capacity,
        history_bytes_max: usize,
    ) -> Self {
        let bytes = content.state.bytes();
        capacity.replace(0, bytes);
        Self {
            group,
            applied: watch::Sender::new(Progress::of(&content)),
            has_deadline: Notify::new(),
            history: Arc::new(History::new(Cursor::after(content.position), history_bytes_max)),
            content: RwLock::new(content),
            bytes: AtomicU64::new(bytes),
            capacity,
            evicted: AtomicU64::new(0),
            expired: AtomicU64::new(0),
            halted: OnceLock::new(),
            thread,
            waits: KeyWaits::default(),
            apply_seconds: counts::seconds(),
        }
    }

    /// Notes how many bytes the state has now.
    fn count_bytes(&self, bytes: u64) {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        self.capacity.replace(before, bytes);
    }

    /// Returns how many keys it has evicted since the node started.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Returns how many keys it has expired.
    pub fn expired(&self) -> u64 {
        self.expired.load(Ordering::Relaxed)
    }

    /// Locks the content for a lookup.
    pub fn read(&self) -> RwLockReadGuard<'_, Content> {
        // A panic in apply ends the replica, but what it applied so far stays readable.
        self.content.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns what the state's bytes were after the last batch, without a lock.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns a channel that follows what has been applied.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.applied.subscribe()
    }

    /// Returns the thread for slow work.
    pub fn thread(&self) -> Thread {
        self.thread
    }

    /// Returns why the replica stopped, if it did.
    pub fn halted(&self) -> Option<&str> {
        self.halted.get().map(String::as_str)
    }

    /// Notes why the replica must not go on. The first reason stays.
    fn halt(&self, why: String) -> io::Error {
        tracing::error!(group = %self.group, why, "replica halted");
        io::Error::other(self.halted.get_or_init(|| why).clone())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write().expect("a panic while applying ends the replica")
    }

    fn publish(&self, progress: Progress) {
        self.applied.send_replace(progress);
        if progress.next_deadline.is_some() {
            self.has_deadline.notify_one();
        }
    }

    /// Replaces the content and returns the old one.
    fn replace(&self, content: Content) -> Content {
        let progress = Progress::of(&content);
        self.count_bytes(content.state.bytes());
        let before = std::mem::replace(&mut *self.write(), content);
        self.publish(progress);
        self.waits.wake_all();
        self.history.reset(progress.position);
        before
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.count_bytes(0);
        let content = self.content.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.thread.discard(std::mem::take(content));
    }
}

impl Progress {
    fn of(content: &Content) -> Self {
        Self {
            position: content.position,
            applied: content.state.applied(),
            now: content.state.now(),
            next_deadline: content.state.next_deadline(),
        }
    }
}

/// What openraft drives: the replica and its snapshot store.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The replica.
    pub replica: Arc<Replica>,
    /// Its snapshots.
    pub snapshots: ShardSnapshots,
    /// The shard's clock, which follows what is applied.
    pub time: Arc<ShardTime>,
    /// The node's snapshot queue.
    pub turns: SnapshotQueue,
}

impl Machine {
    /// Applies entries under one lock, so that no reader sees half of a batch, then replies.
    fn apply_batch(&self, batch: Vec<io::Result<EntryResponder<Types>>>) -> io::Result<()> {
        let mut answers = Vec::with_capacity(batch.len());
        let wall = || LogTime(self.time.clock().wall_ms());
        let stamp = Mutant::WallClockInApply.is_on().then(wall);
        let (mut content, began) = (self.replica.write(), Instant::now());
        for item in batch {
            let (entry, responder) = item?;
            if Mutant::SnapshotMissesLast.is_on() {
                self.snapshots.remember_before(content.state.clone());
            }
            let applied = content.apply(&entry.log_id, &entry.payload, stamp);
            let Applied { replies, changes } =
                applied.map_err(|error| self.replica.halt(error.to_string()))?;
            self.replica.waits.wake(&changes.keys);
            self.replica.history.record(entry.log_id.index, &changes.events);
            self.replica.evicted.fetch_add(changes.evicted, Ordering::Relaxed);
            self.replica.expired.fetch_add(changes.expired, Ordering::Relaxed);
            if !changes.gone.is_empty() {
                self.replica.thread.discard(changes.gone);
            }
            if let Some(responder) = responder {
                answers.push((responder, Replies(replies)));
            }
        }
        let progress = Progress::of(&content);
        self.replica.count_bytes(content.state.bytes());
        // Unlock first: waiters lock the content while they hold the progress value.
        drop(content);
        self.replica.apply_seconds.observe(began.elapsed().as_secs_f64());
        self.time.observe_applied(progress.now);
        self.replica.publish(progress);
        for (responder, replies) in answers {
            responder.send(replies);
        }
        Ok(())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, Membership)> {
        let content = self.replica.read();
        Ok((content.position.map(log_id), content.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLY_ENTRIES_MAX);
        while let Some(batch) = batches.next().await {
            self.apply_batch(batch)?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _meta: &RaftSnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let content = self.snapshots.install(snapshot).await.map_err(io::Error::other)?;
        self.time.observe_applied(content.state.now());
        self.replica.thread.discard(self.replica.replace(content));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.snapshots.newest().await
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = SnapshotData;

    /// Returns a snapshot that is durable and published: the log below it can be purged.
    ///
    /// The shard saves its snapshots itself and then has openraft adopt them here, because an error here would stop the
    /// replica, and a full disk must not do that.
    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        if let Some(ready) = self.snapshots.take_ready().await? {
            return Ok(ready);
        }
        let _turn = self.turns.asked().await;
        let content = self.replica.read().clone();
        if content.position.is_none() {
            return Ok(self.snapshots.of_nothing());
        }
        if let Err(error) = self.snapshots.save(content).await {
            tracing::warn!(%error, "cannot snapshot the current state; using an older snapshot");
        }
        let newest = self.snapshots.newest().await?;
        newest.ok_or_else(|| io::Error::other("there is no snapshot, and none can be written"))
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("group", &self.group).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_has_a_gap_where_a_snapshot_was_installed() {
        let (group, capacity) = (GroupId::default(), Capacity::default());
        let replica = Replica::new(group, Content::default(), Thread::Runtime, capacity, 1_000);
        let position = Some(LogPosition { index: 9, ..LogPosition::default() });
        replica.replace(Content { position, ..Content::default() });
        replica.history.record(10, &[]);
        assert_eq!(replica.history.read(Cursor::default(), b"").start, Cursor::after_entry(9));
    }
}
