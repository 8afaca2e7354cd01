//! The change feed: watches over all shards that can be resumed at any node (decision 26).
//! [`ChangeFeed`] owns the mirrors that watches share; [`EventsHandle::watch`] opens one.
//!
//! ```text
//!   watch --+-- shard 1: the history of the replica here
//!           +-- shard 2: a mirror, shared by all watches here  <== long poll ==  a replica elsewhere
//!           '-- what is older than either                      <== one page ===  any replica that still has it
//! ```
//!
//! # Invariants
//!
//! 1. From its position on, a watch yields each event of a shard once and in order, or a gap in its place. When
//!    shards are split or merged, it yields [the parents' events first](lineage).
//! 2. A new watch yields every write that begins after it was opened, and none that was acknowledged before.
//! 3. A watch pulls. Between two calls it holds one page, and nothing that others wait for.
//! 4. A watch that cannot follow a shard fails instead of staying silent.
//! 5. Watches read in passes, which get longer the more watches there are: their wake-ups have a bounded rate,
//!    however many entries are applied.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use steadfast_codec::types::{ClusterId, Database, ShardId};
use steadfast_codec::{CollectMap, limits};
use steadfast_raft::node::api::{RequestRefusal, ResponseHeader};
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::replica::history::{WatchEventCursor, WatchEventPage};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::keyspace::event::KeyEvent;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::permissions::{AccessDenied, CommandPermission, RequiredAccess};
use steadfast_sys::mutant::Mutant;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use self::lineage::{drained_reshard, first_cursor_of_child, leads_to};
use self::position::{Cursors, format_position, parse_position};
use self::reader::ShardEventReader;
use self::remote::{HistoryMirror, HistoryRequest};
use self::writes::RecentWrites;
use super::EventsHandle;
use crate::Node;

pub mod changes;
mod lineage;
mod position;
mod reader;
pub(crate) mod remote;
pub mod tail;
mod writes;

pub use reader::InvalidatedKeys;

/// A node's access to the recent changes of keys in all shards, at its own replicas or as copied from other nodes.
pub(crate) struct ChangeFeed {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    mirrors: Mutex<BTreeMap<ShardId, Weak<HistoryMirror>>>,
    backfills: Semaphore,
    /// Each watch holds a clone, so the count of references is the count of watches.
    watches: Arc<()>,
    /// Each tail holds a clone.
    writes: Arc<RecentWrites>,
}

impl ChangeFeed {
    pub(crate) fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>) -> Self {
        Self {
            ctx,
            replicas,
            mirrors: Mutex::default(),
            backfills: Semaphore::new(limits::WATCH_BACKFILLS_MAX),
            watches: Arc::default(),
            writes: Arc::default(),
        }
    }

    /// Tells the tails, if there are any, of a write that this node is about to acknowledge.
    pub(crate) fn note_write(&self, request: &WriteRequest, header: &ResponseHeader) {
        if 1 < Arc::strong_count(&self.writes) {
            self.writes.note(request, header);
        }
    }

    fn cluster(&self) -> ClusterId {
        self.ctx.with_cluster_map(ClusterMap::cluster)
    }

    /// Returns the cursors that `position` stands for, where today's shards end at `heads`.
    fn cursors_to_resume(&self, position: &str, heads: Cursors) -> Option<Cursors> {
        let position = parse_position(self.cluster(), position)?;
        let table = self.ctx.routing_table();
        let map = table.cluster_map();
        if position.keys().any(|shard| map.is_past_shard(*shard) && map.present_or_past_shard(*shard).is_none()) {
            // So long ago that the map has forgotten those shards: the watch begins with gaps.
            return Some(heads.into_keys().map(|shard| (shard, WatchEventCursor::default())).collect_map());
        }
        leads_to(map, &position, &heads).then_some(position)
    }

    /// Watches all databases of one shard up to its seal: from `start`, or else from now on.
    pub(crate) async fn watch_shard(
        self: &Arc<Self>,
        shard: ShardId,
        start: Option<WatchEventCursor>,
        deadline: Instant,
    ) -> Result<PrefixWatch, RequestRefusal> {
        let cursor = match start {
            Some(cursor) => cursor,
            None => self.find_head(shard, &HistoryRequest::Head, deadline).await?,
        };
        Ok(PrefixWatch { follows_children: false, ..PrefixWatch::new(self, [(shard, cursor)].into(), Bytes::new()) })
    }
}

/// What a watch yields: a change of a key, or word that changes were missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchItem {
    Event(ShardId, KeyEvent),
    /// Events of this shard may be missing at this point of the watch: no reachable replica has them any more.
    Gap(ShardId),
}

/// Why a watch of keys was not opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenWatchError {
    /// The position to resume from cannot be used.
    #[error("the position is damaged, belongs to another cluster, or is ahead of this one")]
    BadPosition,
    /// A shard cannot be reached, or the caller may not watch.
    #[error(transparent)]
    Unavailable(#[from] RequestRefusal),
}

