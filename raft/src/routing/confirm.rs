//! Confirms the reads of all shards that this node leads, with one frame to each peer (decision 13).
//!
//! ```text
//!   shards' waiting reads --take--> check ==one frame a peer==> peers
//!        ^                            |  majority of a group: its reads look up
//!        +---- who comes meanwhile    |  no majority, or late: openraft confirms that group alone
//! ```
//!
//! A check takes what waits and then sends, so no read joins frames that are on their way. Checks
//! follow each other, but a few overlap if the peers are far. One that hangs for a silent peer holds the next up for
//! [`CHECK_BLOCK_MAX`] only, and goes on beside it with the groups that are still undecided. What makes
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
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use steadfast_codec::layout;
use steadfast_codec::types::{GroupId, LeaderTerm, NodeId, ReplicaId, Vote};
use steadfast_io::transport::call::{PeerCall, PeerCallError, PendingCall};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, timeout_at};

use super::RequestRouter;
use crate::replica::read::confirm::QuorumCheck;
use crate::replica::read::linearizable::ReadBatch;

pub const CONFIRM_LEADERSHIP: PeerCall<VoteConfirmRequests, Vec<bool>> =
    PeerCall::new(PeerRequestKind::ConfirmLeadership).version(1);

/// Longest time that an unfinished quorum check for linearizable reads holds the next check up.
const CHECK_BLOCK_MAX: Duration = Duration::from_millis(10);
/// Most quorum checks at once. With more, a read would hardly wait less, and each check would serve fewer.
const OVERLAPPING_CHECKS_MAX: usize = 4;
/// How long the quickest peer may take to confirm reads before all peers are asked.
const HEDGE_DELAY: Duration = Duration::from_millis(3);
const FASTEST_PEER_PERIOD: Duration = Duration::from_millis(50);

/// Asks a peer to confirm the vote of one group's leader, so that the leader may serve linearizable reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteConfirmRequest {
    group: GroupId,
    to: ReplicaId,
    /// The term that the asking replica leads in.
    term: LeaderTerm,
}

/// Confirms the reads of all shards that this node leads, until the node stops.
pub fn run_read_confirmer(router: Arc<RequestRouter>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let quickest = Mutex::new(None);
        // Checks that are `late` no longer count towards the limit, so a silent peer holds up only the reads in them.
        let mut asking = FuturesUnordered::new();
        let mut late = FuturesUnordered::new();
        loop {
            // Drive the checks that run, until a read waits and another check may begin.
            let overlaps = router.ctx.are_peers_far() && !Mutant::ReadJoinsSentCheck.is_enabled();
            let checks_max = if overlaps { OVERLAPPING_CHECKS_MAX } else { 1 };
            tokio::select! {
                biased;
                Some(check) = asking.next() => {
                    if !NodeQuorumCheck::is_decided(&check) {
                        late.push(check.await_late_acks_or_fall_back().boxed());
                    }
                    continue;
                }
                Some(()) = late.next() => continue,
                () = router.replicas.wait_until_a_read_is_queued(), if asking.len() < checks_max => {}
            }

            // Take the reads first, and only then ask. An answer from before a read's arrival would prove nothing for
            // it.
            let taken = router.replicas.take_pending_reads(checks_max);
            if !taken.is_empty() {
                asking.push(NodeQuorumCheck::new(&router, taken).query_peers(&router, &quickest));
            }
        }
    })
}

/// The quorum checks of a node's shards that are sent together, for the reads that were taken before.
struct NodeQuorumCheck {
    /// Groups that no majority has confirmed yet.
    undecided: Vec<(ReadBatch, QuorumCheck)>,
    /// Groups that openraft must confirm.
    needs_fallback: Vec<ReadBatch>,
    /// Requests not sent yet.
    unsent: Vec<(NodeId, VoteConfirmRequests)>,
    unanswered: Vec<(VoteConfirmRequests, PendingCall<VoteConfirmRequests, Vec<bool>>)>,
    /// The peer that confirmed last.
    confirmed_by: Option<NodeId>,
    deadline: Instant,
}

/// The questions that one peer is asked in a quorum check for reads, one for each group.
type VoteConfirmRequests = Vec<VoteConfirmRequest>;

impl NodeQuorumCheck {
    /// Prepares each peer's questions. A new leader that has not yet applied an entry of its term is left to openraft.
    fn new(router: &RequestRouter, taken: Vec<ReadBatch>) -> Self {
        let deadline =
            Instant::now() + router.ctx.allow_for_round_trips(router.ctx.config.settings.timers().reply_timeout());
        let (needs_fallback, unsent, unanswered, confirmed_by) = Default::default();
        let undecided = Vec::with_capacity(taken.len());
        let mut check = Self { undecided, needs_fallback, unsent, unanswered, confirmed_by, deadline };
        for taken in taken {
            let Some(quorum_check) = taken.shard().new_quorum_check_if_leader() else {
                check.needs_fallback.push(taken);
                continue;
            };
            let (group, term) = (taken.shard().group(), quorum_check.vote.term);
            for to in quorum_check.other_voters(taken.shard().replica_id()) {
                let question = VoteConfirmRequest { group, to, term };
                match check.unsent.iter_mut().find(|(node, _)| *node == to.node()) {
                    Some((_, questions)) => questions.push(question),
                    None => check.unsent.push((to.node(), vec![question])),
                }
            }
            check.undecided.push((taken, quorum_check));
        }
        check.release_confirmed_reads();
        check
    }

