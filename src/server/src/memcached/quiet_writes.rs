//! Makes a request wait for the writes without a reply that other connections of this port have sent for its key.
//!
//! memcached applies a write as it arrives. So a program that stores with `noreply`, as pymemcache does by default, reads
//! its value back through any connection of its pool. Here the write is still being replicated by then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use steadfast_sys::runtime::watch::LatestValueSender;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

type HasEnded = Arc<LatestValueSender<bool>>;

/// The quiet writes of a port that have not ended.
#[derive(Debug, Default)]
pub(crate) struct QuietWrites {
    /// By the hash of its key and its number, each write's sign that it has ended.
    by_key: Mutex<BTreeMap<(u64, usize), HasEnded>>,
    /// Lets requests skip `by_key` while it is empty.
    count: AtomicUsize,
    last_batch: AtomicUsize,
}

/// The quiet writes that one connection has queued. Dropping the batch ends them.
#[derive(Debug)]
pub(super) struct QuietBatch {
    all: Arc<QuietWrites>,
    number: usize,
    keys: Vec<u64>,
    has_ended: HasEnded,
}

impl QuietWrites {
    pub(super) fn begin_batch(self: &Arc<Self>) -> QuietBatch {
        let number = self.last_batch.fetch_add(1, Relaxed);
        QuietBatch { all: Arc::clone(self), number, keys: Vec::new(), has_ended: LatestValueSender::new(false).into() }
    }

    /// Returns the signs of the batches that write `key` and are older than `own`, so that no two wait for each other.
    pub(super) fn earlier(&self, key: &[u8], own: Option<&QuietBatch>) -> Vec<HasEnded> {
        if self.count.load(Relaxed) == 0 {
            return Vec::new();
        }
        let (hash, own) = (xxh3_64(key), own.map_or(usize::MAX, |it| it.number));
        self.by_key.lock().range((hash, 0)..(hash, own)).map(|(_, sign)| Arc::clone(sign)).collect()
    }
}

/// Waits until these batches have ended. Their clients may be slow to read, and so hold them up, until `deadline`.
pub(super) async fn wait_for_all(signs: Vec<HasEnded>, deadline: Instant) {
    for sign in signs {
        let _ended_or_due = timeout_at(deadline, sign.subscribe().wait_for(|has_ended| *has_ended)).await.is_ok();
    }
}

impl QuietBatch {
    pub(super) fn add(&mut self, key: &[u8]) {
        let (hash, mut by_key) = (xxh3_64(key), self.all.by_key.lock());
        by_key.insert((hash, self.number), Arc::clone(&self.has_ended));
        self.all.count.store(by_key.len(), Relaxed);
        self.keys.push(hash);
    }
}

impl Drop for QuietBatch {
    fn drop(&mut self) {
        let mut by_key = self.all.by_key.lock();
        self.keys.iter().for_each(|hash| drop(by_key.remove(&(*hash, self.number))));
        self.all.count.store(by_key.len(), Relaxed);
        self.has_ended.send_replace(true);
    }
}
