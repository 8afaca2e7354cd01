//! Membership changes (invariant 9): a step at a time, through joint consensus, and only while a
//! majority of both the old and the new voters is reachable.
//!
//! ```text
//!   learner     new replicas receive all data, and do not vote yet
//!     |         wait: they have applied the log, and a majority of old and new answers
//!   joint       what is committed needs a majority of the old voters and one of the new
//!     |
//!   uniform     the new voters alone; then replicas that are no longer wanted are removed
//! ```
//!
//! A leader that is being removed transfers leadership first, and its successor continues. Any step
//! may be a leader's last: the next leader sees the progress in the membership.
//!
//! # What a step is based on
//!
//! The caller reads the current membership, then determines the target, then takes a step. The step
//! is rejected if the leader or the membership changed meanwhile, so the target was always
//! determined by this leader in this term.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::EmptyNode;
use openraft::raft::Precondition;
use openraft::{ChangeMembers, ServerState};
use steadfast_codec::CollectMap;
use steadfast_codec::types::ReplicaId;
use tokio::time::Instant;

use super::Shard;
use super::content::AppliedMembership;
use super::election::leadership::FollowerProgress;
use super::types::RaftVote;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetMembership {
    pub voters: BTreeSet<ReplicaId>,
    pub learners: BTreeSet<ReplicaId>,
}

/// The membership in effect, as the leader of one term knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveMembership {
    vote: RaftVote,
    stored: AppliedMembership,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStepResult {
    /// No step was needed: the membership matches the target.
    Complete,
    /// A step toward the target membership was taken. There may be another.
    Advanced,
    Blocked(String),
    /// Blocked on a future voter that does not respond or has not caught up. It has the entries up to `matched_index`.
    AwaitsReplica {
        replica: ReplicaId,
        matched_index: Option<u64>,
        /// The last entry that it has applied, if it has been asked.
        applied_index: Option<u64>,
    },
}

impl TargetMembership {
    fn all_replicas(&self) -> BTreeSet<ReplicaId> {
        self.voters.union(&self.learners).copied().collect()
    }
}

impl EffectiveMembership {
    /// Returns the voters, unless they are being changed.
    pub fn voters_unless_joint(&self) -> Option<BTreeSet<ReplicaId>> {
        match &self.stored.membership().get_joint_config()[..] {
            [voters] => Some(voters.iter().copied().map(ReplicaId).collect()),
            _joint => None,
        }
    }

    fn voter_sets(&self) -> Vec<BTreeSet<ReplicaId>> {
        let sets = self.stored.membership().get_joint_config().iter();
        sets.map(|set| set.iter().copied().map(ReplicaId).collect()).collect()
    }

    fn replicas(&self) -> BTreeSet<ReplicaId> {
        self.stored.membership().nodes().map(|(id, _)| ReplicaId(*id)).collect()
    }

    pub fn matches(&self, wanted: &TargetMembership) -> bool {
        self.voters_unless_joint().as_ref() == Some(&wanted.voters) && self.replicas() == wanted.all_replicas()
    }
}

impl Shard {
    /// Returns the membership in effect, if this replica leads.
    pub fn effective_membership_if_leader(&self) -> Option<EffectiveMembership> {
        let metrics = self.inner.metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && metrics.vote.committed;
        leads.then(|| EffectiveMembership { vote: metrics.vote, stored: (*metrics.membership_config).clone() })
    }

