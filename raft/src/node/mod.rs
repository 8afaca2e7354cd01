//! All that a node does: it owns the directory, the log, the shards and the connections to its
//! peers, and finds the way of each request: key to slot to shard to here or elsewhere.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use super::shard::compaction::SnapshotQueue;
use crate::clock::Clock;
use crate::command::Command;
use crate::data::access::Permission;
use crate::disk::Disk;
use crate::net::{Address, Net};
use crate::runtime::{self, Task, Threads, watch};
use crate::shard::capacity::Capacity;
use crate::shard::log_time::Samples;
use crate::shard::pacer::Pacer;
use crate::shard::{Shard, Timers};
use crate::snapshot::Snapshots;
use crate::transport::Transport;
use crate::transport::token::Token;
use crate::types::{GroupId, Key, NodeId, ShardId};

pub mod access;
pub mod api;
mod bootstrap;
pub mod cache;
pub mod call;
pub mod changes;
pub mod channels;
mod confirm;
mod controller;
mod directory;
mod dispatch;
mod eviction;
mod facts;
pub mod feed;
mod follow;
mod forward;
mod founding;
mod functions;
pub mod identity;
pub mod leaders;
mod lifecycle;
mod log_owners;
mod map;
mod members;
mod metrics;
mod namespaces;
mod notices;
pub mod peer_memory;
pub mod placement;
pub mod progress;
mod record;
mod replicas;
mod router;
mod routing;
mod scan;
mod scripts;
mod seeds;
mod serve_local;
pub mod snapshot;
mod status;
pub mod stopped;
mod upgrade;

use self::api::{
    Answer, Consistency, InitAnswer, InitError, InitRequest, Operation, Query, ReadAnswer,
    RequestError, Route, ShardHash, WriteAnswer,
};
use self::channels::Channels;
use self::directory::Directory;
use self::facts::PeerReports;
use self::feed::Mirrors;
use self::leaders::Leaders;
use self::lifecycle::WriterTask;
use self::log_owners::LogOwners;
use self::routing::RoutingTable;
use self::scripts::Scripts;

/// How often a node looks whether its tasks are still there.
const TASKS_LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// What a node is told at its start. Membership is not among it: that lives in replicated state.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory.
    pub data: PathBuf,
    /// Where to listen for peers.
    pub peer_listen: Address,
    /// Where peers reach this node.
    pub peer_advertise: Address,
    /// Where clients reach this node: a URL, told to the peers.
    pub http_advertise: String,
    /// Where to ask for the other nodes when they are not where they were: any of them, or names that lead to
    /// several.
    pub seeds: Vec<Address>,
    /// What fails together with this node, told to the peers; empty for nothing. `None`: as before.
    pub zone: Option<String>,
    /// The secret that the nodes of the cluster share.
    pub token: Token,
    /// Timers, sizes and bounds.
    pub settings: Settings,
}

/// Timers, sizes and bounds of a node. The defaults suit a real cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Time between a leader's heartbeats. Default: 100 ms.
    pub heartbeat: Duration,
    /// Shortest time without a leader before a follower campaigns. Default: 400 ms.
    pub election_min: Duration,
    /// Longest such time. Default: 600 ms.
    pub election_max: Duration,
    /// Bytes of a log segment.
    pub segment_bytes: u64,
    /// Segments past which shards are made to snapshot.
    pub segments_max: usize,
    /// Bytes of log entries kept in memory.
    pub log_memory_bytes_max: u64,
    /// Bytes of state past which writes that grow it are refused. `None`: no bound.
    pub memory_bytes_max: Option<u64>,
}

impl Settings {
    /// Returns Raft's timers.
    fn timers(&self) -> Timers {
        let Self { heartbeat, election_min, election_max, .. } = *self;
        Timers { heartbeat, election_min, election_max }
    }
}

