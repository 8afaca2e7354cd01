//! The front that protocols call: [`Node`].
//!
//! [`lifecycle`] builds, starts and stops the parts behind it, and [`dispatch`] hands them frames from peers. The other
//! modules are what clients can ask.

pub mod access;
mod admin;
pub mod blocking;
pub mod call;
pub mod cursors;
pub(crate) mod dispatch;
pub(crate) mod kv;
pub(crate) mod lifecycle;
pub mod pubsub;
pub(crate) mod scan;
pub(crate) mod scripts;
pub(crate) mod settings;
mod status;
pub mod views;
pub mod walk;
pub mod watch;

use std::fmt;
use std::sync::{Arc, Mutex};

use steadfast_codec::types::ClusterId;

use self::cursors::Cursors;
use self::lifecycle::WriterTask;
use self::pubsub::Channels;
use self::scripts::Scripts;
use self::views::Views;
use self::watch::Feed;
use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::membership::Membership;
use crate::cluster::status::Monitor;
use crate::node::Settings;
use crate::node::api::Route;
use crate::node::context::Context;
use crate::node::leaders::Leaders;
use crate::node::replicas::Replicas;
use crate::routing::Router;
use crate::sys::runtime::Threads;
use crate::transport::token::Token;

/// A running node. Cheap to clone; all clones are one node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) inner: Arc<Inner>,
    pub(crate) route: Route,
    /// The user that it acts for. `None`: an administrator, or the node itself.
    pub(crate) caller: Option<Arc<access::Caller>>,
}

/// The parts of a node. Each holds those below it that it needs.
pub(crate) struct Inner {
    pub(crate) ctx: Arc<Context>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) router: Arc<Router>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) feed: Arc<Feed>,
    pub(crate) channels: Channels,
    pub(crate) scripts: Scripts,
    pub(crate) cursors: Cursors,
    pub(crate) views: Views,
    pub(crate) writer: Mutex<Option<WriterTask>>,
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