    /// Returns the replicas in the group, voters and learners, as far as the local replica knows.
    pub fn member_replicas(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.inner.metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, _)| ReplicaId(*id)).collect()
    }

    /// Returns whether `seen` is committed, and still in effect in a term that a majority confirms
    /// now.
    pub fn is_membership_committed<'a>(
        &'a self,
        seen: &'a EffectiveMembership,
        deadline: Instant,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.linearizable_barrier(deadline).await.is_ok()
                && self.effective_membership_if_leader().as_ref() == Some(seen)
                && self.read_applied_state().membership == seen.stored
        })
    }

    /// Takes the next step from the members that were `seen` to those that are `wanted`.
    ///
    /// # Errors
    ///
    /// Why the step may not have been taken. The next call sees any partial progress.
    pub fn step_toward_membership<'a>(
        &'a self,
        seen: &'a EffectiveMembership,
        wanted: &'a TargetMembership,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<MembershipStepResult, String>> {
        Box::pin(async move {
            if seen.matches(wanted) {
                return Ok(MembershipStepResult::Complete);
            }
            let (there, all) = (seen.replicas(), wanted.all_replicas());
            let missing = &all - &there;
            if !missing.is_empty() {
                let learners = missing.iter().map(|replica| (replica.0, EmptyNode {})).collect_map();
                let what = format!("{} learn", format_replica_ids(&missing));
                return self.change_membership(seen, &what, ChangeMembers::AddNodes(learners)).await;
            }
            if seen.voters_unless_joint().as_ref() != Some(&wanted.voters) {
                if let Some(waits) = self.voter_change_blocker(seen, wanted) {
                    return Ok(waits);
                }
                if let Some(waits) = self.wait_for_new_voters_to_apply(seen, wanted).await {
                    return Ok(waits);
                }
                let next = match seen.voters_unless_joint() {
                    // No voter stays that could take over, as in a cluster of one node. So both sets vote for a while.
                    Some(old) if old.is_disjoint(&wanted.voters) => &old | &wanted.voters,
                    Some(_) if !wanted.voters.contains(&self.replica_id()) => {
                        return self.hand_leadership_to_kept_voter(seen, wanted, deadline).await;
                    }
                    // A leader elected during a change that removes it can only finish that change.
                    _ => wanted.voters.clone(),
                };
                let voters = next.iter().map(|replica| replica.0).collect();
                let what = format!("{} vote", format_replica_ids(&next));
                return self.change_membership(seen, &what, ChangeMembers::ReplaceAllVoters(voters)).await;
            }
            let spare = &there - &all;
            let gone = spare.iter().map(|replica| replica.0).collect();
            let what = format!("{} may go", format_replica_ids(&spare));
            self.change_membership(seen, &what, ChangeMembers::RemoveNodes(gone)).await
        })
    }

    async fn change_membership(
        &self,
        seen: &EffectiveMembership,
        what: &str,
        members: ChangeMembers<u64, EmptyNode>,
    ) -> Result<MembershipStepResult, String> {
        let same = [
            Precondition::CommittedLeaderId { committed_leader_id: seen.vote.leader_id },
            Precondition::LastMembershipLogId { last_membership_log_id: *seen.stored.log_id() },
        ];
        tracing::info!(group = %self.group(), what, "changing the membership");
        let changed = self.raft().change_membership_if(members, true, same).await;
        changed.map(|_response| MembershipStepResult::Advanced).map_err(|error| error.to_string())
    }

    fn voter_change_blocker(
        &self,
        seen: &EffectiveMembership,
        wanted: &TargetMembership,
    ) -> Option<MembershipStepResult> {
        let followers: BTreeMap<ReplicaId, FollowerProgress> =
            self.followers()?.into_iter().map(|it| (it.replica, it)).collect_map();
        let responses = |replica: &ReplicaId| {
            *replica == self.replica_id() || followers.get(replica).is_some_and(|it| self.is_follower_responsive(it))
        };
        let old = seen.voter_sets();
        let new = wanted.voters.iter().filter(|replica| !old.iter().any(|set| set.contains(replica)));
        for replica in new {
            let follower = followers.get(replica);
            let matched_index = follower.and_then(|it| it.matched_index);
            // A few entries may be all of a short log, and stand for a large snapshot: so it needs the one that added it.
            let is_member = seen.stored.log_id().as_ref().map(|added| added.index) <= matched_index;
            if !is_member || !follower.is_some_and(|it| self.is_follower_responsive(it) && it.is_caught_up()) {
                return Some(MembershipStepResult::AwaitsReplica {
                    replica: *replica,
                    matched_index,
                    applied_index: None,
                });
            }
        }
        let lacks_majority = |set: &BTreeSet<ReplicaId>| set.iter().filter(|it| responses(it)).count() <= set.len() / 2;
        let lacking = old.iter().chain([&wanted.voters]).find(|set| lacks_majority(set));
        lacking.map(|set| MembershipStepResult::Blocked(format!("no majority of {} responds", format_replica_ids(set))))
    }

    /// Waits briefly until the future voters have applied what they have stored. With a vote, one could be elected, and
    /// the change would end although it cannot serve yet.
    async fn wait_for_new_voters_to_apply(
        &self,
        seen: &EffectiveMembership,
        wanted: &TargetMembership,
    ) -> Option<MembershipStepResult> {
        let (old, index) = (seen.voter_sets(), self.applied_index());
        for FollowerProgress { replica, matched_index, .. } in self.followers()? {
            if wanted.voters.contains(&replica) && !old.iter().any(|set| set.contains(&replica)) {
                let applied_index = self.wait_for_follower_to_apply(replica, index).await;
                if applied_index < Some(index) {
                    return Some(MembershipStepResult::AwaitsReplica { replica, matched_index, applied_index });
                }
            }
        }
        None
    }

    async fn hand_leadership_to_kept_voter(
        &self,
        seen: &EffectiveMembership,
        wanted: &TargetMembership,
        deadline: Instant,
    ) -> Result<MembershipStepResult, String> {
        let voters = seen.voter_sets();
        let stays = |it: &FollowerProgress| {
            wanted.voters.contains(&it.replica)
                && voters.iter().all(|set| set.contains(&it.replica))
                && self.is_follower_responsive(it)
        };
        let followers = self.followers().unwrap_or_default();
        let replacement = followers.into_iter().filter(stays).min_by_key(|it| (it.lag_entries, it.replica));
        let Some(replacement) = replacement else {
            return Ok(MembershipStepResult::Blocked("no remaining voter can take over leadership yet".into()));
        };
        let done = self.transfer_leadership(replacement.replica.node(), deadline).await;
        done.map(|()| MembershipStepResult::Advanced).map_err(|error| error.to_string())
    }
}

fn format_replica_ids(replicas: &BTreeSet<ReplicaId>) -> String {
    replicas.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
