//! Views: a collection, a read's reply or a whole shard, as of one moment, read in pages while the data goes on changing.
//!
//! A view is a clone at some replica of the key's shard. It is free to take, and then retains what
//! later writes replace: at worst the whole collection. So a node bounds the size of its views, and
//! drops one whose reader has vanished.
//!
//! ```text
//!   request   version u8 = 1 | 1 open   key | min applied u64
//!                            | 2 read   view u64 | start u64
//!                            | 3 close  view u64
//!                            | 4 open a reply  query | consistency | is extra u8
//!                            | 5 read a reply  view u64 | page u64
//!                            | 6 open a shard  token u64
//!                            | 7 read a shard  view u64 | page u64
//!                            | 8 open a mark   mark | may be whole u8                since 0.4
//!                            | 9 renew the marks                                      since 0.6
//!                            | 10 hold a mark  id u64; the answer lists its shards    since 0.6
//!   answer    to open   option (view u64 | type u8 | option expires in ms u64)
//!             to read   option next u64 | words: list32 of bytes32 | option list32 of ends u64
//!             to 4      header | guarantee | view u64 | first page
//!             to 5      page: list32 of fragments
//!             to 6, 8   view u64 | summary of the shard
//!             to 7      compressed content: bytes32
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt as _;
use steadfast_backup::checkpoint::shows_partial_copy;
use steadfast_backup::format::{BackedUpShard, FileMark};
use steadfast_codec::types::{GroupId, Key, LogTime, NodeId, Revision, ShardId, Slot, TtlMs};
use steadfast_codec::{Decode, Encode, LIST32, layout, limits};
use steadfast_io::transport::call::{PeerCall, PeerCallError, RawBody, Repeated};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_io::transport::link::PeerResponseError;
use steadfast_raft::node::api::{
    Collection, FreshnessGuarantee, ReadConsistency, ResponseHeader, ShardResponse, ValueType,
};
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::replica::lookup::ShardReadError;
use steadfast_raft::replica::read::paged::{PagedQuery, PagedRead};
use steadfast_raft::replica::workspaces::HoldGrant;
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_raft::routing::read::{add_transit_to_staleness, read_shard};
use steadfast_state::commands::item_page::CollectionItemPage;
use steadfast_state::commands::paged::{PagedReply, ReplyFragment};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::{AccessDenied, CommandPermission};
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep, timeout_at};

use super::compressor::{ShardCompressor, ShardPages};
use super::{KeysHandle, marks};
use crate::Node;
use crate::misplaced::retry_misplaced;

/// Opens, reads or closes a view at a peer: a frozen copy of data that is read in pages. The type of the response
/// depends on the request.
pub(crate) const VIEW: PeerCall<ViewRequest, RawBody> = PeerCall::new(PeerRequestKind::View).request_version(1);

const VIEWS_MAX: usize = 256;
/// The frozen copies of collections that a node keeps for paged reads may take 1/N of `memory_max`. A single one may be
/// larger.
const VIEWS_MEMORY_DIVISOR: u64 = 4;
/// How long a frozen copy of data for a paged read is kept without a read: longer than a client may stall a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// When the views' memory is used up, views of 1/N as much are admitted besides, so that one slow reader of much data
/// keeps nobody from reading a value.
const RESERVE_DIVISOR: u64 = 2;
/// Interval between checks for views, the frozen copies of data for paged reads, that are idle or retain too much.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// How long a replica may take to catch up for a paged read before the next replica is asked.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a node may take to freeze a copy of data for a paged read before the next node is asked.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between attempts to open a large reply for reading in pages. The pause doubles, since each attempt
/// may build the reply.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(400);
/// The lower and upper bounds of the memory limit for a reply that must be built, however much memory the node has.
const BUILT_BYTES_RANGE: (u64, u64) = (32 << 20, 1 << 30);

