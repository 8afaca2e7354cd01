//! The adapter that openraft drives. Every decision is in [`steadfast_state::machine`]; [`super::apply`] schedules the work.
//!
//! Readers take the lock for one lookup, apply for one batch; nobody awaits under it. A snapshot
//! is built from an O(1) copy, so it stalls neither.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;
use std::{fmt, io};

use futures_util::{Stream, TryFutureExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::histogram::Histogram;
use steadfast_codec::types::{GroupId, Key, LogPosition, LogTime, ReplicaId, Revision, ShardId};
use steadfast_io::snapshot::{DiskIoThreadMode, SnapshotError};
use steadfast_state::commands::key::cursors::ShardScanCursors;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::reply::LogCommandReply;
use steadfast_state::entry::session::is_session_wakeup_key;
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::keyspace::{AppliedKeyChanges, access_stats};
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine};
use steadfast_sys::disk::is_disk_full_or_out_of_fds;
use steadfast_sys::runtime::watch;
use tokio::sync::Notify;

use super::content::{AppliedMembership, AppliedReplicaState, CommittedEntry};
use super::counts;
use super::hashes::StateHashes;
use super::history::{ShardEventHistory, WatchEventCursor};
use super::hits::{HitCounters, NamespaceHits};
use super::hot_keys::HotKeys;
use super::idle_times::IdleTimes;
use super::load::WrittenSlots;
use super::log::RaftLogStore;
use super::marks::{AppliedMark, KeptMarks, WriteJournal};
use super::messages::{MessageOutbox, ShardMessages};
use super::outcomes::WriteOutcomes;
use super::recency::KeyRecencyTable;
use super::snapshots::ShardSnapshots;
use super::snapshots::compaction::SnapshotQueue;
use super::snapshots::snapshot_data::SnapshotData;
use super::time::ShardClock;
use super::types::{OpenraftTypeConfig, RaftLogId, to_raft_log_id};
use super::uses::PendingUses;
use super::waits::KeyWaitQueues;
use super::write::capacity::NodeMemoryCapacity;
use super::write::headroom::{MemoryHeadroom, retained_indirectly};
use super::write::script_runner::ScriptRunner;

type MachineSnapshot = openraft::type_config::alias::SnapshotOf<OpenraftTypeConfig, SnapshotData>;
type MachineSnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<OpenraftTypeConfig>;

const SHORTAGE_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Followers learn at once that an entry which adds more is committed, since their nodes' leaders admit writes by the
/// memory that is in use.
const UNANNOUNCED_GROWTH_BYTES_MAX: u64 = 64 << 10;

