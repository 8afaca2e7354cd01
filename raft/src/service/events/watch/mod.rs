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
//! 1. From its position on, a watch yields each event of a shard once and in order, or a gap in its place.
//! 2. A new watch yields every write that begins after it was opened, and none that was acknowledged before.
//! 3. A watch pulls. Between two calls it holds one page, and nothing that others wait for.
//! 4. A watch that cannot follow a shard fails instead of staying silent.
//! 5. Watches read in rounds, which get longer the more watches there are: their wake-ups have a bounded rate,
//!    however many entries are applied.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::{select_all, try_join_all};
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{ClusterId, Database, ShardId};
use steadfast_state::keyspace::event::KeyEvent;
use steadfast_state::permissions::{AccessDenied, CommandPermission, RequiredAccess};
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use self::follower::ShardFollower;
use self::remote::HistoryMirror;
use super::EventsHandle;
use crate::node::api::RequestRefusal;
use crate::node::context::NodeContext;
use crate::node::replicas::LocalReplicas;
use crate::replica::history::{WatchEventCursor, WatchEventPage};
use crate::service::Node;

pub mod changes;
mod follower;
pub(crate) mod remote;
pub mod tail;

pub use follower::InvalidatedKeys;

/// A node's access to the recent changes of keys in all shards, at its own replicas or as copied from other nodes.
pub(crate) struct ChangeFeed {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    mirrors: Mutex<BTreeMap<ShardId, Weak<HistoryMirror>>>,
    backfills: Semaphore,
    /// Each watch holds a clone, so the count of references is the count of watches.
    watches: Arc<()>,
}

impl ChangeFeed {
    pub(crate) fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>) -> Self {
        Self {
            ctx,
            replicas,
            mirrors: Mutex::default(),
            backfills: Semaphore::new(limits::WATCH_BACKFILLS_MAX),
            watches: Arc::default(),
        }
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
    /// The index of the shard that was read last. Shards take turns.
    current: usize,
    /// The events that were read from the current shard and are not yielded yet.
    page: WatchEventPage,
    /// When the next round of reading all shards may begin.
    next_round: Instant,
    /// Counts the watches of the node.
    watches: Arc<()>,
}

/// How far a [`PrefixWatch`] has come in one shard.
#[derive(Debug)]
struct WatchedShard {
    follower: ShardFollower,
    /// Whether the current round has read the shard to its end.
    is_drained: bool,
}

impl EventsHandle<'_> {
    /// Watches the keys with this prefix, after a [position](PrefixWatch::resume_token) or from now on.
    pub async fn watch(
        self,
        db: Database,
        prefix: Bytes,
        after: Option<&str>,
        deadline: Instant,
    ) -> Result<PrefixWatch, OpenWatchError> {
        self.authorize_watch(db, &prefix).map_err(RequestRefusal::from)?;
        let shards = self.inner.replicas.all_data_shard_ids_in_cluster()?;
        let mut watch = PrefixWatch::open(&self.inner.feed, &shards, prefix, deadline).await?;
        if let Some(after) = after {
            watch.rewind(after).ok_or(OpenWatchError::BadPosition)?;
        }
        Ok(PrefixWatch { db: Some(db), client: Some(self.node.clone()), ..watch })
    }

    fn authorize_watch(self, db: Database, prefix: &[u8]) -> Result<(), AccessDenied> {
        self.node
            .authorize(|rights| rights.in_db(db).permitted_subprefixes(&CommandPermission::WATCH, prefix).map(drop))
            .map(drop)
    }
}

impl PrefixWatch {
    /// Watches all databases of these shards, of which there is at least one, from now on.
    pub(crate) async fn open(
        feed: &Arc<ChangeFeed>,
        shards: &[ShardId],
        prefix: Bytes,
        deadline: Instant,
    ) -> Result<Self, RequestRefusal> {
        let cluster = feed.ctx.directory.member().ok_or(RequestRefusal::NoCluster)?.cluster;
        let follow = |shard| async move {
            let cursor = feed.head_cursor(shard, deadline).await?;
            Ok::<_, RequestRefusal>(WatchedShard { follower: ShardFollower::new(shard, cursor), is_drained: false })
        };
        let shards = try_join_all(shards.iter().copied().map(follow)).await?;
        let watches = Arc::clone(&feed.watches);
        let (feed, page, next_round) = (Arc::clone(feed), WatchEventPage::default(), Instant::now());
        let (client, current) = (None, 0);
        Ok(Self { feed, cluster, db: None, prefix, client, shards, current, page, next_round, watches })
    }

    /// Moves a new watch back to a position. A position in the future would skip events, and is refused.
    fn rewind(&mut self, position: &str) -> Option<()> {
        let cursors = parse_resume_token(self.cluster, position)?;
        let cursors = (cursors.len() == self.shards.len()).then_some(cursors)?;
        for (WatchedShard { follower, .. }, cursor) in self.shards.iter_mut().zip(cursors) {
            follower.cursor = (cursor <= follower.cursor).then_some(cursor)?;
        }
        Some(())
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
        format_resume_token(self.cluster, self.shards.iter().map(|watched| watched.follower.cursor))
    }

