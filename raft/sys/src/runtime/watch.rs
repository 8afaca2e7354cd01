//! Watch channels that wake their waiters in FIFO order.
//!
//! tokio's channel spreads waiters over eight randomly chosen lists to reduce lock contention. Our channels have few
//! waiters, and simulations must be reproducible (decision 6). Also, openraft sets a dozen such values per entry, so
//! a channel is one small allocation: with many shards, each cache line that it spans is a miss.
//!
//! Senders change the value and its version, then wake; receivers register first and then check the version. So no
//! change is missed, on any number of threads.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft_rt::{OptionalSend, OptionalSync};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// A borrowed value. Keep the borrow short: it blocks senders.
pub type WatchChannelReadGuard<'a, T> = RwLockReadGuard<'a, T>;

#[derive(Clone, Copy, Debug)]
pub struct LatestValueChannel;

/// The end of a watch channel that sets the value. Clones share the channel, which closes with the last of them.
#[derive(Debug)]
pub struct LatestValueSender<T>(Arc<LatestValueChannelState<T>>);

/// The end of a watch channel that reads the value and waits for it to change. Each clone tracks what it has seen.
pub struct LatestValueReceiver<T> {
    shared: Arc<LatestValueChannelState<T>>,
    /// The version of the value that this receiver saw last.
    seen: u64,
}

#[derive(Debug)]
struct LatestValueChannelState<T> {
    value: RwLock<T>,
    /// Grows with each change, under the lock of the value: whoever holds the value knows its version.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    waiters: Notify,
}

impl<T> LatestValueChannelState<T> {
    fn borrow(&self) -> WatchChannelReadGuard<'_, T> {
        self.value.read()
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }
}

pub fn channel<T>(value: T) -> (LatestValueSender<T>, LatestValueReceiver<T>) {
    let sender = LatestValueSender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> LatestValueSender<T> {
    /// Creates a channel with no receivers.
    pub fn new(value: T) -> Self {
        Self(Arc::new(LatestValueChannelState {
            value: RwLock::new(value),
            version: 0.into(),
            senders: 1.into(),
            receivers: 0.into(),
            waiters: Notify::new(),
        }))
    }

    /// Returns a receiver that has seen the present value.
    pub fn subscribe(&self) -> LatestValueReceiver<T> {
        LatestValueReceiver::new(&self.0, self.0.version())
    }

    pub fn borrow(&self) -> WatchChannelReadGuard<'_, T> {
        self.0.borrow()
    }

    /// Sets a value and returns the previous one, even without receivers.
    pub fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|held| std::mem::swap(held, &mut value));
        value
    }

    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Modifies the value in place, and notifies receivers if `modify` returns true.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        let modified = modify(&mut value);
        if modified {
            self.0.version.fetch_add(1, Ordering::SeqCst);
            drop(value);
            self.0.waiters.notify_waiters();
        }
        modified
    }
}

impl<T> LatestValueReceiver<T> {
    fn new(shared: &Arc<LatestValueChannelState<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::SeqCst);
        Self { shared: Arc::clone(shared), seen }
    }

    pub fn borrow(&self) -> WatchChannelReadGuard<'_, T> {
        self.shared.borrow()
    }

    /// Returns the value and counts it as seen.
    pub fn borrow_and_update(&mut self) -> WatchChannelReadGuard<'_, T> {
        let value = self.shared.borrow();
        self.seen = self.shared.version();
        value
    }

    /// Waits until there is a value that this receiver has not seen, and counts it as seen.
    ///
    /// # Errors
    ///
    /// If the channel is closed and its last value was seen.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let woken = self.shared.waiters.notified();
            // In this order: a value may be set right before the channel closes.
            let is_closed = self.shared.senders.load(Ordering::SeqCst) == 0;
            let version = self.shared.version();
            if std::mem::replace(&mut self.seen, version) != version {
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            woken.await;
        }
    }

    /// Waits for a value that is `wanted`, returns it and counts it as seen.
    ///
    /// # Errors
    ///
    /// If the channel is closed and its last value is not wanted.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&T) -> bool) -> Result<T, RecvError>
    where
        T: Clone,
    {
        loop {
            if let Some(value) = self.mark_seen_and_get_if(&mut wanted) {
                return Ok(value);
            }
            self.changed().await?;
        }
    }
}

impl<T: Clone> LatestValueReceiver<T> {
    /// Counts the value as seen and returns it, if it is `wanted`.
    fn mark_seen_and_get_if(&mut self, wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        let value = self.borrow_and_update();
        wanted(&value).then(|| value.clone())
    }
}

impl<T> Clone for LatestValueSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for LatestValueSender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.waiters.notify_waiters();
        }
    }
}

impl<T: Default> Default for LatestValueSender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for LatestValueReceiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for LatestValueReceiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::SeqCst);
    }
}

impl<T: fmt::Debug> fmt::Debug for LatestValueReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("value", &self.shared.value).finish_non_exhaustive()
    }
}

impl Watch for LatestValueChannel {
    type Sender<T: OptionalSend + OptionalSync> = LatestValueSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = LatestValueReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = WatchChannelReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (LatestValueSender<T>, LatestValueReceiver<T>) {
        channel(value)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<LatestValueChannel, T> for LatestValueSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::SeqCst) == 0 {
            return Err(SendError(value));
        }
        drop(self.send_replace(value));
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        self.send_if_modified(modify)
    }

    fn borrow_watched(&self) -> WatchChannelReadGuard<'_, T> {
        self.borrow()
    }

    fn subscribe(&self) -> LatestValueReceiver<T> {
        self.subscribe()
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<LatestValueChannel, T> for LatestValueReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        self.changed().await
    }

    fn borrow_watched(&self) -> WatchChannelReadGuard<'_, T> {
        self.borrow()
    }

    fn borrow_and_update(&mut self) -> WatchChannelReadGuard<'_, T> {
        self.borrow_and_update()
    }
}
