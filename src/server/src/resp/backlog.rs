//! Input of a client that sends a whole pipeline before it reads any reply.
//!
//! Such a client cannot finish sending unless the node reads on while its replies are stuck. Redis runs the commands
//! and buffers their replies. Here the commands are buffered, since their size is known, and run as the client reads.
//!
//! Once their budget is exhausted, a client that reads is merely held back. One that does not would wait for ever, so
//! the rest of its input is discarded: it gets the replies of the commands that ran, and then an error.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::listener::{MemoryReservation, READ_BYTES, read_via_shared_buffer};

/// How long a write must be stuck before input is buffered: a client that reads as it sends needs no buffer.
const READ_AHEAD_DELAY: Duration = Duration::from_millis(20);
/// How long the client may read nothing while its input finds no memory.
const FULL_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's socket, which buffers input while a write is stuck.
#[derive(Debug)]
pub(crate) struct ReadAheadStream<S> {
    stream: S,
    /// Whether input may be buffered: a client that has not logged in gets no memory.
    pub(crate) is_allowed: bool,
    /// The buffered input. All chunks but the first and the last are about full.
    chunks: VecDeque<VecDeque<u8>>,
    memory: MemoryReservation,
    /// Bytes buffered since the connection last asked: a client that is sending has not stalled.
    progress_bytes: Arc<AtomicUsize>,
    /// Runs from the start of a stuck write.
    delay: Option<Pin<Box<Sleep>>>,
    full_since: Option<Instant>,
    /// Whether input was discarded. Reading then fails.
    has_overflowed: bool,
}

impl<S> ReadAheadStream<S> {
    pub(super) fn new(stream: S, memory: MemoryReservation, progress_bytes: Arc<AtomicUsize>) -> Self {
        let (is_allowed, chunks, delay, full_since, has_overflowed) = Default::default();
        Self { stream, is_allowed, chunks, memory, progress_bytes, delay, full_since, has_overflowed }
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    fn release_spare_memory(&mut self) {
        self.memory.try_resize(self.chunks.len() * READ_BYTES);
    }
}

impl<S: AsyncRead + Unpin> ReadAheadStream<S> {
    /// Passes on the result of a write, and reads input while the write is pending.
    fn read_if_pending<T>(&mut self, written: Poll<T>, context: &mut Context<'_>) -> Poll<T> {
        if written.is_ready() {
            (self.delay, self.full_since) = (None, None);
        } else if self.is_allowed {
            let delay = self.delay.get_or_insert_with(|| Box::pin(sleep(READ_AHEAD_DELAY)));
            if delay.as_mut().poll(context).is_ready() {
                while self.read_once(context) {}
                self.release_spare_memory();
            }
        }
        written
    }

    /// Returns whether any input was read. The connection polls a stuck write regularly, so needs no waking for memory.
    fn read_once(&mut self, context: &mut Context<'_>) -> bool {
        if self.has_overflowed || self.memory.try_resize((self.chunks.len() + 1) * READ_BYTES) {
            self.full_since = None;
        } else if self.full_since.get_or_insert_with(Instant::now).elapsed() < FULL_TIMEOUT {
            return false;
        } else {
            (self.has_overflowed, self.chunks) = (true, VecDeque::new());
        }
        let Self { stream, chunks, progress_bytes, has_overflowed, .. } = self;
        let read = pin!(read_via_shared_buffer(stream, |read| {
            if !*has_overflowed {
                progress_bytes.fetch_add(read.len(), Relaxed);
                append(chunks, read);
            }
        }));
        // The next ordinary read meets an error, or the end of input, again.
        matches!(read.poll(context), Poll::Ready(Ok(1..)))
    }
}

/// Appends at most one chunk's bytes.
fn append(chunks: &mut VecDeque<VecDeque<u8>>, mut bytes: &[u8]) {
    if let Some(last) = chunks.back_mut() {
        let (fitting, rest) = bytes.split_at(bytes.len().min(READ_BYTES - last.len()));
        last.extend(fitting);
        bytes = rest;
    }
    if !bytes.is_empty() {
        let mut chunk = VecDeque::with_capacity(READ_BYTES);
        chunk.extend(bytes);
        chunks.push_back(chunk);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAheadStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.has_overflowed {
            return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
        }
        let Some(first) = self.chunks.front_mut() else { return Pin::new(&mut self.stream).poll_read(context, into) };
        let (bytes, _) = first.as_slices();
        let count = bytes.len().min(into.remaining());
        into.put_slice(&bytes[..count]);
        first.drain(..count);
        if first.is_empty() {
            self.chunks.pop_front();
            self.release_spare_memory();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ReadAheadStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.read_if_pending(written, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.read_if_pending(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.read_if_pending(flushed, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
