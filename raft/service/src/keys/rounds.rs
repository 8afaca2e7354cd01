//! The path of ordinary calls: those that wait for the same quorum check or log entry run as one request (decision 52).
//!
//! ```text
//!   client a   opens a round -- waits for the quorum or the entry -- runs all calls -- takes its replies
//!   client b        adds its calls ................................................... takes its replies
//!   client c                adds its calls ........................................... takes its replies
//! ```
//!
//! A round belongs to one thread, and to a shard that this node leads. It has no task: its first member runs it. Calls
//! that it has not answered go on alone, so a round itself retries nothing.
//!
//! # Invariants
//!
//! - A read joins only with a ticket of its own for the round's quorum check, which therefore begins after it arrived.
//!   The same goes for a check of the lease.
//! - A write goes on alone only if its round was certainly not applied.
//! - Each member's rights are checked when it joins.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, poll_immediate};
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_raft::node::api::{ForwardingMode, ReadConsistency, RequestError, RequestRefusal, UnknownOutcomeCause};
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::read::ticket::{Confirmation, ReadTicket};
use steadfast_raft::replica::response::WriteTimings;
use steadfast_raft::replica::write::gather::GATHERING_TIME_MAX;
use steadfast_raft::routing::request::ServeAttemptError;
use steadfast_state::commands::prepared::CallSummary;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_sys::runtime;
use tokio::time::Instant;

use super::quota_loans::may_borrow_for;
use super::{KeysHandle, LargeReply, bulk_writes};
use crate::Node;

/// Most bytes of a round's calls, which so fit into one log entry.
const ROUND_BYTES_MAX: usize = limits::VALUE_BYTES_MAX / 2;
/// A client whose calls would fill more than 1/N of a round gains nothing by it.
const MEMBERS_MIN: usize = 16;
/// A round has the deadline of its first member. Those of the others differ by at most this much.
const DEADLINE_SPREAD_MAX: Duration = GATHERING_TIME_MAX.saturating_mul(2);

/// A client's calls, and then their replies. A connection keeps these lists from one request to the next.
#[derive(Debug, Default)]
pub struct ClientCalls {
    pub calls: Vec<RedisCall>,
    /// One for each call.
    pub summaries: Vec<CallSummary>,
    /// One for each write; for reads, one for each of the first calls, and at least one.
    pub replies: Vec<RedisReply>,
}

/// When calls were answered.
#[derive(Clone, Copy, Debug)]
pub struct Served {
    pub at: Instant,
    pub stages: Option<WriteTimings>,
}

/// For each thread, the rounds that take members.
#[derive(Debug)]
pub(crate) struct OpenRounds(Box<[ThreadRounds]>);

/// Aligned so that no two threads write to one cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct ThreadRounds(Mutex<Vec<Arc<SharedRound>>>);

/// What the members of a round have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RoundKind {
    shard: ShardId,
    is_write: bool,
    is_by_lease: bool,
    /// Whether a share of a quota may refuse the writes. That undoes the whole round, so no other write joins it.
    may_borrow: bool,
    forwarding: ForwardingMode,
}

#[derive(Debug)]
struct SharedRound {
    kind: RoundKind,
    replica: Shard,
    /// The first member's ticket, if the round reads.
    ticket: Option<ReadTicket>,
    deadline: Instant,
    accepted_deadlines: Range<Instant>,
    state: Mutex<RoundState>,
}

#[derive(Debug, Default)]
struct RoundState {
    calls: Vec<RedisCall>,
    bytes: usize,
    /// One for each member after the first.
    wakers: Vec<Waker>,
    /// The replies to the first calls.
    replies: Vec<RedisReply>,
    outcome: Option<RoundOutcome>,
}

#[derive(Clone, Debug)]
enum RoundOutcome {
    Written(Served),
    /// Members without a reply look their keys up by themselves.
    Read(Served, Confirmation),
    /// The calls had no effect, and each member sends its own through the router.
    NotRun,
    Failed(RequestError),
}

