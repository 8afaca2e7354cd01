//! A node: one process of a cluster, with its data directory, its replicas and its connections.
//!
//! [`Node`] is the public handle. Behind it are these parts; each uses only those listed before it:
//!
//! | Part | Owns |
//! |---|---|
//! | [`directory`] | the data directory: identity, memory of peers, log |
//! | [`context`] | configuration, transport, routing table, background tasks |
//! | [`replicas`] | the open replicas and what they share |
//! | [`leaders`] | leader balancing and transfers |
//! | [`routing`] | the path of a request to its shard |
//! | [`status`] | peers' reports, readiness, metrics |
//! | [`membership`] | following the cluster map, and changing it |
//! | [`bootstrap`] | creating a cluster |
//! | [`feed`], [`channels`] | watches; publish and subscribe |
//! | [`commands`] | what clients can ask |
//!
//! [`lifecycle`] builds, starts and stops the parts. [`dispatch`] hands them frames from peers.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use self::api::Route;
use self::bootstrap::Bootstrap;
use self::channels::Channels;
use self::commands::cursors::Cursors;
use self::commands::scripts::Scripts;
use self::commands::views::Views;
use self::context::Context;
use self::feed::Feed;
use self::leaders::Leaders;
use self::lifecycle::WriterTask;
use self::membership::Membership;
use self::replicas::Replicas;
use self::routing::Router;
use self::status::Monitor;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::net::{Address, Net};
use crate::runtime::Threads;
use crate::shard::Timers;
use crate::snapshot::Snapshots;
use crate::transport::token::Token;
use crate::types::{ClusterId, NodeId, Release};

pub mod access;
pub mod api;
mod bootstrap;
pub mod channels;
mod commands;
mod context;
mod directory;
mod dispatch;
pub mod feed;
pub mod leaders;
mod lifecycle;
mod membership;
pub mod placement;
mod replicas;
mod routing;
mod status;

pub use commands::{call, cursors, views, walk};
pub use directory::{identity, peer_memory, stopped};
pub use membership::{changes, progress};
pub use replicas::snapshot;
pub use status::{cache, health, warnings};

/// The version of this program.
const BUILD: &str = env!("CARGO_PKG_VERSION");

/// A node's configuration. Membership is not part of it: that is replicated state.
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
    /// Where to look for peers that have moved: any nodes, or names that resolve to several.
    pub seeds: Vec<Address>,
    /// The failure domain of this node; empty for none. `None`: keep the last one.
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
    fn timers(&self) -> Timers {
        let Self { heartbeat, election_min, election_max, .. } = *self;
        Timers { heartbeat, election_min, election_max }
    }
}

/// The I/O that simulations replace, and the threads to run on.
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

/// The parts of a node. Each holds those below it that it needs.
struct Inner {
    ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    router: Arc<Router>,
    monitor: Arc<Monitor>,
    membership: Arc<Membership>,
    bootstrap: Bootstrap,
    feed: Arc<Feed>,
    channels: Channels,
    scripts: Scripts,
    cursors: Cursors,
    views: Views,
    writer: Mutex<Option<WriterTask>>,
}

/// Why a node did not start. Nothing was changed on disk unless the text says so.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(pub String);

impl From<std::io::Error> for StartError {
    fn from(error: std::io::Error) -> Self {
        Self(format!("startup was interrupted: {error}"))
    }
}

impl Node {
    /// Returns a handle that uses `route` for shards led by other nodes.
    pub fn via(&self, route: Route) -> Self {
        Self { route, ..self.clone() }
    }

    /// Returns the route of this handle.
    pub fn route(&self) -> Route {
        self.route
    }

    /// Returns how many bytes of keys and values it may hold, if that is bounded.
    pub fn memory_bytes_max(&self) -> Option<u64> {
        self.inner.ctx.config.settings.memory_bytes_max
    }

    /// Returns the secret that clients and peers must know.
    pub fn token(&self) -> &Token {
        &self.inner.ctx.config.token
    }

    /// Returns its timers, sizes and bounds.
    pub fn settings(&self) -> &Settings {
        &self.inner.ctx.config.settings
    }

    /// Returns its threads, which connections of clients share.
    pub fn threads(&self) -> &Threads {
        &self.inner.ctx.seams.threads
    }

    /// Returns the cluster that the node belongs to, if it does.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.inner.ctx.directory.member().map(|member| member.cluster)
    }

    /// Returns the wall clock in Unix milliseconds, for deadlines exchanged with clients.
    pub fn wall_ms(&self) -> u64 {
        self.inner.ctx.seams.clock.wall_ms()
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.ctx.me())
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

/// Returns the release of this build.
fn own_release() -> Release {
    Release::of(BUILD).expect("a version has numbers")
}

/// Whether an age is known and below `max`.
fn within(ms_ago: Option<u64>, max: Duration) -> bool {
    ms_ago.is_some_and(|ms| Duration::from_millis(ms) < max)
}

fn join_ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(in crate::node) mod tests;
