//! A position in the history of one shard, and the ways to read on from there. Watches, tails and near caches share it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, ShardId};
use steadfast_raft::replica::history::{ShardEventHistory, WatchEventCursor, WatchEventPage};
use steadfast_state::commands::key::delete::DELPREFIX;
use tokio::time::{sleep, timeout};

use super::remote::HistoryMirror;
use super::{ChangeFeed, WatchStalledError};

/// How long a `ShardEventReader` waits at one source of a shard's events, before it checks whether to read another
/// instead.
const HISTORY_RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The keys that a client-side cache must drop.
#[derive(Debug)]
pub enum InvalidatedKeys {
    /// A key for each event, so a key may repeat. The keys in `flushed` were removed by a flush or a deletion by
    /// prefix.
    Some { keys: Vec<Key>, flushed: Vec<Key> },
    /// Any key may have changed: events are missing, as after a large flush, or a shard is out of reach.
    All,
}

/// Reads the events of one shard, wherever its replicas are.
#[derive(Debug)]
pub(super) struct ShardEventReader {
    pub(super) shard: ShardId,
    /// All events before this cursor have been passed on.
    pub(super) cursor: WatchEventCursor,
    /// The revision of the last event that was passed on as [`InvalidatedKeys`].
    pub(super) revision: Revision,
    /// Keeps the shard's mirror running while no local replica is usable.
    mirror: Option<Arc<HistoryMirror>>,
}

impl ShardEventReader {
    pub(super) fn new(shard: ShardId, cursor: WatchEventCursor) -> Self {
        Self { shard, cursor, revision: Revision(0), mirror: None }
    }

    /// Whether all events of a shard that has been split or merged have been passed on.
    pub(super) fn is_drained(&self) -> bool {
        self.cursor == WatchEventCursor::SEALED
    }

    /// Returns the shard's recent events, from the local replica or as copied from another node: replicas come, go and
    /// fall behind.
    pub(super) fn history(&mut self, feed: &Arc<ChangeFeed>) -> Result<Arc<ShardEventHistory>, WatchStalledError> {
        if let Some(history) = feed.local_history(self.shard) {
            self.mirror = None;
            return Ok(history);
        }
        let mirror = self.mirror.get_or_insert_with(|| feed.get_or_start_mirror(self.shard, self.cursor));
        mirror.history_if_fresh().ok_or(WatchStalledError(self.shard))
    }

    /// Waits for the next changes of any keys, however long the shard is out of reach.
    pub(super) async fn next_changes(&mut self, feed: &Arc<ChangeFeed>) -> InvalidatedKeys {
        loop {
            let Ok(history) = self.history(feed) else {
                sleep(limits::WATCH_RETRY_INTERVAL).await;
                continue;
            };
            if timeout(HISTORY_RECHECK_INTERVAL, history.wait_for_events_after(self.cursor)).await.is_ok() {
                return self.advance(history.read_page(self.cursor, b""));
            }
        }
    }

    /// Returns the next changes of keys with `prefix`, for a single request, which is not worth a running copy of the
    /// shard's events. The shard must have committed beyond the cursor.
    pub(super) async fn fetch_changes(&mut self, feed: &ChangeFeed, prefix: &Bytes) -> InvalidatedKeys {
        loop {
            if let Some(history) = feed.local_history(self.shard)
                && timeout(limits::HISTORY_POLL_MAX, history.wait_for_events_after(self.cursor)).await.is_ok()
            {
                return self.advance(history.read_page(self.cursor, prefix));
            }
            match feed.backfill(self.shard, self.cursor, prefix).await.filter(|page| self.cursor < page.end) {
                Some(page) => return self.advance(page),
                None => sleep(limits::WATCH_RETRY_INTERVAL).await,
            }
        }
    }

    /// Moves to the end of a page of events, and returns what has changed on the way.
    fn advance(&mut self, mut page: WatchEventPage) -> InvalidatedKeys {
        if std::mem::replace(&mut self.cursor, page.end) < page.start {
            return InvalidatedKeys::All;
        }
        let (mut keys, mut flushed) = (Vec::new(), Vec::new());
        while let Some(event) = page.pop() {
            self.revision = event.revision;
            if event.operation == DELPREFIX.name { &mut flushed } else { &mut keys }.push(event.key);
        }
        InvalidatedKeys::Some { keys, flushed }
    }
}
