//! Pipelined replication: a stream has several requests in flight.
//!
//! The transport keeps their order, and the follower enqueues them in it, so answers are awaited
//! in that order too. A stream ends at the first answer that is not a success; openraft then starts
//! a new one from where the follower really is.
//!
//! # Piggybacking the commit index
//!
//! Once a majority has an entry, openraft at once sends each follower an empty request with the new commit index,
//! although the next entry usually follows immediately and carries it too:
//!
//! ```text
//!   openraft   entry 7      committed 7      entry 8, committed 7
//!   wire       entry 7      (held)           entry 8, committed 7
//! ```
//!
//! So an empty request is held for at most [`COMMIT_HOLD`], and dropped if a later one supersedes it: its commit
//! index is no smaller and it starts at the same place, since a stream only moves forward. The follower sees a lost
//! message, which Raft allows. openraft sees nothing: no reply is faked for the dropped request, and it never
//! counts replies, but applies each to all requests up to the matched index. Leases count only messages that were
//! themselves acknowledged (`AckTimes`), so none relies on an unsent one. The cost: a follower may apply an entry
//! that much later than the leader. Heartbeats, which confirm a leader, take another path and are never held.
//!
//! # Slow followers
//!
//! The in-flight window is what a follower accepts in about [`APPENDS_DELAY_MAX`]: more would only queue at a slow
//! link, delaying heartbeats and other shards. And when the log runs out of space, it does not wait for a follower
//! that still needs entries covered by the newest snapshot: that stream is closed.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::errors::{NetworkError, RPCError};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use steadfast_codec::DecodeError;
use steadfast_codec::limits::{
    APPEND_ANSWER_TIMEOUT, APPEND_BYTES_MAX, APPENDS_DELAY_MAX, APPENDS_INFLIGHT_BYTES_MAX,
    APPENDS_INFLIGHT_MAX, COMMIT_HOLD,
};
use steadfast_codec::types::{ReplicaId, Vote};
use tokio::time::{Instant, Sleep, sleep};

use super::{Item, Moment, Route, malformed, unanswered, unreachable};
use crate::replica::rpc::messages::{decode_answer, encode_request};
use crate::replica::types::{self, RaftLogId, Types};
use crate::sys::runtime::watch;
use crate::transport::frame::Kind;
use crate::transport::link::{NotSent, Waiting};

/// How long a request waits before it tries a full queue again.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(10);

/// Returns the reply timeout for `request`. openraft's own is one heartbeat interval, too short for a slow disk to
/// store a full request.
pub(super) fn reply_timeout(request: &AppendEntriesRequest<Types>, option: &RPCOption) -> Duration {
    match request.entries.is_empty() {
        true => option.hard_ttl(),
        false => option.hard_ttl().max(APPEND_ANSWER_TIMEOUT),
    }
}

/// The requests of one stream.
pub(super) struct Pipeline<'s, S> {
    route: &'s Route,
    /// `None` once it has ended.
    input: Option<S>,
    option: RPCOption,
    /// A request that found the connection's queue full, and its retry timer: other streams on this node share that
    /// queue, and it drains without notification.
    refused: Option<(Request, Pin<Box<Sleep>>)>,
    /// The newest request without entries since the last one that was sent, if it is being held.
    held: Option<AppendEntriesRequest<Types>>,
    /// Until when.
    hold: Pin<Box<Sleep>>,
    /// Oldest first.
    sent: VecDeque<(Request, Waiting)>,
    sent_bytes: usize,
    /// The limit on bytes in flight.
    window_bytes: usize,
    /// Timeout for the oldest reply.
    alarm: Pin<Box<Sleep>>,
}

struct Request {
    body: Bytes,
    vote: Vote,
    /// A moment before it is sent.
    made: Moment,
    before: Option<RaftLogId>,
    last: Option<RaftLogId>,
    reply_timeout: Duration,
    /// Bytes in flight when it was sent, including its own.
    among_bytes: usize,
}

/// The log has no room left to wait for a follower.
#[derive(Debug, thiserror::Error)]
#[error("{to} needs entries that the log can no longer keep; it will be sent a snapshot")]
struct FollowerTooSlow {
    to: ReplicaId,
}

impl<'s, S> Pipeline<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    pub(super) fn new(route: &'s Route, input: S, option: RPCOption) -> Self {
        Self {
            route,
            input: Some(input),
            option,
            refused: None,
            held: None,
            hold: Box::pin(sleep(Duration::ZERO)),
            sent: VecDeque::new(),
            sent_bytes: 0,
            window_bytes: APPEND_BYTES_MAX,
            alarm: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Returns the answers, in order. The first that is not a success is the last.
    pub(super) fn answers(self) -> BoxStream<'s, Item> {
        let kept_from = self.route.network.kept_from.subscribe();
        let answers = futures_util::stream::unfold(Some((self, kept_from)), async |going| {
            let (mut pipeline, mut kept_from) = going?;
            let item = pipeline.next(&mut kept_from).await?;
            let goes_on = matches!(item, Ok(Ok(_)));
            Some((item, goes_on.then_some((pipeline, kept_from))))
        });
        Box::pin(answers)
    }