/// Why a large collection, reply or backup cannot be read in pages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PagedReadError {
    #[error(transparent)]
    Denied(#[from] AccessDenied),
    /// The replicas have too many views, until some of those close.
    #[error("too many large values are being read")]
    Overloaded,
    /// No replica responded in time, or the view is gone.
    #[error("{0}")]
    Unavailable(String),
}

impl From<PagedReadError> for Failure {
    fn from(error: PagedReadError) -> Self {
        let kind = match error {
            PagedReadError::Denied(_) => FailureKind::NoPermission,
            PagedReadError::Overloaded | PagedReadError::Unavailable(_) => FailureKind::TryAgain,
        };
        Self::new(kind, error.to_string())
    }
}

/// A reader's reference to a view: a frozen copy of data that some replica keeps. Dropping the handle frees the view.
#[derive(Debug)]
struct ViewHandle {
    node: Node,
    /// The node that keeps the view, and the group of its replica.
    holder: (NodeId, GroupId),
    number: u64,
}

/// A read whose reply may be large, and the shard that answers it.
pub(super) struct PagedShardQuery {
    pub(super) shard: ShardId,
    pub(super) query: PagedQuery,
}

/// A read's large reply as of one instant, taken fragment by fragment from the replica that keeps it.
#[derive(Debug)]
pub(super) struct ReplyView {
    view: ViewHandle,
    page: std::vec::IntoIter<ReplyFragment>,
    page_number: u64,
}

/// A list, set or other collection as of one instant, read a page at a time. Dropping it frees the view.
#[derive(Debug)]
pub struct CollectionView {
    view: ViewHandle,
    key: Key,
    opened: OpenedCollection,
    /// The index of the next item. `None`: all were read.
    next: Option<u64>,
}

/// What a reader asks of the node that keeps, or is to keep, the frozen copy of data that it reads in pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ViewRequest {
    Open {
        key: Key,
        min_applied: Revision,
    },
    Read {
        view: u64,
        start: u64,
    },
    Close {
        view: u64,
    },
    /// Opens a view of a reply. An extra view is always admitted: its reader has another at this node, and would wait
    /// for itself.
    OpenReply {
        query: PagedQuery,
        consistency: ReadConsistency,
        is_extra: bool,
    },
    /// Asks for the next page of a reply, or for the last page again.
    ReadReply {
        view: u64,
        page: u64,
    },
    /// Opens the state that a leader has kept for a backup's instant.
    OpenShard {
        token: u64,
    },
    ReadShard {
        view: u64,
        page: u64,
    },
    /// Opens a shard at the mark of a change stream. Unless it `may_be_whole`, only a node that has the base does.
    OpenMark {
        mark: FileMark,
        may_be_whole: bool,
    },
    /// Says that a stream is still copying, and so needs its mark.
    RenewMarks,
    HoldMark(u64),
}

/// A whole shard as of a backup's instant, read in compressed pages from its leader.
#[derive(Debug)]
pub(crate) struct BackupView {
    view: ViewHandle,
    pub(crate) summary: BackedUpShard,
    page_number: u64,
}

/// Consecutive fragments of a large reply, as many as one frame carries.
#[derive(Clone, Debug, Default)]
struct ReplyPage {
    fragments: Vec<ReplyFragment>,
}

/// A replica's answer once it has opened a view of a reply: the view's number, and its first page.
#[derive(Debug)]
struct OpenedReply {
    header: ResponseHeader,
    guarantee: FreshnessGuarantee,
    view: u64,
    first: ReplyPage,
}

/// A replica's answer once it has opened a view of a collection: the view's number, and the key's type and TTL.
#[derive(Clone, Copy, Debug)]
struct OpenedCollection {
    view: u64,
    kind: ValueType,
    expires_in_ms: Option<u64>,
}

layout!(enum ViewRequest, "request for a view" {
    1 => Open { key, min_applied },
    2 => Read { view, start },
    3 => Close { view },
    4 => OpenReply { query, consistency, is_extra },
    5 => ReadReply { view, page },
    6 => OpenShard { token },
    7 => ReadShard { view, page },
    8 => OpenMark { mark, may_be_whole },
    9 => RenewMarks,
    10 => HoldMark(mark),
});
layout!(
    struct ReplyPage {
        fragments: LIST32,
    }
);
layout!(struct OpenedReply { header, guarantee, view, first });
layout!(struct OpenedCollection { view, kind, expires_in_ms });

