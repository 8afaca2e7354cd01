//! One shard on this node: propose, read, status. openraft lives here and nowhere else.
//!
//! ```text
//!   Shard ---- propose --> openraft --- log -------> wal
//!     |  \---- read -----> openraft --- network ---> transport
//!     |                       | apply
//!     +------ lookup ----> Replica { State, position, membership }
//!                             | save, load
//!                          snapshots
//! ```
//!
//! # Invariants kept here
//!
//! - A write is answered only with the reply that apply made (4), and an error says whether the
//!   command can have been applied (7): see [`write::propose`].
//! - A linearizable read looks up only after a quorum check that began after it (5): see [`read`].
//! - Snapshot, floor and purge move in the order that keeps a pair of snapshot and log (2): see
//!   [`snapshots`].
//! - Whatever halts a replica shows in [`Shard::failure`], for which its node ends.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLockReadGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::InitializeError;
use openraft::impls::EmptyNode;
use openraft::metrics::RaftMetrics;
use openraft::{Config, Raft, SnapshotPolicy};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::{Notify, Semaphore, mpsc};

mod apply;
pub mod arrivals;
pub mod condition;
pub mod content;
pub mod counts;
pub mod election;
pub mod halting;
mod hashes;
pub mod history;
pub mod hits;
mod hot_keys;
pub mod idle_times;
pub(crate) mod load;
pub mod log;
pub mod log_time;
pub mod lookup;
mod lookup_counts;
pub mod machine;
pub mod marks;
pub mod membership;
pub mod messages;
pub mod namespaces;
pub mod network;
pub mod outcomes;
pub mod read;
mod recency;
mod recent_reads;
pub(crate) mod relocation;
pub mod response;
pub mod rpc;
pub mod scrub;
pub(crate) mod sealed;
pub mod snapshots;
pub mod time;
pub mod types;
pub mod uses;
pub mod waits;
pub mod work;
pub mod workspaces;
pub mod write;

#[cfg(test)]
mod tests;

use steadfast_codec::types::{GroupId, ReplicaId};
use steadfast_codec::{CollectMap, limits};
use steadfast_io::wal::{GroupLog, GroupsDueForSnapshot};
use steadfast_state::commands::key::cursors::ShardScanCursors;
use steadfast_state::keyspace::lookups::HitCounts;
use steadfast_sys::runtime::{Task, watch};

use self::content::AppliedReplicaState;
use self::counts::{ShardCounters, ShardHistograms, ShardStats};
use self::election::campaign::RestartElectionGuard;
use self::log::RaftLogStore;
use self::machine::{ApplyProgress, SharedReplicaState, StateMachineAdapter};
use self::network::ReplicaNetwork;
use self::outcomes::WriteOutcomes;
use self::read::coalesce::CoalescingQueue;
use self::read::lease::{LeaderLeaseChecker, SuspendDetector};
use self::read::linearizable::PendingReadQueue;
use self::read::read_index::ReadIndexResponse;
use self::read::stale::StalenessTracker;
use self::snapshots::ShardSnapshots;
use self::snapshots::compaction::SnapshotQueue;
use self::snapshots::receive::IncomingSnapshotSlot;
use self::snapshots::snapshot_data::SnapshotData;
use self::time::ShardClock;
use self::types::{OpenraftTypeConfig, RaftServerMetricsReceiver};
use self::waits::KeyWaitQueues;
use self::write::capacity::NodeMemoryCapacity;
use self::write::eviction::EvictionTracker;
use self::write::headroom::MemoryHeadroom;
use self::write::pacer::ProposalPacer;
use self::write::propose::Proposer;

type RaftMetricsReceiver =
    openraft::type_config::alias::WatchReceiverOf<OpenraftTypeConfig, RaftMetrics<OpenraftTypeConfig>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimers {
    pub heartbeat: Duration,
    /// Shortest time without a leader before a follower campaigns.
    pub election_min: Duration,
    /// Longest time without a leader before a follower campaigns.
    pub election_max: Duration,
}

impl RaftTimers {
    /// Returns the timeout for a peer's reply to a heartbeat or another immediate request, on quick links.
    pub fn reply_timeout(self) -> Duration {
        self.election_min / 2
    }
}

