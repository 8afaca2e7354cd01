//! A write is sent again after a failover, and still takes effect at most once (decision 3). If nobody can tell in time
//! what became of it, its client is told that the outcome is unknown.
//!
//! ```text
//!   this node                         leader of term 5          leader of term 6
//!     write, tagged, for term 5  -->  dies or hangs
//!     what became of that tag?   ---------------------------->  revokes the tag, commits an entry, looks it up
//!     its result, or: not applied, so it is sent again under a new tag
//! ```
//!
//! # Why "not applied" is final
//!
//! A write is proposed only in the term that it names. If the leader that is asked has a later term, its entry follows
//! all entries of earlier terms that will ever commit. If it has the same term, it is the same process, because
//! openraft lets a restarted leader lead only in a new term. Its entry then follows what it has proposed, and it
//! refuses the revoked write should that still arrive. No clock is involved.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::types::{BootNumber, LogPosition, NodeId, ShardId};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, layout, limits};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::codec::AnyWriteResult;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
use steadfast_state::entry::tag::{WriteId, WriteTag};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::RequestRouter;
use super::cross_shard::queue::{FlushAttempt, RequestOrigin};
use super::forward::request_tag;
use super::request::{
    Attempt, AttemptResult, ServeAttemptError, ShardCall, ShardCodec, ShardDestination, ShardRequest,
};
use crate::node::api::{
    ForwardingMode, FreshnessGuarantee, RequestError, RequestRefusal, ShardResponse, UnknownOutcomeCause, WriteTimings,
};
use crate::replica::Shard;
use crate::replica::outcomes::WriteOutcome;
use crate::replica::write::tags::TermTag;

/// How long a node without a replica goes by what it was told of the leader. An older position is more likely to lie
/// before the next leader's snapshot, which would leave the outcome unknown.
const LEADER_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a node without a replica goes by what it was told of the leader, when it retries a request.
const RETRY_LEADER_AGE_MAX: Duration = Duration::from_millis(20);

tokio::task_local! {
    static OUTCOME_DEADLINE: Option<Instant>;
}

/// Runs `writes`. If one is in doubt at its own deadline, this node goes on asking for its outcome until `deadline`, but
/// does not send it again.
pub fn with_outcome_deadline<F: Future>(deadline: Option<Instant>, writes: F) -> impl Future<Output = F::Output> {
    OUTCOME_DEADLINE.scope(deadline, writes)
}

/// One attempt of a write, with the tag by which its outcome can be looked up. A write for shard 0 spans shards, and
/// shard 0's leader coordinates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaggedWrite<R> {
    pub shard: ShardId,
    pub tag: TermTag,
    pub request: R,
}

/// Asks a shard's leader what became of one attempt of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutcomeQuery {
    pub shard: ShardId,
    pub id: WriteId,
    /// The term that the attempt was sent for, and an index that was committed before it was sent.
    pub sent_after: LogPosition,
}

layout!(struct OutcomeQuery { shard, id, sent_after });

/// Numbers this process's attempts to write to each shard, and knows which of them still wait for their result.
#[derive(Debug)]
pub(super) struct PendingWrites {
    boot: BootNumber,
    /// By shard id, modulo their number. Shards that share a window only keep their results a little longer.
    shards: Box<[Mutex<SequenceWindow>]>,
}

#[derive(Debug, Default)]
struct SequenceWindow {
    oldest_pending: u64,
    /// Whether each attempt is pending, from number `oldest_pending` on.
    is_pending: VecDeque<bool>,
}

/// An attempt of a write, which is pending until this guard is dropped.
struct PendingWrite<'a> {
    window: &'a Mutex<SequenceWindow>,
    tag: WriteTag,
}

impl PendingWrites {
    pub(super) fn new(boot: BootNumber) -> Self {
        Self { boot, shards: (0..=limits::SHARDS_MAX).map(|_| Mutex::default()).collect() }
    }

    fn begin(&self, node: NodeId, shard: ShardId) -> PendingWrite<'_> {
        let window = &self.shards[shard.0 as usize % self.shards.len()];
        let mut locked = window.lock();
        let older_pending = u32::try_from(locked.is_pending.len()).expect("no attempt outlasts billions of others");
        let id = WriteId { node, boot: self.boot, sequence: locked.oldest_pending + u64::from(older_pending) };
        locked.is_pending.push_back(true);
        PendingWrite { window, tag: WriteTag { id, older_pending } }
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let mut window = self.window.lock();
        let at = usize::try_from(self.tag.id.sequence - window.oldest_pending).expect("it is in the window");
        window.is_pending[at] = false;
        while window.is_pending.front() == Some(&false) {
            window.is_pending.pop_front();
            window.oldest_pending += 1;
        }
    }
}