/// A client's place in a round. Once this future is ready, the client has its calls back, with their replies.
pub struct RoundMember<'a> {
    keys: KeysHandle<'a>,
    round: Arc<SharedRound>,
    /// `None` once the calls go on alone.
    client: Option<&'a mut ClientCalls>,
    /// The position of the client's first call in the round.
    offset: usize,
    /// From the request's arrival to its deadline.
    time: Range<Instant>,
    stage: MemberStage<'a>,
}

enum MemberStage<'a> {
    Running(BoxFuture<'a, ()>),
    /// The ticket counts the read among those that wait.
    Waiting {
        waker_index: usize,
        _ticket: Option<ReadTicket>,
    },
    Alone(BoxFuture<'a, Result<Served, RequestError>>),
}

impl OpenRounds {
    pub(crate) fn new(threads: usize) -> Self {
        Self((0..threads).map(|_| ThreadRounds::default()).collect())
    }
}

impl<'a> KeysHandle<'a> {
    /// Adds a client's calls to a round, which does for them what [`Self::run_calls`] does. `time` goes from their
    /// arrival to their deadline. `None`: no round takes them. The member must be polled without delay.
    pub fn join_round(
        self,
        client: &'a mut ClientCalls,
        consistency: ReadConsistency,
        time: Range<Instant>,
    ) -> Option<RoundMember<'a>> {
        let bytes = client.summaries.iter().map(|it| it.encoded_bytes).sum();
        let kind = self.round_kind(client, bytes, consistency)?;
        let thread = self.inner.rounds.0.get(runtime::current_thread())?;

        // Join the newest open round of this kind, or else open one. A round closes under this lock, so it either has
        // the calls when it runs, or is not found here.
        let mut open = thread.0.lock();
        let newest = open.iter().rev().find(|it| it.kind == kind && it.accepted_deadlines.contains(&time.end));
        let joined = newest.and_then(|round| Some((round.add(&mut client.calls, bytes)?, Arc::clone(round))));
        let ((offset, stage), round) = match joined {
            Some(joined) => joined,
            None => {
                let round = self.open_round(kind, time.end)?;
                *round.state.lock() = RoundState { calls: client.calls.split_off(0), bytes, ..RoundState::default() };
                open.push(Arc::clone(&round));
                let (open_in, outcome) = (Some(thread), RoundOutcome::NotRun);
                let runner = RoundRunner { round: Arc::clone(&round), open_in, request: None, outcome };
                ((0, MemberStage::Running(runner.run(self))), round)
            }
        };
        if kind.is_write {
            round.replica.gather_write();
        }
        drop(open);

        // Leaders move to where requests arrive. The router counts only a round of writes, and that once.
        if !kind.is_write || 0 < offset {
            round.replica.arrivals().count(kind.forwarding == ForwardingMode::Redirect);
        }
        Some(RoundMember { keys: self, round, client: Some(client), offset, time, stage })
    }

    /// Returns the kind of round that takes these calls: a few ordinary reads, or writes, of one shard.
    fn round_kind(self, client: &ClientCalls, bytes: usize, consistency: ReadConsistency) -> Option<RoundKind> {
        let (first, others) = client.summaries.split_first()?;

        // A round runs as no user, and without modifiers such as a fence. So each member's rights are checked here.
        let is_ordinary = client.summaries.iter().all(|it| it.is_ordinary && it.is_write == first.is_write)
            && (first.is_write || !matches!(consistency, ReadConsistency::Stale { .. }))
            && fits_round(MEMBERS_MIN * client.calls.len(), MEMBERS_MIN * bytes)
            // The others would be paced with it.
            && !(first.is_write && bulk_writes::are_large(&client.calls, bytes))
            && self.node.modifiers.is_none();
        if !is_ordinary || self.node.caller.is_some() && !self.is_allowed(&client.calls) {
            return None;
        }

        self.inner.ctx.with_routing_table(|table| {
            let shard = table.shard_for_slot(first.slot).filter(|_| table.cluster_map().scheduled_flush().is_none())?;
            // A pipeline may have to be split to borrow.
            let may_borrow = first.is_write && may_borrow_for(table.cluster_map(), &client.calls);
            if may_borrow && !others.is_empty() {
                return None;
            }
            let is_by_lease = !first.is_write && consistency == ReadConsistency::Lease;
            let forwarding = self.node.forwarding;
            let kind = RoundKind { shard, is_write: first.is_write, is_by_lease, may_borrow, forwarding };
            others.iter().all(|it| table.shard_for_slot(it.slot) == Some(shard)).then_some(kind)
        })
    }

    /// Reports no refusal: the calls then take the way that does.
    fn is_allowed(self, calls: &[RedisCall]) -> bool {
        let rights = self.node.caller_rights_if_restricted();
        rights.is_ok_and(|rights| rights.is_none_or(|it| calls.iter().all(|call| it.check_call(call).is_ok())))
    }

    /// Returns `None` if this node does not lead the shard. The calls then go to the router, which forwards them.
    fn open_round(self, kind: RoundKind, deadline: Instant) -> Option<Arc<SharedRound>> {
        let replica = self.inner.replicas.get(kind.shard).filter(Shard::is_leader)?;
        // A sole voter's reads wait for nothing.
        if !kind.is_write && replica.is_sole_voter() {
            return None;
        }
        let ticket = if kind.is_write { None } else { Some(kind.take_ticket(&replica)?) };
        let accepted_deadlines = deadline - DEADLINE_SPREAD_MAX..deadline + DEADLINE_SPREAD_MAX;
        Some(Arc::new(SharedRound { kind, replica, ticket, deadline, accepted_deadlines, state: Mutex::default() }))
    }

    /// Serves calls that their round has not answered.
    async fn go_on_alone(
        self,
        client: &mut ClientCalls,
        confirmed: Option<(Shard, Confirmation)>,
        time: Range<Instant>,
    ) -> Result<Served, RequestError> {
        // If the round's quorum check has succeeded, it holds for this read too.
        if let Some((replica, confirmation)) = confirmed {
            let read = replica.read_after(&client.calls, confirmation, time.end).await;
            match read.map_err(|error| self.inner.router.map_read_error(&replica, error)) {
                Ok(replies) => {
                    client.replies = replies;
                    return Ok(Served { at: Instant::now(), stages: None });
                }
                Err(ServeAttemptError::Failed(error)) => return Err(error),
                Err(ServeAttemptError::Retry(_)) => {}
            }
        }

        // Otherwise begin again, as a request of its own. A read by lease now takes a quorum check, since the lease may
        // be what has failed.
        let deadline = self.inner.ctx.stalls.extend(time.start, time.end);
        let mut response = self.run_calls(&mut client.calls, ReadConsistency::Linearizable, deadline).await;
        if let Err(RequestError::NotApplied(RequestRefusal::NoLeader { waited_ms, .. })) = &mut response {
            *waited_ms = elapsed_ms(time.start);
        }
        let response = response?;
        client.replies = response.body;
        Ok(Served { at: Instant::now(), stages: response.stages })
    }
}

