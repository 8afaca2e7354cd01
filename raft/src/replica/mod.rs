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
//!   command can have been applied (7): see [`propose`].
//! - A linearizable read looks up only after a round that began after it (5): see [`read`].
//! - Snapshot, floor and purge move in the order that keeps a pair of snapshot and log (2): see
//!   [`snapshots`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLockReadGuard};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::EmptyNode;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::{Config, Raft, SnapshotPolicy};
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::Instant;

mod apply;
pub mod content;
pub mod counts;
pub mod election;
pub mod history;
pub mod log;
pub mod log_time;
pub mod lookup;
pub mod machine;
pub mod membership;
pub mod namespaces;
pub mod network;
pub mod read;
mod recency;
pub mod response;
pub mod rpc;
pub mod snapshots;
pub mod time;
pub mod types;
pub mod waits;
pub mod write;

#[cfg(test)]
mod tests;

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, ReplicaId};

use self::content::Content;
use self::counts::{Counting, Counts, Histograms};
use self::election::campaign::RestartGuard;
use self::log::RaftLog;
use self::machine::{Machine, Progress, Replica};
use self::network::Network;
use self::read::lease::{Lease, SuspendDetector};
use self::read::linearizable::Reads;
use self::read::read_index::ReadIndex;
use self::read::shared_answer::{SharedQuestions, gather};
use self::read::stale::Freshness;
use self::snapshots::ShardSnapshots;
use self::snapshots::compaction::SnapshotQueue;
use self::snapshots::receive::Receiving;
use self::snapshots::snapshot_data::SnapshotData;
use self::time::ShardTime;
use self::types::Types;
use self::write::capacity::Capacity;
use self::write::eviction::Evicting;
use self::write::pacer::Pacer;
use self::write::propose::Proposer;
use crate::sys::runtime::{self, Task, watch};
use crate::wal::{GroupLog, Pressure};

type Metrics = openraft::type_config::alias::WatchReceiverOf<Types, RaftMetrics<Types>>;
type ServerMetrics = openraft::type_config::alias::WatchReceiverOf<Types, RaftServerMetrics<Types>>;

/// Raft's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    /// Time between heartbeats.
    pub heartbeat: Duration,
    /// Shortest time without a leader before a follower campaigns.
    pub election_min: Duration,
    /// Longest such time.
    pub election_max: Duration,
}

impl Timers {
    /// Returns the timeout for a peer's reply to a heartbeat or another immediate request: a round
    /// trip and a sync.
    pub fn answer(self) -> Duration {
        self.election_min / 2
    }
}

/// What a shard is opened with.
#[derive(Debug)]
pub struct Parts {
    /// Which group.
    pub group: GroupId,
    /// This node's replica in it.
    pub me: ReplicaId,
    /// Raft's timers.
    pub timers: Timers,
    /// The group's log, which already starts where `content` ends.
    pub log: GroupLog,
    /// The group's snapshots.
    pub snapshots: ShardSnapshots,
    /// What the newest snapshot holds.
    pub content: Content,
    /// Connections to the other replicas.
    pub network: Network,
    /// Where log time comes from.
    pub time: Arc<ShardTime>,
    /// The longest lease that this replica may have granted, in this process or an earlier one.
    pub promised: Duration,
    /// Notified when reads are waiting for a quorum check.
    pub reads_wait: Arc<Notify>,
    /// The groups that the log asks to snapshot.
    pub pressure: watch::Receiver<Pressure>,
    /// Aligns the proposals of the node's shards.
    pub pacer: Pacer,
    /// Permits for the node's slow reads, which run off the runtimes.
    pub long_reads: Arc<Semaphore>,
    /// The node's snapshot queue.
    pub turns: SnapshotQueue,
    /// The node's memory usage and limit.
    pub capacity: Capacity,
    /// Most bytes of recent events that the replica keeps.
    pub history_bytes_max: usize,
}

/// A replica of one shard, and all that it takes to serve it. Cheap to clone; clones share state.
#[derive(Clone, Debug)]
pub struct Shard {
    inner: Arc<Inner>,
}

struct Inner {
    group: GroupId,
    me: ReplicaId,
    raft: Raft<Types, Machine>,
    metrics: Metrics,
    server_metrics: ServerMetrics,
    replica: Arc<Replica>,
    evicting: Arc<Evicting>,
    log: GroupLog,
    snapshots: ShardSnapshots,
    proposer: Proposer,
    reads: Reads,
    long_reads: Arc<Semaphore>,
    /// Held while scripts are tried on a copy of the state.
    script_trial: Arc<tokio::sync::Mutex<()>>,
    leases: SharedQuestions<bool>,
    indexes: SharedQuestions<Option<ReadIndex>>,
    freshness: Freshness,
    network: Network,
    guard: RestartGuard,
    time: Arc<ShardTime>,
    receiving: Receiving,
    /// The snapshot that a peer is fetching, kept open.
    served: tokio::sync::Mutex<Option<SnapshotData>>,
    counts: Arc<Counting>,
    timers: Timers,
    /// Notified when the leader's process seems to be gone.
    lost_leader: Notify,
    /// Notified when heartbeats are due.
    beat: Notify,
    /// When the current leader's last message arrived.
    leader_heard: Mutex<Option<Instant>>,
    snapshot_askers: mpsc::Sender<snapshots::compaction::SnapshotRequester>,
    turns: SnapshotQueue,
    tasks: Mutex<Vec<Task<()>>>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shard({} as {})", self.group, self.me)
    }
}

