//! Request coalescing: one answer serves many identical requests.
//!
//! The responder takes the waiting requests first, and only then computes the answer; later
//! requests wait for the next one. So an answer is never older than its request.
//!
//! A request is a reference to the batch that it has joined, so it allocates nothing, and only the first of a batch
//! wakes the responder.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use steadfast_codec::limits;
use tokio::sync::Notify;

/// Requests that wait to share the next answer, such as that of a quorum check. At most [`limits::READS_WAITING_MAX`]
/// do.
#[derive(Debug)]
pub(crate) struct CoalescingQueue<T> {
    state: Mutex<QueueState<T>>,
    /// Tells the task that answers the requests of a new batch.
    wake: Arc<Notify>,
}

#[derive(Debug)]
struct QueueState<T> {
    next: Option<CoalescedRequests<T>>,
    is_closed: bool,
}

#[derive(Debug)]
struct SharedResponse<T> {
    response: OnceLock<Result<T, CoalescingError>>,
    answered: Notify,
}

/// A request that waits for its response.
#[derive(Debug)]
pub(crate) struct CoalescedRequest<T>(Arc<SharedResponse<T>>);

/// Requests that share one response. If this batch is dropped without a response, they fail.
#[derive(Debug)]
pub(crate) struct CoalescedRequests<T>(Arc<SharedResponse<T>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoalescingError {
    Overloaded,
    /// The task that answers the requests is gone.
    Closed,
}

impl<T: Clone> CoalescingQueue<T> {
    /// Returns an empty queue. A task that answers several queues shares `wake` between them.
    pub(crate) fn new(wake: Arc<Notify>) -> Self {
        Self { state: Mutex::new(QueueState { next: None, is_closed: false }), wake }
    }

    /// Waits for a response that is computed after the call.
    pub(crate) async fn request(&self) -> Result<T, CoalescingError> {
        self.join()?.response().await
    }

    /// Asks for a response that is computed after the call.
    pub(crate) fn join(&self) -> Result<CoalescedRequest<T>, CoalescingError> {
        let mut state = self.state.lock();
        match &state.next {
            _ if state.is_closed => Err(CoalescingError::Closed),
            Some(next) if limits::READS_WAITING_MAX <= next.count() => Err(CoalescingError::Overloaded),
            Some(next) => Ok(CoalescedRequest(Arc::clone(&next.0))),
            None => {
                let shared = Arc::new(SharedResponse { response: OnceLock::new(), answered: Notify::new() });
                state.next = Some(CoalescedRequests(Arc::clone(&shared)));
                drop(state);
                self.wake.notify_one();
                Ok(CoalescedRequest(shared))
            }
        }
    }

    /// Waits for a request, then takes all that wait.
    pub(crate) async fn next_batch(&self) -> CoalescedRequests<T> {
        loop {
            if let Some(batch) = self.try_next_batch() {
                return batch;
            }
            self.wake.notified().await;
        }
    }

    pub(crate) fn try_next_batch(&self) -> Option<CoalescedRequests<T>> {
        self.state.lock().next.take().filter(|batch| 0 < batch.count())
    }

    /// Wakes the answering task again, if requests wait that it has passed over.
    pub(crate) fn wake_if_waiting(&self) {
        if self.state.lock().next.is_some() {
            self.wake.notify_one();
        }
    }

    /// Fails the requests that wait, and all later ones.
    pub(crate) fn close(&self) {
        *self.state.lock() = QueueState { next: None, is_closed: true };
    }
}

impl<T: Clone> CoalescedRequest<T> {
    pub(crate) fn shares_response_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) async fn response(&self) -> Result<T, CoalescingError> {
        loop {
            let answered = self.0.answered.notified();
            if let Some(response) = self.0.response.get() {
                return response.clone();
            }
            answered.await;
        }
    }
}

impl<T> CoalescedRequests<T> {
    /// Returns how many of the requests still wait.
    pub(crate) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    pub(crate) fn respond_all(self, response: T) {
        self.0.response.get_or_init(|| Ok(response));
    }
}

impl<T> Drop for CoalescedRequests<T> {
    fn drop(&mut self) {
        self.0.response.get_or_init(|| Err(CoalescingError::Closed));
        self.0.answered.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn request_never_gets_the_answer_of_a_batch_that_has_begun() {
        let queue = CoalescingQueue::new(Arc::default());
        let [mut first, mut second, mut late] = [(); 3].map(|()| Box::pin(queue.request()));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        let batch = queue.next_batch().await;
        assert!(poll!(&mut late).is_pending());
        batch.respond_all(1);
        assert_eq!((first.await, second.await, poll!(&mut late)), (Ok(1), Ok(1), Poll::Pending));
        queue.next_batch().await.respond_all(2);
        assert_eq!(late.await, Ok(2));
    }

    #[tokio::test]
    async fn waiting_requests_are_bounded_and_fail_without_a_responder() {
        let queue = CoalescingQueue::<()>::new(Arc::default());
        let mut waiting: Vec<_> = (0..limits::READS_WAITING_MAX).map(|_| Box::pin(queue.request())).collect();
        for request in &mut waiting {
            assert!(poll!(request).is_pending());
        }
        assert_eq!(queue.request().await, Err(CoalescingError::Overloaded));
        waiting.truncate(1);
        let batch = queue.next_batch().await;
        assert_eq!(batch.count(), 1, "cancelled ones do not count");
        let mut later = Box::pin(queue.request());
        assert!(poll!(&mut later).is_pending());
        drop(batch);
        queue.close();
        assert_eq!([waiting.remove(0).await, later.await, queue.request().await], [Err(CoalescingError::Closed); 3]);
    }
}
