//! A copy of the history of a shard that has no usable replica here. It exists while watches use it, and costs its
//! source one request at a time however many they are.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::limits;
use crate::node::Inner;
use crate::runtime;
use crate::shard::history::{Cursor, History, Page};
use crate::types::ShardId;

/// What the watches of a node share.
#[derive(Debug)]
pub(in crate::node) struct Mirrors {
    by_shard: Mutex<BTreeMap<ShardId, Weak<Mirror>>>,
    backfills: Semaphore,
    /// Each watch holds a clone, so that they can be counted.
    pub(super) watches: Arc<()>,
}

impl Default for Mirrors {
    fn default() -> Self {
        Self {
            by_shard: Mutex::default(),
            backfills: Semaphore::new(limits::WATCH_BACKFILLS_MAX),
            watches: Arc::default(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Mirror {
    history: Arc<History>,
    /// When a replica last answered.
    updated: Mutex<Instant>,
}

impl Mirror {
    /// Returns the copy, unless no replica has answered for too long.
    pub(super) fn history(&self) -> Option<Arc<History>> {
        let is_fresh = self.updated().elapsed() <= limits::WATCH_STALENESS_MAX;
        is_fresh.then(|| Arc::clone(&self.history))
    }

    fn updated(&self) -> MutexGuard<'_, Instant> {
        self.updated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// Returns the mirror of a shard. A new one begins at `start`.
    pub(super) fn mirror(self: &Arc<Self>, shard: ShardId, start: Cursor) -> Arc<Mirror> {
        let mut mirrors = self.mirrors.by_shard.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(mirror) = mirrors.get(&shard).and_then(Weak::upgrade) {
            return mirror;
        }
        let history = Arc::new(History::new(start, self.history_bytes_max()));
        let mirror = Arc::new(Mirror { history, updated: Mutex::new(Instant::now()) });
        mirrors.insert(shard, Arc::downgrade(&mirror));
        self.own(runtime::spawn(Arc::clone(self).update_mirror(shard, Arc::downgrade(&mirror))));
        mirror
    }

    async fn update_mirror(self: Arc<Self>, shard: ShardId, mirror: Weak<Mirror>) {
        while let Some(mirror) = mirror.upgrade() {
            let page = self.fetch_page(shard, mirror.history.end(), &Bytes::new()).await;
            let Some(page) = page else {
                sleep(limits::WATCH_RETRY_INTERVAL).await;
                continue;
            };
            *mirror.updated() = Instant::now();
            mirror.history.extend(&page);
            if !page.is_full() {
                sleep(limits::WATCH_WAKE_INTERVAL_MIN).await;
            }
        }
    }

    /// Fetches events that are too old for this node, for one watch.
    pub(super) async fn backfill(
        &self,
        shard: ShardId,
        from: Cursor,
        prefix: &Bytes,
    ) -> Option<Page> {
        let _permit = self.mirrors.backfills.acquire().await.expect("it is never closed");
        self.fetch_page(shard, from, prefix).await
    }
}