/// A watch cannot follow this shard from this node. The watch's position stays valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node reaches no up-to-date replica of shard {0}")]
pub struct WatchStalledError(pub ShardId);

/// A stream of the changes of keys with a prefix, over several shards. It can be resumed at any node.
#[derive(Debug)]
pub struct PrefixWatch {
    feed: Arc<ChangeFeed>,
    cluster: ClusterId,
    /// The database that is watched. `None`: all databases.
    db: Option<Database>,
    prefix: Bytes,
    /// The node, acting for the client. `None`: the node watches for itself.
    client: Option<Node>,
    shards: Vec<WatchedShard>,
    /// Whether the watch goes on with the children of a shard that is split or merged.
    follows_children: bool,
    /// The index of the shard that was read last. Shards take turns.
    current: usize,
    /// The events that were read from the current shard and are not yielded yet.
    page: WatchEventPage,
    /// When the next pass of reading all shards may begin.
    next_pass: Instant,
    /// Counts the watches of the node.
    watches: Arc<()>,
}

/// How far a [`PrefixWatch`] has come in one shard.
#[derive(Debug)]
struct WatchedShard {
    reader: ShardEventReader,
    /// Whether the current pass has read the shard to its end.
    has_had_turn: bool,
    /// Since when the watch has been at the shard's seal without knowing its children.
    sealed_at: Option<Instant>,
}

impl WatchedShard {
    fn new((shard, cursor): (ShardId, WatchEventCursor)) -> Self {
        Self { reader: ShardEventReader::new(shard, cursor), has_had_turn: false, sealed_at: None }
    }
}

impl<'a> EventsHandle<'a> {
    /// Watches the keys with this prefix, after a [position](PrefixWatch::resume_token) or from now on.
    pub fn watch(
        self,
        db: Database,
        prefix: Bytes,
        after: Option<&'a str>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<PrefixWatch, OpenWatchError>> {
        Box::pin(async move {
            self.authorize_watch(db, &prefix).map_err(RequestRefusal::from)?;
            let feed = &self.inner.feed;
            let mut cursors = feed.heads(|_| true, &HistoryRequest::Head, deadline).await?;
            if let Some(after) = after {
                cursors = feed.cursors_to_resume(after, cursors).ok_or(OpenWatchError::BadPosition)?;
            }
            Ok(PrefixWatch { db: Some(db), client: Some(self.node.clone()), ..PrefixWatch::new(feed, cursors, prefix) })
        })
    }

    fn authorize_watch(self, db: Database, prefix: &[u8]) -> Result<(), AccessDenied> {
        self.node
            .authorize(|rights| rights.in_db(db).permitted_subprefixes(&CommandPermission::WATCH, prefix).map(drop))
            .map(drop)
    }
}

impl PrefixWatch {
    /// Watches all databases of these shards, of which there is at least one.
    fn new(feed: &Arc<ChangeFeed>, cursors: Cursors, prefix: Bytes) -> Self {
        Self {
            feed: Arc::clone(feed),
            cluster: feed.cluster(),
            db: None,
            prefix,
            client: None,
            shards: cursors.into_iter().map(WatchedShard::new).collect(),
            follows_children: true,
            current: 0,
            page: WatchEventPage::default(),
            next_pass: Instant::now(),
            watches: Arc::clone(&feed.watches),
        }
    }

    /// Fails once the client may watch no key with the watch's prefix. The watch then yields nothing, and keeps its
    /// position.
    pub fn authorize(&self) -> Result<(), AccessDenied> {
        self.client
            .as_ref()
            .map_or(Ok(()), |node| node.events().authorize_watch(self.db.unwrap_or_default(), &self.prefix))
    }

    /// Returns the position right after the last item that the watch has yielded.
    pub fn resume_token(&self) -> String {
        format_position(self.cluster, &self.shards.iter().map(|it| (it.reader.shard, it.reader.cursor)).collect_map())
    }

    /// Whether a watch that does not follow children has yielded all events of its shards.
    pub(crate) fn has_ended(&self) -> bool {
        !self.follows_children && self.shards.iter().all(|watched| watched.reader.is_drained())
    }

