//! Back-pressure for large bodies: one is read only once there is memory for it, which it keeps until its answer.
//! Meanwhile its bytes stay with the client. Small requests never wait.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use steadfast_cli::api::problem::Problem;
use steadfast_raft::limits;
use tokio::sync::OwnedSemaphorePermit;

use super::problem::unavailable;
use crate::memory::{PERMIT_BYTES, Pool, REQUEST_BYTES_MAX};

/// Bytes of a body that are not counted.
const SMALL_BYTES: u64 = 16 << 10;

/// The memory of a body that may be large. Dropping it gives that back.
#[derive(Clone, Debug, Default)]
pub(super) struct Upload(Arc<Mutex<Progress>>);

#[derive(Debug, Default)]
struct Progress {
    is_waiting: bool,
    _memory: Option<OwnedSemaphorePermit>,
}

/// A body that waits for memory once it turns out to be large.
struct Metered {
    body: Body,
    read_bytes: u64,
    admission: Option<BoxFuture<'static, ()>>,
}

impl Upload {
    /// Has a body take its memory from `pool`, unless it is known to be small. One of unknown length counts as the
    /// longest that its route may take.
    pub(super) fn meter(body: &mut Body, route: &str, pool: &Pool) -> Option<Self> {
        let bytes_max = match route {
            // It is read piece by piece, for as long as it takes.
            "import" => return None,
            "put" => limits::VALUE_BYTES_MAX as u64,
            _ => REQUEST_BYTES_MAX,
        };
        let bytes = body.size_hint().upper().unwrap_or(bytes_max);
        if bytes <= SMALL_BYTES {
            return None;
        }
        let count =
            u32::try_from(bytes.min(REQUEST_BYTES_MAX) / PERMIT_BYTES as u64).expect("a few MiB");
        let (upload, permits) = (Self::default(), Arc::clone(&pool.permits));
        let admitted = upload.clone();
        let admission = async move {
            admitted.progress().is_waiting = true;
            let memory = permits.acquire_many_owned(count).await.expect("nothing closes it");
            *admitted.progress() = Progress { is_waiting: false, _memory: Some(memory) };
        };
        *body = Body::new(Metered {
            body: std::mem::take(body),
            read_bytes: 0,
            admission: Some(admission.boxed()),
        });
        Some(upload)
    }

    /// Fails if the request ended while it waited for memory: then it was not the client that was slow.
    pub(super) fn finish(self) -> Result<(), Box<Problem>> {
        if !self.progress().is_waiting {
            return Ok(());
        }
        let detail = "other large requests held all memory that there is for them".to_owned();
        let hint = "wait and retry, send fewer large values at once, or raise memory_limit";
        Err(unavailable("overloaded", "The node has too much to do", detail, hint))
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpBody for Metered {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if SMALL_BYTES < self.read_bytes.saturating_add(self.body.size_hint().lower())
            && let Some(admission) = &mut self.admission
        {
            ready!(admission.poll_unpin(context));
            self.admission = None;
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            self.read_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::http::body::read;
    use crate::memory::Memory;

    #[tokio::test(start_paused = true)]
    async fn large_bodies_wait_for_memory_and_small_ones_do_not() {
        let memory = Memory::new(Some(256 << 20));
        let send = async |bytes: usize, is_chunked: bool| {
            let mut body = Body::from(vec![0; bytes]);
            if is_chunked {
                body = Body::from_stream(body.into_data_stream());
            }
            let upload = Upload::meter(&mut body, "batch", &memory.http);
            (
                read(body, bytes, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await.is_ok(),
                upload,
            )
        };
        let held = [send(8 << 20, false).await, send(100_000, true).await];
        assert_eq!(memory.requests_bytes(), 16 << 20);
        for is_chunked in [false, true] {
            assert!(send(1_000, is_chunked).await.0);
            let (is_read, upload) = send(100_000, is_chunked).await;
            let problem = upload.expect("it is large").finish().expect_err("it still waits");
            assert_eq!((is_read, problem.status), (false, 503));
        }
        drop(held);
        assert!(send(100_000, true).await.0);
        assert_eq!(memory.requests_bytes(), 0);
    }
}