#[derive(Debug)]
pub(crate) struct ShardOpenParams {
    pub group: GroupId,
    /// This node's replica in the group.
    pub me: ReplicaId,
    pub timers: RaftTimers,
    /// The group's log, which already starts where `content` ends.
    pub log: GroupLog,
    pub snapshots: ShardSnapshots,
    /// What the newest snapshot holds.
    pub content: AppliedReplicaState,
    pub network: ReplicaNetwork,
    /// Where log time comes from.
    pub time: Arc<ShardClock>,
    /// The longest lease that this replica may have granted, in this process or an earlier one.
    pub longest_lease: Duration,
    /// Notified when reads are waiting for a quorum check.
    pub reads_wait: Arc<Notify>,
    /// The groups that the log asks to snapshot.
    pub pressure: watch::LatestValueReceiver<GroupsDueForSnapshot>,
    /// Aligns the proposals of the node's shards.
    pub pacer: ProposalPacer,
    /// Permits for the node's slow reads, which run off the runtimes.
    pub long_reads: Arc<Semaphore>,
    pub snapshot_queue: SnapshotQueue,
    /// The node's memory usage and limit.
    pub capacity: NodeMemoryCapacity,
    pub script_runner: write::script_runner::ScriptRunner,
    pub headroom: MemoryHeadroom,
    pub cursors: ShardScanCursors,
    pub waits: KeyWaitQueues,
    pub outbox: messages::MessageOutbox,
    pub marks: marks::KeptMarks,
    pub node_hits: Arc<hits::HitCounters>,
    pub idle_times: Arc<idle_times::IdleTimes>,
    /// Most bytes of recent events that the replica keeps.
    pub history_bytes_max: usize,
    pub load: Arc<load::ReplicaLoad>,
}

/// The module of the Raft library that logs an error for each call in flight when a replica closes. The callers get
/// those errors too, and the node logs why a replica has halted.
pub const NOISY_LOG_TARGET: &str = "openraft::raft::raft_inner";

/// A replica of one shard, and all that it takes to serve it. Cheap to clone; clones share state.
#[derive(Clone, Debug)]
pub struct Shard {
    inner: Arc<ShardInner>,
}

struct ShardInner {
    group: GroupId,
    me: ReplicaId,
    raft: Raft<OpenraftTypeConfig, StateMachineAdapter>,
    metrics: RaftMetricsReceiver,
    server_metrics: RaftServerMetricsReceiver,
    replica: Arc<SharedReplicaState>,
    eviction: Arc<EvictionTracker>,
    log: GroupLog,
    snapshots: ShardSnapshots,
    proposer: Proposer,
    workspaces: workspaces::OpenWorkspaces,
    reads: PendingReadQueue,
    long_reads: Arc<Semaphore>,
    /// Held while scripts are tried on a copy of the state.
    script_trial: Arc<tokio::sync::Mutex<()>>,
    leases: CoalescingQueue<read::linearizable::ReadConfirmResult>,
    indexes: CoalescingQueue<Option<ReadIndexResponse>>,
    freshness: StalenessTracker,
    network: ReplicaNetwork,
    restart_guard: RestartElectionGuard,
    time: Arc<ShardClock>,
    incoming_snapshot: IncomingSnapshotSlot,
    /// The snapshot that a peer is fetching, kept open.
    served_snapshot: tokio::sync::Mutex<Option<SnapshotData>>,
    counts: Arc<ShardCounters>,
    arrivals: arrivals::ArrivalCounters,
    timers: RaftTimers,
    /// Notified when the leader's process seems to be gone.
    lost_leader: Notify,
    heartbeat_due: Notify,
    /// See [`Shard::is_blocked`].
    is_blocked: AtomicBool,
    leadership_changes: watch::LatestValueSender<()>,
    snapshot_requests: mpsc::Sender<snapshots::compaction::SnapshotRequestWaiter>,
    last_snapshot_request: Mutex<Option<snapshots::compaction::SnapshotRequestHandle>>,
    snapshot_queue: SnapshotQueue,
    tasks: Mutex<Vec<Task<()>>>,
    /// Watches the replica's `tasks`, and openraft's.
    load: Arc<load::ReplicaLoad>,
}