fn fits_round(calls: usize, bytes: usize) -> bool {
    calls <= limits::BATCH_CALLS_MAX && bytes <= ROUND_BYTES_MAX
}

impl RoundKind {
    fn take_ticket(self, replica: &Shard) -> Option<ReadTicket> {
        if self.is_by_lease { replica.take_lease_ticket() } else { replica.take_read_ticket() }
    }
}

impl SharedRound {
    /// Takes a further member's calls, unless the round is full or its quorum check has begun. Returns their offset.
    fn add<'a>(&self, calls: &mut Vec<RedisCall>, bytes: usize) -> Option<(usize, MemberStage<'a>)> {
        // A check that has begun may have been answered before this read arrived, and so before a new leader's write.
        let ticket = match &self.ticket {
            Some(first) => Some(self.kind.take_ticket(&self.replica).filter(|own| own.shares_check_with(first))?),
            None => None,
        };

        let mut state = self.state.lock();
        debug_assert!(state.outcome.is_none(), "a round that has ended takes no members");
        let (offset, waker_index) = (state.calls.len(), state.wakers.len());
        if !fits_round(offset + calls.len(), state.bytes + bytes) {
            return None;
        }
        if waker_index == 0 {
            state.calls.reserve(2 * MEMBERS_MIN * calls.len());
            state.wakers.reserve(2 * MEMBERS_MIN);
        }
        state.calls.append(calls);
        state.bytes += bytes;
        state.wakers.push(Waker::noop().clone());
        Some((offset, MemberStage::Waiting { waker_index, _ticket: ticket }))
    }
}