/// One node's copy of one shard, shared by readers and the task that applies entries.
pub struct SharedReplicaState {
    pub group: GroupId,
    /// The lock is that of `std`, which a panic poisons: nobody may read half an entry.
    content: RwLock<AppliedReplicaState>,
    /// The state's bytes as of the last batch, for summing over replicas.
    bytes: AtomicU64,
    /// The node's total memory usage.
    pub(super) capacity: NodeMemoryCapacity,
    pub(super) headroom: MemoryHeadroom,
    pub(super) script_runner: ScriptRunner,
    /// For how long scripts have held up the writes of this replica, in all.
    pub(super) script_time: Mutex<Duration>,
    /// When the scripts began that hold up its writes now.
    pub(super) scripts_began_at: Mutex<Option<tokio::time::Instant>>,
    /// For `SCAN` in scripts.
    pub(super) cursors: Arc<ShardScanCursors>,
    recency: Mutex<KeyRecencyTable>,
    /// The node's notes of when keys were used.
    pub(super) idle_times: Arc<IdleTimes>,
    pub(super) hot_keys: HotKeys,
    pub(super) hits: HitCounters,
    pub(super) namespace_hits: NamespaceHits,
    /// The hits and misses of the node's clients.
    pub(super) node_hits: Arc<HitCounters>,
    pub(super) uses: Mutex<PendingUses>,
    /// Whether a node recently limited growth: reads then matter even if this node has free memory.
    pub(super) has_remote_budget: AtomicBool,
    pub(super) written_slots: WrittenSlots,
    pub(super) outcomes: Arc<Mutex<WriteOutcomes>>,
    pub(super) messages: Mutex<ShardMessages>,
    /// This replica, by which it knows the first entry of its own term.
    me: Option<ReplicaId>,
    evicted: AtomicU64,
    expired: AtomicU64,
    expired_fields: AtomicU64,
    applied: watch::LatestValueSender<ApplyProgress>,
    /// Notified while a key has a deadline. Following `applied` instead would wake a task for every entry.
    pub(super) has_deadline: Notify,
    halted: OnceLock<String>,
    /// Whether the replica was told to stop.
    pub(super) is_stopped: AtomicBool,
    /// Whether a slow entry or a snapshot is being applied, which takes any replica long.
    pub(super) is_in_long_work: AtomicBool,
    /// Whether the entry that this leader has just applied is awaited on other nodes, or takes much of their memory.
    pub(super) has_news_for_followers: AtomicBool,
    pub(super) hashes: StateHashes,
    marks: KeptMarks,
    journal: Mutex<Option<WriteJournal>>,
    /// The thread that frees discarded states.
    thread: DiskIoThreadMode,
    /// The node's waiters for key changes.
    pub waits: KeyWaitQueues,
    pub history: Arc<ShardEventHistory>,
    /// Seconds that applying each batch took.
    pub(super) apply_seconds: Histogram,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ApplyProgress {
    /// The last entry applied.
    pub position: Option<LogPosition>,
    /// The state's count of mutations.
    pub applied: Revision,
    /// The state's time.
    pub now: LogTime,
    /// When the next key or idempotency record expires, if one will.
    pub next_deadline: Option<LogTime>,
    /// Whether the shard has been split or merged, so that the revision and the time stay as they are.
    pub is_sealed: bool,
}

impl SharedReplicaState {
    pub(crate) fn new(
        group: GroupId,
        content: AppliedReplicaState,
        thread: DiskIoThreadMode,
        capacity: NodeMemoryCapacity,
        history_bytes_max: usize,
    ) -> Self {
        let bytes = counted_bytes(&content.state);
        let history = ShardEventHistory::new(WatchEventCursor::after_applied(content.position), history_bytes_max);
        if content.state.seal().is_some() {
            history.seal();
        }
        capacity.update_usage(0, bytes);
        let mut outcomes = WriteOutcomes::default();
        outcomes.skip_to(content.position);
        Self {
            group,
            applied: watch::LatestValueSender::new(ApplyProgress::from_content(&content)),
            has_deadline: Notify::new(),
            history: Arc::new(history),
            content: RwLock::new(content),
            bytes: AtomicU64::new(bytes),
            capacity,
            headroom: MemoryHeadroom::default(),
            script_runner: ScriptRunner::default(),
            script_time: Mutex::default(),
            scripts_began_at: Mutex::default(),
            cursors: Arc::default(),
            recency: Mutex::default(),
            idle_times: Arc::default(),
            marks: KeptMarks::default(),
            journal: Mutex::default(),
            hot_keys: HotKeys::default(),
            hits: HitCounters::default(),
            namespace_hits: NamespaceHits::default(),
            node_hits: Arc::default(),
            uses: Mutex::default(),
            has_remote_budget: AtomicBool::new(false),
            written_slots: WrittenSlots::default(),
            outcomes: Arc::new(Mutex::new(outcomes)),
            messages: Mutex::default(),
            me: None,
            evicted: AtomicU64::new(0),
            expired: AtomicU64::new(0),
            expired_fields: AtomicU64::new(0),
            halted: OnceLock::new(),
            is_stopped: AtomicBool::new(false),
            is_in_long_work: AtomicBool::new(false),
            has_news_for_followers: AtomicBool::new(false),
            hashes: StateHashes::default(),
            thread,
            waits: KeyWaitQueues::default(),
            apply_seconds: counts::new_latency_histogram(),
        }
    }

    pub(super) fn with_scripts(mut self, runner: ScriptRunner, cursors: ShardScanCursors) -> Self {
        (self.script_runner, self.cursors) = (runner, cursors.into());
        self
    }

    pub(super) fn with_outbox(mut self, me: ReplicaId, outbox: MessageOutbox) -> Self {
        (self.me, self.messages) = (Some(me), Mutex::new(ShardMessages::new(outbox)));
        self
    }