    /// Asks the quickest peer if it completes every quorum, and else all. Waits for answers as long as the next quorum
    /// check may be delayed.
    async fn query_peers(mut self, router: &RequestRouter, quickest: &Mutex<Option<(NodeId, Instant)>>) -> Self {
        let (began, known) = (Instant::now(), *quickest.lock());
        if let Some((node, since)) = known
            && began < since + FASTEST_PEER_PERIOD
            && self.undecided.iter().all(|(_, check)| check.would_reach_quorum_with(node))
        {
            self.send_requests(router, |to| to == node);
            self.collect_responses(began + HEDGE_DELAY).await;
            if self.undecided.is_empty() {
                return self;
            }
        }
        self.send_requests(router, |_| true);
        self.collect_responses(began + CHECK_BLOCK_MAX).await;
        *quickest.lock() = self.confirmed_by.map(|node| (node, began));
        self
    }

    fn send_requests(&mut self, router: &RequestRouter, to: impl Fn(NodeId) -> bool) {
        for (node, questions) in self.unsent.extract_if(.., |(node, _)| to(*node)) {
            let peer = router.ctx.transport().peer(node);
            let asked = peer.map(|peer| peer.call(CONFIRM_LEADERSHIP, GroupId::default(), &questions));
            // Who cannot be asked says nothing.
            self.unanswered.extend(asked.map(|waiting| (questions, waiting)));
        }
    }

    fn is_decided(&self) -> bool {
        self.undecided.is_empty() && self.needs_fallback.is_empty()
    }

    /// Counts responses until the quorum check of every group is decided, or until `until`.
    async fn collect_responses(&mut self, until: Instant) {
        while !self.undecided.is_empty() && !self.unanswered.is_empty() {
            let Ok((questions, response)) = timeout_at(until, poll_fn(|cx| self.poll_response(cx))).await else {
                return;
            };
            // A peer that has not answered says nothing.
            if let Ok(answers) = response {
                self.record_confirmations(&questions, &answers);
            }
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<(VoteConfirmRequests, Result<Vec<bool>, PeerCallError>)> {
        for at in 0..self.unanswered.len() {
            if let Poll::Ready(response) = self.unanswered[at].1.poll_unpin(cx) {
                return Poll::Ready((self.unanswered.remove(at).0, response));
            }
        }
        Poll::Pending
    }

    fn record_confirmations(&mut self, questions: &[VoteConfirmRequest], answers: &[bool]) {
        let Some(confirmed) = confirmed_questions(questions, answers) else {
            return tracing::error!("a confirmation has {} answers to {} questions", answers.len(), questions.len());
        };
        for question in confirmed {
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

    /// Waits for the remaining responses, and leaves groups without a quorum to openraft's own check of leadership.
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
    /// Replies to each of a leader's questions whether this node's replica has seen no vote above that leader's.
    pub fn confirm_leadership(&self, questions: &[VoteConfirmRequest]) -> Vec<bool> {
        let confirms = |&VoteConfirmRequest { group, to, term }| {
            let vote = Vote { term, committed: true };
            self.replicas.get_by_group(group).is_some_and(|shard| shard.has_seen_no_higher_vote(to, vote))
        };
        questions.iter().map(confirms).collect()
    }
}

layout!(struct VoteConfirmRequest { group, to, term });

/// Returns the questions that a peer has confirmed. `None`: its answers are not those to these questions.
fn confirmed_questions<'a>(
    questions: &'a [VoteConfirmRequest],
    answers: &'a [bool],
) -> Option<impl Iterator<Item = &'a VoteConfirmRequest>> {
    let confirmed = questions.iter().zip(answers).filter_map(|(question, answer)| answer.then_some(question));
    (answers.len() == questions.len()).then_some(confirmed)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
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
        let bytes = CONFIRM_LEADERSHIP.encode_request(&vec![question]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = ["01", "0001", "0000000300000001", "0000000100000001", "0000000000000005", "0000000200000001"];
        assert_eq!(hex, expected.concat());
        assert_eq!(CONFIRM_LEADERSHIP.decode_request(bytes.clone()), Ok(vec![question]));
        for len in 0..bytes.len() {
            assert!(CONFIRM_LEADERSHIP.decode_request(bytes.slice(..len)).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn confirm_response_of_the_wrong_length_is_rejected() {
        let answers = CONFIRM_LEADERSHIP.decode_response(Bytes::from_static(&[1, 0, 2, 1, 0])).unwrap();
        assert_eq!(answers, [true, false]);
        let question = VoteConfirmRequest { group: GroupId::default(), to: ReplicaId(1), term: LeaderTerm::default() };
        let confirmed = |asked| confirmed_questions(&vec![question; asked], &answers).map(Iterator::count);
        assert_eq!([0, 1, 2, 3].map(confirmed), [None, None, Some(1), None]);
    }
}