/// The four doors to the outside, and the threads to run on.
#[derive(Clone, Debug)]
pub struct Seams {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Bytes on disk.
    pub disk: Arc<dyn Disk>,
    /// Streams to peers.
    pub net: Arc<dyn Net>,
    /// Snapshots.
    pub snapshots: Arc<dyn Snapshots>,
    /// Where shards and connections of clients run.
    pub threads: Threads,
}

/// A running node. Cheap to clone; all clones are one node.
#[derive(Clone, Debug)]
pub struct Node {
    inner: Arc<Inner>,
    route: Route,
    /// The user that it acts for. `None`: an administrator, or the node itself.
    caller: Option<Arc<access::Caller>>,
}

struct Inner {
    config: NodeConfig,
    seams: Seams,
    directory: Arc<Directory>,
    transport: OnceLock<Transport>,
    shards: RwLock<BTreeMap<ShardId, Shard>>,
    /// Why replicas that should be here are not open.
    absent: Mutex<BTreeMap<ShardId, String>>,
    /// The newest routing table. Empty until the map is known.
    table: watch::Sender<Arc<RoutingTable>>,
    /// Whether the replica of the meta shard is open, or being repaired. Held by whoever opens or
    /// closes it: two replicas on one log would vote twice.
    joined: tokio::sync::Mutex<bool>,
    /// Whose logs the directory holds. Locked while any of them is erased.
    log_owners: tokio::sync::Mutex<LogOwners>,
    /// Held by whoever founds a cluster through this node, or releases the node.
    founding: Arc<tokio::sync::Mutex<()>>,
    samples: Arc<Mutex<Samples>>,
    peer_reports: PeerReports,
    channels: Channels,
    mirrors: Mirrors,
    scripts: Scripts,
    /// Told by the shards when reads wait for their confirmation.
    reads_wait: Arc<Notify>,
    leaders: Leaders,
    pacer: Pacer,
    /// A permit for each read that may be carried out beside the runtimes.
    long_reads: Arc<Semaphore>,
    /// What the replicas here hold, and may.
    capacity: Capacity,
    snapshot_queue: SnapshotQueue,
    stopping: AtomicBool,
    failed: watch::Sender<Option<String>>,
    tasks: Mutex<Vec<Task<()>>>,
    writer: Mutex<Option<WriterTask>>,
}

/// Why a node did not start. Nothing was changed on disk unless the text says so.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(pub String);

impl From<std::io::Error> for StartError {
    fn from(error: std::io::Error) -> Self {
        Self(format!("the start was cut short: {error}"))
    }
}

impl Node {
    /// Returns the same node, which takes this route with requests for shards that others lead.
    pub fn via(&self, route: Route) -> Self {
        Self { route, ..self.clone() }
    }

    /// Returns the route that this one takes.
    pub fn route(&self) -> Route {
        self.route
    }

    /// Returns how many bytes of keys and values it may hold, if that is bounded.
    pub fn memory_bytes_max(&self) -> Option<u64> {
        self.inner.config.settings.memory_bytes_max
    }

    /// Returns the secret that clients and peers must know.
    pub fn token(&self) -> &Token {
        &self.inner.config.token
    }

    /// Returns its timers, sizes and bounds.
    pub fn settings(&self) -> &Settings {
        &self.inner.config.settings
    }

    /// Returns its threads, which connections of clients share.
    pub fn threads(&self) -> &Threads {
        &self.inner.seams.threads
    }

