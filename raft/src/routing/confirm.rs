//! Confirms the reads of all shards that this node leads, with one frame to each peer (D6).
//!
//! ```text
//!   shards' waiting reads --take--> round ==one frame a peer==> peers
//!        ^                            |  majority of a group: its reads look up
//!        +---- who comes meanwhile    |  no majority, or late: openraft confirms that group alone
//! ```
//!
//! A round takes what waits and then sends, so no read joins frames that are on their way. Rounds
//! follow each other; one that hangs because a peer is silent holds the next up for
//! [`ROUND_HOLD`] only, and goes on beside it with the groups that are still undecided. What makes
//! a peer's word count stands in [`crate::replica::read::confirm`].
//!
//! Where one peer makes a majority, the one that answered first of late is asked alone. The others are asked once it
//! says no, or nothing for [`HEDGE_DELAY`].
//!
//! ```text
//!   question   1 | count u16 | (group u64 | to u64 | term u64 | leader u64) ...
//!   answer     1 | count u16 | (0, or 1 where nobody above that vote was voted for) ...
//! ```

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, Term, Vote};
use steadfast_codec::{Decode, DecodeError, Encode, Sink, layout};
use tokio::time::{Instant, timeout_at};

use super::Router;
use crate::mutant::Mutant;
use crate::replica::Shard;
use crate::replica::read::confirm::QuorumCheck;
use crate::replica::read::linearizable::ReadBatch;
use crate::transport::frame::Kind;
use crate::transport::link::{NoAnswer, Waiting};

/// Longest time that an unfinished round holds the next one up.
const ROUND_HOLD: Duration = Duration::from_millis(10);
/// How long the quickest peer may take before all are asked.
const HEDGE_DELAY: Duration = Duration::from_millis(3);
/// How long a peer counts as the quickest.
const QUICKEST_STANDS: Duration = Duration::from_millis(50);

const VERSION: u8 = 1;

/// One group in a question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Question {
    group: GroupId,
    /// The replica that is asked.
    to: ReplicaId,
    /// The term that the asking replica leads in.
    term: Term,
}

/// Confirms until the node stops.
pub(crate) async fn run(router: Arc<Router>) {
    let mut late: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
    let mut quickest: Option<(NodeId, Instant)> = None;
    loop {
        tokio::select! {
            biased;
            Some(()) = late.next() => continue,
            () = router.replicas.reads_waiting() => {}
        }
        let taken: Vec<ReadBatch> =
            router.replicas.all().iter().filter_map(Shard::take_reads).collect();
        if taken.is_empty() {
            continue;
        }
        let mut round = Round::new(&router, taken);
        {
            let mut settling = pin!(round.ask(&router, &mut quickest));
            loop {
                tokio::select! {
                    biased;
                    () = &mut settling => break,
                    Some(()) = late.next() => {}
                }
            }
        }
        if !round.is_settled() {
            late.push(round.finish().boxed());
        }
    }
}

/// What one peer was asked, and what it said.
type Answered = (Vec<Question>, Result<Bytes, NoAnswer>);

/// A question to the peers on behalf of the reads that were taken before it was sent.
struct Round {
    /// Groups that no majority has confirmed yet.
    undecided: BTreeMap<GroupId, (ReadBatch, QuorumCheck)>,
    /// Groups that cannot be confirmed so.
    unfit: Vec<ReadBatch>,
    /// Questions that were not sent yet.
    unsent: BTreeMap<NodeId, Vec<Question>>,
    answers: FuturesUnordered<BoxFuture<'static, Answered>>,
    /// The peer that confirmed last.
    confirmed_by: Option<NodeId>,
    /// When the answers are late.
    deadline: Instant,
}

impl Round {
    fn new(router: &Router, taken: Vec<ReadBatch>) -> Self {
        let deadline = Instant::now() + router.ctx.config.settings.timers().answer();
        let answers = FuturesUnordered::new();
        let mut round = Self {
            undecided: BTreeMap::new(),
            unfit: Vec::new(),
            unsent: BTreeMap::new(),
            answers,
            confirmed_by: None,
            deadline,
        };
        for taken in taken {
            let Some(quorum_check) = taken.shard().quorum_check() else {
                round.unfit.push(taken);
                continue;
            };
            let (group, term) = (taken.shard().group(), quorum_check.vote.term);
            for to in quorum_check.others(taken.shard().me()) {
                round.unsent.entry(to.node()).or_default().push(Question { group, to, term });
            }
            round.undecided.insert(group, (taken, quorum_check));
        }
        round.release();
        round
    }

    /// Asks the quickest peer if it is enough, and else all. Waits for as long as the next round may be held up.
    async fn ask(&mut self, router: &Router, quickest: &mut Option<(NodeId, Instant)>) {
        let began = Instant::now();
        if let Some((node, since)) = *quickest
            && began < since + QUICKEST_STANDS
            && self.undecided.values().all(|(_, check)| check.needs_only(node))
        {
            self.send(router, |to| to == node);
            self.settle(began + HEDGE_DELAY).await;
            if self.undecided.is_empty() {
                return;
            }
        }
        self.send(router, |_| true);
        self.settle(began + ROUND_HOLD).await;
        *quickest = self.confirmed_by.map(|node| (node, began));
    }

