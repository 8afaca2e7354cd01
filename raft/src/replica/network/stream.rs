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
//! themselves acknowledged (`FollowerAckTimes`), so none relies on an unsent one. The cost: a follower may apply an
//! entry that much later than the leader. Heartbeats, which confirm a leader, take [another path](super::heartbeat) and are never held.
//! A busy leader [defers](super::deferral) more.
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
use openraft::raft::AppendEntriesRequest;
use steadfast_codec::limits::{
    APPEND_BYTES_MAX, APPENDS_DELAY_MAX, APPENDS_INFLIGHT_BYTES_MAX, APPENDS_INFLIGHT_MAX, COMMIT_HOLD,
};
use steadfast_codec::types::{NodeId, ReplicaId};
use steadfast_io::transport::link::{PendingPeerResponse, RequestNotSent};
use steadfast_sys::runtime::watch;
use tokio::time::{Instant, Sleep, sleep};

use super::{AppendEntriesStreamResult, ReplicaLink, SentAppend, no_response_error, unreachable_error};
use crate::replica::rpc::messages::APPEND;
use crate::replica::types::{self, OpenraftTypeConfig, RaftLogId};

/// How long an append waits before it tries a peer's full send queue again.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct AppendPipeline<'s, S> {
    route: &'s ReplicaLink,
    /// openraft's stream of requests. `None` once it has ended.
    input: Option<S>,
    option: RPCOption,
    /// A request that found the connection's queue full, and its retry timer: other streams on this node share that
    /// queue, and it drains without notification.
    blocked: Option<(InflightAppend, Pin<Box<Sleep>>)>,
    /// The newest request without entries since the last one that was sent, if it is being held.
    held: Option<AppendEntriesRequest<OpenraftTypeConfig>>,
    hold_timer: Pin<Box<Sleep>>,
    /// The commit index of the last request that was sent.
    sent_commit: Option<RaftLogId>,
    /// Until when requests with entries repeat the commit index `sent_commit`.
    commit_deferred_until: Option<Instant>,
    /// Whether entries are left in the log until `deferral_timer` expires.
    is_deferring_entries: bool,
    deferral_timer: Pin<Box<Sleep>>,
    /// The requests that await their responses, oldest first.
    sent: VecDeque<(InflightAppend, PendingPeerResponse)>,
    sent_bytes: usize,
    /// The limit on bytes in flight.
    window_bytes: usize,
    /// Timeout for the oldest reply.
    reply_timer: Pin<Box<Sleep>>,
}

struct InflightAppend {
    body: Bytes,
    sent: SentAppend,
    reply_timeout: Duration,
    /// Bytes in flight when the request was sent, including its own.
    inflight_bytes: usize,
}

/// The log has no space left to wait for a follower.
#[derive(Debug, thiserror::Error)]
#[error("{to} needs entries that the log can no longer keep; it will be sent a snapshot")]
struct FollowerTooSlow {
    to: ReplicaId,
}