/// The views, frozen copies of data for paged reads, that this node keeps for its own readers and those of its peers,
/// bounded in number and memory.
pub(crate) struct ViewStore {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    table: Arc<Mutex<ViewTable>>,
}

/// The contents of a [`ViewStore`] by number, under its lock.
#[derive(Default)]
struct ViewTable {
    views: BTreeMap<u64, StoredView>,
    has_sweeper: bool,
}

/// A frozen copy of data for a paged read, at the node that keeps it.
struct StoredView {
    content: ViewContent,
    /// The most memory that the view keeps alive.
    bytes: u64,
    /// The value that the view is of. Views of the same value share its memory.
    shared_value: Option<(GroupId, Bytes, Revision)>,
    used_at: Instant,
    /// The process's resident size when the view was opened.
    resident_bytes: u64,
    /// Whether the view was admitted although the views' memory was used up.
    is_in_reserve: bool,
}

/// What a view keeps alive: a collection, which is read from any index, or pages, which are read in order.
#[derive(Clone)]
enum ViewContent {
    /// A collection, and the shard's time as of the view.
    Collection(Collection, LogTime),
    Pages(Arc<tokio::sync::Mutex<PageCursor>>),
}

/// Hands out the pages of a view in order, and repeats the last one in case its response was lost.
struct PageCursor {
    source: PageSource,
    /// The page that was handed out last, encoded. Empty before the first page.
    page: Bytes,
    page_number: u64,
}

/// What is left to be read of a reply or of a shard.
enum PageSource {
    Reply(PagedReply),
    Shard(Box<ShardCompressor>),
}

/// The answer of the replica that has agreed to keep a frozen copy of data for a paged read.
struct OpenedView<T> {
    holder: (NodeId, GroupId),
    answer: T,
    round_trip: Duration,
}

impl<'a> KeysHandle<'a> {
    /// Opens a view of a collection, no older than the read that `seen` describes. `None`: the key
    /// holds no collection any more.
    pub fn open_collection_view(
        self,
        key: Key,
        seen: &'a ResponseHeader,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<CollectionView>, PagedReadError>> {
        Box::pin(async move {
            self.node.authorize(|rights| rights.check_key(&CommandPermission::DUMP, &key))?;
            let request = |_| ViewRequest::Open { key: key.clone(), min_applied: seen.applied };
            let open = || {
                let owner = self.inner.ctx.routing_table().shard_for_slot(Slot::for_key(&key));
                self.open_at_any_replica(owner.unwrap_or(seen.shard), seen.node, request, deadline)
            };
            let OpenedView { holder, answer, .. } = retry_misplaced!(self.node, open().await)?;
            Ok(Option::map(answer, |opened: OpenedCollection| {
                let view = ViewHandle { node: self.node.clone(), holder, number: opened.view };
                CollectionView { view, key, opened, next: Some(0) }
            }))
        })
    }

    /// Runs a read at a replica, preferably this node's, which keeps the reply. `others` are the reader's open views.
    pub(super) async fn open_reply_view(
        self,
        PagedShardQuery { shard, query }: PagedShardQuery,
        consistency: ReadConsistency,
        others: &[ReplyView],
        deadline: Instant,
    ) -> Result<ShardResponse<ReplyView>, PagedReadError> {
        let here = self.node.id();
        let request = |node| {
            let is_extra = others.iter().any(|other| other.view.holder.0 == node);
            ViewRequest::OpenReply { query: query.clone(), consistency, is_extra }
        };
        let OpenedView { holder, answer, round_trip } =
            self.open_at_any_replica(shard, here, request, deadline).await?;
        let OpenedReply { header, guarantee, view: number, first } = answer;
        let view = ViewHandle { node: self.node.clone(), holder, number };
        let view = ReplyView { view, page: first.fragments.into_iter(), page_number: 0 };
        let mut response = ShardResponse::new(header, guarantee, view);
        if holder.0 != here {
            add_transit_to_staleness(&mut response, round_trip, consistency)
                .map_err(|why| PagedReadError::Unavailable(why.to_string()))?;
        }
        Ok(response)
    }