impl fmt::Debug for ShardInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shard({} as {})", self.group, self.me)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ShardStartError {
    /// The Raft timers do not fit each other.
    #[error("the Raft timers are inconsistent: {0}")]
    Timers(String),
    /// openraft refused what the log and the snapshot say.
    #[error("{group} cannot start from its log and snapshot: {why}")]
    Refused { group: GroupId, why: String },
}

impl Shard {
    /// Starts the replica. The caller drives heartbeats: call [`Shard::trigger_heartbeats`] once per heartbeat
    /// interval.
    pub(crate) async fn open(parts: ShardOpenParams) -> Result<Self, ShardStartError> {
        let ShardOpenParams { group, me, timers, log, snapshots, content, network, time, .. } = parts;
        let restart_guard = RestartElectionGuard::new(&log.state(), parts.longest_lease);
        let (thread, history) = (snapshots.blocking_thread(), parts.history_bytes_max);
        let replica = SharedReplicaState::new(group, content, thread, parts.capacity, history).with_waits(parts.waits);
        let replica = replica.with_outbox(me, parts.outbox);
        let replica = replica.with_marks(parts.marks).with_node_counts(parts.node_hits, parts.idle_times);
        let replica = Arc::new(replica.with_scripts(parts.script_runner, parts.cursors).with_headroom(parts.headroom));
        let store = RaftLogStore { log: log.clone(), gate: network.gate.clone() };
        let machine = StateMachineAdapter {
            replica: Arc::clone(&replica),
            log: store.clone(),
            snapshots: snapshots.clone(),
            time: Arc::clone(&time),
            snapshot_queue: parts.snapshot_queue.clone(),
        };
        let config = Arc::new(openraft_config(timers, restart_guard)?);
        let starting = Box::pin(Raft::new(me.0, config, network.clone(), store, machine));
        let started = parts.load.tasks.clone().watch(starting).await;
        let raft = started.map_err(|fatal| ShardStartError::Refused { group, why: fatal.to_string() })?;
        network.gate.follow_voters_of(raft.server_metrics());
        let counts = Arc::new(ShardCounters::default());
        let (snapshot_requests, askers) = mpsc::channel(limits::SNAPSHOT_WAITERS_MAX);
        let eviction = Arc::new(EvictionTracker::new(Arc::clone(&replica)));
        let (proposer, propose_loop) = write::propose::proposal_queue(
            raft.clone(),
            Arc::clone(&time),
            Arc::clone(&counts),
            parts.pacer,
            (Arc::clone(&eviction), network.clone(), log.clone()),
        );
        let shard = Self {
            inner: Arc::new(ShardInner {
                group,
                me,
                metrics: raft.metrics(),
                server_metrics: raft.server_metrics(),
                raft,
                replica,
                eviction,
                log,
                snapshots,
                proposer,
                workspaces: workspaces::OpenWorkspaces::default(),
                reads: PendingReadQueue::new(parts.reads_wait),
                long_reads: parts.long_reads,
                script_trial: Arc::default(),
                leases: CoalescingQueue::new(Arc::default()),
                indexes: CoalescingQueue::new(Arc::default()),
                freshness: StalenessTracker::new(time.system_clock()),
                network,
                restart_guard,
                time,
                incoming_snapshot: IncomingSnapshotSlot::default(),
                served_snapshot: tokio::sync::Mutex::default(),
                counts,
                arrivals: arrivals::ArrivalCounters::default(),
                timers,
                lost_leader: Notify::new(),
                heartbeat_due: Notify::new(),
                is_blocked: AtomicBool::new(false),
                leadership_changes: watch::LatestValueSender::default(),
                snapshot_requests,
                last_snapshot_request: Mutex::default(),
                snapshot_queue: parts.snapshot_queue.clone(),
                tasks: Mutex::default(),
                load: parts.load,
            }),
        };
        shard.spawn(propose_loop.run());
        shard.spawn_background_tasks(parts.pressure, askers);
        Ok(shard)
    }

