//! The quorum check for linearizable reads (decision 13): its conditions, which bypass openraft's core on both
//! sides.
//!
//! ```text
//!   leader with vote V         each voter of the group
//!     | takes the waiting reads
//!     | checks itself ------->  ok, if the vote that it has stored is not above V
//!     | counts: ok from a majority of each set of voters, itself included
//!     | serves the reads
//! ```
//!
//! # Why it is correct
//!
//! *No leader above V existed when the reads arrived.* Leading with `W > V` takes a majority of votes,
//! and a vote is persisted before it is granted. Any two majorities share a voter. Had that voter
//! granted `W` before replying, its stored vote would exceed V and it would have refused; so it grants
//! `W` after its reply, which came after the reads arrived. Memberships differ by at most one step, and
//! adjacent ones share a voter too; a check uses the one in effect here when it begins.
//!
//! *So every write acknowledged before the reads arrived was acknowledged by V or below V.* Those below
//! V precede V's first entry in its log, because a leader has all earlier committed entries, and
//! [`Shard::new_quorum_check_if_leader`] requires an entry of V itself to be applied. V applied its own writes before
//! acknowledging them, and in this very process, because openraft lets a restarted leader lead only in a new term. A
//! commit across shards is acknowledged earlier, but locks its slots until it is applied, and [reads
//! wait](super::locks).
//!
//! *A read must also see what earlier reads saw.* A follower may have applied and shown an entry before this leader
//! has. So after the check, a read still waits for the highest commit index that had been sent when it arrived, or
//! at any later moment: see [`super::read_index`].
//!
//! *A peer that has just restarted* may reply: votes are durable before they are granted, so its
//! recovered vote is no lower. A peer refuses if its replica is not open, is being repaired, has
//! stopped, belongs to another attempt or has never voted.
//!
//! # A forwarded read brings one confirmation with it
//!
//! The proof needs of each voter only that it read its vote after the read had begun, not that the leader asked it to.
//! So a node that forwards a read sends the vote that it has stored then, and the leader counts that as the voter's
//! reply. Where the two are a majority, as among three, the read needs no check. A leader above V may be elected while
//! the read travels, but what that leader acknowledges is concurrent with the read.

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use smallvec::SmallVec;
use steadfast_codec::layout;
use steadfast_codec::types::{NodeId, ReplicaId, Vote};
use steadfast_sys::mutant::Mutant;

use crate::replica::network::SequenceNumberedInstant;
use crate::replica::{Shard, types};

/// A leader's request that its voters confirm its vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumCheck {
    /// The vote that the leader leads with.
    pub vote: Vote,
    /// Who must confirm the vote: a majority of each set.
    voters: SmallVec<ReplicaIds, 2>,
    /// The voters that have confirmed.
    confirmed_by: ReplicaIds,
}

/// The vote that a replica had stored at some moment. It had voted for nobody above that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredVote {
    pub(crate) replica: ReplicaId,
    pub vote: Vote,
}

layout!(struct StoredVote { replica, vote });

/// A short list of replicas, kept inline because every quorum check for reads makes several.
type ReplicaIds = SmallVec<ReplicaId, 3>;

impl Shard {
    /// Returns the quorum check to send to the peers. `None`: no such check can confirm this replica as leader now.
    pub fn new_quorum_check_if_leader(&self) -> Option<QuorumCheck> {
        if self.halt_reason().is_some() {
            return None;
        }
        let stored = self.log().state().vote?;
        let applied = self.read_applied_state().position?;
        let metrics = self.inner.metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && types::from_raft_vote(&metrics.vote) == stored;
        let own = stored.committed && stored.term.leader == self.replica_id();
        if !leads || !own || applied.term != stored.term {
            return None;
        }
        let sets = metrics.membership_config.membership().get_joint_config();
        let voters = sets.iter().map(|set| set.iter().copied().map(ReplicaId).collect()).collect();
        Some(QuorumCheck { vote: stored, voters, confirmed_by: SmallVec::from([self.replica_id()]) })
    }

    /// Returns whether this replica is its own majority, and so needs no quorum check for reads.
    pub fn is_sole_voter(&self) -> bool {
        let metrics = self.inner.server_metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        let is_alone = sets.iter().all(|set| set.len() == 1);
        drop(metrics);
        is_alone && self.new_quorum_check_if_leader().is_some_and(|check| check.is_confirmed())
    }

