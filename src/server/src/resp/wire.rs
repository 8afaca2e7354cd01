//! A client's socket and buffers.
//!
//! # Errors that clients retry
//!
//! Some clients resend a whole pipeline after `TRYAGAIN` and its like, which would repeat its other writes. The
//! protocol does not mark the end of a pipeline, but its sender then waits for the replies. So a pipeline counts as
//! ended when all input has been executed and no more has come. Only then, and only if it wrote nothing, are these
//! codes sent.
//!
//! A single Redis has no such errors: when it is away, the connection ends. Workers of job queues survive that, and exit
//! on an error. So by default the connection closes in place of those codes. That also makes clients resend, and is safe
//! under the same condition. An unknown outcome is always said.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use steadfast_codec::limits;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::capacity::ConnectionMemory;
use super::clients::{RedisClientDisconnected, RedisClientInfo};
use super::opening::{Opening, classify_opening};
use super::recycle::recycle_buffer;
use super::reply::ReplyBuffer;
use crate::listener::{
    READ_BYTES, SMALL_BYTES, STALL_CHECK_INTERVAL, WRITE_TIMEOUT, drain_before_close, read_via_shared_buffer,
};

/// How long the rest of a pipeline may lag behind its start: enough for TCP to resend a lost segment.
const PIPELINE_GAP_MAX: Duration = Duration::from_millis(250);
/// How long closing may take after `QUIT`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Most reads of a lingering close.
const LINGER_READS_MAX: u64 = 100;

/// An incremental parser, whose requests may be split across reads anywhere.
pub(crate) trait RequestParser {
    type Request;
    /// Why the stream cannot be read any further.
    type Error;

    /// Parses the next request from the front of `input`. `None`: more input is needed, or more than `room_bytes` of
    /// memory: see [`RequestParser::command_memory_needed`].
    fn parse_next(
        &mut self,
        input: &mut BytesMut,
        needs_login: bool,
        room_bytes: usize,
    ) -> Result<Option<Self::Request>, Self::Error>;

    /// Returns what ends a connection that a [browser has opened](super::opening).
    fn browser_error() -> Self::Error;

    /// Returns the memory that a request takes until it has run.
    fn request_memory_bytes(request: &Self::Request) -> usize;

    /// Returns the memory that the parser needs to go on.
    fn command_memory_needed(&self) -> usize;

    /// Returns the bytes missing from the current value, if known, so that they can be reserved at once.
    fn missing_bytes(&self) -> usize;
}

/// A client's socket and buffers.
#[derive(Debug)]
pub(crate) struct BufferedRedisConnection<S> {
    pub(crate) stream: S,
    /// Counts what the stream has [read ahead](super::backlog) while a write was stuck.
    read_ahead_bytes: Arc<AtomicUsize>,
    pub(super) client: Arc<RedisClientInfo>,
    pub(super) input: BytesMut,
    pub(crate) replies: ReplyBuffer,
    pub(crate) memory: ConnectionMemory,
    /// Whether a write of the current pipeline was or may have been applied.
    pub(super) has_written: bool,
    /// When input last arrived. `None`: just now, and the clock has not been read since.
    read_at: Option<Instant>,
    /// Whether reading has ended: the node is stopping, and all replies are sent.
    is_done: bool,
    /// What the connection's first bytes have shown.
    opening: Opening,
}