    pub(crate) async fn open_shard_view(self, shard: ShardId, grant: HoldGrant) -> Result<BackupView, PagedReadError> {
        let group = self.inner.ctx.routing_table().shard_record(shard).map(|it| it.group).unwrap_or_default();
        let holder = (grant.position.term.leader.node(), group);
        self.open_backup_view(holder, &ViewRequest::OpenShard { token: grant.token }).await
    }

    /// Opens a shard at a mark that `leader` has logged, if possible at a replica that has the mark's base.
    pub(crate) async fn open_mark_view(
        self,
        shard: ShardId,
        leader: NodeId,
        mark: FileMark,
    ) -> Result<BackupView, PagedReadError> {
        let holders = self.view_host_candidates(shard, leader);
        let mut error = format!("shard {shard} has ended");
        for may_be_whole in [false, true] {
            for holder in &holders {
                match self.open_backup_view(*holder, &ViewRequest::OpenMark { mark, may_be_whole }).await {
                    Ok(view) => return Ok(view),
                    Err(refused) => error = refused.to_string(),
                }
            }
        }
        Err(PagedReadError::Unavailable(error))
    }

    /// Has all nodes keep the marks of streams for longer.
    pub(crate) fn renew_marks(self) {
        self.inner.replicas.marks.renew();
        // A stream reports often, so no answer is needed.
        drop(self.inner.ctx.transport().call_all(VIEW, &ViewRequest::RenewMarks));
    }

    async fn open_backup_view(
        self,
        holder: (NodeId, GroupId),
        request: &ViewRequest,
    ) -> Result<BackupView, PagedReadError> {
        let opened = self.send_view_request(holder, request, Instant::now() + OPEN_TIMEOUT).await;
        let (number, summary) = opened.map_err(|refused| PagedReadError::Unavailable(refused.text))?;
        Ok(BackupView { view: ViewHandle { node: self.node.clone(), holder, number }, summary, page_number: 0 })
    }

    /// Asks a shard's replicas in turn, again and again, until one opens a view. Node `current` is known to be up to
    /// date.
    async fn open_at_any_replica<T: Decode>(
        self,
        shard: ShardId,
        current: NodeId,
        request_to: impl Fn(NodeId) -> ViewRequest,
        deadline: Instant,
    ) -> Result<OpenedView<T>, PagedReadError> {
        let (mut pause, mut builds_reply) = (RETRY_PAUSE, false);
        loop {
            let mut error = PagedReadError::Unavailable(format!("shard {shard} is unreachable"));
            for holder in self.view_host_candidates(shard, current) {
                let (request, started) = (request_to(holder.0), Instant::now());
                builds_reply = matches!(request, ViewRequest::OpenReply { .. });
                let until = if builds_reply { deadline } else { started + OPEN_TIMEOUT };
                match self.send_view_request(holder, &request, until).await {
                    Ok(answer) => return Ok(OpenedView { holder, answer, round_trip: started.elapsed() }),
                    Err(refused) => error.merge(refused),
                }
            }
            if deadline <= Instant::now() || self.inner.ctx.with_cluster_map(|map| map.is_past_shard(shard)) {
                return Err(error);
            }
            sleep(pause).await;
            if builds_reply {
                pause = RETRY_PAUSE_MAX.min(2 * pause);
            }
        }
    }