impl Future for RoundMember<'_> {
    type Output = Result<Served, RequestError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let member = self.get_mut();

        // The first member runs the round. The others wait for its outcome.
        match &mut member.stage {
            MemberStage::Running(runner) => ready!(runner.poll_unpin(context)),
            MemberStage::Alone(request) => return request.poll_unpin(context),
            MemberStage::Waiting { .. } => {}
        }
        let mut state = member.round.state.lock();
        let RoundState { calls, wakers, replies, outcome, .. } = &mut *state;
        let Some(outcome) = outcome else {
            if let MemberStage::Waiting { waker_index, .. } = member.stage {
                wakers[waker_index].clone_from(context.waker());
            }
            return Poll::Pending;
        };

        // Take this client's calls back, with those of their replies that the round has.
        let client = member.client.take().expect("a future is not polled once it is ready");
        let (offset, count) = (member.offset, client.summaries.len());
        client.calls.extend(calls[offset..offset + count].iter_mut().map(RedisCall::take));
        let replies = replies.iter_mut().skip(offset).take(count);
        client.replies.extend(replies.map(|reply| std::mem::replace(reply, RedisReply::Nil)));

        // Calls that have neither a reply nor an error go on alone.
        let confirmed = match outcome {
            RoundOutcome::Read(_, confirmation) if client.replies.is_empty() => {
                Some((member.round.replica.clone(), *confirmation))
            }
            RoundOutcome::Read(served, _) => return Poll::Ready(Ok(*served)),
            RoundOutcome::Written(served) => {
                // Tell the pacer that this client has its reply. For the first member, `Shard::write` has done that.
                if 0 < offset {
                    member.round.replica.note_reply();
                }
                return Poll::Ready(Ok(*served));
            }
            RoundOutcome::Failed(error) => return Poll::Ready(Err(error.clone())),
            RoundOutcome::NotRun => None,
        };
        debug_assert!(client.replies.is_empty(), "a call that has run does not run again");
        drop(state);
        member.stage = MemberStage::Alone(member.keys.go_on_alone(client, confirmed, member.time.clone()).boxed());
        member.poll_unpin(context)
    }
}

impl std::fmt::Debug for RoundMember<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RoundMember({:?})", self.round.kind)
    }
}

/// Runs a round, and tells the members its outcome when it is dropped, even if the first member has gone.
struct RoundRunner<'a> {
    round: Arc<SharedRound>,
    /// The list that has the round, for as long as it takes members.
    open_in: Option<&'a ThreadRounds>,
    /// Has the calls while they are written.
    request: Option<WriteRequest>,
    /// What the members are told if the round ends now.
    outcome: RoundOutcome,
}

