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
use steadfast_codec::types::{GroupId, Key, LogTime, NodeId, ReleaseVersion, Revision, ShardId, TtlMs};
use steadfast_codec::{Decode, Encode, LIST32, OptionalValueCodec, layout};
use steadfast_state::permissions::{AccessDenied, CommandPermission};
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::api::{Collection, CollectionItemPage, ResponseHeader, ValueType};
use crate::node::context::NodeContext;
use crate::node::replicas::LocalReplicas;
use crate::service::Node;
use crate::sys::runtime;
use crate::transport::frame::{self, PeerRefusalReason, PeerRequestRefusal};
use crate::transport::link::PeerResponseError;

const VERSION: u8 = 1;
const VIEWS_MAX: usize = 256;
/// The collections of a node's views may take 1/N of `memory_max`. A single one may be larger.
const VIEWS_MEMORY_DIVISOR: u64 = 2;
/// How long a view is kept without a read: longer than a client may stall a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between checks for such views.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How long a replica may take to catch up before the next one is asked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a node may take to open a view before the next one is asked.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CollectionViewError {
    #[error(transparent)]
    Denied(#[from] AccessDenied),
    /// No replica opened one, and the cluster has nodes of a release that cannot.
    #[error("views need release {} on a node with a replica of the key", ReleaseVersion::V0_3)]
    OldRelease,
    /// The replicas have too many views. Others will close.
    #[error("too many large collections are being read")]
    Overloaded,
    /// No replica responded in time, or the view is gone.
    #[error("{0}")]
    Unavailable(String),
}

