//! A client's socket and buffers.
//!
//! # Errors that clients retry
//!
//! Some clients resend a whole pipeline after `TRYAGAIN` and its like, which would repeat its other writes. The protocol
//! does not mark the end of a pipeline, but its sender then waits for the replies. So a pipeline counts as ended when all
//! input has been executed and no more has come. Only then, and only if it wrote nothing, are these codes sent.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use steadfast_codec::limits;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::capacity::Held;
use super::clients::{Client, Disconnected};
use super::parser::{Parser, ProtocolError, Request, memory_bytes};
use super::reply::Answers;
use crate::listener::{
    READ_BYTES, SMALL_BYTES, STALL_CHECK_INTERVAL, WRITE_TIMEOUT, linger, read_through_scratch,
};

/// How long the rest of a pipeline may lag behind its start: enough for TCP to resend a lost segment.
const PIPELINE_GAP_MAX: Duration = Duration::from_millis(250);
/// How long closing may take after `QUIT`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Most reads of a lingering close.
const LINGER_READS_MAX: u64 = 100;

/// A client's socket and buffers.
#[derive(Debug)]
pub(super) struct Wire<S> {
    stream: S,
    pub(super) client: Arc<Client>,
    input: BytesMut,
    pub(super) answers: Answers,
    pub(super) held: Held,
    /// Whether a write of the current pipeline was or may have been applied.
    pub(super) has_written: bool,
    /// When input last arrived.
    pub(super) read_at: Instant,
    /// Whether reading has ended: the node is stopping, and all replies are sent.
    is_done: bool,
}

/// Pipelined commands, and the protocol error that follows them, if any.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) requests: Vec<Request>,
    pub(super) broken: Option<ProtocolError>,
}

impl<S: AsyncRead + Unpin> Wire<S> {
    pub(super) fn new(stream: S, client: Arc<Client>, held: Held) -> Self {
        Self {
            stream,
            client,
            input: BytesMut::new(),
            answers: Answers::default(),
            held,
            has_written: false,
            read_at: Instant::now(),
            is_done: false,
        }
    }

    /// Whether all input has been parsed.
    pub(super) fn is_drained(&self) -> bool {
        self.input.is_empty()
    }

    /// Parses as many buffered commands as there is memory for; one at a time before login, since the first may
    /// authenticate the client.
    pub(super) fn parse(&mut self, parser: &mut Parser, needs_login: bool) -> Received {
        let mut received = Received::default();
        let most = if needs_login { 1 } else { limits::BATCH_CALLS_MAX };
        while received.requests.len() < most {
            let room_bytes = self.held.command_room_bytes();
            match parser.next(&mut self.input, needs_login, room_bytes) {
                Ok(Some(request)) => {
                    if let Request::Command(words) = &request {
                        self.held.count_command(memory_bytes(words));
                    }
                    received.requests.push(request);
                }
                Ok(None) => {
                    let needed_bytes = parser.needed_bytes();
                    if needed_bytes <= room_bytes || !self.held.try_receive(needed_bytes) {
                        break;
                    }
                }
                Err(error) => {
                    received.broken = Some(error);
                    break;
                }
            }
        }
        if self.input.is_empty() {
            // An idle connection needs no input buffer.
            self.input = BytesMut::new();
        }
        received
    }

    /// Waits for more input and returns its length; 0 if there is a message to push, or if it is time to check for a
    /// stall. Fails at the end of input.
    pub(super) async fn read(
        &mut self,
        lacking: usize,
        messages_ready: impl Future<Output = ()>,
    ) -> Result<usize, Disconnected> {
        if self.is_done {
            return Err(Disconnected);
        }
        let Self { stream, input, client, held, .. } = self;
        let read = async {
            if lacking == 0 || input.len() + lacking <= READ_BYTES {
                return read_through_scratch(stream, |read| input.extend_from_slice(read)).await;
            }
            // A long argument ends its buffer, so that later commands do not keep that alive.
            input.reserve(lacking);
            stream.read_buf(&mut input.limit(lacking)).await
        };
        tokio::select! {
            biased;
            read = read => read.ok().filter(|bytes| 0 < *bytes).ok_or(Disconnected),
            () = client.must_leave() => Err(Disconnected),
            () = messages_ready => Ok(0),
            () = async { sleep(STALL_CHECK_INTERVAL).await }, if !held.is_empty() => Ok(0),
        }
    }

