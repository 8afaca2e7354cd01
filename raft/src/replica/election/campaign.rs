//! Fast failover: a follower campaigns as early as allowed when the leader's process seems dead.
//!
//! A follower that hears nothing waits out the leader's lease (the maximum election timeout), then its own
//! election timeout: 1.0 to 1.2 s without writes, by default. The second wait only keeps followers from
//! campaigning against a slow leader, or against each other. If the connection to the leader broke unannounced,
//! its process has most likely died, so a short random delay replaces the second wait.
//!
//! # Why this is safe
//!
//! A broken connection does not prove a crash, so it only decides *when* to request votes, never *whether* a
//! vote is granted.
//!
//! - The campaign begins with a pre-vote. openraft does not start one while the lease this replica granted is
//!   valid, and every voter rejects it while its own is. So this module does not shorten the time for which a
//!   leader may serve lease reads.
//! - A restarted replica waits for its [`RestartElectionGuard`], as for any campaign.
//! - A leader that still has a quorum rejects the pre-vote too, and no replica's term changes.
//! - A campaign is always allowed in Raft; its timing never matters for safety.
//!
//! # The restart guard
//!
//! The restart guard (decision 13) makes a replica honour the leases it granted before a crash.
//!
//! A follower that accepts a leader's message neither votes for another node nor campaigns for one lease period.
//! Lease reads rely on that. The promise is only in memory: a restarted follower would vote at once, and a new
//! leader could commit writes while the old, partitioned one still serves lease reads.
//!
//! ```text
//!   A leads     ack from B .......... lease of A ..........|
//!   B           ack | dies, restarts, votes for C              without the guard
//!   C                                  | leads, commits        A does not know
//!
//!   B           ack | dies, restarts [...... guard ......] votes for C
//! ```
//!
//! So for one lease period after opening an existing log, a replica rejects votes, pre-votes and transfers, and
//! does not campaign. It still accepts entries, answers heartbeats and confirms leaders. A replica without Raft
//! state has promised nothing, so bootstrap does not wait.
//!
//! The period is the longest lease that this node may have granted, in this process or an earlier one; the node
//! persists it. openraft also renews a lease when it starts, but by the present setting, which may be shorter.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use steadfast_codec::types::{NodeId, ReplicaRole, Vote};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestRefusal};
use steadfast_io::wal::GroupLogStatus;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep, sleep_until};

use crate::replica::snapshots::CHILD_START;
use crate::replica::{Shard, types};

/// Retry interval of the preferred candidate: the next voter in order after the leader.
const PREFERRED_RETRY_MS: Range<u64> = 20..45;
/// Retry interval of voters other than the preferred candidate, and their delay after the leader's lease. Simultaneous
/// candidates split the vote, leaving no leader for another
/// [`RaftTimers::reply_timeout`](crate::replica::RaftTimers::reply_timeout), so the preferred candidate gets time to
/// win, if it can, before another starts.
const OTHERS_RETRY_MS: Range<u64> = 75..150;

/// Campaigns, while the leader seems to be gone, until the shard stops.
pub(crate) async fn run_fast_failover(shard: Shard) {
    loop {
        shard.inner.lost_leader.notified().await;
        shard.campaign_after_leader_lost().await;
    }
}

impl Shard {
    pub(crate) fn notify_leader_lost(&self) {
        self.inner.lost_leader.notify_one();
    }

    /// Returns this replica's vote from openraft's task, which does not reply while it is saving a vote. A campaign
    /// based on the metrics or the log would queue in that task during the disk write, and then undo the election that
    /// had just begun. `None`: the shard has stopped.
    pub(in crate::replica) async fn current_vote(&self) -> Option<Vote> {
        self.raft().with_raft_state(|state| types::from_raft_vote(state.vote_ref())).await.ok()
    }

