//! Reading from and writing to a client's socket, however the client behaves.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf};
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::tls::MaybeTlsStream;

/// How long a client may read nothing of what it is sent. Otherwise one that requests large values
/// and never reads them would pin its connection and the value for ever.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of a thread's read buffer.
pub(crate) const READ_BYTES: usize = 64 << 10;
/// How long a lingering close waits for more input.
const LINGER_IDLE_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// The shared read buffer, so that an idle connection needs none of its own.
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// Reads into the shared buffer and passes the bytes to `take`. Returns their count.
pub(crate) async fn read_via_shared_buffer(
    stream: &mut (impl AsyncRead + Unpin),
    mut take: impl FnMut(&[u8]),
) -> io::Result<usize> {
    poll_fn(|context| {
        READ_BUFFER.with_borrow_mut(|scratch| {
            let mut read = ReadBuf::new(scratch);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
            take(read.filled());
            Poll::Ready(Ok(read.filled().len()))
        })
    })
    .await
}

/// Discards input until the client closes or pauses, for at most so many reads. Closing a socket
/// with unread bytes resets it, which can destroy the last response (RFC 9112, section 9.6).
pub(crate) async fn drain_before_close(stream: &mut (impl AsyncRead + Unpin), reads_max: u64) {
    for _ in 0..reads_max {
        let read = timeout(LINGER_IDLE_MAX, read_via_shared_buffer(stream, |_| {})).await;
        if !matches!(read, Ok(Ok(1..))) {
            return;
        }
    }
}

/// The write half: a write fails if it stalls for [`WRITE_TIMEOUT`].
#[derive(Debug)]
pub(crate) struct TimeoutWriter<W> {
    stream: W,
    /// Runs while a write is stalled.
    stalled: Pin<Box<Sleep>>,
    is_stalled: bool,
}

/// The read half, shared by its clones.
#[derive(Clone, Debug)]
pub(crate) struct SharedSocketReadHalf(Arc<Mutex<PeekingReader>>);

#[derive(Debug)]
struct PeekingReader {
    stream: ReadHalf<MaybeTlsStream>,
    /// A byte that was read to see whether the input has ended.
    peeked: Option<u8>,
}

impl<W> TimeoutWriter<W> {
    pub(crate) fn new(stream: W) -> Self {
        Self { stream, stalled: Box::pin(sleep(WRITE_TIMEOUT)), is_stalled: false }
    }

    /// Passes on the result of a write, or fails if it stalled for too long.
    fn apply_timeout<T>(&mut self, polled: Poll<io::Result<T>>, context: &mut Context<'_>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.is_stalled = false;
            return polled;
        }
        if !self.is_stalled {
            self.is_stalled = true;
            self.stalled.as_mut().reset(Instant::now() + WRITE_TIMEOUT);
        }
        ready!(self.stalled.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, "the client takes nothing")))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for TimeoutWriter<W> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.apply_timeout(polled, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.apply_timeout(polled, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.apply_timeout(polled, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.apply_timeout(polled, context)
    }
}

impl SharedSocketReadHalf {
    pub(crate) fn new(stream: ReadHalf<MaybeTlsStream>) -> Self {
        Self(Arc::new(Mutex::new(PeekingReader { stream, peeked: None })))
    }

    /// Waits until the client half-closes or disconnects. Unread input hides both.
    pub(crate) async fn wait_for_eof(&self) {
        poll_fn(|context| {
            let (mut reader, mut byte) = (self.0.lock(), [0]);
            if reader.peeked.is_none() {
                let mut buffer = ReadBuf::new(&mut byte);
                let read = ready!(Pin::new(&mut reader.stream).poll_read(context, &mut buffer));
                reader.peeked = read.ok().and_then(|()| buffer.filled().first().copied());
            }
            // The task that reads the byte gets the next wake-up.
            if reader.peeked.is_some() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }
}

impl AsyncRead for SharedSocketReadHalf {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut reader = self.0.lock();
        if let Some(byte) = reader.peeked.take_if(|_| 0 < buffer.remaining()) {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut reader.stream).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_nothing_times_out() {
        let (near, _far) = tokio::io::duplex(64);
        let mut stream = TimeoutWriter::new(near);
        let started = Instant::now();
        let error = stream.write_all(&[0; 1_000]).await.expect_err("nobody reads");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert_eq!(started.elapsed().as_secs(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_is_served_however_long_it_takes() {
        let (near, mut far) = tokio::io::duplex(64);
        let reader = async {
            let mut taken = 0;
            while taken < 1_000 {
                sleep(Duration::from_secs(20)).await;
                taken += tokio::io::AsyncReadExt::read(&mut far, &mut [0; 64]).await.expect("open");
            }
        };
        let mut stream = TimeoutWriter::new(near);
        let (written, ()) = tokio::join!(stream.write_all(&[0; 1_000]), reader);
        written.expect("it moved every 20 seconds");
    }

    #[tokio::test(start_paused = true)]
    async fn lingering_close_reads_until_eof_silence_or_a_time_limit() {
        for (pause_ms, pieces, closes, tenths) in
            [(900, 5, true, 45), (900, 5, false, 46), (1_100, 5, true, 10), (500, 99, false, 300)]
        {
            let (mut near, mut far) = tokio::io::duplex(64);
            let client = async move {
                for _ in 0..pieces {
                    // It may have been given up.
                    if far.write_all(&[0; 64]).await.is_err() {
                        return None;
                    }
                    sleep(Duration::from_millis(pause_ms)).await;
                }
                (!closes).then_some(far)
            };
            let started = Instant::now();
            let heard = async move { drain_before_close(&mut near, 61).await };
            let took = async {
                heard.await;
                started.elapsed().as_millis() / 100
            };
            let (took, _far) = tokio::join!(took, client);
            assert_eq!(took, tenths, "{pause_ms} {pieces} {closes}");
        }
    }
}