    /// Checks whether the unsent replies are the last of their pipeline, and if so whether it may be resent.
    pub(super) async fn detect_end_of_pipeline(&mut self, parser: &Parser) {
        let may_retry = self.answers.has_retry_codes() && !self.has_written;
        if !(may_retry || self.has_written) || !parser.is_idle() || !self.input.is_empty() {
            return;
        }
        let Self { stream, input, .. } = self;
        let more = read_through_scratch(stream, |read| input.extend_from_slice(read));
        let more = if may_retry {
            timeout_at(self.read_at + PIPELINE_GAP_MAX, more).await.ok()
        } else {
            more.now_or_never()
        };
        // The next read meets an error, or the end of input, again.
        if matches!(more, Some(Ok(1..))) {
            self.read_at = Instant::now();
        } else if may_retry {
            self.answers.allow_retry();
        } else {
            self.has_written = false;
        }
    }

    /// Returns when a client that is waiting for a reply disconnects. Input is buffered meanwhile, up to the
    /// small-buffer limit; if a client sends more than that, its disconnect goes unnoticed.
    pub(super) async fn gone(&mut self) -> Disconnected {
        let Self { stream, input, .. } = self;
        while input.len() < SMALL_BYTES {
            let read = read_through_scratch(stream, |read| input.extend_from_slice(read)).await;
            if !matches!(read, Ok(1..)) {
                return Disconnected;
            }
        }
        pending().await
    }
}

impl<S: AsyncWrite + Unpin> Wire<S> {
    /// Sends all replies, keeping `kept` bytes reserved for later ones. Fails if the client stops reading for too long,
    /// or is disconnected.
    pub(super) async fn send(&mut self, kept: usize) -> Result<(), Disconnected> {
        while !self.answers.is_empty() {
            let mut sending = pin!(self.answers.send(&mut self.stream));
            let mut stalled = Duration::ZERO;
            loop {
                let started = Instant::now();
                let bytes = tokio::select! {
                    biased;
                    sent = &mut sending => sent.or(Err(Disconnected))?,
                    () = self.client.cut_off() => return Err(Disconnected),
                    () = async { sleep(STALL_CHECK_INTERVAL).await } => 0,
                };
                self.held.transferred(bytes, started.elapsed());
                if self.held.is_stalling() || WRITE_TIMEOUT <= stalled {
                    tracing::debug!(address = %self.client.address(), "reads too slowly");
                    return Err(Disconnected);
                }
                if 0 < bytes {
                    break;
                }
                stalled += STALL_CHECK_INTERVAL;
            }
        }
        self.held.keep(kept);
        self.is_done = self.client.is_dismissed();
        Ok(())
    }

    /// Does the same if the replies are large.
    pub(super) async fn send_if_large(&mut self, kept: usize) -> Result<(), Disconnected> {
        if SMALL_BYTES < self.answers.len() { self.send(kept).await } else { Ok(()) }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    /// Ends the connection. With TLS this sends close_notify; without that the client would see it as broken.
    pub(super) async fn close(&mut self) -> Result<(), Disconnected> {
        timeout(CLOSE_TIMEOUT, self.stream.shutdown())
            .await
            .or(Err(Disconnected))?
            .or(Err(Disconnected))
    }

    /// Shuts down the write side, and drains input until the client goes quiet.
    pub(super) async fn drain_input(&mut self) {
        if self.stream.shutdown().await.is_ok() {
            linger(&mut self.stream, LINGER_READS_MAX).await;
        }
    }
}
