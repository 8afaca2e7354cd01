//! The adapter over [`State`](steadfast_state::machine::State) that openraft drives. Every decision is in `State`; [`super::apply`]
//! schedules the work.
//!
//! Readers take the lock for one lookup, apply for one batch; nobody awaits under it. A snapshot
//! is built from an O(1) copy, so it stalls neither.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{
    Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
};
use std::{fmt, io};

use futures_util::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use prometheus_client::metrics::histogram::Histogram;
use steadfast_codec::types::{GroupId, LogPosition, LogTime, Revision};
use steadfast_state::entry::eviction::Policy;
use steadfast_state::keyspace::{Changes, uses};
use tokio::sync::Notify;

use super::content::{Committed, Content, Membership};
use super::counts;
use super::history::{Cursor, History};
use super::recency::Recency;
use super::snapshots::ShardSnapshots;
use super::snapshots::compaction::SnapshotQueue;
use super::snapshots::snapshot_data::SnapshotData;
use super::time::ShardTime;
use super::types::{RaftLogId, Types, log_id};
use super::waits::KeyWaits;
use super::write::capacity::Capacity;
use crate::snapshot::Thread;
use crate::sys::runtime::watch;

type RaftSnapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotData>;
type RaftSnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// One node's copy of one shard, shared by apply and readers.
pub struct Replica {
    /// Whose copy this is.
    pub group: GroupId,
    content: RwLock<Content>,
    /// The state's bytes as of the last batch, for summing over replicas.
    bytes: AtomicU64,
    /// The node's total memory usage.
    pub(super) capacity: Capacity,
    recency: Mutex<Recency>,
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
    /// Seconds that applying each batch took.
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
            recency: Mutex::default(),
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
    pub(super) fn halt(&self, why: String) -> io::Error {
        tracing::error!(group = %self.group, why, "replica halted");
        io::Error::other(self.halted.get_or_init(|| why).clone())
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write().expect("a panic while applying ends the replica")
    }

    pub(super) fn recency(&self) -> MutexGuard<'_, Recency> {
        self.recency.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells waiters, watchers and counters what an entry has changed, once readers can see `content`.
    pub(super) fn announce(&self, committed: &Committed, content: &Content, changes: Changes) {
        if changes.is_incomplete {
            self.waits.wake_all();
            self.history.reset(content.position);
        } else {
            self.waits.wake(&changes.keys);
            self.history.record(committed.position().index, &changes.events);
        }
        let state = &content.state;
        let eviction = committed.entry().and_then(|entry| entry.eviction.as_ref());
        if let Some(eviction) = eviction.filter(|it| it.policy != Policy::NoEviction) {
            // Evicted keys come last.
            let written = changes.keys.len() - usize::try_from(changes.evicted).unwrap_or(0);
            let written = changes.keys[..written].iter().map(|key| uses::hash(key.as_bytes()));
            let keys = usize::try_from(state.keys()).unwrap_or(usize::MAX);
            self.recency().note(eviction.reads.iter().copied().chain(written), state.now(), keys);
        }
        let has_grown = self.bytes() < state.bytes();
        self.count_bytes(state.bytes());
        self.capacity.note_entry(has_grown, 0 < changes.evicted);
        self.evicted.fetch_add(changes.evicted, Ordering::Relaxed);
        self.expired.fetch_add(changes.expired, Ordering::Relaxed);
        if !changes.gone.is_empty() {
            self.thread.discard(changes.gone);
        }
    }

    pub(super) fn publish(&self, progress: Progress) {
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
    pub(super) fn of(content: &Content) -> Self {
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
        self.apply_all(entries).await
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