    pub(super) fn with_waits(mut self, waits: KeyWaitQueues) -> Self {
        self.waits = waits;
        self
    }

    pub(super) fn with_node_counts(mut self, hits: Arc<HitCounters>, idle_times: Arc<IdleTimes>) -> Self {
        (self.node_hits, self.idle_times) = (hits, idle_times);
        self
    }

    pub(super) fn with_marks(mut self, marks: KeptMarks) -> Self {
        self.marks = marks;
        self
    }

    /// Applies an entry, and notes what change streams need of it.
    pub(super) fn apply_entry(&self, committed: &CommittedEntry, content: &mut AppliedReplicaState) -> ApplyOutcome {
        let journal = &mut *self.journal.lock();
        let Some(entry) = committed.command_batch() else { return content.apply_committed_entry(committed, None) };
        let marked_revision = self.marks.before_entry(journal, entry, &content.state);
        let apply = || content.apply_committed_entry(committed, marked_revision);
        let outcome = committed.named_if_halting(self.group.shard, apply);
        if let Some(useless) = self.marks.after_entry(journal, &outcome.changes, &content.state) {
            self.thread.drop_in_background(useless);
        }
        let (mark, is_incremental) = match entry.commands[..] {
            [LogCommand::Meta(MetaCommand::Mark(mark))] => (mark, false),
            [LogCommand::Meta(MetaCommand::IncrementalMark(mark))] => (mark, true),
            _ => return outcome,
        };
        if content.state.seal().is_none() && !content.state.has_locks() {
            let resident_bytes = self.headroom.resident_bytes();
            let applied = AppliedMark { shard: self.group.shard, mark, is_incremental, resident_bytes };
            self.thread.drop_in_background(self.marks.keep(applied, journal, &content.state));
        }
        outcome
    }

    pub(super) fn with_headroom(mut self, headroom: MemoryHeadroom) -> Self {
        self.headroom = headroom;
        self
    }

    /// Returns how long to wait after proposing an entry, if memory is short.
    pub(super) fn write_pause(&self, entry: &TimestampedLogCommands) -> Option<Duration> {
        let content = self.headroom.is_limited().then(|| self.read_content()).filter(|it| self.may_pause(&it.state))?;
        let for_announced_piece = entry.commands.iter().find_map(|command| {
            let LogCommand::TwoPhase(step) = command else { return None };
            self.headroom.pause_after_piece(step.announced_offset()?.into())
        });
        self.headroom.pause_after(entry, retained_indirectly(&content.state, entry)).max(for_announced_piece)
    }

    /// Whether waiting frees memory: views, as of a snapshot, will end, or the node is making room.
    pub(super) fn may_pause(&self, state: &ShardStateMachine) -> bool {
        state.has_views() || self.capacity.is_making_room()
    }

    /// Frees the state that a snapshot of `snapshot_bytes` is about to replace, unless both fit in memory. The replica
    /// then owns no slots and has no position, so it serves no read and saves no snapshot.
    async fn make_room_for_snapshot(&self, snapshot_bytes: u64) -> io::Result<()> {
        // Keys take more in memory than in a snapshot.
        if self.group.shard == ShardId::META || self.headroom.has_room_for(self.state_bytes().max(2 * snapshot_bytes)) {
            return Ok(());
        }
        let journal = self.journal.lock().take();
        let outdated = (std::mem::take(&mut *self.write_content()), journal);
        let free = move || {
            drop(outdated);
            Ok(())
        };
        self.thread.run(free).await
    }

    fn set_state_bytes(&self, bytes: u64) {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        self.capacity.update_usage(before, bytes);
    }

    /// Returns how many keys the replica has evicted since the node started.
    pub(crate) fn evicted_count(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    pub(crate) fn expired_count(&self) -> u64 {
        self.expired.load(Ordering::Relaxed)
    }

    pub(crate) fn expired_field_count(&self) -> u64 {
        self.expired_fields.load(Ordering::Relaxed)
    }

    pub(crate) fn read_content(&self) -> RwLockReadGuard<'_, AppliedReplicaState> {
        // Half an entry must reach neither a client nor a snapshot, from which the next start would go on.
        self.content.read().expect("a panic while applying ends the node")
    }