    /// Returns the next reply, rechecking whenever the log's retention point moves.
    async fn next(&mut self, kept_from: &mut watch::Receiver<u64>) -> Option<Item> {
        loop {
            tokio::select! {
                biased;
                item = std::future::poll_fn(|cx| self.poll(cx)) => return item,
                // The other end of the channel lives as long as the route.
                _ = kept_from.changed() => {}
            }
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        if let Err(error) = self.send(cx).and_then(|()| self.check_pace()) {
            return Poll::Ready(Some(Err(error)));
        }
        let Some((_, waiting)) = self.sent.front_mut() else {
            let over = self.input.is_none() && self.refused.is_none();
            return if over { Poll::Ready(None) } else { Poll::Pending };
        };
        match waiting.poll_unpin(cx) {
            Poll::Ready(answer) => {
                let request = self.take_oldest();
                let answer = answer.map_err(unanswered);
                let result = answer.and_then(|body| request.result(body));
                let result = result.and_then(|result| self.route.follow(result));
                if let Ok(Ok(_)) = &result {
                    self.widen(&request);
                    let support = self.route.network.support();
                    support.note(self.route.to, request.vote, request.made);
                }
                Poll::Ready(Some(result))
            }
            Poll::Pending => self.poll_late(cx),
        }
    }

    /// Sends what the input has and the bounds allow.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), RPCError<Types>> {
        while self.sent.len() < APPENDS_INFLIGHT_MAX && self.sent_bytes < self.window_bytes {
            let Poll::Ready(Some(request)) = self.next_request(cx) else { break };
            match self.route.send(Kind::Append, request.body.clone()) {
                Ok(waiting) => self.push(request, waiting),
                Err(NotSent::Full { .. }) => {
                    self.refused = Some((request, Box::pin(sleep(QUEUE_FULL_PAUSE))));
                }
                Err(error) => return Err(unreachable(&error)),
            }
        }
        Ok(())
    }

    /// Fails if the follower still needs entries that the log no longer retains.
    fn check_pace(&self) -> Result<(), RPCError<Types>> {
        let sent = self.sent.iter().map(|(request, _)| request);
        let mut unanswered = sent.chain(self.refused.as_ref().map(|(request, _)| request));
        let Some(oldest) = unanswered.find(|request| request.before != request.last) else {
            return Ok(());
        };
        let first = oldest.before.map_or(0, |before| before.index + 1);
        if *self.route.network.kept_from.borrow() <= first {
            return Ok(());
        }
        let outrun = FollowerTooSlow { to: self.route.to };
        tracing::warn!(group = %self.route.network.group, "{outrun}");
        Err(RPCError::Network(NetworkError::new(&outrun)))
    }

    /// Sets the window to what the follower accepts in [`APPENDS_DELAY_MAX`], estimated from a request that it has
    /// just acknowledged.
    fn widen(&mut self, answered: &Request) {
        let took_us = answered.made.at.elapsed().as_micros().max(1);
        let bytes = answered.among_bytes as u128 * APPENDS_DELAY_MAX.as_micros() / took_us;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.window_bytes = bytes.clamp(APPEND_BYTES_MAX, APPENDS_INFLIGHT_BYTES_MAX);
    }

    fn next_request(&mut self, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        if let Some((_, pause)) = &mut self.refused {
            ready!(pause.poll_unpin(cx));
            return Poll::Ready(self.refused.take().map(|(request, _)| request));
        }
        let next = ready!(self.next_unheld(cx));
        Poll::Ready(next.map(|request| self.encode(&request)))
    }

    /// Returns the next request that need not be held, or whose hold has expired.
    fn next_unheld(&mut self, cx: &mut Context<'_>) -> Poll<Option<AppendEntriesRequest<Types>>> {
        while let Some(input) = &mut self.input {
            match input.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    if self.held.replace(request).is_none() {
                        self.hold.as_mut().reset(Instant::now() + COMMIT_HOLD);
                    }
                }
                Poll::Ready(Some(request)) => {
                    self.held = None;
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => self.input = None,
                Poll::Pending if self.held.is_some() => {
                    ready!(self.hold.poll_unpin(cx));
                    return Poll::Ready(self.held.take());
                }
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(self.held.take())
    }

    fn encode(&self, request: &AppendEntriesRequest<Types>) -> Request {
        self.route.network.announce_commit(request);
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        Request {
            body: encode_request(self.route.to, request),
            vote: types::vote(&request.vote),
            made: self.route.network.support().now(),
            before: request.prev_log_id,
            last,
            reply_timeout: reply_timeout(request, &self.option),
            among_bytes: 0,
        }
    }

    fn push(&mut self, mut request: Request, waiting: Waiting) {
        self.sent_bytes += request.body.len();
        request.among_bytes = self.sent_bytes;
        let deadline = Instant::now() + request.reply_timeout;
        if self.sent.is_empty() {
            self.alarm.as_mut().reset(deadline);
        }
        self.sent.push_back((request, waiting));
    }

    fn take_oldest(&mut self) -> Request {
        let (request, _) = self.sent.pop_front().expect("its answer has just come");
        self.sent_bytes -= request.body.len();
        if let Some((next, _)) = self.sent.front() {
            self.alarm.as_mut().reset(Instant::now() + next.reply_timeout);
        }
        request
    }

    fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        ready!(self.alarm.poll_unpin(cx));
        let reply_timeout = self.take_oldest().reply_timeout;
        Poll::Ready(Some(Err(self.route.late(RPCTypes::AppendEntries, reply_timeout))))
    }
}

impl Request {
    /// Reads the answer to this request.
    fn result(&self, body: Bytes) -> Item {
        let answer: AppendEntriesResponse<Types> = decode_answer(body).map_err(malformed)?;
        if answer.is_conflict() && self.before.is_none() {
            let what = "a conflict with entries that nothing comes before";
            return Err(malformed(DecodeError::invalid(what)));
        }
        Ok(answer.into_stream_result(self.before, self.last))
    }
}
