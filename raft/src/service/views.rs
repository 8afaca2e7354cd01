//! Views: a collection as of one moment, read in parts while the key goes on changing.
//!
//! A view is a clone at some replica of the key's shard. It is free to take, and then retains what
//! later writes replace: at worst the whole collection. So a node bounds the size of its views, and
//! drops one whose reader has vanished.
//!
//! ```text
//!   request   version u8 = 1 | 1 open   key | min applied u64
//!                            | 2 read   view u64 | start u64
//!                            | 3 close  view u64
//!   answer    to open   option (view u64 | type u8 | option expires in ms u64)
//!             to read   option next u64 | words: list32 of bytes32 | option list32 of ends u64
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use steadfast_codec::types::{GroupId, Key, LogTime, NodeId, Release, Revision, ShardId, TtlMs};
use steadfast_codec::{Decode, Encode, LIST32, Optional, layout};
use steadfast_state::permissions::{Denied, Permission};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::api::{Collection, ItemPage, Kind, ResponseHeader};
use crate::node::context::Context;
use crate::node::replicas::Replicas;
use crate::service::Node;
use crate::sys::runtime;
use crate::transport::frame::{self, Reason, Refused};
use crate::transport::link::NoAnswer;

const VERSION: u8 = 1;
/// Most views at a node.
const VIEWS_MAX: usize = 256;
/// The collections of a node's views may take 1/N of `memory_max`. A single one may be larger.
const VIEWS_MEMORY_PART: u64 = 2;
/// How long a view is kept without a read: longer than a client may stall a response.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Interval between checks for such views.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How long a replica may take to catch up before the next one is asked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a node may take to open a view before the next one is asked.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a request is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why a view was not opened or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewError {
    /// The caller may not read the key.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// No replica opened one, and the cluster has nodes of a release that cannot.
    #[error("views need release {} on a node with a replica of the key", Release::V0_3)]
    OldRelease,
    /// The replicas have too many views. Others will close.
    #[error("too many large collections are being read")]
    Overloaded,
    /// No replica answered in time, or the view is gone.
    #[error("{0}")]
    Unavailable(String),
}

