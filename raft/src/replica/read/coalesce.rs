//! Request coalescing: one answer serves many identical requests.
//!
//! The responder takes the waiting requests first, and only then computes the answer; later
//! requests wait for the next one. So an answer is never older than its request.

use steadfast_codec::limits;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

#[derive(Clone, Debug)]
pub(crate) struct CoalescingSender<T> {
    queue: mpsc::Sender<oneshot::Sender<T>>,
}

#[derive(Debug)]
pub(crate) struct CoalescingReceiver<T> {
    queue: mpsc::Receiver<oneshot::Sender<T>>,
}

/// Requests that share one response.
#[derive(Debug)]
pub struct CoalescedRequests<T>(Vec<oneshot::Sender<T>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoalesceError {
    Overloaded,
    /// The responder is gone.
    Closed,
}

/// Returns the two ends. At most [`limits::READS_WAITING_MAX`] wait.
pub(crate) fn coalescing_channel<T>() -> (CoalescingSender<T>, CoalescingReceiver<T>) {
    let (sender, queue) = mpsc::channel(limits::READS_WAITING_MAX);
    (CoalescingSender { queue: sender }, CoalescingReceiver { queue })
}

#[derive(Debug)]
pub(crate) struct CoalescedResponse<T>(oneshot::Receiver<T>);

impl<T> CoalescingSender<T> {
    pub(crate) fn request(&self) -> Result<CoalescedResponse<T>, CoalesceError> {
        let (waiter, response) = oneshot::channel();
        match self.queue.try_send(waiter) {
            Ok(()) => Ok(CoalescedResponse(response)),
            Err(TrySendError::Full(_)) => Err(CoalesceError::Overloaded),
            Err(TrySendError::Closed(_)) => Err(CoalesceError::Closed),
        }
    }
}

impl<T> CoalescedResponse<T> {
    /// Waits for a response that is computed after the request was made.
    pub(crate) async fn wait(self) -> Result<T, CoalesceError> {
        self.0.await.map_err(|_closed| CoalesceError::Closed)
    }
}

impl<T: Clone> CoalescingReceiver<T> {
    /// Waits for a request, then takes all that are queued. `None`: closed.
    pub(crate) async fn next_batch(&mut self) -> Option<CoalescedRequests<T>> {
        let mut waiters = Vec::new();
        match self.queue.recv_many(&mut waiters, limits::READS_WAITING_MAX).await {
            0 => None,
            _ => Some(CoalescedRequests::new(waiters)),
        }
    }

    pub(crate) fn try_next_batch(&mut self) -> Option<CoalescedRequests<T>> {
        let mut waiters = Vec::new();
        while let Ok(waiter) = self.queue.try_recv() {
            waiters.push(waiter);
        }
        Some(CoalescedRequests::new(waiters)).filter(|waiting| !waiting.0.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn close(&mut self) {
        self.queue.close();
        while self.queue.try_recv().is_ok() {}
    }
}

impl<T: Clone> CoalescedRequests<T> {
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