    /// Retries the pre-vote until there is another leader or the ordinary timeouts have taken over. Attempts
    /// before the leader's lease has run out do nothing.
    async fn campaign_after_leader_lost(&self) {
        let timers = self.inner.timers;
        let timeout = timers.election_max + timers.election_min;
        let Some(gone) = self.current_vote().await else { return };
        let (mut seen, mut until) = (gone, Instant::now() + timeout);
        let mut election = timers.reply_timeout();
        let leader = gone.term.leader.node();
        let interval_ms = campaign_interval_ms(&self.voter_sets().concat(), leader, self.replica_id().node());
        if interval_ms != PREFERRED_RETRY_MS {
            sleep(timers.election_max).await;
        }
        while Instant::now() < until {
            let pause = runtime::task_rng().random_range(interval_ms.clone());
            sleep(Duration::from_millis(pause)).await;
            let Some(vote) = self.current_vote().await else { return };
            let has_leader = vote != gone && vote.committed;
            // A learner cannot campaign.
            if has_leader || self.halt_reason().is_some() || self.role() == ReplicaRole::Learner {
                return;
            }
            if vote != seen {
                // Give the candidate (this replica or another) time to win, longer each time, as disks may be
                // slow.
                (seen, until) = (vote, Instant::now() + timeout);
                sleep(election).await;
                election *= 2;
                continue;
            }
            // Honour any lease granted before the restart.
            if self.check_restart_guard().is_err() {
                continue;
            }
            if self.raft().trigger().elect(true).await.is_err() {
                return;
            }
        }
    }
}

/// Returns a voter's retry interval after losing `leader`. The order of candidates starts at the leader, so its shards
/// do not all go to the same node.
fn campaign_interval_ms(voters: &[NodeId], leader: NodeId, me: NodeId) -> Range<u64> {
    let others = || voters.iter().copied().filter(|voter| *voter != leader);
    let next = others().filter(|voter| leader < *voter).min().or_else(|| others().min());
    if next == Some(me) { PREFERRED_RETRY_MS } else { OTHERS_RETRY_MS }
}

/// Whether a restarted replica stays out of elections until the leader leases that it granted earlier expire. False
/// only for a mutant, and in the test that shows why that guard is needed.
pub(crate) fn honours_earlier_leases() -> bool {
    #[cfg(feature = "test-hooks")]
    if !knob::is_guard_enabled() {
        return false;
    }
    !Mutant::NoRestartGuard.is_enabled()
}

/// Keeps a restarted replica out of elections until the leader leases that it granted earlier expire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestartElectionGuard {
    until: Option<Instant>,
}

impl RestartElectionGuard {
    /// Returns the guard against early elections for a replica that is being opened on a log whose status is `log`.
    pub(crate) fn new(log: &GroupLogStatus, lease: Duration) -> Self {
        let is_pristine = log.vote.is_none() && log.last.max(log.purged) <= Some(CHILD_START);
        Self { until: (!is_pristine && honours_earlier_leases()).then(|| Instant::now() + lease) }
    }

    /// Whether the replica must not take part in elections yet.
    pub(crate) fn is_active(self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    pub(crate) async fn wait_for_expiry(self) {
        if let Some(until) = self.until {
            sleep_until(until).await;
        }
    }

    pub(crate) async fn enable_elections_on_expiry(self, shard: Shard) {
        self.wait_for_expiry().await;
        shard.raft().runtime_config().elect(true);
    }
}

impl Shard {
    /// Rejects election requests while a leader lease that the replica granted before its restart may still hold.
    pub fn check_restart_guard(&self) -> Result<(), PeerRequestRefusal> {
        if self.inner.restart_guard.is_active() {
            let text = format!("{} has just started; it stays out of elections for one lease", self.replica_id());
            return Err(PeerRequestRefusal::new(PeerRefusalReason::NotNow, text));
        }
        Ok(())
    }
}

/// A switch that lets tests show why the guard is needed.
#[cfg(feature = "test-hooks")]
pub mod knob {
    use std::cell::Cell;

    thread_local! {
        static GUARDS: Cell<bool> = const { Cell::new(true) };
    }

    pub(crate) fn is_guard_enabled() -> bool {
        GUARDS.get()
    }

    /// Opens replicas with or without their guard against elections just after a restart, on this thread.
    pub fn set_guard_enabled(on: bool) {
        GUARDS.set(on);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_follower_campaigns_first_after_the_leader_is_lost() {
        let voters = [3, 1, 2].map(NodeId);
        for (leader, next) in [(1, 2), (2, 3), (3, 1)] {
            for me in voters.into_iter().filter(|me| *me != NodeId(leader)) {
                let interval = campaign_interval_ms(&voters, NodeId(leader), me);
                let expected = if me == NodeId(next) { PREFERRED_RETRY_MS } else { OTHERS_RETRY_MS };
                assert_eq!(interval, expected, "{me:?} after {leader}");
            }
        }
    }
}
