//! Request coalescing: one answer serves many identical requests.
//!
//! The responder takes the waiting requests first, and only then computes the answer; later
//! requests wait for the next one. So an answer is never older than its request.

use steadfast_codec::limits;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

#[derive(Clone, Debug)]
pub(crate) struct SharedReplyRequester<T> {
    queue: mpsc::Sender<oneshot::Sender<T>>,
}

#[derive(Debug)]
pub(crate) struct SharedReplyRequestReceiver<T> {
    queue: mpsc::Receiver<oneshot::Sender<T>>,
}

/// Requests that share one response.
#[derive(Debug)]
pub struct SharedReplyWaiterBatch<T>(Vec<oneshot::Sender<T>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SharedReplyQueueError {
    Overloaded,
    /// The responder is gone.
    Closed,
}

/// Returns the two ends. At most [`limits::READS_WAITING_MAX`] wait.
pub(crate) fn coalescing_channel<T>() -> (SharedReplyRequester<T>, SharedReplyRequestReceiver<T>) {
    let (sender, queue) = mpsc::channel(limits::READS_WAITING_MAX);
    (SharedReplyRequester { queue: sender }, SharedReplyRequestReceiver { queue })
}

#[derive(Debug)]
pub(crate) struct SharedReplyReceiver<T>(oneshot::Receiver<T>);

impl<T> SharedReplyRequester<T> {
    pub(crate) fn request(&self) -> Result<SharedReplyReceiver<T>, SharedReplyQueueError> {
        let (waiter, response) = oneshot::channel();
        match self.queue.try_send(waiter) {
            Ok(()) => Ok(SharedReplyReceiver(response)),
            Err(TrySendError::Full(_)) => Err(SharedReplyQueueError::Overloaded),
            Err(TrySendError::Closed(_)) => Err(SharedReplyQueueError::Closed),
        }
    }
}

impl<T> SharedReplyReceiver<T> {
    /// Waits for a response that is computed after the request was made.
    pub(crate) async fn wait(self) -> Result<T, SharedReplyQueueError> {
        self.0.await.map_err(|_closed| SharedReplyQueueError::Closed)
    }
}

impl<T: Clone> SharedReplyRequestReceiver<T> {
    /// Waits for a request, then takes all that are queued. `None`: closed.
    pub(crate) async fn next_batch(&mut self) -> Option<SharedReplyWaiterBatch<T>> {
        let mut waiters = Vec::new();
        match self.queue.recv_many(&mut waiters, limits::READS_WAITING_MAX).await {
            0 => None,
            _ => Some(SharedReplyWaiterBatch::new(waiters)),
        }
    }

    pub(crate) fn try_next_batch(&mut self) -> Option<SharedReplyWaiterBatch<T>> {
        let mut waiters = Vec::new();
        while let Ok(waiter) = self.queue.try_recv() {
            waiters.push(waiter);
        }
        Some(SharedReplyWaiterBatch::new(waiters)).filter(|waiting| !waiting.0.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn close(&mut self) {
        self.queue.close();
        while self.queue.try_recv().is_ok() {}
    }
}

impl<T: Clone> SharedReplyWaiterBatch<T> {
    /// Skips cancelled requests.
    fn new(mut waiters: Vec<oneshot::Sender<T>>) -> Self {
        waiters.retain(|waiter| !waiter.is_closed());
        Self(waiters)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn respond_all(self, response: &T) {
        for waiter in self.0 {
            // It may have given up.
            waiter.send(response.clone()).ok();
        }
    }
}