    /// Returns the nodes that may keep a view of a shard: this node first, then `current`, which is known to be up to
    /// date.
    fn view_host_candidates(self, shard: ShardId, current: NodeId) -> Vec<(NodeId, GroupId)> {
        let (ctx, table) = (&self.inner.ctx, self.inner.ctx.routing_table());
        let Some(record) = table.shard_record(shard) else { return Vec::new() };
        let mut nodes = ctx.other_nodes(&table.cluster_map().current_and_pending_replicas(shard));
        nodes.retain(|node| ctx.transport().peer(*node).is_some());
        nodes.sort_by_key(|node| *node != current);
        let here = self.inner.replicas.get(shard).map(|_| ctx.node_id());
        here.into_iter().chain(nodes).map(|node| (node, record.group)).collect()
    }

    /// Sends a request about a view to a node, possibly this node. No response counts as [`PeerRefusalReason::NotNow`].
    async fn send_view_request<T: Decode>(
        self,
        (node, group): (NodeId, GroupId),
        request: &ViewRequest,
        deadline: Instant,
    ) -> Result<T, PeerRequestRefusal> {
        if node == self.inner.ctx.node_id() {
            return Ok(T::from_bytes(self.inner.views.serve_request(group, request.clone()).await?)?);
        }
        let silent = || PeerRequestRefusal::new(PeerRefusalReason::NotNow, format!("{node} did not answer"));
        let peer = self.inner.ctx.transport().peer(node).ok_or_else(silent)?;
        match timeout_at(deadline, peer.call(VIEW, group, request)).await {
            Ok(Ok(RawBody(response))) => Ok(T::from_bytes(response)?),
            Ok(Err(PeerCallError::Unanswered(PeerResponseError::Refused(refused)))) => Err(refused),
            Ok(Err(_)) | Err(_) => Err(silent()),
        }
    }
}

impl PagedReadError {
    /// Adds another replica's refusal. An overload says the most, and so is kept.
    fn merge(&mut self, refused: PeerRequestRefusal) {
        if refused.reason == PeerRefusalReason::Overloaded {
            *self = Self::Overloaded;
        } else if *self != Self::Overloaded {
            *self = Self::Unavailable(refused.text);
        }
    }
}

