//! Membership changes (invariant 9): a step at a time, through joint consensus, and only while a
//! majority of both the old and the new voters is reachable.
//!
//! ```text
//!   learner     new replicas receive all data, and do not vote yet
//!     |         wait: they are caught up, and a majority of old and new answers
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

use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::EmptyNode;
use openraft::raft::Precondition;
use openraft::{ChangeMembers, ServerState};
use steadfast_codec::types::ReplicaId;
use tokio::time::Instant;

use super::Shard;
use super::content::Membership;
use super::election::leadership::Follower;
use super::types::RaftVote;

/// A group's target membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Those that vote.
    pub voters: BTreeSet<ReplicaId>,
    /// Those that follow without a vote.
    pub learners: BTreeSet<ReplicaId>,
}

/// The membership in effect, as the leader of one term knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveMembership {
    vote: RaftVote,
    stored: Membership,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// No step was needed: the membership matches the target.
    There,
    /// It was taken. There may be another.
    Taken,
    /// Blocked, for this reason.
    Waits(String),
    /// Blocked on a future voter that does not respond.
    Silent(ReplicaId),
}

impl Members {
    fn all(&self) -> BTreeSet<ReplicaId> {
        self.voters.union(&self.learners).copied().collect()
    }
}

impl EffectiveMembership {
    /// Returns the voters, unless they are being changed.
    pub fn voters(&self) -> Option<BTreeSet<ReplicaId>> {
        match &self.stored.membership().get_joint_config()[..] {
            [voters] => Some(voters.iter().copied().map(ReplicaId).collect()),
            _joint => None,
        }
    }

    fn all_voters(&self) -> Vec<BTreeSet<ReplicaId>> {
        let sets = self.stored.membership().get_joint_config().iter();
        sets.map(|set| set.iter().copied().map(ReplicaId).collect()).collect()
    }

    /// Returns all replicas in the group.
    fn replicas(&self) -> BTreeSet<ReplicaId> {
        self.stored.membership().nodes().map(|(id, _)| ReplicaId(*id)).collect()
    }

    /// Whether the membership is exactly `wanted`.
    pub fn is(&self, wanted: &Members) -> bool {
        self.voters().as_ref() == Some(&wanted.voters) && self.replicas() == wanted.all()
    }
}

impl Shard {
    /// Returns the membership in effect, if this replica leads.
    pub fn in_force(&self) -> Option<EffectiveMembership> {
        let metrics = self.inner.metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && metrics.vote.committed;
        leads.then(|| EffectiveMembership {
            vote: metrics.vote,
            stored: (*metrics.membership_config).clone(),
        })
    }

    /// Returns the nodes of the replicas in the group, voters and learners, as far as is known here.
    pub fn members(&self) -> BTreeSet<ReplicaId> {
        let metrics = self.inner.metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, _)| ReplicaId(*id)).collect()
    }

    /// Returns whether `seen` is committed, and still in effect in a term that a majority confirms
    /// now.
    pub async fn is_settled(&self, seen: &EffectiveMembership, deadline: Instant) -> bool {
        self.confirm(deadline).await.is_ok()
            && self.in_force().as_ref() == Some(seen)
            && self.content().membership == seen.stored
    }

    /// Takes the next step from the members that were `seen` to those that are `wanted`.
    ///
    /// # Errors
    ///
    /// Why the step may not have been taken. The next call sees any partial progress.
    pub async fn take_step(
        &self,
        seen: &EffectiveMembership,
        wanted: &Members,
        deadline: Instant,
    ) -> Result<Step, String> {
        if seen.is(wanted) {
            return Ok(Step::There);
        }
        let (there, all) = (seen.replicas(), wanted.all());
        let missing = &all - &there;
        if !missing.is_empty() {
            let learners = missing.iter().map(|replica| (replica.0, EmptyNode {})).collect();
            let what = format!("{} learn", names(&missing));
            return self.change(seen, &what, ChangeMembers::AddNodes(learners)).await;
        }
        if seen.voters().as_ref() != Some(&wanted.voters) {
            if let Some(waits) = self.not_yet(seen, wanted) {
                return Ok(waits);
            }
            // A leader elected during a change that removes it can only finish that change.
            if seen.voters().is_some() && !wanted.voters.contains(&self.me()) {
                return self.leave_to_another(seen, wanted, deadline).await;
            }
            let voters = wanted.voters.iter().map(|replica| replica.0).collect();
            let what = format!("{} vote", names(&wanted.voters));
            return self.change(seen, &what, ChangeMembers::ReplaceAllVoters(voters)).await;
        }
        let spare = &there - &all;
        let gone = spare.iter().map(|replica| replica.0).collect();
        let what = format!("{} may go", names(&spare));
        self.change(seen, &what, ChangeMembers::RemoveNodes(gone)).await
    }

    async fn change(
        &self,
        seen: &EffectiveMembership,
        what: &str,
        members: ChangeMembers<u64, EmptyNode>,
    ) -> Result<Step, String> {
        let same = [
            Precondition::CommittedLeaderId { committed_leader_id: seen.vote.leader_id },
            Precondition::LastMembershipLogId { last_membership_log_id: *seen.stored.log_id() },
        ];
        tracing::info!(group = %self.group(), what, "changing the membership");
        let changed = self.raft().change_membership_if(members, true, same).await;
        changed.map(|_response| Step::Taken).map_err(|error| error.to_string())
    }

    /// Returns what blocks a change of voters, if anything.
    fn not_yet(&self, seen: &EffectiveMembership, wanted: &Members) -> Option<Step> {
        let followers: BTreeMap<ReplicaId, Follower> =
            self.followers()?.into_iter().map(|it| (it.replica, it)).collect();
        let answers = |replica: &ReplicaId| {
            *replica == self.me() || followers.get(replica).is_some_and(|it| self.answers(it))
        };
        let old = seen.all_voters();
        let new =
            wanted.voters.iter().filter(|replica| !old.iter().any(|set| set.contains(replica)));
        for replica in new {
            let follower = followers.get(replica).filter(|it| self.answers(it));
            let Some(follower) = follower else {
                return Some(Step::Silent(*replica));
            };
            if !follower.is_caught_up() {
                let why = format!("{replica} lacks {} entries", follower.lag_entries);
                return Some(Step::Waits(why));
            }
        }
        let lacks_majority = |set: &BTreeSet<ReplicaId>| {
            set.iter().filter(|it| answers(it)).count() <= set.len() / 2
        };
        let lacking = old.iter().chain([&wanted.voters]).find(|set| lacks_majority(set));
        lacking.map(|set| Step::Waits(format!("no majority of {} responds", names(set))))
    }

    /// Transfers leadership to a replica that stays.
    async fn leave_to_another(
        &self,
        seen: &EffectiveMembership,
        wanted: &Members,
        deadline: Instant,
    ) -> Result<Step, String> {
        let voters = seen.all_voters();
        let stays = |it: &Follower| {
            wanted.voters.contains(&it.replica)
                && voters.iter().all(|set| set.contains(&it.replica))
                && self.answers(it)
        };
        let followers = self.followers().unwrap_or_default();
        let heir =
            followers.into_iter().filter(stays).min_by_key(|it| (it.lag_entries, it.replica));
        let Some(heir) = heir else {
            return Ok(Step::Waits("no remaining voter can take over leadership yet".into()));
        };
        let done = self.transfer_to(heir.replica.node(), deadline).await;
        done.map(|()| Step::Taken).map_err(|error| error.to_string())
    }
}

fn names(replicas: &BTreeSet<ReplicaId>) -> String {
    replicas.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