/// A view of a collection. Dropping it frees the view.
#[derive(Debug)]
pub struct View {
    node: Node,
    key: Key,
    /// The node that keeps the view, and the group of its replica.
    holder: (NodeId, GroupId),
    opened: Opened,
    /// The index of the next item. `None`: all were read.
    next: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Request {
    Open { key: Key, min_applied: Revision },
    Read { view: u64, start: u64 },
    Close { view: u64 },
}

#[derive(Clone, Copy, Debug)]
struct Opened {
    view: u64,
    kind: Kind,
    expires_in_ms: Option<u64>,
}

layout!(enum Request, "request for a view" {
    1 => Open { key, min_applied },
    2 => Read { view, start },
    3 => Close { view },
});
layout!(struct Opened { view, kind, expires_in_ms });
layout!(struct ItemPage { next, words: LIST32, ends: Optional(LIST32) });

/// The views that a node keeps, for itself and for its peers.
pub(crate) struct Views {
    ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    views: BTreeMap<u64, Kept>,
    has_sweeper: bool,
}

struct Kept {
    collection: Collection,
    /// The shard's time as of the view.
    now: LogTime,
    used_at: Instant,
}

impl Node {
    /// Opens a view of a collection, no older than the read that `seen` describes. `None`: the key
    /// holds no collection any more.
    pub async fn view(
        &self,
        key: Key,
        seen: &ResponseHeader,
        deadline: Instant,
    ) -> Result<Option<View>, ViewError> {
        self.permit(|rights| rights.check(&Permission::DUMP, [key.as_bytes()]))?;
        let request = Request::Open { key: key.clone(), min_applied: seen.applied };
        loop {
            let mut error = ViewError::Unavailable(format!("shard {} is unreachable", seen.shard));
            for holder in self.holders(seen.shard, seen.node) {
                match self.ask_holder(holder, &request, Instant::now() + OPEN_TIMEOUT).await {
                    Ok(opened) => {
                        let (node, next) = (self.clone(), Some(0));
                        let opened: Option<Opened> = opened;
                        return Ok(opened.map(|opened| View { node, key, holder, opened, next }));
                    }
                    Err(refused) if refused.reason == Reason::Overloaded => {
                        error = ViewError::Overloaded;
                    }
                    Err(_) if error == ViewError::Overloaded => {}
                    Err(refused) => error = ViewError::Unavailable(refused.text),
                }
            }
            let is_mixed = self.inner.ctx.table().meta().release() < Release::V0_3;
            if is_mixed && error != ViewError::Overloaded {
                return Err(ViewError::OldRelease);
            }
            if deadline <= Instant::now() {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the nodes that may keep a view of a shard: this one first, then `current`, which is
    /// known to be up to date.
    fn holders(&self, shard: ShardId, current: NodeId) -> Vec<(NodeId, GroupId)> {
        let (ctx, table) = (&self.inner.ctx, self.inner.ctx.table());
        let Some(record) = table.record(shard) else { return Vec::new() };
        let mut nodes = ctx.other_nodes(&table.meta().replicas(shard));
        nodes.retain(|node| {
            ctx.transport().peer(*node).is_some_and(|it| super::kv::knows_paging(&it))
        });
        nodes.sort_by_key(|node| *node != current);
        let here = self.inner.replicas.get(shard).map(|_| ctx.me());
        here.into_iter().chain(nodes).map(|node| (node, record.group)).collect()
    }

    /// Sends a request to a node, which may be this one. Silence is [`Reason::NotNow`].
    async fn ask_holder<T: Decode>(
        &self,
        (node, group): (NodeId, GroupId),
        request: &Request,
        deadline: Instant,
    ) -> Result<T, Refused> {
        if node == self.inner.ctx.me() {
            return Ok(T::from_bytes(self.inner.views.serve(group, request.clone()).await?)?);
        }
        let silent = || Refused::new(Reason::NotNow, format!("{node} did not answer"));
        let peer = self.inner.ctx.transport().peer(node).ok_or_else(silent)?;
        let waiting = peer.request(frame::Kind::View, group, (VERSION, request).to_bytes());
        match timeout_at(deadline, waiting.map_err(|_not_sent| silent())?).await {
            Ok(Ok(answer)) => Ok(T::from_bytes(answer)?),
            Ok(Err(NoAnswer::Refused(refused))) => Err(refused),
            Ok(Err(NoAnswer::Lost { .. })) | Err(_) => Err(silent()),
        }
    }
}

impl View {
    /// Returns the type of the collection.
    pub fn kind(&self) -> Kind {
        self.opened.kind
    }

    /// Returns what was left of the key's time to live when the view was opened.
    pub fn expires_in(&self) -> Option<TtlMs> {
        self.opened.expires_in_ms.map(TtlMs)
    }

    /// Returns the next items. `None`: there are no more.
    pub async fn next(&mut self, deadline: Instant) -> Result<Option<ItemPage>, ViewError> {
        let Some(start) = self.next else { return Ok(None) };
        self.node.permit(|rights| rights.check(&Permission::DUMP, [self.key.as_bytes()]))?;
        let request = Request::Read { view: self.opened.view, start };
        loop {
            match self.node.ask_holder::<ItemPage>(self.holder, &request, deadline).await {
                Ok(page) => {
                    self.next = page.next;
                    return Ok(Some(page));
                }
                Err(refused) => {
                    let is_transient =
                        matches!(refused.reason, Reason::NotNow | Reason::Overloaded);
                    if !is_transient || deadline <= Instant::now() {
                        return Err(ViewError::Unavailable(refused.text));
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let ((node, group), view, inner) = (self.holder, self.opened.view, &self.node.inner);
        if node == inner.ctx.me() {
            inner.views.close(view);
        } else if let Some(peer) = inner.ctx.transport().peer(node) {
            // If this does not arrive, the view expires.
            let request = (VERSION, Request::Close { view }).to_bytes();
            drop(peer.request(frame::Kind::View, group, request));
        }
    }
}

impl Views {
    pub(crate) fn new(ctx: Arc<Context>, replicas: Arc<Replicas>) -> Self {
        Self { ctx, replicas, table: Arc::default() }
    }

    /// Answers a peer.
    pub(crate) async fn handle_view(&self, group: GroupId, body: Bytes) -> Result<Bytes, Refused> {
        self.serve(group, Request::from_versioned(body, VERSION, "a request for a view")?).await
    }

    async fn serve(&self, group: GroupId, request: Request) -> Result<Bytes, Refused> {
        match request {
            Request::Open { key, min_applied } => {
                Ok(self.open(group, &key, min_applied).await?.to_bytes())
            }
            Request::Read { view, start } => Ok(self.read(view, start)?.to_bytes()),
            Request::Close { view } => {
                self.close(view);
                Ok(Bytes::new())
            }
        }
    }

    async fn open(
        &self,
        group: GroupId,
        key: &Key,
        min_applied: Revision,
    ) -> Result<Option<Opened>, Refused> {
        let behind = || {
            let text = format!("{} has no up-to-date replica of {group}", self.ctx.me());
            Refused::new(Reason::NotNow, text)
        };
        let shard = self.replicas.of_group(group).ok_or_else(behind)?;
        let found = shard.collection(key, min_applied, Instant::now() + CATCH_UP_TIMEOUT).await;
        let Some((collection, now, expires_in)) = found.map_err(|_unread| behind())? else {
            return Ok(None);
        };
        let mut table = lock(&self.table);
        let bytes: u64 = table.views.values().map(|it| it.collection.counted_bytes()).sum();
        let bytes_max = self.ctx.config.settings.memory_bytes_max.unwrap_or(u64::MAX);
        let fits = bytes + collection.counted_bytes() <= bytes_max / VIEWS_MEMORY_PART;
        if VIEWS_MAX <= table.views.len() || !(fits || table.views.is_empty()) {
            return Err(Refused::new(Reason::Overloaded, ViewError::Overloaded.to_string()));
        }
        // Random, so that a number from before a restart names no other view.
        let (view, kind) = (runtime::random().random(), collection.kind());
        table.views.insert(view, Kept { collection, now, used_at: Instant::now() });
        if !std::mem::replace(&mut table.has_sweeper, true) {
            self.ctx.tasks.add(runtime::spawn(sweep(Arc::downgrade(&self.table))));
        }
        Ok(Some(Opened { view, kind, expires_in_ms: expires_in.map(|ttl| ttl.0) }))
    }

    fn read(&self, view: u64, start: u64) -> Result<ItemPage, Refused> {
        let kept = lock(&self.table).views.get_mut(&view).map(|kept| {
            kept.used_at = Instant::now();
            (kept.collection.clone(), kept.now)
        });
        let (collection, now) = kept.ok_or_else(|| {
            let text = format!("{} has restarted, or the view was idle too long", self.ctx.me());
            Refused::new(Reason::NoReplica, text)
        })?;
        Ok(ItemPage::of(&collection, start, now))
    }

    fn close(&self, view: u64) {
        // The collection is freed after the lock is released.
        let closed = lock(&self.table).views.remove(&view);
        drop(closed);
    }

    /// Returns how many views there are.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        lock(&self.table).views.len()
    }
}

/// Drops idle views, until there are none at all.
async fn sweep(table: Weak<Mutex<Table>>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(table) = table.upgrade() else { return };
        let mut table = lock(&table);
        table.views.retain(|_, kept| kept.used_at.elapsed() < IDLE_MAX);
        table.has_sweeper = !table.views.is_empty();
        if !table.has_sweeper {
            return;
        }
    }
}

fn lock(table: &Mutex<Table>) -> MutexGuard<'_, Table> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}