impl<'a> RoundRunner<'a> {
    fn run(self, keys: KeysHandle<'a>) -> BoxFuture<'a, ()> {
        if self.round.kind.is_write { self.write(keys.node).boxed() } else { self.read().boxed() }
    }

    fn close(&mut self) {
        let Some(thread) = self.open_in.take() else { return };
        thread.0.lock().retain(|other| !Arc::ptr_eq(other, &self.round));
        if self.round.kind.is_write {
            self.round.replica.end_gathering(1 + self.round.state.lock().wakers.len());
        }
    }

    async fn read(mut self) {
        // Wait until a quorum has confirmed the leader. If none does, the members find the new one through the router.
        let ticket = self.round.ticket.as_ref().expect("a round of reads has one");
        let Some(confirmation) = self.round.replica.confirm(ticket, self.round.deadline).await else { return };
        self.close();

        // The state now has every write that was acknowledged before any of these reads arrived.
        let mut state = self.round.state.lock();
        state.replies = self.round.replica.read_at_once(&state.calls, confirmation);
        self.outcome = RoundOutcome::Read(Served { at: Instant::now(), stages: None }, confirmation);
    }

    async fn write(mut self, first_member: &Node) {
        let opened = Instant::now();
        // The round may have to wait for a bulk write, which must notice that before it ends.
        first_member.inner.bulk_writes.count_small_write();

        // Take members for as long as the calls would only wait in the shard's queue.
        let gathering = self.round.replica.wait_for_next_entry().await;
        self.close();
        let deadline = first_member.inner.ctx.stalls.extend(opened, self.round.deadline);
        let gathering_time = opened.elapsed();

        // Make one request of all calls. It is no transaction: each call has its own reply, and may fail alone.
        let (request, other_clients) = {
            let mut state = self.round.state.lock();
            let other_clients = u16::try_from(state.wakers.len()).expect("each has a call of one batch");
            let options = BatchExecutionContext { other_clients, ..BatchExecutionContext::default() };
            (self.request.insert(WriteRequest::batch(Vec::new(), state.calls.drain(..), options)), other_clients)
        };

        // If the first member goes away from here on, the request may be in the log, so the others must not repeat it.
        let shard = self.round.kind.shard;
        self.outcome =
            RoundOutcome::Failed(RequestError::Unknown(UnknownOutcomeCause::Deadline { shard, waited_ms: 0 }));

        // Send it like any write. The first poll puts it into the shard's queue, and the entry is held back until then.
        let node = Node { forwarding: first_member.forwarding, ..Node::new(Arc::clone(&first_member.inner)) };
        let mut write = node.keys().write_with(request, LargeReply::Allowed, deadline);
        let early = poll_immediate(&mut write).await;
        drop(gathering);
        let written = match early {
            Some(result) => result,
            None => write.await,
        };

        // Dropping `self` tells the members.
        let at = Instant::now();
        self.outcome = match written {
            // An undone request has changed nothing. One member may be the cause, so each tries alone.
            Ok(response) if 0 < other_clients && matches!(response.body, WriteResult::Undone(_)) => {
                RoundOutcome::NotRun
            }
            Ok(response) => {
                self.round.state.lock().replies = response.body.into_call_replies().expect("it has no conditions");
                let stages = response.stages.map(|it| WriteTimings { queue: gathering_time + it.queue, ..it });
                RoundOutcome::Written(Served { at, stages })
            }
            // The refusal may concern only some of the members.
            Err(RequestError::NotApplied(_) | RequestError::Redirect(_)) if 0 < other_clients && at < deadline => {
                RoundOutcome::NotRun
            }
            Err(error) => RoundOutcome::Failed(error),
        };
    }
}

impl Drop for RoundRunner<'_> {
    fn drop(&mut self) {
        self.close();
        let mut state = self.round.state.lock();
        if let Some(request) = self.request.take() {
            state.calls.extend(request.commands.into_iter().filter_map(KeyCommand::into_call));
        }
        state.outcome = Some(std::mem::replace(&mut self.outcome, RoundOutcome::NotRun));
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}