impl<'s, S> AppendPipeline<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<OpenraftTypeConfig>> + Send + Unpin + 'static,
{
    pub(super) fn new(route: &'s ReplicaLink, input: S, option: RPCOption) -> Self {
        Self {
            route,
            input: Some(input),
            option,
            blocked: None,
            held: None,
            sent_commit: None,
            commit_deferred_until: None,
            is_deferring_entries: false,
            deferral_timer: Box::pin(sleep(Duration::ZERO)),
            hold_timer: Box::pin(sleep(Duration::ZERO)),
            sent: VecDeque::new(),
            sent_bytes: 0,
            window_bytes: APPEND_BYTES_MAX,
            reply_timer: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Returns the follower's responses, in order. The first that is not a success is the last.
    pub(super) fn into_response_stream(self) -> BoxStream<'s, AppendEntriesStreamResult> {
        let network = &self.route.network;
        let news = (network.retained_from.subscribe(), network.awaited_commit.subscribe());
        let responses = futures_util::stream::unfold(Some((self, news)), async |going| {
            let (mut pipeline, mut news) = going?;
            let item = pipeline.next_response(&mut news.0, &mut news.1).await?;
            let goes_on = matches!(item, Ok(Ok(_)));
            Some((item, goes_on.then_some((pipeline, news))))
        });
        Box::pin(responses)
    }

    /// Returns the next reply, rechecking whenever the log retains fewer old entries, or the follower's node waits for
    /// a commit.
    async fn next_response(
        &mut self,
        kept_from: &mut watch::LatestValueReceiver<u64>,
        awaited_commit: &mut watch::LatestValueReceiver<(Option<NodeId>, u64)>,
    ) -> Option<AppendEntriesStreamResult> {
        loop {
            tokio::select! {
                biased;
                item = std::future::poll_fn(|cx| self.poll_response(cx)) => return item,
                // The other end of the channel lives as long as the route.
                _ = kept_from.changed() => {}
                _ = awaited_commit.changed() => {}
            }
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Option<AppendEntriesStreamResult>> {
        if let Err(error) = self.fill_window(cx).and_then(|()| self.fail_if_follower_too_slow()) {
            return Poll::Ready(Some(Err(error)));
        }
        let Some((_, waiting)) = self.sent.front_mut() else {
            let over = self.input.is_none() && self.blocked.is_none();
            return if over { Poll::Ready(None) } else { Poll::Pending };
        };
        match waiting.poll_unpin(cx) {
            Poll::Ready(response) => {
                let request = self.take_oldest();
                let response = response.map_err(no_response_error);
                let result = response.and_then(|body| self.route.take_append_response(&request.sent, body));
                if let Ok(Ok(_)) = &result {
                    self.resize_window(&request);
                }
                Poll::Ready(Some(result))
            }
            Poll::Pending => self.poll_reply_timeout(cx),
        }
    }

    /// Sends openraft's next requests, as far as the limits on requests and bytes in flight allow.
    fn fill_window(&mut self, cx: &mut Context<'_>) -> Result<(), RPCError<OpenraftTypeConfig>> {
        while self.sent.len() < APPENDS_INFLIGHT_MAX && self.sent_bytes < self.window_bytes {
            let Poll::Ready(Some(request)) = self.poll_next_request(cx) else { break };
            let group = self.route.network.group;
            match self.route.peer().and_then(|peer| peer.request(APPEND.kind, group, request.body.clone())) {
                Ok(waiting) => self.track_sent(request, waiting),
                Err(RequestNotSent::QueueFull { .. }) => {
                    self.blocked = Some((request, Box::pin(sleep(QUEUE_FULL_PAUSE))));
                }
                Err(error) => return Err(unreachable_error(&error)),
            }
        }
        Ok(())
    }

    /// Fails if the follower still needs entries that the log no longer retains.
    fn fail_if_follower_too_slow(&self) -> Result<(), RPCError<OpenraftTypeConfig>> {
        let sent = self.sent.iter().map(|(request, _)| request);
        let mut unanswered = sent.chain(self.blocked.as_ref().map(|(request, _)| request));
        let Some(oldest) = unanswered.find(|request| request.sent.range.previous != request.sent.range.last) else {
            return Ok(());
        };
        let first = oldest.sent.range.previous.map_or(0, |before| before.index + 1);
        if *self.route.network.retained_from.borrow() <= first {
            return Ok(());
        }
        let outrun = FollowerTooSlow { to: self.route.to };
        tracing::warn!(group = %self.route.network.group, "{outrun}");
        Err(RPCError::Network(NetworkError::new(&outrun)))
    }

    /// Sets the limit on bytes in flight to what the follower accepts in [`APPENDS_DELAY_MAX`], estimated from a
    /// request that it has just acknowledged.
    fn resize_window(&mut self, answered: &InflightAppend) {
        let took_us = answered.sent.created_at.at.elapsed().as_micros().max(1);
        let bytes = answered.inflight_bytes as u128 * APPENDS_DELAY_MAX.as_micros() / took_us;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.window_bytes = bytes.clamp(APPEND_BYTES_MAX, APPENDS_INFLIGHT_BYTES_MAX);
    }

    fn poll_next_request(&mut self, cx: &mut Context<'_>) -> Poll<Option<InflightAppend>> {
        if let Some((_, pause)) = &mut self.blocked {
            ready!(pause.poll_unpin(cx));
            return Poll::Ready(self.blocked.take().map(|(request, _)| request));
        }
        if self.is_deferring_entries && !self.is_commit_awaited() {
            ready!(self.deferral_timer.poll_unpin(cx));
        }
        self.is_deferring_entries = false;
        let Some(mut request) = ready!(self.poll_next_delaying_empty(cx)) else { return Poll::Ready(None) };
        self.defer_if_busy(&mut request);
        self.sent_commit = request.leader_commit.or(self.sent_commit);
        Poll::Ready(Some(self.encode(request)))
    }

    /// Defers the commit index of `request`, and the entries after that request, as far as a busy leader may.
    fn defer_if_busy(&mut self, request: &mut AppendEntriesRequest<OpenraftTypeConfig>) {
        // A follower that is catching up gets all at once.
        let Some(last) = request.entries.last().map(|it| it.log_id).filter(|it| request.leader_commit <= Some(*it))
        else {
            return;
        };
        let network = &self.route.network;
        let vote = types::from_raft_vote(&request.vote);
        if let Some(until) = network.deferral.defer_entries_until(self.route.to, vote, network.ack_times()) {
            self.is_deferring_entries = true;
            self.deferral_timer.as_mut().reset(until);
        }
        // Only if the commit of `last` is still to come: openraft announces each commit once.
        let may_wait = request.leader_commit < Some(last) && !self.is_commit_awaited();
        if may_wait && self.commit_deferred_until.is_some_and(|until| Instant::now() < until) {
            request.leader_commit = self.sent_commit;
        } else {
            self.commit_deferred_until = network.deferral.defer_commits_until();
        }
    }

    /// Whether the follower's node waits for a commit that it has not been sent.
    fn is_commit_awaited(&self) -> bool {
        let (node, index) = *self.route.network.awaited_commit.borrow();
        node.is_none_or(|node| node == self.route.to.node()) && self.sent_commit.map_or(0, |it| it.index) < index
    }

    /// Returns openraft's next append. One without entries is delayed briefly, in case one with entries replaces it.
    fn poll_next_delaying_empty(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<AppendEntriesRequest<OpenraftTypeConfig>>> {
        while let Some(input) = &mut self.input {
            match input.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    if self.held.replace(request).is_none() {
                        self.hold_timer.as_mut().reset(Instant::now() + COMMIT_HOLD);
                    }
                }
                Poll::Ready(Some(request)) => {
                    self.held = None;
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => self.input = None,
                Poll::Pending if self.held.is_some() => {
                    if !self.is_commit_awaited() {
                        ready!(self.hold_timer.poll_unpin(cx));
                    }
                    return Poll::Ready(self.held.take());
                }
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(self.held.take())
    }

    fn encode(&self, request: AppendEntriesRequest<OpenraftTypeConfig>) -> InflightAppend {
        let reply_timeout = self.route.reply_timeout(&request, &self.option);
        let (sent, body) = self.route.encode_append(request);
        InflightAppend { body, sent, reply_timeout, inflight_bytes: 0 }
    }

    fn track_sent(&mut self, mut request: InflightAppend, waiting: PendingPeerResponse) {
        self.sent_bytes += request.body.len();
        request.inflight_bytes = self.sent_bytes;
        let deadline = Instant::now() + request.reply_timeout;
        if self.sent.is_empty() {
            self.reply_timer.as_mut().reset(deadline);
        }
        self.sent.push_back((request, waiting));
    }

    fn take_oldest(&mut self) -> InflightAppend {
        let (request, _) = self.sent.pop_front().expect("its answer has just come");
        self.sent_bytes -= request.body.len();
        if let Some((next, _)) = self.sent.front() {
            self.reply_timer.as_mut().reset(Instant::now() + next.reply_timeout);
        }
        request
    }

    fn poll_reply_timeout(&mut self, cx: &mut Context<'_>) -> Poll<Option<AppendEntriesStreamResult>> {
        ready!(self.reply_timer.poll_unpin(cx));
        let reply_timeout = self.take_oldest().reply_timeout;
        Poll::Ready(Some(Err(self.route.timeout_error(RPCTypes::AppendEntries, reply_timeout))))
    }
}
