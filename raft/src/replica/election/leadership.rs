//! A replica's view of leadership.
//!
//! # Transfers
//!
//! The leader hands over to a chosen successor, without waiting for an election timeout.
//!
//! ```text
//!   leader                                          successor            another follower
//!     proposes nothing from here on
//!     TransferLeader(term, last) -----------------> log up to `last`?    lease void
//!        (its own lease is void)                      |
//!     votes  <------------------------------------- campaign in the next term
//!     follows <------------------------------------ leads
//! ```
//!
//! Writes are blocked throughout, so causes of delay are ruled out first: the successor must be a voter, have replied
//! recently, and be nearly caught up. A transfer that still fails, because a message was lost, recovers by itself: the
//! old leader has stopped its heartbeats, and campaigns again after an election timeout. A late message is ignored,
//! because it carries its term.
//!
//! No write gets an unknown outcome. Commands that arrive meanwhile were never in an entry and are rerouted. An
//! in-flight entry is in the successor's log, because the successor waits for it before campaigning; so it commits in
//! the next term, and openraft, which keeps the waiters of a former leader's entries, replies to them here.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::{Instant as _, ServerState};
use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, LogPosition, NodeId, ReplicaId, ReplicaRole};
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, timeout_at};

use crate::replica::Shard;
use crate::replica::types::{self, OpenraftTypeConfig, RaftLogId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeadershipView {
    pub state: ServerState,
    /// Who leads, as far as the replica knows.
    pub leader: Option<ReplicaId>,
    pub term: LeaderTerm,
}

impl Shard {
    pub fn leadership(&self) -> LeadershipView {
        let metrics = self.inner.server_metrics.borrow_watched();
        let (state, term) = (metrics.state, types::from_raft_vote(&metrics.vote).term);
        if self.is_blocked() {
            let state = if state == ServerState::Leader { ServerState::Follower } else { state };
            return LeadershipView { state, leader: None, term };
        }
        LeadershipView { state, leader: metrics.current_leader.map(ReplicaId), term }
    }

    /// Whether openraft's task waits for a disk that has stalled. The replica then learns of no new leader and applies
    /// nothing, so it claims to know no leader, and its node routes as if it had no replica.
    pub fn is_blocked(&self) -> bool {
        self.inner.is_blocked.load(Ordering::Relaxed)
    }

    /// Returns the outcome of `work`, which needs openraft's task, or `None` as soon as the replica is blocked.
    pub(crate) async fn unless_blocked<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let blocked = async {
            let mut changes = self.inner.leadership_changes.subscribe();
            while !self.is_blocked() {
                changes.changed().await.expect("the shard keeps the sender");
            }
        };
        tokio::select! {
            biased;
            outcome = work => Some(outcome),
            () = blocked => None,
        }
    }

    /// Looks whether the replica is [blocked](Self::is_blocked), and wakes those who must then wait elsewhere.
    pub(crate) fn check_if_blocked(&self) {
        let gate = &self.inner.network.gate;
        let is_blocked = gate.condition().is_disk_stalled
            && (gate.is_saving_vote() || self.inner.log.is_queue_full())
            && !Mutant::BlockedReplicaTrusted.is_enabled();
        if self.inner.is_blocked.swap(is_blocked, Ordering::Relaxed) != is_blocked {
            self.inner.leadership_changes.send_replace(());
            self.inner.replica.waits.wake_all();
        }
    }

    /// Returns the term of the leader, if one is known, and an index that is committed. What is proposed from now on
    /// comes after this position.
    pub fn leader_position(&self) -> Option<LogPosition> {
        let LeadershipView { leader, term, .. } = self.leadership();
        leader.map(|_| LogPosition { term, index: self.inner.replica.applied_position().map_or(0, |it| it.index) })
    }

    pub fn role(&self) -> ReplicaRole {
        if self.halt_reason().is_some() {
            return ReplicaRole::Halted;
        }
        match self.leadership().state {
            ServerState::Leader => ReplicaRole::Leader,
            ServerState::Follower => ReplicaRole::Follower,
            ServerState::Candidate => ReplicaRole::Candidate,
            ServerState::Learner => ReplicaRole::Learner,
            ServerState::Shutdown => ReplicaRole::Halted,
        }
    }

    /// Returns the milliseconds since a majority was last heard to confirm that this replica leads, if it does. A sole
    /// voter is its own majority and sends nothing to be acknowledged.
    pub fn ms_since_quorum_ack(&self) -> Option<u64> {
        let metrics = self.inner.metrics.borrow_watched();
        let is_alone = voter_sets_from_metrics(&metrics).iter().all(|set| *set == [self.replica_id().node()]);
        if is_alone && metrics.state == ServerState::Leader {
            return Some(0);
        }
        let confirmed = metrics.last_quorum_acked.filter(|_| metrics.state == ServerState::Leader)?;
        Some(u64::try_from(confirmed.into_inner().elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns whether the local replica leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.inner.metrics.borrow_watched().state == ServerState::Leader && !self.is_blocked()
    }

    /// If this replica leads, sends heartbeats to followers whose last reply is older than half the heartbeat
    /// interval.
    ///
    /// Does not block: calls made while the replica is busy are coalesced.
    pub(crate) fn trigger_heartbeats(&self) {
        self.write_outcomes().expire();
        self.inner.replica.messages.lock().expire();
        if self.is_leader() {
            self.inner.heartbeat_due.notify_one();
        }
    }

    /// Forwards heartbeat triggers to openraft, until the replica stops.
    pub(crate) async fn run_heartbeat_loop(self) {
        loop {
            self.inner.heartbeat_due.notified().await;
            if self.inner.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }

    /// Waits until what [`Shard::leadership`] returns may have changed.
    pub fn wait_leadership_change(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.wait_leadership_change_from(&self.leadership()).await;
        })
    }

    /// Waits until the replica's view of leadership differs from `before`: for callers that acted on that view, which
    /// another thread may have changed.
    pub fn wait_leadership_change_from<'a>(&'a self, before: &'a LeadershipView) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut changes = self.inner.leadership_changes.subscribe();
            while *before == self.leadership() {
                changes.changed().await.expect("the shard keeps the sender");
            }
        })
    }

    /// Waits until this replica does not lead.
    pub(crate) async fn wait_until_deposed(&self) {
        while let view @ LeadershipView { state: ServerState::Leader, .. } = self.leadership() {
            self.wait_leadership_change_from(&view).await;
        }
    }

    /// Wakes those who wait for a change of leadership, until the replica stops. openraft's own channel changes with
    /// every message from the leader, and would wake them all each time.
    pub(crate) async fn announce_leadership_changes(self) {
        let (mut metrics, mut announced) = (self.inner.server_metrics.clone(), None);
        while metrics.changed().await.is_ok() {
            let now = Some(self.leadership());
            if announced != now {
                announced = now;
                self.inner.leadership_changes.send_replace(());
            }
        }
    }

    /// Returns the voters in effect: one set, or two while the membership is joint.
    pub fn voter_sets(&self) -> Vec<Vec<NodeId>> {
        voter_sets_from_metrics(&self.inner.metrics.borrow_watched())
    }
}