    /// Returns the next item, or `None` if there is none for [`limits::WATCH_PROGRESS_INTERVAL`]. Meanwhile the watch's
    /// position moves past changes of keys that it does not watch. Cancelling the call loses nothing.
    pub async fn next(&mut self) -> Result<Option<WatchItem>, WatchStalledError> {
        let deadline = Instant::now() + limits::WATCH_PROGRESS_INTERVAL;
        loop {
            let item = self.next_buffered();
            if item.is_some() || deadline <= Instant::now() || self.authorize().is_err() {
                return Ok(item);
            }
            // A long way through history must not keep the node from its other work.
            yield_now().await;
            self.load_next_page_or_wait(deadline).await?;
        }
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
        let ShardFollower { shard, cursor, .. } = &mut self.shards[self.current].follower;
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
        if self.next_round <= Instant::now() {
            self.schedule_next_poll_round();
        }
        let mut idle = Vec::new();
        for step in 1..=self.shards.len() {
            let at = (self.current + step) % self.shards.len();
            let history = self.shards[at].follower.history(&self.feed)?;
            let WatchedShard { follower: ShardFollower { shard, cursor, .. }, is_drained } = self.shards[at];
            if is_drained || history.end_cursor() <= cursor {
                idle.push((history, cursor));
                continue;
            }
            let mut page = history.read_page(cursor, &self.prefix);
            if cursor < page.start {
                let older = self.feed.backfill(shard, cursor, &self.prefix).await;
                page = older.filter(|older| older.start < page.start).unwrap_or(page);
            }
            self.shards[at].is_drained = history.end_cursor() <= page.end;
            (self.current, self.page) = (at, page);
            return Ok(());
        }
        sleep_until(self.next_round).await;
        let waits = idle.iter().map(|(history, cursor)| Box::pin(history.wait_for_events_after(*cursor)));
        tokio::select! {
            biased;
            _first = select_all(waits) => {}
            () = sleep_until(deadline) => {}
        }
        Ok(())
    }

    fn schedule_next_poll_round(&mut self) {
        let watches = u32::try_from(Arc::strong_count(&self.watches)).unwrap_or(u32::MAX);
        let length = limits::WAKE_INTERVAL_PER_WATCH.saturating_mul(watches);
        self.next_round = Instant::now() + length.max(limits::WATCH_WAKE_INTERVAL_MIN);
        self.shards.iter_mut().for_each(|followed| followed.is_drained = false);
    }
}

impl fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Feed({})", self.ctx.node_id())
    }
}

/// Writes a cursor for each shard and a checksum that covers the cluster id, all in hexadecimal:
/// `index[.offset]- ... checksum`, such as `1f-2a.3-9-5c0e11d7`.
fn format_resume_token(cluster: ClusterId, cursors: impl Iterator<Item = WatchEventCursor>) -> String {
    let mut text = String::new();
    for WatchEventCursor { index, offset } in cursors {
        let written = match offset {
            0 => write!(text, "{index:x}-"),
            _ => write!(text, "{index:x}.{offset:x}-"),
        };
        written.expect("a string grows");
    }
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&cluster.0.to_be_bytes());
    checksum.update(text.as_bytes());
    format!("{text}{:08x}", checksum.finalize())
}

/// Accepts exactly what [`format_resume_token()`] returns for this cluster.
fn parse_resume_token(cluster: ClusterId, text: &str) -> Option<Vec<WatchEventCursor>> {
    let cursor = |text: &str| {
        let (index, offset) = text.split_once('.').unwrap_or((text, "0"));
        let index = u64::from_str_radix(index, 16).ok()?;
        Some(WatchEventCursor { index, offset: u32::from_str_radix(offset, 16).ok()? })
    };
    let (cursors, _checksum) = text.rsplit_once('-')?;
    let cursors: Vec<_> = cursors.split('-').map(cursor).collect::<Option<_>>()?;
    (format_resume_token(cluster, cursors.iter().copied()) == text).then_some(cursors)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn watch_position_is_refused_when_damaged_or_foreign() {
        let mut random = StdRng::seed_from_u64(1);
        for shards in (1..5).cycle().take(2_000) {
            let cursor = |_| WatchEventCursor { index: random.random(), offset: random.random_range(0..3) };
            let cursors: Vec<_> = (0..shards).map(cursor).collect();
            let text = format_resume_token(ClusterId(7), cursors.iter().copied());
            assert_eq!(parse_resume_token(ClusterId(7), &text), Some(cursors));
            assert_eq!(parse_resume_token(ClusterId(8), &text), None);
            let (at, mut damaged) = (random.random_range(0..text.len()), text.clone());
            assert_eq!(parse_resume_token(ClusterId(7), &text[..at]), None);
            let other = ["", "-", ".", "+", "0", "ff", "\u{e9}"].choose(&mut random).unwrap();
            damaged.replace_range(at..=at, other);
            assert_eq!(parse_resume_token(ClusterId(7), &damaged).is_some(), damaged == text, "{damaged}");
        }
    }
}
