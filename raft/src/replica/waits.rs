//! Waiters for key changes, woken by apply.
//!
//! ```text
//!   request -- wait(key) --> queue of the key     apply -- keys of the entry --> wake their queues
//! ```
//!
//! Any replica will do: a woken waiter reads the key linearizably, on whichever node, so spurious
//! wakeups are harmless. None is missed: a waiter registers first and then reads the key, so any later
//! change wakes it. Expiry wakes it only once an entry removes the key, so a waiter that must be prompt times that itself.
//!
//! The queues are the node's, so a waiter keeps its place when its shard is split or merged. Without waiters, an entry costs only atomic loads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use steadfast_codec::types::{Key, Slot};
use steadfast_state::keyspace::event::{KeyEffect, KeyEvent};
use tokio::sync::Notify;

use super::Shard;

#[derive(Clone, Debug, Default)]
pub struct KeyWaitQueues(Arc<KeyWaitQueuesInner>);

#[derive(Debug, Default)]
struct KeyWaitQueuesInner {
    count: AtomicUsize,
    /// The waiters that are single requests.
    single_requests: AtomicUsize,
    by_key: Mutex<BTreeMap<Key, Vec<Arc<Notify>>>>,
    elsewhere: OnceLock<Arc<dyn RemoteWaiters>>,
}

/// What a node knows of the waiters on other nodes. Their replicas wake them only once they hear of a commit.
pub trait RemoteWaiters: Debug + Send + Sync {
    fn wait_for_any(&self, keys: &[Key]) -> bool;
}

/// A registration in a key's wait queue, removed on drop.
pub struct KeyWaitRegistration {
    waits: KeyWaitQueues,
    key: Key,
    woken: Arc<Notify>,
    is_single_request: bool,
}

impl KeyWaitQueues {
    /// Wakes the waiters of the keys that an entry changed, once per key however often it changed, because the state is
    /// locked meanwhile.
    pub(crate) fn wake(&self, changes: &[Key]) {
        if changes.is_empty() || self.0.count.load(Ordering::Acquire) == 0 {
            return;
        }
        let changed: BTreeSet<&Key> = changes.iter().collect();
        let lines = self.0.by_key.lock();
        let woken = changed.into_iter().filter_map(|key| lines.get(key)).flatten();
        woken.for_each(|it| it.notify_one());
    }

    /// Wakes the waiters of the keys that have expired, such as the consumers of a stream.
    pub(crate) fn wake_expired(&self, events: &[KeyEvent]) {
        if 0 < self.0.count.load(Ordering::Acquire) {
            let expired = events.iter().filter(|event| event.effect == KeyEffect::Expired);
            self.wake(&expired.map(|event| event.key.clone()).collect::<Vec<_>>());
        }
    }

    /// Says who knows the waiters on other nodes. The first that is named stays.
    pub fn set_remote_waiters(&self, waiters: Arc<dyn RemoteWaiters>) {
        self.0.elsewhere.get_or_init(|| waiters);
    }

    pub(super) fn are_awaited_elsewhere(&self, keys: &[Key]) -> bool {
        self.0.elsewhere.get().is_some_and(|waiters| waiters.wait_for_any(keys))
    }

    /// Returns how many waiters are single requests.
    pub fn request_count(&self) -> usize {
        self.0.single_requests.load(Ordering::Acquire)
    }

    /// Wakes all waiters, for when a replica's state was replaced.
    pub(crate) fn wake_all(&self) {
        self.0.by_key.lock().values().flatten().for_each(|it| it.notify_one());
    }
}

impl KeyWaitRegistration {
    /// Registers a waiter for `key`, on behalf of a single request or of many.
    pub fn new(waits: KeyWaitQueues, key: Key, is_single_request: bool) -> Self {
        let woken = Arc::new(Notify::new());
        {
            let mut lines = waits.0.by_key.lock();
            waits.0.count.fetch_add(1, Ordering::AcqRel);
            waits.0.single_requests.fetch_add(is_single_request.into(), Ordering::AcqRel);
            lines.entry(key.clone()).or_default().push(Arc::clone(&woken));
        }
        Self { waits, key, woken, is_single_request }
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Waits until the key may have changed since the last call, or since the waiter registered.
    pub async fn changed(&self) {
        self.woken.notified().await;
    }
}

impl Drop for KeyWaitRegistration {
    fn drop(&mut self) {
        let mut lines = self.waits.0.by_key.lock();
        if let Some(line) = lines.get_mut(&self.key) {
            line.retain(|it| !Arc::ptr_eq(it, &self.woken));
            if line.is_empty() {
                lines.remove(&self.key);
            }
        }
        self.waits.0.count.fetch_sub(1, Ordering::AcqRel);
        self.waits.0.single_requests.fetch_sub(self.is_single_request.into(), Ordering::AcqRel);
    }
}

impl Debug for KeyWaitRegistration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyWaitLocation").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Shard {
    /// Returns how many waiters wait for keys of this shard.
    pub fn key_waiter_count(&self) -> u64 {
        let content = self.read_applied_state();
        let lines = self.inner.replica.waits.0.by_key.lock();
        lines.iter().filter(|(key, _)| content.state.owns_slot(Slot::for_key(key))).map(|(_, it)| it.len() as u64).sum()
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
        let waits = KeyWaitQueues::default();
        let woken = Arc::new(Notify::new());
        waits.0.by_key.lock().insert(key.clone(), vec![Arc::clone(&woken)]);
        waits.0.count.store(1, Ordering::Release);
        let mut waiting = Box::pin(woken.notified());
        assert_eq!((&mut waiting).now_or_never(), None);
        waits.wake(&vec![key; 3]);
        assert_eq!(waiting.now_or_never(), Some(()));
        assert_eq!(woken.notified().now_or_never(), None, "another wake is another read");
    }
}
