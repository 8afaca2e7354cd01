//! A timer that serves all requests of a connection in turn. Postponing a tokio timer is one atomic operation, whereas a
//! new one takes the runtime's lock when it starts, and again when it is dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

/// Ready at the deadline that was set last. Clones share it, so there can be only one wait at a time.
#[derive(Clone, Debug)]
pub(super) struct ReusedTimer(Arc<Mutex<Pin<Box<Sleep>>>>);

impl ReusedTimer {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Box::pin(sleep(Duration::ZERO)))))
    }

    pub(super) fn until(&self, deadline: Instant) -> Self {
        self.0.lock().as_mut().reset(deadline);
        self.clone()
    }
}

impl Future for ReusedTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().poll(context)
    }
}

impl hyper::rt::Sleep for ReusedTimer {}

/// An HTTP/1 connection waits for nothing but the next request's head.
impl hyper::rt::Timer for ReusedTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(self.until(deadline.into()))
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn neither_an_abandoned_wait_nor_an_ended_one_shortens_the_next() {
        let (timer, began, second) = (ReusedTimer::new(), Instant::now(), Duration::from_secs(1));
        timeout(second, timer.until(began + 2 * second)).await.expect_err("it is abandoned");
        for seconds in [3, 5] {
            timer.until(began + seconds * second).await;
            assert_eq!(began.elapsed(), seconds * second);
        }
    }
}