impl<S: AsyncRead + Unpin> BufferedRedisConnection<S> {
    pub(super) fn new(
        stream: S,
        client: Arc<RedisClientInfo>,
        memory: ConnectionMemory,
        read_ahead_bytes: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            stream,
            read_ahead_bytes,
            client,
            input: BytesMut::new(),
            replies: ReplyBuffer::default(),
            memory,
            has_written: false,
            read_at: None,
            is_done: false,
            opening: Opening::Incomplete,
        }
    }

    /// Returns the time, and takes it for that of any input that has just arrived.
    pub(crate) fn stamp_input(&mut self) -> Instant {
        let now = Instant::now();
        self.read_at.get_or_insert(now);
        now
    }

    /// Whether all input has been parsed.
    pub(super) fn is_input_consumed(&self) -> bool {
        self.input.is_empty()
    }

    /// Parses as many buffered commands as there is memory for; one at a time before login, since the first may
    /// authenticate the client. An error follows those commands.
    pub(crate) fn parse_buffered<P: RequestParser>(
        &mut self,
        parser: &mut P,
        needs_login: bool,
        requests: &mut Vec<P::Request>,
    ) -> Result<(), P::Error> {
        if self.opening == Opening::Incomplete {
            self.opening = classify_opening(&self.input);
        }
        match self.opening {
            Opening::Incomplete => return Ok(()),
            Opening::Browser => return Err(P::browser_error()),
            Opening::Client => {}
        }
        let most = if needs_login { 1 } else { limits::BATCH_CALLS_MAX };
        let had_input = !self.input.is_empty();
        while requests.len() < most {
            let room_bytes = self.memory.spare_command_bytes();
            if let Some(request) = parser.parse_next(&mut self.input, needs_login, room_bytes)? {
                self.memory.add_command_bytes(P::request_memory_bytes(&request));
                requests.push(request);
            } else {
                let needed_bytes = parser.command_memory_needed();
                if needed_bytes <= room_bytes || !self.memory.try_reserve_input(needed_bytes) {
                    break;
                }
            }
        }
        if had_input && requests.is_empty() {
            self.recycle_input();
        }
        Ok(())
    }

    /// Frees the input buffer if all of it was parsed, unless it is small and no command shares it any more.
    pub(crate) fn recycle_input(&mut self) {
        if self.input.is_empty() {
            recycle_buffer(&mut self.input);
        }
    }

    /// Waits for more input and returns its length; 0 if there is a message to push, or if it is time to check for a
    /// stall. Fails at the end of input.
    pub(crate) async fn read_input(
        &mut self,
        lacking: usize,
        messages_ready: impl Future<Output = ()>,
    ) -> Result<usize, RedisClientDisconnected> {
        if self.is_done {
            return Err(RedisClientDisconnected);
        }
        let Self { stream, input, client, memory, read_at, .. } = self;
        let read = async {
            if lacking == 0 || input.len() + lacking <= READ_BYTES {
                return read_via_shared_buffer(stream, |read| input.extend_from_slice(read)).await;
            }
            // A long argument ends its buffer, so that later commands do not keep that alive.
            input.reserve(lacking);
            stream.read_buf(&mut input.limit(lacking)).await
        };
        tokio::select! {
            biased;
            read = read => read.ok().filter(|bytes| 0 < *bytes).inspect(|_| *read_at = None).ok_or(RedisClientDisconnected),
            () = client.wait_for_close() => Err(RedisClientDisconnected),
            () = messages_ready => Ok(0),
            () = async { sleep(STALL_CHECK_INTERVAL).await }, if !memory.is_empty() => Ok(0),
        }
    }

    /// Checks whether the unsent replies are the last of their pipeline, and if so whether it may be resent.
    /// Fails if the connection is to close instead, because `closes_in_outage` says so.
    pub(super) async fn unmask_errors_if_pipeline_ends(
        &mut self,
        is_parser_idle: bool,
        closes_in_outage: impl FnOnce() -> bool,
    ) -> Result<(), RedisClientDisconnected> {
        let may_retry = self.replies.has_masked_retryable_errors() && !self.has_written;
        if !(may_retry || self.has_written) || !is_parser_idle || !self.input.is_empty() {
            return Ok(());
        }
        let Self { stream, input, .. } = self;
        let more = read_via_shared_buffer(stream, |read| input.extend_from_slice(read));
        let more = if may_retry {
            timeout_at(self.read_at.unwrap_or_else(Instant::now) + PIPELINE_GAP_MAX, more).await.ok()
        } else {
            more.now_or_never()
        };
        // The next read meets an error, or the end of input, again.
        if matches!(more, Some(Ok(1..))) {
            self.read_at = Some(Instant::now());
        } else if may_retry && self.replies.has_masked_outage() && closes_in_outage() {
            return Err(RedisClientDisconnected);
        } else if may_retry {
            self.replies.unmask_retryable_errors();
        } else {
            self.has_written = false;
        }
        Ok(())
    }

    /// Whether all input that has arrived is parsed.
    pub(crate) fn is_input_drained(&mut self) -> bool {
        let Self { stream, input, .. } = self;
        if input.is_empty() {
            // The next read meets an error, or the end of input, again.
            drop(read_via_shared_buffer(stream, |read| input.extend_from_slice(read)).now_or_never());
        }
        input.is_empty()
    }

    /// Returns when a client that is waiting for a reply disconnects. Input is buffered meanwhile, up to the
    /// small-buffer limit; if a client sends more than that, its disconnect goes unnoticed.
    pub(super) async fn wait_for_disconnect(&mut self) -> RedisClientDisconnected {
        buffer_until_disconnect(&mut self.stream, &mut self.input).await
    }
}