/// Why a shard does not run.
#[derive(Debug, thiserror::Error)]
pub enum ShardError {
    /// The timers do not fit each other.
    #[error("the Raft timers are inconsistent: {0}")]
    Timers(String),
    /// openraft refused what the log and the snapshot say.
    #[error("{group} cannot start from its log and snapshot: {why}")]
    Refused {
        /// Which group.
        group: GroupId,
        /// What openraft said.
        why: String,
    },
}

impl Shard {
    /// Starts the replica. The caller drives heartbeats: call [`Shard::beat`] once per heartbeat
    /// interval.
    pub async fn open(parts: Parts) -> Result<Self, ShardError> {
        let Parts { group, me, timers, log, snapshots, content, network, time, .. } = parts;
        let guard = RestartGuard::new(&log.state(), parts.promised);
        let (thread, history) = (snapshots.thread(), parts.history_bytes_max);
        let replica = Arc::new(Replica::new(group, content, thread, parts.capacity, history));
        let machine = Machine {
            replica: Arc::clone(&replica),
            snapshots: snapshots.clone(),
            time: Arc::clone(&time),
            turns: parts.turns.clone(),
        };
        let config = Arc::new(config(timers, guard)?);
        let raft = Raft::new(me.0, config, network.clone(), RaftLog(log.clone()), machine)
            .await
            .map_err(|fatal| ShardError::Refused { group, why: fatal.to_string() })?;
        let counts = Arc::new(Counting::default());
        let (snapshot_askers, askers) = mpsc::channel(limits::SNAPSHOT_ASKERS_MAX);
        let evicting = Arc::new(Evicting::new(Arc::clone(&replica)));
        let (proposer, propose_loop) = write::propose::queue(
            raft.clone(),
            Arc::clone(&time),
            Arc::clone(&counts),
            parts.pacer,
            Arc::clone(&evicting),
        );
        let (leases, lease_asked) = gather();
        let (indexes, index_asked) = gather();
        let wakefulness = SuspendDetector::new(time.clock());
        let shard = Self {
            inner: Arc::new(Inner {
                group,
                me,
                metrics: raft.metrics(),
                server_metrics: raft.server_metrics(),
                raft,
                replica,
                evicting,
                log,
                snapshots,
                proposer,
                reads: Reads::new(parts.reads_wait),
                long_reads: parts.long_reads,
                script_trial: Arc::default(),
                leases,
                indexes,
                freshness: Freshness::new(time.clock()),
                network,
                guard,
                time,
                receiving: Receiving::default(),
                served: tokio::sync::Mutex::default(),
                counts,
                timers,
                lost_leader: Notify::new(),
                beat: Notify::new(),
                leader_heard: Mutex::default(),
                snapshot_askers,
                turns: parts.turns.clone(),
                tasks: Mutex::default(),
            }),
        };
        shard.own(runtime::spawn(propose_loop.run()));
        shard.own(runtime::spawn(Lease { shard: shard.clone(), wakefulness }.run(lease_asked)));
        shard.own(runtime::spawn(read::read_index::run(shard.clone(), index_asked)));
        shard.start_upkeep(parts.pressure, askers);
        Ok(shard)
    }

    /// Starts the background tasks.
    fn start_upkeep(
        &self,
        pressure: watch::Receiver<Pressure>,
        askers: mpsc::Receiver<snapshots::compaction::SnapshotRequester>,
    ) {
        self.own(runtime::spawn(read::stale::run(self.clone())));
        self.own(runtime::spawn(self.inner.guard.lift(self.raft().clone())));
        self.own(runtime::spawn(time::propose_ticks(self.clone())));
        self.own(runtime::spawn(counts::leader_changes(self.clone())));
        self.own(runtime::spawn(election::campaign::run(self.clone())));
        self.own(runtime::spawn(snapshots::compaction::keep_room(self.clone(), pressure.clone())));
        let turns = self.inner.turns.clone();
        self.own(runtime::spawn(snapshots::compaction::run(self.clone(), turns, pressure, askers)));
        self.own(runtime::spawn(self.clone().send_beats()));
    }

    /// Returns its group.
    pub fn group(&self) -> GroupId {
        self.inner.group
    }