    /// Returns the next item, or `None` if there is none for [`limits::WATCH_PROGRESS_INTERVAL`]. Meanwhile the watch's
    /// position moves past changes of keys that it does not watch. Cancelling the call loses nothing.
    pub fn next_item(&mut self) -> BoxFuture<'_, Result<Option<WatchItem>, WatchStalledError>> {
        Box::pin(async move {
            let deadline = Instant::now() + limits::WATCH_PROGRESS_INTERVAL;
            loop {
                let item = self.next_buffered();
                if item.is_some() || deadline <= Instant::now() || self.authorize().is_err() || self.has_ended() {
                    return Ok(item);
                }
                // A long way through history must not keep the node from its other work.
                yield_now().await;
                self.load_next_page_or_wait(deadline).await?;
            }
        })
    }

    /// Returns the next item if it has been read already. Keys that the client may not watch are passed over.
    pub fn next_buffered(&mut self) -> Option<WatchItem> {
        let rights = self.client.as_ref().map_or(Ok(None), Node::caller_rights_if_restricted).ok()?;
        let Some(rights) = rights else { return self.pop_item() };
        let rights = rights.in_db(self.db.unwrap_or_default());
        rights.permitted_subprefixes(&CommandPermission::WATCH, &self.prefix).ok()?;
        std::iter::from_fn(|| self.pop_item()).find(|item| match item {
            WatchItem::Event(_, event) => rights.has_prefix_for(RequiredAccess::Watch, event.key.as_bytes()),
            WatchItem::Gap(_) => true,
        })
    }

    fn pop_item(&mut self) -> Option<WatchItem> {
        let ShardEventReader { shard, cursor, .. } = &mut self.shards[self.current].reader;
        if *cursor < self.page.start {
            *cursor = self.page.start;
            return Some(WatchItem::Gap(*shard));
        }
        let event = std::iter::from_fn(|| self.page.pop()).find(|it| self.db.is_none_or(|db| db == it.key.db()));
        *cursor = if self.page.is_empty() { self.page.end.max(*cursor) } else { self.page.start };
        event.map(|event| WatchItem::Event(*shard, event))
    }

    /// Reads a page of the next shard that has unread events, or else waits until a shard has some.
    async fn load_next_page_or_wait(&mut self, deadline: Instant) -> Result<(), WatchStalledError> {
        if self.next_pass <= Instant::now() {
            self.schedule_next_pass();
        }
        let mut tables = self.feed.ctx.watch_routing_table();
        let table = Arc::clone(&tables.borrow_and_update());
        self.replace_sealed_shards(table.cluster_map())?;
        let mut idle = Vec::new();
        for step in 1..=self.shards.len() {
            let at = (self.current + step) % self.shards.len();
            if self.shards[at].reader.is_drained() {
                continue;
            }
            let history = self.shards[at].reader.history(&self.feed)?;
            let WatchedShard { reader: ShardEventReader { shard, cursor, .. }, has_had_turn, .. } = self.shards[at];
            if has_had_turn || history.end_cursor() <= cursor {
                idle.push((history, cursor));
                continue;
            }
            let mut page = history.read_page(cursor, &self.prefix);
            if cursor < page.start {
                let older = self.feed.backfill(shard, cursor, &self.prefix).await;
                page = older.filter(|older| older.start < page.start).unwrap_or(page);
            }
            self.shards[at].has_had_turn = history.end_cursor() <= page.end;
            (self.current, self.page) = (at, page);
            return Ok(());
        }
        sleep_until(self.next_pass).await;
        let waits = idle.iter().map(|(history, cursor)| history.wait_for_events_after(*cursor));
        tokio::select! {
            biased;
            () = async { drop(select_all(waits).await) }, if !idle.is_empty() => {}
            _changed = tables.changed() => {}
            () = sleep_until(deadline) => {}
        }
        Ok(())
    }

    /// Goes on with the children of the shards that are read to their seals.
    fn replace_sealed_shards(&mut self, map: &ClusterMap) -> Result<(), WatchStalledError> {
        let mut at = 0;
        while let Some(watched) = self.shards.get_mut(at).filter(|_| self.follows_children) {
            let shard = watched.reader.shard;
            at += 1;
            if !(watched.reader.is_drained() || Mutant::WatchFollowsMap.is_enabled() && map.is_past_shard(shard)) {
                continue;
            }
            let waited = watched.sealed_at.get_or_insert_with(Instant::now).elapsed();
            if map.reshard_that_ended(shard).is_none() && limits::WATCH_STALENESS_MAX < waited {
                return Err(WatchStalledError(shard));
            }
            let is_drained = |shard| self.shards.iter().any(|it| it.reader.shard == shard && it.reader.is_drained());
            if let Some(reshard) = drained_reshard(map, shard, is_drained) {
                self.shards.retain(|watched| reshard.parent(watched.reader.shard).is_none());
                self.shards
                    .extend(reshard.children.iter().map(|it| WatchedShard::new((it.id(), first_cursor_of_child()))));
                (self.current, self.page, at) = (0, WatchEventPage::default(), 0);
            }
        }
        Ok(())
    }

    fn schedule_next_pass(&mut self) {
        let watches = u32::try_from(Arc::strong_count(&self.watches)).unwrap_or(u32::MAX);
        let length = limits::WAKE_INTERVAL_PER_WATCH.saturating_mul(watches);
        self.next_pass = Instant::now() + length.max(limits::WATCH_WAKE_INTERVAL_MIN);
        self.shards.iter_mut().for_each(|followed| followed.has_had_turn = false);
    }
}

impl fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Feed({})", self.ctx.node_id())
    }
}
