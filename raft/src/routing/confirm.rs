//! Confirms the reads of all shards that this node leads, with one frame to each peer (decision 13).
//!
//! ```text
//!   shards' waiting reads --take--> round ==one frame a peer==> peers
//!        ^                            |  majority of a group: its reads look up
//!        +---- who comes meanwhile    |  no majority, or late: openraft confirms that group alone
//! ```
//!
//! A round takes what waits and then sends, so no read joins frames that are on their way. Rounds
//! follow each other; one that hangs because a peer is silent holds the next up for
//! [`ROUND_BLOCK_MAX`] only, and goes on beside it with the groups that are still undecided. What makes
//! a peer's word count stands in [`crate::replica::read::confirm`].
//!
//! Where one peer makes a majority, the one that answered first of late is asked alone. The others are asked once it
//! says no, or nothing for [`HEDGE_DELAY`].
//!
//! ```text
//!   question   1 | count u16 | (group u64 | to u64 | term u64 | leader u64) ...
//!   answer     1 | count u16 | (0, or 1 where nobody above that vote was voted for) ...
//! ```

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use smallvec::{SmallVec, smallvec};
use steadfast_codec::types::{GroupId, LeaderTerm, NodeId, ReplicaId, Vote};
use steadfast_codec::{ByteSink, Decode, DecodeError, Encode, layout};
use tokio::time::{Instant, timeout_at};

use super::RequestRouter;
use crate::mutant::Mutant;
use crate::replica::read::confirm::QuorumCheck;
use crate::replica::read::linearizable::ReadBatch;
use crate::transport::frame::PeerRequestKind;
use crate::transport::link::{PeerResponseError, PendingPeerResponse};

/// Longest time that an unfinished round holds the next one up.
const ROUND_BLOCK_MAX: Duration = Duration::from_millis(10);
/// How long the quickest peer may take before all are asked.
const HEDGE_DELAY: Duration = Duration::from_millis(3);
const FASTEST_PEER_PERIOD: Duration = Duration::from_millis(50);

const VERSION: u8 = 1;

/// The part of a confirmation frame for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct VoteConfirmRequest {
    group: GroupId,
    to: ReplicaId,
    /// The term that the asking replica leads in.
    term: LeaderTerm,
}

/// Runs until the node stops.
pub(crate) async fn run_read_confirmer(router: Arc<RequestRouter>) {
    let mut late: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
    let mut quickest: Option<(NodeId, Instant)> = None;
    loop {
        tokio::select! {
            biased;
            Some(()) = late.next() => continue,
            () = router.replicas.wait_until_a_read_is_queued() => {}
        }
        let taken = router.replicas.take_pending_reads();
        if taken.is_empty() {
            continue;
        }
        let mut round = ReadConfirmRound::new(&router, taken);
        {
            let mut settling = pin!(round.query_peers(&router, &mut quickest));
            loop {
                tokio::select! {
                    biased;
                    () = &mut settling => break,
                    Some(()) = late.next() => {}
                }
            }
        }
        if !round.is_decided() {
            late.push(round.await_late_acks_or_fall_back().boxed());
        }
    }
}

/// One quorum check, for the reads that were taken before it was sent.
struct ReadConfirmRound {
    /// Groups that no majority has confirmed yet.
    undecided: Vec<(ReadBatch, QuorumCheck)>,
    /// Groups that openraft must confirm.
    needs_fallback: Vec<ReadBatch>,
    /// Requests not sent yet.
    unsent: Vec<(NodeId, VoteConfirmRequests)>,
    unanswered: Vec<(VoteConfirmRequests, PendingPeerResponse)>,
    /// The peer that confirmed last.
    confirmed_by: Option<NodeId>,
    deadline: Instant,
}

/// What one peer is asked.
type VoteConfirmRequests = SmallVec<[VoteConfirmRequest; 2]>;

impl ReadConfirmRound {
    fn new(router: &RequestRouter, taken: Vec<ReadBatch>) -> Self {
        let deadline = Instant::now() + router.ctx.config.settings.timers().reply_timeout();
        let (needs_fallback, unsent, unanswered, confirmed_by) = Default::default();
        let undecided = Vec::with_capacity(taken.len());
        let mut round = Self { undecided, needs_fallback, unsent, unanswered, confirmed_by, deadline };
        for taken in taken {
            let Some(quorum_check) = taken.shard().new_quorum_check_if_leader() else {
                round.needs_fallback.push(taken);
                continue;
            };
            let (group, term) = (taken.shard().group(), quorum_check.vote.term);
            for to in quorum_check.other_voters(taken.shard().replica_id()) {
                let question = VoteConfirmRequest { group, to, term };
                match round.unsent.iter_mut().find(|(node, _)| *node == to.node()) {
                    Some((_, questions)) => questions.push(question),
                    None => round.unsent.push((to.node(), smallvec![question])),
                }
            }
            round.undecided.push((taken, quorum_check));
        }
        round.release_confirmed_reads();
        round
    }

    /// Asks the quickest peer if it is enough, and else all. Waits for as long as the next round may be held up.
    async fn query_peers(&mut self, router: &RequestRouter, quickest: &mut Option<(NodeId, Instant)>) {
        let began = Instant::now();
        if let Some((node, since)) = *quickest
            && began < since + FASTEST_PEER_PERIOD
            && self.undecided.iter().all(|(_, check)| check.would_reach_quorum_with(node))
        {
            self.send_requests(router, |to| to == node);
            self.collect_responses(began + HEDGE_DELAY).await;
            if self.undecided.is_empty() {
                return;
            }
        }
        self.send_requests(router, |_| true);
        self.collect_responses(began + ROUND_BLOCK_MAX).await;
        *quickest = self.confirmed_by.map(|node| (node, began));
    }