    /// Returns whether a majority has acknowledged a message from this replica that was sent after a
    /// moment accepted by `counts`.
    pub(crate) fn has_quorum_ack_since(&self, counts: impl Fn(SequenceNumberedInstant) -> bool) -> bool {
        let Some(mut quorum_check) = self.new_quorum_check_if_leader() else { return false };
        for voter in quorum_check.other_voters(self.replica_id()) {
            if self.inner.network.ack_times().newest_ack(voter, quorum_check.vote).is_some_and(&counts) {
                quorum_check.add_confirmation(voter);
            }
        }
        quorum_check.is_confirmed()
    }

    /// Returns whether `to` is the local replica, and has voted for nobody above `vote`.
    pub fn has_seen_no_higher_vote(&self, to: ReplicaId, vote: Vote) -> bool {
        self.stored_vote().is_some_and(|stored| stored.replica == to && stored.vote <= vote)
    }

    /// Returns this replica's vote, unless the replica can confirm no leader.
    pub fn stored_vote(&self) -> Option<StoredVote> {
        let vote = self.log().state().vote.filter(|_| self.halt_reason().is_none())?;
        Some(StoredVote { replica: self.replica_id(), vote })
    }

    /// Returns whether this replica leads, and has a majority with the vote that came with a forwarded read.
    pub fn has_majority_with(&self, sender: StoredVote) -> bool {
        self.new_quorum_check_if_leader().is_some_and(|mut check| {
            check.add_confirmation(sender.replica);
            sender.vote <= check.vote && check.is_confirmed() || Mutant::SenderIsMajority.is_enabled()
        })
    }
}

impl QuorumCheck {
    pub(crate) fn other_voters(&self, me: ReplicaId) -> ReplicaIds {
        let mut others: ReplicaIds = self.voters.iter().flatten().copied().filter(|&voter| voter != me).collect();
        others.sort_unstable();
        others.dedup();
        others
    }

    /// Returns whether a confirmation by `node` would complete the quorum.
    pub(crate) fn would_reach_quorum_with(&self, node: NodeId) -> bool {
        let counts = |voter: &&ReplicaId| voter.node() == node || self.confirmed_by.contains(voter);
        self.voters.iter().all(|set| set.len() / 2 < set.iter().filter(counts).count())
    }

    pub(crate) fn add_confirmation(&mut self, voter: ReplicaId) {
        self.confirmed_by.push(voter);
    }

    /// Returns whether a majority of each set of voters has confirmed the leader's vote.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.voters.iter().all(|set| set.len() / 2 < set.iter().filter(|it| self.confirmed_by.contains(it)).count())
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{LeaderTerm, NodeId};

    use super::*;

    fn replica_id(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), 1)
    }

    fn quorum_check(sets: &[&[u32]], confirmed_by: &[u32]) -> QuorumCheck {
        let set = |nodes: &[u32]| nodes.iter().copied().map(replica_id).collect();
        QuorumCheck {
            vote: Vote { term: LeaderTerm { number: 1, leader: replica_id(1) }, committed: true },
            voters: sets.iter().map(|nodes| set(nodes)).collect(),
            confirmed_by: set(confirmed_by),
        }
    }

    #[test]
    fn quorum_check_needs_a_majority_of_each_voter_set() {
        for (sets, by, expected) in [
            (&[&[1, 2, 3][..]][..], &[1][..], false),
            (&[&[1, 2, 3]], &[1, 3], true),
            (&[&[1, 2, 3, 4, 5]], &[1, 3, 3], false),
            (&[&[1, 2, 3]], &[1, 4, 5], false),
            (&[&[1, 2, 3, 4]], &[1, 2], false),
            (&[&[1]], &[1], true),
            // Joint: the old three and the new three, which share one.
            (&[&[1, 2, 3], &[1, 4, 5]], &[1, 2], false),
            (&[&[1, 2, 3], &[1, 4, 5]], &[1, 4], false),
            (&[&[1, 2, 3], &[1, 4, 5]], &[1, 2, 4], true),
            // A leader that is about to leave does not count for the new set.
            (&[&[1, 2, 3], &[2, 3, 4]], &[1, 2], false),
            (&[&[1, 2, 3], &[2, 3, 4]], &[1, 2, 4], true),
        ] {
            assert_eq!(quorum_check(sets, by).is_confirmed(), expected, "{sets:?} by {by:?}");
        }
    }
}
