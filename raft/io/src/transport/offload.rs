//! Serves a peer's requests on other threads than that of its connection.
//!
//! A connection stops polling its requests while its responses are stuck, so that they build no more. Tasks elsewhere
//! would go on, so they stop too once the responses that it has yet to collect reach the same bound.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;

use bytes::Bytes;
use futures_util::{pending, poll};
use steadfast_codec::limits;
use steadfast_sys::runtime::RuntimeHandlePool;
use tokio::sync::Notify;

/// The tasks of one connection. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub struct RequestOffloader(Arc<UncollectedResponses>);

#[derive(Debug, Default)]
struct UncollectedResponses {
    bytes: AtomicUsize,
    collected: Notify,
}

impl RequestOffloader {
    /// Returns the response that `serve` builds on `thread`. If the connection ends, so does its task.
    ///
    /// It is first polled after the requests before it. That poll must not build a large response.
    pub async fn run<F>(
        &self,
        threads: &RuntimeHandlePool,
        thread: usize,
        serve: impl FnOnce() -> F + Send + 'static,
    ) -> Bytes
    where
        F: Future<Output = Bytes> + Send + 'static,
    {
        if threads.is_current(thread) {
            return serve().await;
        }
        let uncollected = Arc::clone(&self.0);
        let response = threads.run_on(thread, Box::pin(async move { uncollected.build(serve()).await })).await;
        if limits::RESPONSES_QUEUED_BYTES_MAX <= self.0.bytes.fetch_sub(response.len(), SeqCst) {
            self.0.collected.notify_waiters();
        }
        response
    }
}

/// Lets the first poll of a peer's request pass. The connection polls it again only while it has room for responses.
pub async fn wait_for_second_poll() {
    poll_fn(|context| {
        context.waker().wake_by_ref();
        Poll::Ready(())
    })
    .await;
    pending!();
}

impl UncollectedResponses {
    async fn build(&self, serve: impl Future<Output = Bytes>) -> Bytes {
        let mut serve = pin!(serve);
        loop {
            if let Poll::Ready(response) = poll!(&mut serve) {
                self.bytes.fetch_add(response.len(), SeqCst);
                return response;
            }
            pending!();
            self.wait_for_room().await;
        }
    }

    async fn wait_for_room(&self) {
        loop {
            let collected = self.collected.notified();
            if self.bytes.load(SeqCst) < limits::RESPONSES_QUEUED_BYTES_MAX {
                return;
            }
            collected.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::time::Duration;

    use steadfast_sys::runtime::{RuntimeThreadsGuard, with_seed};
    use tokio::runtime::Handle;
    use tokio::sync::oneshot;

    use super::*;

    const OTHER_THREAD: usize = 1;

    fn two_threads() -> (RuntimeHandlePool, RuntimeThreadsGuard) {
        RuntimeHandlePool::start(&Handle::current(), NonZeroUsize::new(2).unwrap(), Duration::ZERO).unwrap()
    }

    #[tokio::test]
    async fn offloaded_requests_run_on_the_numbered_thread() {
        with_seed(1, async {
            let ((threads, _guard), offloader) = (two_threads(), RequestOffloader::default());
            let mut were_elsewhere = Vec::new();
            for thread in 0..4 {
                let name = || async { Bytes::from(std::thread::current().name().unwrap().to_owned()) };
                were_elsewhere.push(offloader.run(&threads, thread, name).await == "node-1");
            }
            assert_eq!(were_elsewhere, [false, true, false, true]);
        })
        .await;
    }

    #[tokio::test]
    async fn offloaded_request_stops_until_large_responses_are_collected() {
        with_seed(1, async {
            let ((threads, _guard), offloader) = (two_threads(), RequestOffloader::default());
            let (resume, resumed) = oneshot::channel();
            let (finish, mut finished) = oneshot::channel();
            let mut small = pin!(offloader.run(&threads, OTHER_THREAD, || async move {
                resumed.await.unwrap();
                finish.send(()).unwrap();
                Bytes::new()
            }));
            let (build, built) = oneshot::channel();
            let mut large = pin!(offloader.run(&threads, OTHER_THREAD, || async move {
                built.await.unwrap();
                Bytes::from(vec![0; limits::RESPONSES_QUEUED_BYTES_MAX])
            }));
            assert!(poll!(&mut small).is_pending() && poll!(&mut large).is_pending());
            for step in [build, resume] {
                step.send(()).unwrap();
                // That thread runs its tasks in the order in which they were woken.
                threads.spawn_on(1, async {}).await.unwrap();
            }
            assert!(finished.try_recv().is_err());
            large.await;
            small.await;
        })
        .await;
    }
}