    fn spawn_background_tasks(
        &self,
        pressure: watch::LatestValueReceiver<GroupsDueForSnapshot>,
        askers: mpsc::Receiver<snapshots::compaction::SnapshotRequestWaiter>,
    ) {
        let suspend_detector = SuspendDetector::new(self.time().system_clock());
        self.spawn(LeaderLeaseChecker { shard: self.clone(), suspend_detector }.run());
        self.spawn(read::read_index::run_read_index_loop(self.clone()));
        self.spawn(read::stale::run_staleness_refresher(self.clone()));
        self.spawn(self.inner.restart_guard.enable_elections_on_expiry(self.clone()));
        self.spawn(time::run_expiry_tick_loop(self.clone()));
        self.spawn(self.clone().announce_leadership_changes());
        self.spawn(counts::count_leader_changes(self.clone()));
        self.spawn(election::campaign::run_fast_failover(self.clone()));
        self.spawn(snapshots::compaction::cut_off_laggards_if_log_full(self.clone(), pressure.clone()));
        let turns = self.inner.snapshot_queue.clone();
        self.spawn(snapshots::compaction::run_compaction(self.clone(), turns, pressure, askers));
        self.spawn(self.clone().run_heartbeat_loop());
    }

    pub fn group(&self) -> GroupId {
        self.inner.group
    }

    pub fn replica_id(&self) -> ReplicaId {
        self.inner.me
    }

    pub fn raft(&self) -> &Raft<OpenraftTypeConfig, StateMachineAdapter> {
        &self.inner.raft
    }

    pub fn log(&self) -> &GroupLog {
        &self.inner.log
    }

    pub fn snapshots(&self) -> &ShardSnapshots {
        &self.inner.snapshots
    }

    pub fn time(&self) -> &ShardClock {
        &self.inner.time
    }