impl Attempt<'_> {
    /// Whether a write can get a tag by which to look up its outcome: this node must have a replica, or be allowed
    /// to forward.
    pub(super) fn can_tag(&self) -> bool {
        self.target.local_replica.is_some() || self.forwarding == ForwardingMode::Proxy
    }
}

impl RequestRouter {
    /// Returns the leader that an attempt should go to, with its term.
    pub(super) async fn leader_for(&self, attempt: Attempt<'_>) -> Option<LogPosition> {
        let age_max = if attempt.tries == 0 { LEADER_AGE_MAX } else { RETRY_LEADER_AGE_MAX };
        self.find_leader(attempt.target, age_max, attempt.deadline).await
    }

    /// Runs the scheduled deletion of the keys of database 0, as the leader of shard 0, which is `meta`.
    /// Nobody needs to ask for the outcome: the cluster map shows it.
    pub fn commit_scheduled_flush<'a>(
        &'a self,
        meta: &'a Shard,
        request: &'a WriteRequest,
        flush: FlushAttempt,
        deadline: Instant,
    ) -> BoxFuture<'a, AttemptResult<()>> {
        Box::pin(async move {
            let pending = self.pending_writes.begin(self.ctx.node_id(), ShardId::META);
            let tag = TermTag { term: meta.leadership().term, tag: pending.tag };
            self.coordinate(meta, request, RequestOrigin { tag, scheduled_flush: Some(flush) }, deadline)
                .await
                .map(drop)
        })
    }

    /// Sends a write once. If no answer comes, finds out what became of it.
    pub(super) async fn attempt_tagged(
        &self,
        request: &WriteRequest,
        attempt: Attempt<'_>,
    ) -> AttemptResult<ShardResponse<WriteResult>> {
        let Attempt { target, deadline, .. } = attempt;

        // Learn the leader's term, and an index that is committed: the write can only be logged in that term, and
        // later.
        if self.is_about_to_open(attempt) {
            return Err(ServeAttemptError::Retry(None));
        }
        if target.local_replica.is_none() {
            self.check_has_map_and_not_stopping(target)?;
        }
        let (Some(shard), Some(sent_after)) = (target.shard, self.leader_for(attempt).await) else {
            return Err(ServeAttemptError::Retry(None));
        };

        // Send the write under a new tag. Nearly always, that ends with its result or with a refusal. The attempt stays
        // pending until this function returns, or this node's later tags would let the replicas drop its result.
        let pending = self.pending_writes.begin(self.ctx.node_id(), shard);
        let tagged = TaggedWrite { shard, tag: TermTag { term: sent_after.term, tag: pending.tag }, request };
        let attempt = Attempt { leader_hint: Some(sent_after.term.leader.node()), ..attempt };
        // This leads to `TaggedWrite::serve`, here or at the leader.
        let doubt = match self.attempt(&tagged, attempt).await {
            Err(ServeAttemptError::Failed(RequestError::Unknown(doubt))) => doubt,
            result => return result,
        };

        // The write may or may not be applied, so sending it again could make it count twice. Ask for its outcome.
        let deadline = self.ctx.stalls.extend(attempt.started, deadline);
        let deadline = OUTCOME_DEADLINE.try_with(|it| *it).ok().flatten().map_or(deadline, |it| it.max(deadline));
        if deadline <= Instant::now() {
            return Err(doubt.into());
        }
        if Mutant::BlindResend.is_enabled() {
            return Err(ServeAttemptError::Retry(None));
        }
        let query = OutcomeQuery { shard, id: pending.tag.id, sent_after };
        let outcome = match self.send(&query, ForwardingMode::Proxy, deadline).await {
            // The leader has started from a later snapshot, but a follower may have applied the write itself.
            Ok(WriteOutcome::Forgotten) => {
                let patience = self.ctx.allow_for_round_trips(self.ctx.config.settings.election_min);
                let soon = deadline.min(Instant::now() + patience);
                Box::pin(self.ask_all_replicas(query, soon)).await.or(Some(WriteOutcome::Forgotten))
            }
            Ok(outcome) => Some(outcome),
            // The shard was split or merged. Its children know nothing of the tag, but its former replicas may.
            Err(_) if self.ctx.with_cluster_map(|map| map.is_past_shard(shard)) => {
                if Mutant::OutcomeFromChild.is_enabled() {
                    return Err(ServeAttemptError::Retry(None));
                }
                Box::pin(self.ask_all_replicas(query, deadline)).await
            }
            Err(_) => None,
        };

        match outcome {
            Some(WriteOutcome::Applied(response)) => Ok(response),
            Some(WriteOutcome::NotApplied) if let UnknownOutcomeCause::ConnectionLost { node } = doubt => {
                Err(RequestRefusal::LeadersLost { node }.into())
            }
            Some(WriteOutcome::NotApplied) => Err(ServeAttemptError::Retry(None)),
            Some(WriteOutcome::Forgotten) => {
                tracing::warn!(%shard, "no replica still has the result of a write that may have been applied");
                Err(doubt.into())
            }
            // The query's own error is not passed on: its "not applied" would be taken to be about the write.
            None => Err(doubt.into()),
        }
    }
}