    /// Returns the state's accounted bytes after the last batch of applied entries, without a lock.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn progress(&self) -> ApplyProgress {
        *self.applied.borrow()
    }

    pub(super) fn applied_position(&self) -> Option<LogPosition> {
        self.applied.borrow().position
    }

    pub(crate) fn watch_progress(&self) -> watch::LatestValueReceiver<ApplyProgress> {
        self.applied.subscribe()
    }

    pub(crate) fn blocking_thread(&self) -> DiskIoThreadMode {
        self.thread
    }

    pub(crate) fn halt_reason(&self) -> Option<&str> {
        self.halted.get().map(String::as_str)
    }

    /// Notes why the replica must not go on. The first reason stays.
    pub(super) fn halt(&self, why: String) -> io::Error {
        tracing::error!(group = %self.group, why, "replica halted");
        io::Error::other(self.halted.get_or_init(|| why).clone())
    }

    pub(super) fn write_content(&self) -> RwLockWriteGuard<'_, AppliedReplicaState> {
        self.content.write().expect("a panic while applying ends the node")
    }

    pub(super) fn lock_recency(&self) -> MutexGuard<'_, KeyRecencyTable> {
        self.recency.lock()
    }

    pub(super) fn lock_outcomes(&self) -> MutexGuard<'_, WriteOutcomes> {
        self.outcomes.lock()
    }

    pub(super) fn record_outcomes(&self, committed: &CommittedEntry, replies: &[LogCommandReply]) {
        if !committed.tags.is_empty() {
            self.lock_outcomes().record(&committed.tags, replies);
        }
    }

    /// Keeps the messages of an entry that was just applied to `state`, and has the leader publish them.
    pub(super) fn record_messages(
        &self,
        (committed, replies): (&CommittedEntry, &[LogCommandReply]),
        state: &ShardStateMachine,
        is_proposer: bool,
        time: &ShardClock,
    ) {
        if state.message_count() == 0 {
            return;
        }
        let mut messages = self.messages.lock();
        messages.record(self.group.shard, (&committed.tags, replies), state, is_proposer);
        if committed.new_leader().is_some_and(|leader| Some(leader) == self.me) {
            let now = time.current_log_time().unwrap_or_else(|| LogTime(time.system_clock().wall_ms()));
            messages.take_over(self.group.shard, state, now);
        }
    }

    /// Notes what only the leader that has proposed an entry needs of its changes.
    pub(super) fn note_changes_as_leader(&self, changes: &mut AppliedKeyChanges, state: &ShardStateMachine) {
        self.count_lookups(std::mem::take(&mut changes.lookups), state);
        // The usage is still that before the entry.
        let has_grown_much = self.state_bytes() + UNANNOUNCED_GROWTH_BYTES_MAX < counted_bytes(state);
        if has_grown_much && self.capacity.bytes_max().is_some()
            || changes.wakeups.iter().any(is_session_wakeup_key)
            || self.waits.are_awaited_elsewhere(&changes.keys)
        {
            self.has_news_for_followers.store(true, Ordering::Relaxed);
        }
    }

    /// Tells blocked requests, watches and counters what an entry has changed, once readers can see `content`.
    pub(super) fn wake_watchers_and_update_usage(
        &self,
        committed: &CommittedEntry,
        content: &AppliedReplicaState,
        changes: AppliedKeyChanges,
    ) {
        if changes.is_incomplete || changes.has_dropped_sessions {
            self.waits.wake_all();
            self.history.reset(content.position);
        } else {
            self.waits.wake(&changes.keys);
            self.waits.wake_expired(&changes.events);
            self.history.append_entry_events(committed.position().index, &changes.events);
        }
        self.waits.wake(&changes.wakeups);
        let hash_of = |key: &Key| access_stats::key_hash(key.as_bytes());
        // Evicted keys come last.
        let written = &changes.keys[..changes.keys.len() - usize::try_from(changes.evicted).unwrap_or(0)];
        self.hot_keys.record(written.len(), |index| hash_of(&written[index]));
        if let Some(entry) = committed.command_batch() {
            self.written_slots.record(committed.position().index, &entry.commands);
        }
        let state = &content.state;
        if self.idle_times.is_asked() {
            self.idle_times.record(written.iter().map(hash_of), state.key_count());
            changes.is_incomplete.then(|| self.idle_times.record_all());
        }
        if state.seal().is_some() {
            self.history.seal();
        }
        let eviction = committed.command_batch().and_then(|entry| entry.eviction.as_ref());
        if let Some(eviction) = eviction.filter(|it| it.policy != EvictionPolicy::NoEviction) {
            let written = written.iter().map(hash_of);
            let keys = usize::try_from(state.key_count()).unwrap_or(usize::MAX);
            self.lock_recency().record_uses(eviction.reads.iter().copied().chain(written), state.now(), keys);
        }
        let has_grown = self.state_bytes() < counted_bytes(state);
        self.set_state_bytes(counted_bytes(state));
        self.capacity.signal_pressure_after_apply(has_grown, 0 < changes.evicted);
        self.evicted.fetch_add(changes.evicted, Ordering::Relaxed);
        self.expired.fetch_add(changes.expired, Ordering::Relaxed);
        self.expired_fields.fetch_add(changes.expired_fields, Ordering::Relaxed);
        if !changes.to_free.is_empty() {
            self.thread.drop_in_background(changes.to_free);
        }
    }

    pub(super) fn publish_progress(&self, progress: ApplyProgress) {
        self.applied.send_replace(progress);
        if progress.next_deadline.is_some() {
            self.has_deadline.notify_one();
        }
    }

    fn replace_content(&self, content: AppliedReplicaState) -> AppliedReplicaState {
        // The entries in between are not seen here.
        if let Some(journal) = self.journal.lock().take() {
            self.thread.drop_in_background(journal);
        }
        let progress = ApplyProgress::from_content(&content);
        self.set_state_bytes(counted_bytes(&content.state));
        self.lock_outcomes().skip_to(content.position);
        let before = std::mem::replace(&mut *self.write_content(), content);
        self.publish_progress(progress);
        self.waits.wake_all();
        self.history.reset(progress.position);
        if progress.is_sealed {
            self.history.seal();
        }
        before
    }
}