    /// Changes a key.
    ///
    /// # Panics
    ///
    /// If the command is of another kind: clients do not move slots.
    pub async fn write(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<WriteAnswer, RequestError> {
        assert!(command.slot().is_some(), "a client's command concerns a key");
        self.permit(|rights| rights.check_command(&command))?;
        let answer = self.inner.serve(&Operation::Write(command), self.route, deadline).await?;
        let Answer::Write(answer) = answer else { unreachable!("it was a write") };
        Ok(answer)
    }

    /// Reads `key`.
    pub async fn get(
        &self,
        key: Key,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ReadAnswer, RequestError> {
        self.permit(|rights| rights.check(&Permission::GET, [key.as_bytes()]))?;
        let operation = Operation::Read { query: Query::Get(key), consistency };
        let answer = self.inner.serve(&operation, self.route, deadline).await?;
        let Answer::Read(answer) = answer else { unreachable!("it was a read") };
        Ok(answer)
    }

    /// Founds a cluster of the listed nodes, of which this is one, or goes on with an earlier call.
    pub async fn init(
        &self,
        request: InitRequest,
        deadline: Instant,
    ) -> Result<InitAnswer, InitError> {
        self.inner.init(request, deadline).await
    }

    /// Returns the hash of the state of the replica here, if there is one.
    pub async fn hash(&self, shard: ShardId) -> Option<ShardHash> {
        let content = self.inner.shard(shard)?.content().clone();
        let thread = self.inner.seams.snapshots.thread();
        let hashed = thread.run(move || {
            let applied = content.position;
            Ok::<_, std::io::Error>(ShardHash { shard, applied, hash: content.state.hash() })
        });
        hashed.await.ok()
    }

    /// Resolves, with the reason, when the node found that it must not go on: its disk failed, its peers
    /// know that its directory is not what it was, or a task that it needs has panicked.
    pub async fn failed(&self) -> String {
        let mut failed = self.inner.failed.subscribe();
        loop {
            self.inner.look_after_tasks();
            match timeout(TASKS_LOOK_INTERVAL, failed.wait_for(Option::is_some)).await {
                Ok(Ok(reason)) => return reason.unwrap_or_default(),
                Ok(Err(_closed)) => std::future::pending().await,
                Err(_elapsed) => {}
            }
        }
    }
}

impl Inner {
    fn me(&self) -> NodeId {
        self.directory.member().map(|member| member.node).unwrap_or_default()
    }

    fn transport(&self) -> &Transport {
        self.transport.get().expect("the transport starts with the node")
    }

    /// Returns the newest routing table.
    fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.table.borrow())
    }

    fn shard(&self, shard: ShardId) -> Option<Shard> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner).get(&shard).cloned()
    }

    fn shard_of(&self, group: GroupId) -> Option<Shard> {
        self.shard(group.shard).filter(|shard| shard.group() == group)
    }

    fn shards(&self) -> Vec<Shard> {
        self.shards.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Notes that the node must not go on. The first reason stays.
    fn fail(&self, why: String) {
        tracing::error!(why, "this node must stop");
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            failed.get_or_insert(why);
            first
        });
    }

    /// Ends `task` when the node stops.
    fn own(&self, task: Task<()>) {
        self.look_after_own();
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).push(task);
    }

    fn look_after_own(&self) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(why) = runtime::reap(&mut tasks) {
            self.fail(format!("a task of this node has ended: {why}"));
        }
    }

    /// Notes that the node must not go on if a task has panicked that it needs: it would look well, and
    /// never connect to a peer again, or never save a snapshot.
    fn look_after_tasks(&self) {
        self.look_after_own();
        if let Some(why) = self.transport().panicked() {
            self.fail(format!("a task of the transport has ended: {why}"));
        }
        for shard in self.shards() {
            if let Some(why) = shard.panicked() {
                self.fail(format!("a task of {} has ended: {why}", shard.group()));
            }
        }
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.me())
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(400),
            election_max: Duration::from_millis(600),
            segment_bytes: crate::limits::SEGMENT_BYTES_DEFAULT,
            segments_max: crate::limits::SEGMENTS_MAX_DEFAULT,
            log_memory_bytes_max: crate::limits::LOG_MEMORY_BYTES_DEFAULT,
            memory_bytes_max: None,
        }
    }
}

#[cfg(test)]
pub(in crate::node) mod tests;