impl ShardCodec for TaggedWrite<&WriteRequest> {
    type Response = ShardResponse<WriteResult>;

    fn encode_request(&self, out: &mut impl ByteSink) {
        (request_tag::TAGGED_WRITE, self.shard, self.tag, self.request).put(out);
    }

    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink) {
        self.request.encode_response(response, out);
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        response.stages.map(|it| (micros(it.queue), micros(it.commit))).put(out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        let response = self.request.decode_response(tag, input)?;
        let micros = |us: u32| Duration::from_micros(us.into());
        let stages = input.read::<Option<_>>()?;
        let stages = stages.map(|(queue, commit)| WriteTimings { queue: micros(queue), commit: micros(commit) });
        Ok(ShardResponse { stages, ..response })
    }
}

impl ShardRequest for TaggedWrite<&WriteRequest> {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        false
    }

    fn can_be_abandoned(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        if self.shard == ShardId::META {
            let origin = RequestOrigin { tag: self.tag, scheduled_flush: None };
            return Box::pin(router.coordinate(shard, self.request, origin, deadline)).await;
        }
        router.serve_write(shard, self.request, Some(self.tag), deadline).await
    }
}

const NOT_APPLIED: u8 = 0;
const APPLIED: u8 = 1;
const FORGOTTEN: u8 = 2;

impl Encode for WriteOutcome<ShardResponse<WriteResult>> {
    fn put(&self, out: &mut impl ByteSink) {
        match self {
            Self::Applied(response) => {
                (APPLIED, &response.header).put(out);
                AnyWriteResult.put(&response.body, out);
            }
            Self::NotApplied => NOT_APPLIED.put(out),
            Self::Forgotten => FORGOTTEN.put(out),
        }
    }
}

impl Decode for WriteOutcome<ShardResponse<WriteResult>> {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Ok(match input.read()? {
            APPLIED => {
                let (header, result) = (input.read()?, AnyWriteResult.get(input)?);
                Self::Applied(ShardResponse::new(header, FreshnessGuarantee::Linearizable, result))
            }
            NOT_APPLIED => Self::NotApplied,
            FORGOTTEN => Self::Forgotten,
            tag => return Err(DecodeError::UnknownTag { what: "outcome", tag }),
        })
    }
}

impl ShardCall for OutcomeQuery {
    const TAG: u8 = request_tag::OUTCOME;
    type Response = WriteOutcome<ShardResponse<WriteResult>>;
}

impl ShardRequest for OutcomeQuery {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<Self::Response> {
        // The write may still be on its way, so revoke its tag first. If its tag has just passed the check, the write
        // is ahead of the entry below, because one loop proposes both.
        shard.write_outcomes().revoke(self.id);

        // Once an empty entry is applied, so is every entry that could hold the write. That takes an entry of the
        // write's term or a later one: an earlier leader's would come before the write.
        let nothing = LogCommand::Write(WriteRequest::batch(Vec::new(), [], BatchExecutionContext::default()));
        // Even a shard that is overloaded is asked again: the alternative is an unknown outcome.
        let barrier = router.propose(shard, nothing, None, deadline).await.ok();
        let term = barrier.map(|it| it.term).filter(|term| self.sent_after.term <= *term);
        let term = term.ok_or(ServeAttemptError::Retry(None))?;

        let outcome = shard.write_outcomes().find(self.id, self.sent_after);
        if let WriteOutcome::Applied((result, ..)) = &outcome {
            router.replicas.messages.wait_for_messages_of(result, deadline).await;
        }
        Ok(outcome.map(|(result, applied, log_time)| {
            let header = router.leader_header(shard, term, applied, log_time);
            ShardResponse::new(header, FreshnessGuarantee::Linearizable, result)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_never_acknowledges_an_attempt_that_is_pending() {
        let writes = PendingWrites::new(BootNumber(1));
        let begin = || writes.begin(NodeId(1), ShardId(1));
        let numbers = |it: &PendingWrite<'_>| (it.tag.id.sequence, it.tag.older_pending);
        let (first, second, third) = (begin(), begin(), begin());
        drop(second);
        assert_eq!(numbers(&begin()), (3, 3));
        drop(first);
        assert_eq!(numbers(&begin()), (4, 2));
        drop(third);
        assert_eq!(numbers(&begin()), (5, 0));
    }
}