    fn send_requests(&mut self, router: &RequestRouter, to: impl Fn(NodeId) -> bool) {
        for (node, questions) in self.unsent.extract_if(.., |(node, _)| to(*node)) {
            let asked = router.ctx.transport().peer(node).and_then(|peer| {
                peer.request(PeerRequestKind::Confirm, GroupId::default(), encode_confirm_request(&questions)).ok()
            });
            // Who cannot be asked says nothing.
            self.unanswered.extend(asked.map(|waiting| (questions, waiting)));
        }
    }

    fn is_decided(&self) -> bool {
        self.undecided.is_empty() && self.needs_fallback.is_empty()
    }

    /// Counts responses until all groups are decided, or until `until`.
    async fn collect_responses(&mut self, until: Instant) {
        while !self.undecided.is_empty() && !self.unanswered.is_empty() {
            let Ok((questions, response)) = timeout_at(until, poll_fn(|cx| self.poll_response(cx))).await else {
                return;
            };
            match response.map(|body| decode_confirm_response(body, questions.len())) {
                Ok(Ok(votes)) => self.record_confirmations(&questions, &votes),
                Ok(Err(error)) => tracing::error!(%error, "a confirmation cannot be read"),
                // It says nothing.
                Err(PeerResponseError::Lost { .. } | PeerResponseError::Refused(_)) => {}
            }
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<(VoteConfirmRequests, Result<Bytes, PeerResponseError>)> {
        for at in 0..self.unanswered.len() {
            if let Poll::Ready(response) = self.unanswered[at].1.poll_unpin(cx) {
                return Poll::Ready((self.unanswered.remove(at).0, response));
            }
        }
        Poll::Pending
    }

    fn record_confirmations(&mut self, questions: &[VoteConfirmRequest], confirmed: &[bool]) {
        for (question, _) in questions.iter().zip(confirmed).filter(|(_, confirmed)| **confirmed) {
            let group = self.undecided.iter_mut().find(|(taken, _)| taken.shard().group() == question.group);
            if let Some((_, quorum_check)) = group {
                quorum_check.add_confirmation(question.to);
                self.confirmed_by = Some(question.to.node());
            }
        }
        self.release_confirmed_reads();
    }

    fn release_confirmed_reads(&mut self) {
        let decided =
            self.undecided.extract_if(.., |(_, check)| check.is_confirmed() || Mutant::NoReadIndex.is_enabled());
        decided.for_each(|(taken, _)| taken.complete_confirmed());
    }

    /// Waits for the remaining responses, and leaves undecided groups to openraft.
    async fn await_late_acks_or_fall_back(mut self) {
        let unfit =
            join_all(std::mem::take(&mut self.needs_fallback).into_iter().map(ReadBatch::fall_back_to_openraft));
        let undecided = async {
            self.collect_responses(self.deadline).await;
            let rest = std::mem::take(&mut self.undecided).into_iter();
            join_all(rest.map(|(taken, _)| taken.fall_back_to_openraft())).await;
        };
        tokio::join!(unfit, undecided);
    }
}

impl RequestRouter {
    /// Replies to a leader whether this node has voted for anyone above it.
    pub(crate) fn handle_leadership_confirm_rpc(&self, body: Bytes) -> Result<Bytes, DecodeError> {
        let questions = decode_confirm_request(body)?;
        let mut response = BytesMut::with_capacity(3 + questions.len());
        VERSION.put(&mut response);
        response.put_len16(questions.len());
        for VoteConfirmRequest { group, to, term } in questions {
            let vote = Vote { term, committed: true };
            let confirms =
                self.replicas.get_by_group(group).is_some_and(|shard| shard.has_seen_no_higher_vote(to, vote));
            confirms.put(&mut response);
        }
        Ok(response.freeze())
    }
}

layout!(struct VoteConfirmRequest { group, to, term });

fn encode_confirm_request(questions: &[VoteConfirmRequest]) -> Bytes {
    let mut body = BytesMut::with_capacity(3 + 32 * questions.len());
    VERSION.put(&mut body);
    body.put_list16(questions.iter());
    body.freeze()
}

fn decode_confirm_request(body: Bytes) -> Result<Vec<VoteConfirmRequest>, DecodeError> {
    Vec::from_versioned(body, VERSION, "a confirmation")
}

fn decode_confirm_response(body: Bytes, asked: usize) -> Result<Vec<bool>, DecodeError> {
    let responses = Vec::from_versioned(body, VERSION, "a confirmation")?;
    if responses.len() != asked {
        return Err(DecodeError::Invalid(format!("{} answers to {asked} questions", responses.len())));
    }
    Ok(responses)
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::ShardId;

    use super::*;

    #[test]
    fn leadership_confirm_request_matches_golden_bytes() {
        let leader = ReplicaId::new(NodeId(2), 1);
        let question = VoteConfirmRequest {
            group: GroupId { shard: ShardId(3), attempt: 1 },
            to: ReplicaId::new(NodeId(1), 1),
            term: LeaderTerm { number: 5, leader },
        };
        let bytes = encode_confirm_request(&[question]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = ["01", "0001", "0000000300000001", "0000000100000001", "0000000000000005", "0000000200000001"];
        assert_eq!(hex, expected.concat());
        assert_eq!(decode_confirm_request(bytes.clone()), Ok(vec![question]));
        for len in 0..bytes.len() {
            assert!(decode_confirm_request(bytes.slice(..len)).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn confirm_response_of_the_wrong_length_is_rejected() {
        let response = Bytes::from_static(&[1, 0, 2, 1, 0]);
        assert_eq!(decode_confirm_response(response.clone(), 2), Ok(vec![true, false]));
        for asked in [0, 1, 3] {
            assert!(decode_confirm_response(response.clone(), asked).is_err());
        }
    }
}