    /// Returns the replica's own id.
    pub fn me(&self) -> ReplicaId {
        self.inner.me
    }

    /// Returns openraft's handle, for answering peers.
    pub fn raft(&self) -> &Raft<Types, Machine> {
        &self.inner.raft
    }

    /// Returns the shard's log.
    pub fn log(&self) -> &GroupLog {
        &self.inner.log
    }

    /// Returns the shard's snapshots.
    pub fn snapshots(&self) -> &ShardSnapshots {
        &self.inner.snapshots
    }

    /// Returns where its log time comes from.
    pub fn time(&self) -> &ShardTime {
        &self.inner.time
    }

    /// Locks what the replica holds, for a lookup.
    pub fn content(&self) -> RwLockReadGuard<'_, Content> {
        self.inner.replica.read()
    }

    /// Returns the bytes that the state here counts, as of the last batch applied.
    pub fn state_bytes(&self) -> u64 {
        self.inner.replica.bytes()
    }

    /// Returns the bytes of its recent events.
    pub fn history_bytes(&self) -> u64 {
        self.inner.replica.history.bytes() as u64
    }

    /// Returns a channel that follows what has been applied.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.inner.replica.progress()
    }

    /// Returns what the shard has counted since the node started.
    pub fn counts(&self) -> Counts {
        let replica = &self.inner.replica;
        let (evicted, expired) = (replica.evicted(), replica.expired());
        Counts { evicted, expired, ..self.inner.counts.read() }
    }

    /// Returns its entry and round histograms.
    pub fn histograms(&self) -> &Histograms {
        self.inner.counts.histograms()
    }

    /// Returns how long applying entries took.
    pub fn apply_seconds(&self) -> &Histogram {
        &self.inner.replica.apply_seconds
    }

    /// Initialises the group with these replicas. Idempotent: an existing group is left unchanged.
    pub async fn found(&self, replicas: &[ReplicaId]) -> Result<(), ShardError> {
        let nodes: BTreeMap<u64, EmptyNode> =
            replicas.iter().map(|replica| (replica.0, EmptyNode {})).collect();
        let refused = |why: String| ShardError::Refused { group: self.group(), why };
        match self.inner.raft.initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(error) => match error.into_api_error() {
                Some(openraft::errors::InitializeError::NotAllowed(_)) => Ok(()),
                Some(openraft::errors::InitializeError::NotInMembers(error)) => {
                    Err(refused(error.to_string()))
                }
                None => Err(refused("the replica stopped".into())),
            },
        }
    }

    /// Whether the replica has no vote and no log: its group was not initialised through it.
    pub fn is_blank(&self) -> bool {
        let state = self.inner.log.state();
        state.vote.is_none() && state.last.is_none()
    }

    /// Returns why the replica stopped, if it did.
    pub fn halted(&self) -> Option<String> {
        if let Some(why) = self.inner.replica.halted() {
            return Some(why.to_owned());
        }
        match &self.inner.metrics.borrow_watched().running_state {
            Ok(()) => None,
            Err(fatal) => Some(fatal.to_string()),
        }
    }

    /// Stops the replica. Pending commands get no reply.
    pub async fn stop(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(group = %self.group(), %error, "the replica did not stop cleanly");
        }
        let tasks = std::mem::take(&mut *self.tasks());
        tasks.iter().for_each(Task::abort);
        self.inner.reads.close();
        // Nothing more is applied here, so key waiters must move to another replica.
        self.inner.replica.waits.wake_all();
        // A task may still run on another thread, and the caller may be about to erase the log.
        join_all(tasks).await;
    }

    /// Ends `task` when the shard stops.
    pub fn own(&self, task: Task<()>) {
        self.tasks().push(task);
    }

    /// Returns what one of the tasks given to [`Shard::own`] panicked with, if one did.
    pub fn panicked(&self) -> Option<String> {
        runtime::reap(&mut self.tasks())
    }

    fn tasks(&self) -> std::sync::MutexGuard<'_, Vec<Task<()>>> {
        self.inner.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns openraft's configuration. What is not set here stays at openraft's default.
fn config(timers: Timers, guard: RestartGuard) -> Result<Config, ShardError> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "steadfast".into(),
        // The node triggers heartbeats for all groups at once, instead of each on its own timer. So
        // the interval only sets openraft's reply timeout.
        enable_heartbeat: false,
        heartbeat_interval: ms(timers.answer()),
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
        enable_elect: !guard.is_up(),
        // Unsafe where the committed position may be lost, and ours is written without a sync.
        enable_leader_restore: Some(false),
        // A follower that loses acknowledged entries is stopped, see [`network`]. If one goes
        // undetected, resending the entries is better than leaving it without them.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
    .validate()
    .map_err(|error| ShardError::Timers(error.to_string()))
}
