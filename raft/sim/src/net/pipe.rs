//! One direction of a simulated connection.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use steadfast_codec::limits::{SIM_PIPE_BYTES, SIM_SEGMENT_BYTES};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::SimNetwork;

/// A direction that bytes flow in: written at one end, read at the other some time later.
pub(super) struct SimPipe {
    pub(super) from: String,
    pub(super) to: String,
    /// Lock order: the network may lock pipes, but a pipe never locks the network while it holds this lock.
    state: Mutex<SimPipeState>,
}

#[derive(Default)]
struct SimPipeState {
    /// The segments in flight, in order of sending, and so of arrival.
    segments: VecDeque<SimPipeSegment>,
    bytes: usize,
    /// Whether the writer has finished: no more bytes will be written.
    finished: bool,
    /// The connection broke: at once, at both ends.
    reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

struct SimPipeSegment {
    arrives: Instant,
    bytes: Bytes,
}

impl SimPipeState {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

impl SimPipe {
    pub(super) fn new(from: &str, to: &str) -> Arc<Self> {
        Arc::new(Self { from: from.into(), to: to.into(), state: Mutex::default() })
    }

    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        state.reset = true;
        state.segments.clear();
        state.bytes = 0;
        state.wake();
    }

    /// Wakes both ends: a link was cut or healed.
    pub(super) fn wake(&self) {
        self.state.lock().wake();
    }

    /// Has the segments in flight arrive by `latest`.
    pub(super) fn deliver_by(&self, latest: Instant) {
        let mut state = self.state.lock();
        state.segments.iter_mut().for_each(|segment| segment.arrives = segment.arrives.min(latest));
        state.wake();
    }

    /// Whether nothing will happen in the pipe any more.
    pub(super) fn is_closed(&self) -> bool {
        let state = self.state.lock();
        state.reset || (state.finished && state.segments.is_empty())
    }
}

pub(super) struct SimPipeWriter {
    pub(super) pipe: Arc<SimPipe>,
    pub(super) fabric: SimNetwork,
}

impl AsyncWrite for SimPipeWriter {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let SimPipe { from, to, .. } = &*self.pipe;
        let latency = self.fabric.random_latency(from, to);
        let mut state = self.pipe.state.lock();
        if state.reset || state.finished {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let count = bytes.len().min(SIM_SEGMENT_BYTES).min(SIM_PIPE_BYTES - state.bytes);
        if count == 0 && !bytes.is_empty() {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let last_arrives = state.segments.back().map(|last| last.arrives);
        // Meanwhile nobody else writes, so the room can only grow.
        drop(state);
        let mut arrives = self.fabric.departure_time(from, to, count) + latency;
        // What is sent behind a lost segment goes with its retransmission.
        if last_arrives < Some(arrives) {
            arrives += self.fabric.retransmission_delay(from, to);
        }
        let mut state = self.pipe.state.lock();
        // Segments do not overtake each other.
        let arrives = state.segments.back().map_or(arrives, |last| last.arrives.max(arrives));
        let bytes = Bytes::copy_from_slice(&bytes[..count]);
        state.bytes += count;
        state.segments.push_back(SimPipeSegment { arrives, bytes });
        state.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.pipe.state.lock();
        state.finished = true;
        state.wake();
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimPipeWriter {
    fn drop(&mut self) {
        let mut state = self.pipe.state.lock();
        state.finished = true;
        state.wake();
    }
}

pub(super) struct SimPipeReader {
    pub(super) pipe: Arc<SimPipe>,
    pub(super) fabric: SimNetwork,
    alarm: Pin<Box<Sleep>>,
}

impl SimPipeReader {
    pub(super) fn new(pipe: Arc<SimPipe>, fabric: SimNetwork) -> Self {
        Self { pipe, fabric, alarm: Box::pin(sleep_until(Instant::now())) }
    }

    /// Waits, and polls again at `until` if nothing happens before.
    fn poll_wait_until(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        self.alarm.as_mut().reset(until);
        self.alarm.as_mut().poll(cx)
    }
}

impl AsyncRead for SimPipeReader {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let cut_since = self.fabric.cut_since(&self.pipe.from, &self.pipe.to);
        let pipe = Arc::clone(&self.pipe);
        let mut state = pipe.state.lock();
        if state.reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        state.reader = Some(cx.waker().clone());
        let finished = state.finished;
        let Some(first) = state.segments.front_mut() else {
            // Like the bytes before it, EOF does not pass a cut.
            let ended = finished && cut_since.is_none();
            return if ended { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        let (now, arrives) = (Instant::now(), first.arrives);
        let wakes = match cut_since {
            None if arrives <= now => {
                let count = first.bytes.len().min(buffer.remaining());
                buffer.put_slice(&first.bytes[..count]);
                first.bytes.advance(count);
                if first.bytes.is_empty() {
                    state.segments.pop_front();
                }
                state.bytes -= count;
                state.writer.take().into_iter().for_each(Waker::wake);
                return Poll::Ready(Ok(()));
            }
            None => arrives,
            Some(since) => since.max(arrives) + self.fabric.cut_timeout(),
        };
        drop(state);
        if wakes <= now || self.poll_wait_until(cx, wakes).is_ready() {
            if cut_since.is_some() {
                self.fabric.break_connection(&pipe);
            }
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for SimPipeReader {
    fn drop(&mut self) {
        // Further writes fail, since there is no reader.
        self.pipe.reset();
    }
}

/// How long bytes may be held by a cut link before their connection breaks.
pub(super) const CUT_TIMEOUT: Duration = Duration::from_secs(15);