/// A view of a collection. Dropping it frees the view.
#[derive(Debug)]
pub struct CollectionSnapshotHandle {
    node: Node,
    key: Key,
    /// The node that keeps the view, and the group of its replica.
    holder: (NodeId, GroupId),
    opened: OpenedCollectionViewInfo,
    /// The index of the next item. `None`: all were read.
    next: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CollectionViewRequest {
    Open { key: Key, min_applied: Revision },
    Read { view: u64, start: u64 },
    Close { view: u64 },
}

#[derive(Clone, Copy, Debug)]
struct OpenedCollectionViewInfo {
    view: u64,
    kind: ValueType,
    expires_in_ms: Option<u64>,
}

layout!(enum CollectionViewRequest, "request for a view" {
    1 => Open { key, min_applied },
    2 => Read { view, start },
    3 => Close { view },
});
layout!(struct OpenedCollectionViewInfo { view, kind, expires_in_ms });
layout!(struct CollectionItemPage { next, elements: LIST32, field_deadlines: OptionalValueCodec(LIST32) });

pub(crate) struct CollectionViewStore {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    table: Arc<Mutex<CollectionViewTable>>,
}

#[derive(Default)]
struct CollectionViewTable {
    views: BTreeMap<u64, StoredCollectionView>,
    has_sweeper: bool,
}

struct StoredCollectionView {
    collection: Collection,
    /// The shard's time as of the view.
    now: LogTime,
    used_at: Instant,
}

impl Node {
    /// Opens a view of a collection, no older than the read that `seen` describes. `None`: the key
    /// holds no collection any more.
    pub async fn open_collection_view(
        &self,
        key: Key,
        seen: &ResponseHeader,
        deadline: Instant,
    ) -> Result<Option<CollectionSnapshotHandle>, CollectionViewError> {
        self.authorize(|rights| rights.check_access(&CommandPermission::DUMP, [key.as_bytes()]))?;
        let request = CollectionViewRequest::Open { key: key.clone(), min_applied: seen.applied };
        loop {
            let mut error = CollectionViewError::Unavailable(format!("shard {} is unreachable", seen.shard));
            for holder in self.view_host_candidates(seen.shard, seen.node) {
                match self.send_view_request(holder, &request, Instant::now() + OPEN_TIMEOUT).await {
                    Ok(opened) => {
                        let (node, next) = (self.clone(), Some(0));
                        let opened: Option<OpenedCollectionViewInfo> = opened;
                        return Ok(opened.map(|opened| CollectionSnapshotHandle { node, key, holder, opened, next }));
                    }
                    Err(refused) if refused.reason == PeerRefusalReason::Overloaded => {
                        error = CollectionViewError::Overloaded;
                    }
                    Err(_) if error == CollectionViewError::Overloaded => {}
                    Err(refused) => error = CollectionViewError::Unavailable(refused.text),
                }
            }
            let is_mixed = self.inner.ctx.routing_table().cluster_map().release() < ReleaseVersion::V0_3;
            if is_mixed && error != CollectionViewError::Overloaded {
                return Err(CollectionViewError::OldRelease);
            }
            if deadline <= Instant::now() {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the nodes that may keep a view of a shard: this one first, then `current`, which is
    /// known to be up to date.
    fn view_host_candidates(&self, shard: ShardId, current: NodeId) -> Vec<(NodeId, GroupId)> {
        let (ctx, table) = (&self.inner.ctx, self.inner.ctx.routing_table());
        let Some(record) = table.shard_record(shard) else { return Vec::new() };
        let mut nodes = ctx.other_nodes(&table.cluster_map().current_and_pending_replicas(shard));
        nodes.retain(|node| ctx.transport().peer(*node).is_some_and(|it| super::kv::supports_cursor_frames(&it)));
        nodes.sort_by_key(|node| *node != current);
        let here = self.inner.replicas.get(shard).map(|_| ctx.node_id());
        here.into_iter().chain(nodes).map(|node| (node, record.group)).collect()
    }

    /// Sends a request to a node, possibly this one. No response is [`PeerRefusalReason::NotNow`].
    async fn send_view_request<T: Decode>(
        &self,
        (node, group): (NodeId, GroupId),
        request: &CollectionViewRequest,
        deadline: Instant,
    ) -> Result<T, PeerRequestRefusal> {
        if node == self.inner.ctx.node_id() {
            return Ok(T::from_bytes(self.inner.views.serve_request(group, request.clone()).await?)?);
        }
        let silent = || PeerRequestRefusal::new(PeerRefusalReason::NotNow, format!("{node} did not answer"));
        let peer = self.inner.ctx.transport().peer(node).ok_or_else(silent)?;
        let waiting = peer.request(frame::PeerRequestKind::View, group, (VERSION, request).to_bytes());
        match timeout_at(deadline, waiting.map_err(|_not_sent| silent())?).await {
            Ok(Ok(response)) => Ok(T::from_bytes(response)?),
            Ok(Err(PeerResponseError::Refused(refused))) => Err(refused),
            Ok(Err(PeerResponseError::Lost { .. })) | Err(_) => Err(silent()),
        }
    }
}

impl CollectionSnapshotHandle {
    pub fn kind(&self) -> ValueType {
        self.opened.kind
    }

    /// Returns what was left of the key's time to live when the view was opened.
    pub fn expires_in(&self) -> Option<TtlMs> {
        self.opened.expires_in_ms.map(TtlMs)
    }

    /// Returns the next items. `None`: there are no more.
    pub async fn next_page(&mut self, deadline: Instant) -> Result<Option<CollectionItemPage>, CollectionViewError> {
        let Some(start) = self.next else { return Ok(None) };
        self.node.authorize(|rights| rights.check_access(&CommandPermission::DUMP, [self.key.as_bytes()]))?;
        let request = CollectionViewRequest::Read { view: self.opened.view, start };
        loop {
            match self.node.send_view_request::<CollectionItemPage>(self.holder, &request, deadline).await {
                Ok(page) => {
                    self.next = page.next;
                    return Ok(Some(page));
                }
                Err(refused) => {
                    let is_transient =
                        matches!(refused.reason, PeerRefusalReason::NotNow | PeerRefusalReason::Overloaded);
                    if !is_transient || deadline <= Instant::now() {
                        return Err(CollectionViewError::Unavailable(refused.text));
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

impl Drop for CollectionSnapshotHandle {
    fn drop(&mut self) {
        let ((node, group), view, inner) = (self.holder, self.opened.view, &self.node.inner);
        if node == inner.ctx.node_id() {
            inner.views.close_view(view);
        } else if let Some(peer) = inner.ctx.transport().peer(node) {
            // If this does not arrive, the view expires.
            let request = (VERSION, CollectionViewRequest::Close { view }).to_bytes();
            drop(peer.request(frame::PeerRequestKind::View, group, request));
        }
    }
}

impl CollectionViewStore {
    pub(crate) fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>) -> Self {
        Self { ctx, replicas, table: Arc::default() }
    }

    pub(crate) async fn handle_view_request(&self, group: GroupId, body: Bytes) -> Result<Bytes, PeerRequestRefusal> {
        self.serve_request(group, CollectionViewRequest::from_versioned(body, VERSION, "a request for a view")?).await
    }

    async fn serve_request(&self, group: GroupId, request: CollectionViewRequest) -> Result<Bytes, PeerRequestRefusal> {
        match request {
            CollectionViewRequest::Open { key, min_applied } => {
                Ok(self.open_view(group, &key, min_applied).await?.to_bytes())
            }
            CollectionViewRequest::Read { view, start } => Ok(self.read_page(view, start)?.to_bytes()),
            CollectionViewRequest::Close { view } => {
                self.close_view(view);
                Ok(Bytes::new())
            }
        }
    }

    async fn open_view(
        &self,
        group: GroupId,
        key: &Key,
        min_applied: Revision,
    ) -> Result<Option<OpenedCollectionViewInfo>, PeerRequestRefusal> {
        let behind = || {
            let text = format!("{} has no up-to-date replica of {group}", self.ctx.node_id());
            PeerRequestRefusal::new(PeerRefusalReason::NotNow, text)
        };
        let shard = self.replicas.get_by_group(group).ok_or_else(behind)?;
        let found = shard.clone_collection(key, min_applied, Instant::now() + CATCH_UP_TIMEOUT).await;
        let Some((collection, now, expires_in)) = found.map_err(|_unread| behind())? else {
            return Ok(None);
        };
        let mut table = lock_table(&self.table);
        let bytes: u64 = table.views.values().map(|it| it.collection.accounted_bytes()).sum();
        let bytes_max = self.ctx.config.settings.memory_bytes_max.unwrap_or(u64::MAX);
        let fits = bytes + collection.accounted_bytes() <= bytes_max / VIEWS_MEMORY_DIVISOR;
        if VIEWS_MAX <= table.views.len() || !(fits || table.views.is_empty()) {
            return Err(PeerRequestRefusal::new(
                PeerRefusalReason::Overloaded,
                CollectionViewError::Overloaded.to_string(),
            ));
        }
        // Random, so that a number from before a restart names no other view.
        let (view, kind) = (runtime::task_rng().random(), collection.kind());
        table.views.insert(view, StoredCollectionView { collection, now, used_at: Instant::now() });
        if !std::mem::replace(&mut table.has_sweeper, true) {
            self.ctx.tasks.add(runtime::spawn(sweep_idle_views(Arc::downgrade(&self.table))));
        }
        Ok(Some(OpenedCollectionViewInfo { view, kind, expires_in_ms: expires_in.map(|ttl| ttl.0) }))
    }

    fn read_page(&self, view: u64, start: u64) -> Result<CollectionItemPage, PeerRequestRefusal> {
        let kept = lock_table(&self.table).views.get_mut(&view).map(|kept| {
            kept.used_at = Instant::now();
            (kept.collection.clone(), kept.now)
        });
        let (collection, now) = kept.ok_or_else(|| {
            let text = format!("{} has restarted, or the view was idle too long", self.ctx.node_id());
            PeerRequestRefusal::new(PeerRefusalReason::NoReplica, text)
        })?;
        Ok(CollectionItemPage::from_collection(&collection, start, now))
    }

    fn close_view(&self, view: u64) {
        // The collection is freed after the lock is released.
        let closed = lock_table(&self.table).views.remove(&view);
        drop(closed);
    }

    #[cfg(test)]
    pub(crate) fn view_count(&self) -> usize {
        lock_table(&self.table).views.len()
    }
}

/// Drops idle views, until there are none at all.
async fn sweep_idle_views(table: Weak<Mutex<CollectionViewTable>>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(table) = table.upgrade() else { return };
        let mut table = lock_table(&table);
        table.views.retain(|_, kept| kept.used_at.elapsed() < IDLE_TIMEOUT);
        table.has_sweeper = !table.views.is_empty();
        if !table.has_sweeper {
            return;
        }
    }
}

fn lock_table(table: &Mutex<CollectionViewTable>) -> MutexGuard<'_, CollectionViewTable> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}