    fn send(&mut self, router: &Router, to: impl Fn(NodeId) -> bool) {
        for (node, questions) in self.unsent.extract_if(.., |node, _| to(*node)) {
            let asked = router.ctx.transport().peer(node).and_then(|peer| {
                peer.request(Kind::Confirm, GroupId::default(), encode(&questions)).ok()
            });
            // Who cannot be asked says nothing.
            self.answers.extend(asked.map(|waiting| answer(questions, waiting).boxed()));
        }
    }

    /// Whether all groups are decided.
    fn is_settled(&self) -> bool {
        self.undecided.is_empty() && self.unfit.is_empty()
    }

    /// Counts answers until no group waits for them any more, or until then.
    async fn settle(&mut self, until: Instant) {
        while !self.undecided.is_empty() {
            let Ok(Some((questions, answer))) = timeout_at(until, self.answers.next()).await else {
                return;
            };
            match answer.map(|body| decode_answer(body, questions.len())) {
                Ok(Ok(votes)) => self.count(&questions, &votes),
                Ok(Err(error)) => tracing::error!(%error, "a confirmation cannot be read"),
                // It says nothing.
                Err(NoAnswer::Lost { .. } | NoAnswer::Refused(_)) => {}
            }
        }
    }

    fn count(&mut self, questions: &[Question], confirmed: &[bool]) {
        for (question, confirmed) in questions.iter().zip(confirmed) {
            if let (true, Some((_, quorum_check))) =
                (confirmed, self.undecided.get_mut(&question.group))
            {
                quorum_check.confirm(question.to);
                self.confirmed_by = Some(question.to.node());
            }
        }
        self.release();
    }

    /// Lets the reads go that have their majority.
    fn release(&mut self) {
        let decided = self.undecided.extract_if(.., |_, (_, quorum_check)| {
            quorum_check.is_confirmed() || Mutant::NoReadIndex.is_on()
        });
        for (_, (taken, _)) in decided {
            taken.confirmed();
        }
    }

    /// Waits for the answers that are missing, and leaves to openraft what they do not decide.
    async fn finish(mut self) {
        let unfit = join_all(std::mem::take(&mut self.unfit).into_iter().map(ReadBatch::fall_back));
        let undecided = async {
            self.settle(self.deadline).await;
            let rest = std::mem::take(&mut self.undecided).into_values();
            join_all(rest.map(|(taken, _)| taken.fall_back())).await;
        };
        tokio::join!(unfit, undecided);
    }
}

async fn answer(
    questions: Vec<Question>,
    waiting: Waiting,
) -> (Vec<Question>, Result<Bytes, NoAnswer>) {
    (questions, waiting.await)
}

impl Router {
    /// Answers a leader that asks whether this node has voted for anyone above it.
    pub(crate) fn handle_confirm(&self, body: Bytes) -> Result<Bytes, DecodeError> {
        let questions = decode(body)?;
        let mut answer = BytesMut::with_capacity(3 + questions.len());
        VERSION.put(&mut answer);
        answer.len16(questions.len());
        for Question { group, to, term } in questions {
            let vote = Vote { term, committed: true };
            let confirms =
                self.replicas.of_group(group).is_some_and(|shard| shard.confirms(to, vote));
            confirms.put(&mut answer);
        }
        Ok(answer.freeze())
    }
}

layout!(struct Question { group, to, term });

fn encode(questions: &[Question]) -> Bytes {
    let mut body = BytesMut::with_capacity(3 + 32 * questions.len());
    VERSION.put(&mut body);
    body.list16(questions.iter());
    body.freeze()
}

fn decode(body: Bytes) -> Result<Vec<Question>, DecodeError> {
    Vec::from_versioned(body, VERSION, "a confirmation")
}

/// Reads an answer to so many questions.
fn decode_answer(body: Bytes, asked: usize) -> Result<Vec<bool>, DecodeError> {
    let answers = Vec::from_versioned(body, VERSION, "a confirmation")?;
    if answers.len() != asked {
        return Err(DecodeError::Invalid(format!(
            "{} answers to {asked} questions",
            answers.len()
        )));
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::ShardId;

    use super::*;

    #[test]
    fn questions_have_these_bytes() {
        let leader = ReplicaId::new(NodeId(2), 1);
        let question = Question {
            group: GroupId { shard: ShardId(3), attempt: 1 },
            to: ReplicaId::new(NodeId(1), 1),
            term: Term { number: 5, leader },
        };
        let bytes = encode(&[question]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = [
            "01",
            "0001",
            "0000000300000001",
            "0000000100000001",
            "0000000000000005",
            "0000000200000001",
        ];
        assert_eq!(hex, expected.concat());
        assert_eq!(decode(bytes.clone()), Ok(vec![question]));
        for len in 0..bytes.len() {
            assert!(decode(bytes.slice(..len)).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn an_answer_to_other_questions_is_none() {
        let answer = Bytes::from_static(&[1, 0, 2, 1, 0]);
        assert_eq!(decode_answer(answer.clone(), 2), Ok(vec![true, false]));
        for asked in [0, 1, 3] {
            assert!(decode_answer(answer.clone(), asked).is_err());
        }
    }
}
