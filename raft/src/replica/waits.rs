//! Waiters for key changes, woken by apply.
//!
//! ```text
//!   request -- wait(key) --> queue of the key     apply -- keys of the entry --> wake their queues
//! ```
//!
//! Any replica will do: a woken waiter reads the key linearizably, on whichever node, so spurious
//! wakeups are harmless. None is missed: a waiter registers first and then reads the key, so any later
//! change wakes it. Expiry is not a write, so the waiter must time that itself.
//!
//! Without waiters, an entry costs one atomic load.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use steadfast_codec::types::Key;
use tokio::sync::Notify;

use super::Shard;

/// A replica's wait queues.
#[derive(Clone, Debug, Default)]
pub struct KeyWaits(Arc<Lines>);

#[derive(Debug, Default)]
struct Lines {
    /// The number of waiters, over all keys.
    count: AtomicUsize,
    /// Those of single requests.
    requests: AtomicUsize,
    by_key: Mutex<BTreeMap<Key, Vec<Arc<Notify>>>>,
}

/// A registration in a key's wait queue, removed on drop.
pub struct KeyWait {
    waits: KeyWaits,
    key: Key,
    woken: Arc<Notify>,
    is_requests: bool,
}

impl KeyWaits {
    /// Wakes the waiters of the keys that an entry changed, once per key however often it changed,
    /// because apply holds the state's lock meanwhile.
    pub fn wake(&self, changes: &[Key]) {
        if changes.is_empty() || self.0.count.load(Ordering::Acquire) == 0 {
            return;
        }
        let changed: BTreeSet<&Key> = changes.iter().collect();
        let lines = self.lines();
        let woken = changed.into_iter().filter_map(|key| lines.get(key)).flatten();
        woken.for_each(|it| it.notify_one());
    }

    /// Wakes all: the state was replaced.
    pub fn wake_all(&self) {
        self.lines().values().flatten().for_each(|it| it.notify_one());
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<Key, Vec<Arc<Notify>>>> {
        self.0.by_key.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl KeyWait {
    /// Registers, for a single request or for many.
    pub fn new(waits: KeyWaits, key: Key, is_requests: bool) -> Self {
        let woken = Arc::new(Notify::new());
        {
            let mut lines = waits.lines();
            waits.0.count.fetch_add(1, Ordering::AcqRel);
            waits.0.requests.fetch_add(is_requests.into(), Ordering::AcqRel);
            lines.entry(key.clone()).or_default().push(Arc::clone(&woken));
        }
        Self { waits, key, woken, is_requests }
    }

    /// Waits until the key may have changed since this was last called, or since the beginning.
    pub async fn woken(&self) {
        self.woken.notified().await;
    }
}

impl Drop for KeyWait {
    fn drop(&mut self) {
        let mut lines = self.waits.lines();
        if let Some(line) = lines.get_mut(&self.key) {
            line.retain(|it| !Arc::ptr_eq(it, &self.woken));
            if line.is_empty() {
                lines.remove(&self.key);
            }
        }
        self.waits.0.count.fetch_sub(1, Ordering::AcqRel);
        self.waits.0.requests.fetch_sub(self.is_requests.into(), Ordering::AcqRel);
    }
}

impl std::fmt::Debug for KeyWait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyWait").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Shard {
    /// Registers for `key`, for a single request or for many. The node limits the number.
    pub fn wait_for(&self, key: Key, is_requests: bool) -> KeyWait {
        KeyWait::new(self.inner.replica.waits.clone(), key, is_requests)
    }

    /// Returns the number of waiters over all keys.
    pub fn key_waits(&self) -> u64 {
        self.inner.replica.waits.0.count.load(Ordering::Acquire) as u64
    }

    /// Returns how many of them are those of single requests.
    pub fn waiting_requests(&self) -> usize {
        self.inner.replica.waits.0.requests.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn key_waiters_wake_once_per_entry() {
        let key = Key::try_from(Bytes::from_static(b"a")).expect("short");
        let waits = KeyWaits::default();
        let woken = Arc::new(Notify::new());
        waits.lines().insert(key.clone(), vec![Arc::clone(&woken)]);
        waits.0.count.store(1, Ordering::Release);
        let mut waiting = Box::pin(woken.notified());
        assert_eq!((&mut waiting).now_or_never(), None);
        waits.wake(&vec![key; 3]);
        assert_eq!(waiting.now_or_never(), Some(()));
        assert_eq!(woken.notified().now_or_never(), None, "another wake is another read");
    }
}