impl ViewHandle {
    /// Asks the node that keeps the view for a page, and again while that node is busy or silent.
    async fn read<T: Decode>(&self, request: &ViewRequest, deadline: Instant) -> Result<T, PagedReadError> {
        loop {
            let refused = match self.node.keys().send_view_request(self.holder, request, deadline).await {
                Ok(page) => return Ok(page),
                Err(refused) => refused,
            };
            let is_transient = matches!(refused.reason, PeerRefusalReason::NotNow | PeerRefusalReason::Overloaded);
            if !is_transient || deadline <= Instant::now() {
                return Err(PagedReadError::Unavailable(refused.text));
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl ReplyView {
    /// Returns the next fragment of the reply without taking it, if that fragment has arrived.
    pub(super) fn peek(&self) -> Option<&ReplyFragment> {
        self.page.as_slice().first()
    }

    /// Returns the next fragment of the reply. Must not be called after the last fragment.
    pub(super) async fn next_fragment(&mut self) -> Result<ReplyFragment, PagedReadError> {
        if self.peek().is_none() {
            let request = ViewRequest::ReadReply { view: self.view.number, page: self.page_number + 1 };
            let page: ReplyPage =
                Box::pin(self.view.read(&request, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT)).await?;
            (self.page, self.page_number) = (page.fragments.into_iter(), self.page_number + 1);
        }
        self.page.next().ok_or_else(|| PagedReadError::Unavailable("the reply ended early".to_owned()))
    }
}

impl BackupView {
    /// Returns the next compressed page of the shard. `None`: there is no more.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Bytes>, PagedReadError> {
        self.page_number += 1;
        Ok(Some(self.read_page().await?).filter(|page| !page.is_empty()))
    }

    pub(crate) async fn keep_alive(&self) -> Result<(), PagedReadError> {
        self.read_page().await.map(drop)
    }

    async fn read_page(&self) -> Result<Bytes, PagedReadError> {
        let request = ViewRequest::ReadShard { view: self.view.number, page: self.page_number };
        self.view.read(&request, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await
    }
}

impl CollectionView {
    pub fn kind(&self) -> ValueType {
        self.opened.kind
    }

    /// Returns what was left of the key's time to live when the view was opened.
    pub fn expires_in(&self) -> Option<TtlMs> {
        self.opened.expires_in_ms.map(TtlMs)
    }

    /// Returns the next items. `None`: there are no more.
    pub fn next_page(
        &mut self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Option<CollectionItemPage>, PagedReadError>> {
        Box::pin(async move {
            let Some(start) = self.next else { return Ok(None) };
            self.view.node.authorize(|rights| rights.check_key(&CommandPermission::DUMP, &self.key))?;
            let request = ViewRequest::Read { view: self.view.number, start };
            let page: CollectionItemPage = self.view.read(&request, deadline).await?;
            self.next = page.next;
            Ok(Some(page))
        })
    }
}

impl Drop for ViewHandle {
    fn drop(&mut self) {
        let ((node, group), view, inner) = (self.holder, self.number, &self.node.inner);
        if node == inner.ctx.node_id() {
            inner.views.close_view(view);
        } else if let Some(peer) = inner.ctx.transport().peer(node) {
            // If this does not arrive, the view expires.
            drop(peer.call(VIEW, group, &ViewRequest::Close { view }));
        }
    }
}

impl ViewStore {
    pub(crate) fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>) -> Self {
        Self { ctx, replicas, table: Arc::default() }
    }

    pub(crate) async fn serve_request(
        &self,
        group: GroupId,
        request: ViewRequest,
    ) -> Result<Bytes, PeerRequestRefusal> {
        match request {
            ViewRequest::Open { key, min_applied } => Ok(self.open_view(group, &key, min_applied).await?.to_bytes()),
            ViewRequest::Read { view, start } => Ok(self.read_page(view, start)?.to_bytes()),
            ViewRequest::Close { view } => {
                self.close_view(view);
                Ok(Bytes::new())
            }
            ViewRequest::OpenReply { query, consistency, is_extra } => {
                Ok(Box::pin(self.open_reply(group, query, consistency, is_extra)).await?.to_bytes())
            }
            ViewRequest::OpenShard { token } => {
                let state = self.replicas.get_by_group(group).and_then(|shard| shard.take_kept_state(token));
                let state = state.filter(|it| !shows_partial_copy(it)).ok_or_else(|| self.gone_refusal())?;
                Ok(self.open_shard(BackedUpShard::of(group.shard, &state), ShardPages::Whole(state))?.to_bytes())
            }
            ViewRequest::OpenMark { mark, may_be_whole } => {
                let found = Box::pin(marks::find_pages(&self.replicas, group.shard, mark, may_be_whole)).await;
                let (summary, pages) = found.ok_or_else(|| self.gone_refusal())?;
                Ok(self.open_shard(summary, pages)?.to_bytes())
            }
            ViewRequest::HoldMark(mark) => Ok(Repeated(self.replicas.marks.hold(mark)).to_bytes()),
            ViewRequest::RenewMarks => {
                self.replicas.marks.renew();
                Ok(Bytes::new())
            }
            ViewRequest::ReadReply { view, page } | ViewRequest::ReadShard { view, page } => {
                let Some(ViewContent::Pages(cursor)) = self.use_view(view) else { return Err(self.gone_refusal()) };
                cursor.lock().await.read(page).await.ok_or_else(out_of_order_refusal)
            }
        }
    }

    /// Opens a view of a state that was kept for a backup. The view's memory is not counted: if it retains too
    /// much, [writes slow down](steadfast_raft::replica::write::headroom), as for a snapshot, and at last the view is dropped.
    fn open_shard(
        &self,
        summary: BackedUpShard,
        pages: ShardPages,
    ) -> Result<(u64, BackedUpShard), PeerRequestRefusal> {
        let compressor = ShardCompressor::new(pages, self.ctx.io.disk.io_thread_mode());
        let content = PageCursor::start(PageSource::Shard(compressor.into()));
        Ok((self.admit(self.new_view(content, 0), true)?, summary))
    }

    async fn open_view(
        &self,
        group: GroupId,
        key: &Key,
        min_applied: Revision,
    ) -> Result<Option<OpenedCollection>, PeerRequestRefusal> {
        let behind = || self.behind_refusal(group);
        let shard = self.replicas.get_by_group(group).ok_or_else(behind)?;
        let found = shard.clone_collection(key, min_applied, Instant::now() + CATCH_UP_TIMEOUT).await;
        let Some((collection, now, expires_in)) = found.map_err(|_unread| behind())? else {
            return Ok(None);
        };
        let (kind, bytes) = (collection.kind(), collection.accounted_bytes());
        let content = ViewContent::Collection(collection, now);
        let view = self.admit(self.new_view(content, bytes), false)?;
        Ok(Some(OpenedCollection { view, kind, expires_in_ms: expires_in.map(|ttl| ttl.0) }))
    }

    async fn open_reply(
        &self,
        group: GroupId,
        query: PagedQuery,
        consistency: ReadConsistency,
        is_extra: bool,
    ) -> Result<OpenedReply, PeerRequestRefusal> {
        let shard = self.replicas.get_by_group(group).ok_or_else(|| self.behind_refusal(group))?;
        let built_bytes_max = self.bytes_max().clamp(BUILT_BYTES_RANGE.0, BUILT_BYTES_RANGE.1);
        let read = PagedRead { query, memory_bytes_max: usize::try_from(built_bytes_max).expect("a GiB at most") };
        let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
        let response = if shard.is_leader() || matches!(consistency, ReadConsistency::Stale { .. }) {
            read_shard(&shard, &read, consistency, deadline).await
        } else {
            shard.read_by_index(&read, deadline).await
        };
        let ShardResponse { header, guarantee, body: mut rest, .. } = response.map_err(|error| {
            if error == ShardReadError::Overloaded { overloaded_refusal() } else { self.behind_refusal(group) }
        })?;
        let shared_value = rest.shared_value.take().map(|(key, revision)| (group, key, revision));
        let bytes = rest.held_bytes;
        let first = ReplyPage { fragments: rest.next_page() };
        let content = PageCursor::start(PageSource::Reply(rest));
        let view = self.admit(StoredView { shared_value, ..self.new_view(content, bytes) }, is_extra)?;
        Ok(OpenedReply { header, guarantee, view, first })
    }

    fn behind_refusal(&self, group: GroupId) -> PeerRequestRefusal {
        let text = format!("{} has no up-to-date replica of {group}", self.ctx.node_id());
        PeerRequestRefusal::new(PeerRefusalReason::NotNow, text)
    }

    fn bytes_max(&self) -> u64 {
        self.ctx.config.settings.memory_bytes_max.unwrap_or(u64::MAX) / VIEWS_MEMORY_DIVISOR
    }

    fn new_view(&self, content: ViewContent, bytes: u64) -> StoredView {
        let resident_bytes = MemoryHeadroom(self.ctx.io.memory).resident_bytes();
        StoredView { content, bytes, shared_value: None, used_at: Instant::now(), resident_bytes, is_in_reserve: false }
    }

    /// Keeps a view if there is room, and returns its number.
    fn admit(&self, mut view: StoredView, is_extra: bool) -> Result<u64, PeerRequestRefusal> {
        let mut table = self.table.lock();
        let mut counted = BTreeSet::new();
        let mut own_bytes = |view: &StoredView| {
            if view.shared_value.clone().is_none_or(|value| counted.insert(value)) { view.bytes } else { 0 }
        };
        let held = table.views.values().map(&mut own_bytes).sum::<u64>();
        let more = own_bytes(&view);
        let fits = held == 0 || more == 0 || held + more <= self.bytes_max();
        let in_reserve: u64 = table.views.values().filter(|it| it.is_in_reserve).map(|it| it.bytes).sum();
        let value_bytes_max = self.ctx.config.settings.request_limits.value_bytes_max + limits::REPLY_PAGE_BYTES;
        let fits_reserve = in_reserve + more <= (self.bytes_max() / RESERVE_DIVISOR).max(value_bytes_max as u64);
        if !(is_extra || (fits || fits_reserve) && table.views.len() < VIEWS_MAX) {
            return Err(overloaded_refusal());
        }
        view.is_in_reserve = !fits && !is_extra;
        // Random, so that a number from before a restart names no other view.
        let number = runtime::task_rng().random();
        table.views.insert(number, view);
        if !std::mem::replace(&mut table.has_sweeper, true) {
            self.ctx
                .tasks
                .add(runtime::spawn(sweep_views(Arc::downgrade(&self.table), MemoryHeadroom(self.ctx.io.memory))));
        }
        Ok(number)
    }

    /// Returns a view's content, and notes that it is in use.
    fn use_view(&self, view: u64) -> Option<ViewContent> {
        self.table.lock().views.get_mut(&view).map(|kept| {
            kept.used_at = Instant::now();
            kept.content.clone()
        })
    }

    fn gone_refusal(&self) -> PeerRequestRefusal {
        let text = format!(
            "{} has restarted, or was read too slowly: it drops a copy that is idle or exceeds its memory_limit",
            self.ctx.node_id()
        );
        PeerRequestRefusal::new(PeerRefusalReason::NoReplica, text)
    }

    fn read_page(&self, view: u64, start: u64) -> Result<CollectionItemPage, PeerRequestRefusal> {
        let Some(ViewContent::Collection(collection, now)) = self.use_view(view) else {
            return Err(self.gone_refusal());
        };
        Ok(CollectionItemPage::from_collection(&collection, start, now))
    }

    fn close_view(&self, view: u64) {
        // The collection is freed after the lock is released.
        let closed = self.table.lock().views.remove(&view);
        drop(closed);
    }

    #[cfg(test)]
    pub(crate) fn view_count(&self) -> usize {
        self.table.lock().views.len()
    }
}

impl PageCursor {
    fn start(source: PageSource) -> ViewContent {
        ViewContent::Pages(Arc::new(Self { source, page: Bytes::new().to_bytes(), page_number: 0 }.into()))
    }

    /// Returns the next page, counting from 1, or the last one again. `None`: `page_number` is neither.
    async fn read(&mut self, page_number: u64) -> Option<Bytes> {
        if page_number == self.page_number + 1 {
            self.page = match &mut self.source {
                PageSource::Reply(rest) => ReplyPage { fragments: rest.next_page() }.to_bytes(),
                PageSource::Shard(rest) => rest.next_page().await?.to_bytes(),
            };
            self.page_number = page_number;
        }
        (page_number == self.page_number).then(|| self.page.clone())
    }
}

/// Drops the views that are idle, or that have taken the process to its memory limit, until there are none at all.
async fn sweep_views(table: Weak<Mutex<ViewTable>>, headroom: MemoryHeadroom) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(table) = table.upgrade() else { return };
        let mut table = table.lock();
        table.views.retain(|_, kept| kept.used_at.elapsed() < IDLE_TIMEOUT);
        if let Some(resident_max) = headroom.resident_bytes_to_blame() {
            let count = table.views.len();
            table.views.retain(|_, kept| resident_max < kept.resident_bytes);
            if table.views.len() < count {
                tracing::warn!(
                    "memory_limit is reached; ended the backups, exports or large replies that kept old data"
                );
            }
        }
        table.has_sweeper = !table.views.is_empty();
        if !table.has_sweeper {
            return;
        }
    }
}

fn out_of_order_refusal() -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::Malformed, "pages are read in order")
}

fn overloaded_refusal() -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::Overloaded, PagedReadError::Overloaded.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_about_marks_keep_their_bytes() {
        assert_eq!(ViewRequest::RenewMarks.to_bytes()[..], [9]);
        assert_eq!(ViewRequest::HoldMark(7).to_bytes()[..], [10, 0, 0, 0, 0, 0, 0, 0, 7]);
    }
}
