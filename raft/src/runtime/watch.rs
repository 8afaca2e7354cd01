//! Watch channels that wake their waiters in FIFO order.
//!
//! The value and its lock come from tokio's channel; versions and waiting are ours. tokio spreads
//! waiters over eight randomly chosen lists to reduce lock contention, but our channels have few
//! waiters, and simulations must be reproducible (decision 16). Also, openraft sets several such
//! values per entry, and tokio's eight lists, always empty, took over 1% of a node's CPU time. So
//! tokio is always told that nothing has changed.
//!
//! Senders change the value, then its version, then wake; receivers register first and then check the
//! version. So no change is missed, on any number of threads.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft_rt::{OptionalSend, OptionalSync};
use tokio::sync::{Notify, watch as tokio_watch};

pub use tokio_watch::Ref;

/// openraft's interface to these channels.
#[derive(Clone, Copy, Debug)]
pub struct InOrder;

/// The end that sets the value. Clones share it; the channel closes with the last.
#[derive(Debug)]
pub struct Sender<T> {
    // The order of the fields matters: the waiters are woken to find the channel closed.
    value: tokio_watch::Sender<T>,
    line: WakeOnDrop,
}

/// The end that reads the value and waits for it to change. Each clone tracks what it has seen.
pub struct Receiver<T> {
    value: tokio_watch::Receiver<T>,
    line: Arc<WaitQueue>,
    /// The version that was seen last.
    seen: u64,
}

/// The waiters, and the version that they watch.
#[derive(Debug, Default)]
struct WaitQueue {
    /// Grows with each change, under the lock of the value: whoever holds the value knows its version.
    version: AtomicU64,
    waiters: Notify,
}

impl WaitQueue {
    /// Returns the version of a borrowed value, which cannot change meanwhile.
    fn version<T>(&self, _held: &Ref<'_, T>) -> u64 {
        self.version.load(Ordering::Relaxed)
    }
}

/// A sender's handle to the queue, which also wakes it on drop.
#[derive(Clone, Debug, Default)]
struct WakeOnDrop(Arc<WaitQueue>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.waiters.notify_waiters();
    }
}

/// Returns a channel that holds `value`.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T> Sender<T> {
    /// Returns a channel that nobody receives from yet.
    pub fn new(value: T) -> Self {
        Self { value: tokio_watch::Sender::new(value), line: WakeOnDrop::default() }
    }

    /// Returns a receiver that has seen the present value.
    pub fn subscribe(&self) -> Receiver<T> {
        let value = self.value.subscribe();
        let seen = self.line.0.version(&value.borrow());
        Receiver { value, line: Arc::clone(&self.line.0), seen }
    }

    /// Borrows the value. Keep the borrow short: it blocks senders.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    /// Sets a value and returns the previous one, even without receivers.
    pub fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|held| std::mem::swap(held, &mut value));
        value
    }

    /// Changes the value in place.
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.send_if_modified(|value| {
            modify(value);
            true
        });
    }

    /// Changes the value in place, and tells the receivers if `modify` says that it did.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut modified = false;
        self.value.send_if_modified(|value| {
            modified = modify(value);
            if modified {
                self.line.0.version.fetch_add(1, Ordering::Relaxed);
            }
            false
        });
        if modified {
            self.line.0.waiters.notify_waiters();
        }
        modified
    }
}

impl<T> Receiver<T> {
    /// Borrows the value. Keep the borrow short: it blocks senders.
    pub fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    /// Returns the value and counts it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.value.borrow();
        self.seen = self.line.version(&value);
        value
    }

    /// Waits until there is a value that this receiver has not seen, and counts it as seen.
    ///
    /// # Errors
    ///
    /// If the channel is closed and its last value was seen.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let Self { value, line, seen } = &mut *self;
            let in_line = line.waiters.notified();
            // In this order: a value may be set right before the channel closes.
            let closed = value.is_closed();
            let version = line.version(&value.borrow());
            if std::mem::replace(seen, version) != version {
                return Ok(());
            }
            if closed {
                return Err(RecvError(()));
            }
            in_line.await;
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
            if let Some(value) = self.seen_if(&mut wanted) {
                return Ok(value);
            }
            self.changed().await?;
        }
    }
}

impl<T: Clone> Receiver<T> {
    /// Counts the value as seen and returns it, if it is `wanted`.
    fn seen_if(&mut self, wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        let value = self.borrow_and_update();
        wanted(&value).then(|| value.clone())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), line: self.line.clone() }
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), line: Arc::clone(&self.line), seen: self.seen }
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("value", &self.value).finish_non_exhaustive()
    }
}

impl Watch for InOrder {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        channel(value)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<InOrder, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.value.is_closed() {
            return Err(SendError(value));
        }
        drop(self.send_replace(value));
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        self.send_if_modified(modify)
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.subscribe()
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<InOrder, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        self.changed().await
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.borrow_and_update()
    }
}