/// Returns the bytes that a state counts against the node's limit. The keys of a sealed shard count in its children.
fn counted_bytes(state: &ShardStateMachine) -> u64 {
    if state.seal().is_some() { 0 } else { state.bytes() }
}

impl Drop for SharedReplicaState {
    fn drop(&mut self) {
        self.set_state_bytes(0);
        let content = self.content.get_mut().unwrap_or_else(PoisonError::into_inner);
        self.thread.drop_in_background(std::mem::take(content));
    }
}

impl ApplyProgress {
    pub(super) fn from_content(content: &AppliedReplicaState) -> Self {
        let (state, is_sealed) = (&content.state, content.state.seal().is_some());
        let deadlines = state.next_expiry_entry().into_iter().chain(state.idempotency().next_deadline());
        Self {
            position: content.position,
            applied: state.revision(),
            now: state.now(),
            next_deadline: deadlines.min().filter(|_| !is_sealed),
            is_sealed,
        }
    }
}

/// What openraft drives: the replica, its log and its snapshot store.
#[derive(Clone, Debug)]
pub struct StateMachineAdapter {
    pub replica: Arc<SharedReplicaState>,
    pub log: RaftLogStore,
    pub snapshots: ShardSnapshots,
    /// The shard's clock, which follows what is applied.
    pub time: Arc<ShardClock>,
    pub snapshot_queue: SnapshotQueue,
}

impl StateMachineAdapter {
    /// Runs work that holds up the next entries, and is no sign of a fault.
    pub(super) async fn do_long_work<T>(&self, work: impl Future<Output = T>) -> T {
        self.replica.is_in_long_work.store(true, Ordering::Relaxed);
        let result = work.await;
        self.replica.is_in_long_work.store(false, Ordering::Relaxed);
        result
    }