/// As [`BufferedRedisConnection::wait_for_disconnect`], while the rest of the connection is borrowed.
pub(super) async fn buffer_until_disconnect(
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut BytesMut,
) -> RedisClientDisconnected {
    while input.len() < SMALL_BYTES {
        let read = read_via_shared_buffer(stream, |read| input.extend_from_slice(read)).await;
        if !matches!(read, Ok(1..)) {
            return RedisClientDisconnected;
        }
    }
    pending().await
}

impl<S: AsyncWrite + Unpin> BufferedRedisConnection<S> {
    /// Sends all replies, keeping `kept` bytes reserved for later ones. Fails if the client stops reading for too long,
    /// or is disconnected.
    pub(crate) async fn send_replies(&mut self, kept: usize) -> Result<(), RedisClientDisconnected> {
        while !self.replies.is_empty() {
            let mut sending = pin!(self.replies.write_some(&mut self.stream));
            let mut stalled = Duration::ZERO;
            loop {
                let started = self.memory.begin_wait_for_client();
                let bytes = tokio::select! {
                    biased;
                    sent = &mut sending => sent.or(Err(RedisClientDisconnected))?,
                    () = self.client.wait_for_abort() => return Err(RedisClientDisconnected),
                    () = async { sleep(STALL_CHECK_INTERVAL).await } => 0,
                };
                let received = if bytes == 0 { self.read_ahead_bytes.swap(0, Relaxed) } else { 0 };
                self.memory.update_slow_client_allowance(bytes + received, started);
                if self.memory.is_slow_and_blocking_others() || WRITE_TIMEOUT <= stalled {
                    tracing::debug!(address = %self.client.address(), "reads too slowly");
                    return Err(RedisClientDisconnected);
                }
                if 0 < bytes {
                    break;
                }
                // A client that is still sending its pipeline has not stalled, unless it merely trickles.
                stalled = if READ_BYTES <= received { Duration::ZERO } else { stalled + STALL_CHECK_INTERVAL };
            }
        }
        self.memory.reserve_replies_or_overdraw(kept);
        self.is_done = self.client.must_close();
        Ok(())
    }

    /// Sends the replies if they are large.
    pub(crate) async fn send_if_large(&mut self, kept: usize) -> Result<(), RedisClientDisconnected> {
        if SMALL_BYTES < self.replies.len() { self.send_replies(kept).await } else { Ok(()) }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> BufferedRedisConnection<S> {
    /// Ends the connection. With TLS this sends close_notify, without which the client would see a broken connection.
    pub(super) async fn close(&mut self) -> Result<(), RedisClientDisconnected> {
        timeout(CLOSE_TIMEOUT, self.stream.shutdown())
            .await
            .or(Err(RedisClientDisconnected))?
            .or(Err(RedisClientDisconnected))
    }

    /// Shuts down the write side, and drains input until the client goes quiet.
    pub(crate) async fn shutdown_and_discard_input(&mut self) {
        if self.stream.shutdown().await.is_ok() {
            drain_before_close(&mut self.stream, LINGER_READS_MAX).await;
        }
    }
}