/// Returns the nodes whose replicas vote: one set, or two while the membership is joint.
pub(crate) fn voter_sets_from_metrics(metrics: &RaftMetrics<OpenraftTypeConfig>) -> Vec<Vec<NodeId>> {
    let sets = metrics.membership_config.membership().get_joint_config();
    sets.iter().map(|set| set.iter().map(|&id| ReplicaId(id).node()).collect()).collect()
}

/// A follower or learner, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerProgress {
    pub replica: ReplicaId,
    pub is_voter: bool,
    /// The index of the follower's last entry, by its last reply.
    pub matched_index: Option<u64>,
    /// How many entries the follower lags, by its last reply.
    pub lag_entries: u64,
    /// Age of the newest leader message that the follower acknowledged. `None`: none yet.
    pub last_ack_age: Option<Duration>,
}

impl FollowerProgress {
    /// Whether the follower lags by few enough entries for a leadership transfer.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.lag_entries <= limits::TRANSFER_LAG_ENTRIES_MAX
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocalLeaderTransferError {
    /// The local replica does not lead. Nothing was done.
    #[error("the replica here does not lead")]
    NotLeader,
    /// The shard's members are being changed. Nothing was done.
    #[error("the voters are being changed")]
    JointConsensus,
    /// The target node has no replica that votes. Nothing was done.
    #[error("{} has no vote in it; {} have", .node, format_node_list(.voters))]
    NotVoter {
        node: NodeId,
        /// The nodes whose replicas vote.
        voters: Vec<NodeId>,
    },
    /// The target node's replica has not responded for a while. Nothing was done.
    #[error("{node} has not answered lately")]
    Unreachable { node: NodeId },
    /// The target node's replica lags too far behind, by 0 `entries` if it has yet to apply them. Nothing was done.
    #[error("{node} is {}", describe_lag(*.entries))]
    Lagging { node: NodeId, entries: u64 },
    #[error("{node} was asked to lead and does not; {}", describe_leader(*.leader))]
    TimedOut {
        node: NodeId,
        /// Who leads, as far as the local replica knows.
        leader: Option<NodeId>,
    },
    #[error("the replica here has stopped")]
    Halted,
}

fn format_node_list(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

pub(crate) fn describe_lag(entries: u64) -> String {
    let entries_max = limits::TRANSFER_LAG_ENTRIES_MAX;
    let mib_max = limits::TRANSFER_LAG_BYTES_MAX >> 20;
    if entries == 0 {
        "still applying its log".to_owned()
    } else if entries_max < entries {
        format!("{entries} entries behind; the limit is {entries_max}")
    } else {
        format!("{entries} entries behind, which hold more than the limit of {mib_max} MiB")
    }
}

fn describe_leader(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "who leads is unknown".to_owned(), |leader| format!("{leader} leads"))
}

impl Shard {
    /// Transfers leadership to `node` if its replica has applied the log. Does nothing if `node` already leads.
    ///
    /// Proposals pause until the transfer succeeds or fails.
    pub(crate) async fn transfer_leadership(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> Result<(), LocalLeaderTransferError> {
        let Some(follower) = self.validate_transfer_target(node)? else { return Ok(()) };
        if !self.can_take_over_quickly(&follower) {
            return Err(LocalLeaderTransferError::Lagging { node, entries: follower.lag_entries });
        }
        let index = self.applied_index();
        match timeout_at(deadline, self.wait_for_follower_to_apply(follower.replica, index)).await {
            Ok(Some(applied)) if index <= applied => self.hand_over_leadership(node, deadline).await,
            Ok(Some(_)) | Err(_) => Err(LocalLeaderTransferError::Lagging { node, entries: 0 }),
            Ok(None) => Err(LocalLeaderTransferError::Unreachable { node }),
        }
    }

    /// Like [`Shard::transfer_leadership`], but the target may have to catch up first: for a leader that is leaving
    /// anyway.
    pub fn hand_over_leadership(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), LocalLeaderTransferError>> {
        Box::pin(async move {
            let Some(FollowerProgress { replica, .. }) = self.validate_transfer_target(node)? else { return Ok(()) };
            if self.raft().trigger().transfer_leader(replica.0).await.is_err() {
                return Err(LocalLeaderTransferError::Halted);
            }
            // The successor stores two votes, and a majority one.
            let election = 2 * self.inner.timers.election_max + 3 * self.commit_time();
            let settled = deadline.min(Instant::now() + election);
            // The result shows in who leads.
            drop(timeout_at(settled, self.wait_for_other_leader()).await);
            let leader = self.leadership().leader;
            if leader == Some(replica) {
                return Ok(());
            }
            Err(LocalLeaderTransferError::TimedOut { node, leader: leader.map(ReplicaId::node) })
        })
    }

    /// Returns how long a majority of the voters needs at least to store something, by what the node has measured.
    pub(crate) fn commit_time(&self) -> Duration {
        self.inner.network.gate.commit_time()
    }

    /// Returns the progress of the shard's other replicas, if the local replica leads.
    pub fn followers(&self) -> Option<Vec<FollowerProgress>> {
        let metrics = self.inner.metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let end = |last: Option<u64>| last.map_or(0, |index| index + 1);
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let answered = |id: &u64| {
            let answered = (*metrics.heartbeat.as_ref()?.get(id)?)?;
            Some(openraft::Instant::elapsed(&answered.into_inner()))
        };
        let follower = |(&id, matched): (&u64, &Option<RaftLogId>)| FollowerProgress {
            replica: ReplicaId(id),
            is_voter: voters.contains(&id),
            matched_index: matched.as_ref().map(|matched| matched.index),
            lag_entries: end(metrics.last_log_index).saturating_sub(end(matched.as_ref().map(|matched| matched.index))),
            last_ack_age: answered(&id),
        };
        Some(replication.iter().filter(|(id, _)| **id != self.replica_id().0).map(follower).collect())
    }

    pub(crate) fn is_follower_responsive(&self, follower: &FollowerProgress) -> bool {
        follower.last_ack_age.is_some_and(|age| age <= self.inner.timers.election_max + self.commit_time())
    }

    /// Whether the follower could fetch what it lacks within a transfer. A few entries may hold many large values.
    pub(crate) fn can_take_over_quickly(&self, follower: &FollowerProgress) -> bool {
        follower.is_caught_up() && self.inner.log.tail_bytes(follower.lag_entries) <= limits::TRANSFER_LAG_BYTES_MAX
    }

    /// Whether the follower lacks more than it could fetch within a transfer, or entries that only a snapshot has.
    pub(crate) fn is_far_ahead_of(&self, follower: &FollowerProgress) -> bool {
        let purged_index = self.inner.log.state().purged.map(|position| position.index);
        follower.matched_index < purged_index || !self.can_take_over_quickly(follower)
    }

    /// Returns the replica of `node`, if it could be asked to lead, or `None` if it leads.
    fn validate_transfer_target(&self, node: NodeId) -> Result<Option<FollowerProgress>, LocalLeaderTransferError> {
        if self.halt_reason().is_some() {
            return Err(LocalLeaderTransferError::Halted);
        }
        let Some(followers) = self.followers().filter(|_| self.is_leader()) else {
            return Err(LocalLeaderTransferError::NotLeader);
        };
        let voters = match &self.voter_sets()[..] {
            [voters] => voters.clone(),
            _joint => return Err(LocalLeaderTransferError::JointConsensus),
        };
        if !voters.contains(&node) {
            return Err(LocalLeaderTransferError::NotVoter { node, voters });
        }
        if self.replica_id().node() == node {
            return Ok(None);
        }
        let follower = followers.into_iter().find(|it| it.is_voter && it.replica.node() == node);
        let answering = follower.filter(|follower| self.is_follower_responsive(follower));
        answering.map(Some).ok_or(LocalLeaderTransferError::Unreachable { node })
    }

    async fn wait_for_other_leader(&self) {
        let mut seen = self.leadership();
        while seen.leader.is_none_or(|leader| leader == self.replica_id()) && !self.is_blocked() {
            self.wait_leadership_change_from(&seen).await;
            seen = self.leadership();
        }
    }
}