    /// Locks the replica's applied state for reading.
    pub fn read_applied_state(&self) -> RwLockReadGuard<'_, AppliedReplicaState> {
        self.inner.replica.read_content()
    }

    pub(crate) fn write_outcomes(&self) -> MutexGuard<'_, WriteOutcomes> {
        self.inner.replica.lock_outcomes()
    }

    /// Returns the accounted bytes of the replica's state, as of the last batch applied.
    pub fn state_bytes(&self) -> u64 {
        self.inner.replica.state_bytes()
    }

    /// Returns the bytes of the recent events that the replica keeps for watchers.
    pub fn watch_history_bytes(&self) -> u64 {
        self.inner.replica.history.memory_bytes() as u64
    }

    pub(crate) fn limit_watch_history(&self, bytes_max: usize) {
        self.inner.replica.history.set_bytes_max(bytes_max);
    }

    pub(crate) fn load(&self) -> &load::ReplicaLoad {
        &self.inner.load
    }

    pub fn arrivals(&self) -> &arrivals::ArrivalCounters {
        &self.inner.arrivals
    }

    pub fn written_slots(&self) -> &load::WrittenSlots {
        &self.inner.replica.written_slots
    }

    pub fn watch_progress(&self) -> watch::LatestValueReceiver<ApplyProgress> {
        self.inner.replica.watch_progress()
    }

    /// Returns the index of the last applied entry, if later ones are committed, and no long work explains their wait.
    pub(crate) fn applied_index_if_behind(&self) -> Option<u64> {
        let applied = self.inner.replica.applied_position().map_or(0, |position| position.index);
        let is_behind = self.inner.log.state().committed.is_some_and(|committed| applied < committed.index);
        (is_behind && !self.inner.replica.is_in_long_work.load(Ordering::Relaxed)).then_some(applied)
    }

    /// Lengthens a timeout for a quorum check by what the node has measured.
    pub(crate) fn allow_for_round_trips(&self, timeout: Duration) -> Duration {
        self.inner.network.gate.condition().allow_for_round_trips(timeout)
    }

    pub fn stats(&self) -> ShardStats {
        let replica = &self.inner.replica;
        let (evicted, expired) = (replica.evicted_count(), replica.expired_count());
        let expired_fields = replica.expired_field_count();
        let HitCounts { hits, misses } = self.inner.replica.hits.get();
        ShardStats { hits, misses, evicted, expired, expired_fields, ..self.inner.counts.to_stats() }
    }

    pub fn histograms(&self) -> &ShardHistograms {
        self.inner.counts.histograms()
    }

    pub fn apply_seconds(&self) -> &Histogram {
        &self.inner.replica.apply_seconds
    }

    /// Initialises the Raft group with `replicas`. Idempotent: an existing group is left unchanged.
    pub fn initialize_group<'a>(&'a self, replicas: &'a [ReplicaId]) -> BoxFuture<'a, Result<(), ShardStartError>> {
        Box::pin(async move {
            let nodes: BTreeMap<u64, EmptyNode> =
                replicas.iter().map(|replica| (replica.0, EmptyNode {})).collect_map();
            let refused = |why: String| ShardStartError::Refused { group: self.group(), why };
            match self.inner.raft.initialize(nodes).await {
                Ok(()) => Ok(()),
                Err(error) => match error.into_api_error() {
                    Some(InitializeError::NotAllowed(_)) => Ok(()),
                    Some(InitializeError::NotInMembers(error)) => Err(refused(error.to_string())),
                    Some(InitializeError::InvalidMembership(error)) => Err(refused(error.to_string())),
                    None => Err(refused("the replica stopped".into())),
                },
            }
        })
    }

    /// Whether the replica has no vote and no log: its group was not initialised through it.
    pub fn is_uninitialized(&self) -> bool {
        let state = self.inner.log.state();
        state.vote.is_none() && state.last.is_none()
    }

    /// Returns why the replica no longer works, whatever ended it.
    pub fn halt_reason(&self) -> Option<String> {
        if let Some(why) = self.inner.replica.halt_reason() {
            return Some(why.to_owned());
        }
        if let Some(message) = self.inner.load.tasks.first_panic() {
            return Some(format!("one of its tasks has panicked: {message}"));
        }
        match &self.inner.metrics.borrow_watched().running_state {
            Ok(()) => None,
            Err(fatal) => Some(fatal.to_string()),
        }
    }

    /// Returns why the replica has halted, unless it was told to stop.
    pub(crate) fn failure(&self) -> Option<String> {
        self.halt_reason().filter(|_| !self.inner.replica.is_stopped.load(Ordering::SeqCst))
    }

    /// Stops the replica. Pending commands get no reply.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.replica.is_stopped.store(true, Ordering::SeqCst);
            if let Err(error) = self.inner.raft.shutdown().await {
                tracing::warn!(group = %self.group(), %error, "the replica did not stop cleanly");
            }
            let tasks = std::mem::take(&mut *self.inner.tasks.lock());
            tasks.iter().for_each(Task::abort);
            self.inner.reads.close();
            self.inner.leases.close();
            self.inner.indexes.close();
            // Nothing more is applied here, so key waiters must move to another replica.
            self.inner.replica.waits.wake_all();
            // A task may still run on another thread, and the caller may be about to erase the log.
            join_all(tasks).await;
        })
    }

    /// Runs a task until the replica stops. If the task panics, the replica has halted.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.tasks.lock().push(self.inner.load.tasks.spawn(task));
    }
}

/// Returns openraft's configuration. What this function does not set stays at openraft's default.
fn openraft_config(timers: RaftTimers, guard: RestartElectionGuard) -> Result<Config, ShardStartError> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "steadfast".into(),
        // The node triggers heartbeats for all groups at once, instead of each on its own timer. So
        // the interval only sets openraft's reply timeout.
        enable_heartbeat: false,
        heartbeat_interval: ms(timers.reply_timeout()),
        // Skip followers that recently acknowledged entries. Half an interval, so that a slightly
        // early heartbeat is not suppressed by the previous one.
        heartbeat_min_interval: Some(ms(timers.heartbeat / 2).max(1)),
        election_timeout_min: ms(timers.election_min),
        election_timeout_max: ms(timers.election_max),
        // The log measures itself in bytes and says when to snapshot and to purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A request is bounded in bytes, by the log.
        max_payload_entries: 4_096,
        enable_pre_vote: Some(true),
        enable_elect: !guard.is_active(),
        // A restarted leader would stand for election at once, whatever the restart guard says.
        enable_leader_restore: Some(false),
        // A follower that loses acknowledged entries is stopped, see [`network`]. If one goes
        // undetected, resending the entries is better than leaving it without them.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
    .validate()
    .map_err(|error| ShardStartError::Timers(error.to_string()))
}