    async fn replace_state_by(&self, snapshot: SnapshotData) -> io::Result<()> {
        let _queued = self.snapshots.begin_work();
        // With a limit, one shard at a time has a second version.
        let is_limited = self.replica.headroom.is_limited();
        let _turn = if is_limited { Some(self.snapshot_queue.acquire_for_log_pressure().await) } else { None };
        self.replica.make_room_for_snapshot(snapshot.manifest().bytes).await?;
        let install = || self.snapshots.install(snapshot.clone()).map_err(into_io_error);
        let content = self.outlast_shortage(install).await?;
        self.time.observe_applied(content.state.now());
        self.replica.thread.drop_in_background(self.replica.replace_content(content));
        Ok(())
    }

    /// Repeats `attempt` while it lacks disk space or file descriptors: such shortages pass, but to openraft every
    /// error is fatal.
    async fn outlast_shortage<T, F>(&self, attempt: impl Fn() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        loop {
            let error = match attempt().await {
                Err(error) if is_disk_full_or_out_of_fds(&error) => error,
                ended => return ended,
            };
            tracing::warn!(group = %self.replica.group, %error, "a snapshot cannot be read now; retrying");
            tokio::time::sleep(SHORTAGE_RETRY_INTERVAL).await;
            if self.replica.is_stopped.load(Ordering::SeqCst) {
                return Err(error);
            }
        }
    }
}

fn into_io_error(error: SnapshotError) -> io::Error {
    match error {
        SnapshotError::Io(error) => error,
        SnapshotError::Damaged { .. } => io::Error::other(error),
    }
}

impl RaftStateMachine<OpenraftTypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, AppliedMembership)> {
        let content = self.replica.read_content();
        Ok((content.position.map(to_raft_log_id), content.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<OpenraftTypeConfig>>> + Unpin + OptionalSend,
    {
        self.apply_all(pin!(self.log.with_commands(entries))).await
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &MachineSnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        self.do_long_work(self.replace_state_by(snapshot)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<MachineSnapshot>> {
        Ok(self.outlast_shortage(|| self.snapshots.newest()).await?.or_else(|| self.snapshots.stand_in()))
    }
}

impl RaftSnapshotBuilder<OpenraftTypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotData;

    /// Returns a snapshot that is durable and published: the log below it can be purged.
    ///
    /// The shard saves its snapshots itself and then has openraft adopt them through this call, because an error of
    /// this call would stop the replica, and a full disk must not do that.
    async fn build_snapshot(&mut self) -> io::Result<MachineSnapshot> {
        if let Some(ready) = self.snapshots.take_ready_for_raft().await? {
            return Ok(ready);
        }
        let _queued = self.snapshots.begin_work();
        let _turn = self.snapshot_queue.acquire_for_request().await;
        let content = self.replica.read_content().clone();
        if content.position.is_none() {
            return Ok(self.snapshots.empty_snapshot());
        }
        if let Err(error) = self.snapshots.save(content).await {
            tracing::warn!(%error, "cannot snapshot the current state; using an older snapshot");
        }
        let newest = self.get_current_snapshot().await?;
        newest.ok_or_else(|| io::Error::other("there is no snapshot, and none can be written"))
    }
}

impl fmt::Debug for SharedReplicaState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("group", &self.group).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn state_that_a_panic_left_half_applied_cannot_be_read() {
        let (group, capacity) = (GroupId::default(), NodeMemoryCapacity::default());
        let replica =
            SharedReplicaState::new(group, AppliedReplicaState::default(), DiskIoThreadMode::Runtime, capacity, 1_000);
        let apply = || {
            let _content = replica.write_content();
            panic!("in the middle of an entry");
        };
        catch_unwind(AssertUnwindSafe(apply)).expect_err("it panics");
        catch_unwind(AssertUnwindSafe(|| replica.read_content().clone())).expect_err("a snapshot would keep it");
    }

    #[test]
    fn watch_history_has_a_gap_where_a_snapshot_was_installed() {
        let (group, capacity) = (GroupId::default(), NodeMemoryCapacity::default());
        let replica =
            SharedReplicaState::new(group, AppliedReplicaState::default(), DiskIoThreadMode::Runtime, capacity, 1_000);
        let position = Some(LogPosition { index: 9, ..LogPosition::default() });
        replica.replace_content(AppliedReplicaState { position, ..AppliedReplicaState::default() });
        replica.history.append_entry_events(10, &[]);
        assert_eq!(replica.history.read_page(WatchEventCursor::default(), b"").start, WatchEventCursor::after_entry(9));
    }
}
