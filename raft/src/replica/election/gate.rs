//! When a replica may follow a leader and begin elections, where openraft's fixed timers would be wrong (decision 54).
//!
//! An election takes three syncs in a row, during which nobody hears a leader:
//!
//! ```text
//!   candidate   stores its vote |                   | stores that it leads | heartbeats
//!   voter                       | stores its vote |  ... its election timeout may end here ...
//! ```
//!
//! So after each step of an election a replica neither sends nor grants a pre-vote for as long as the next steps take
//! by measurement. Every campaign begins with a pre-vote, except one that a leader has asked for.
//!
//! All this only drops or delays messages, which Raft allows. No lease becomes shorter or longer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::Guard;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use steadfast_codec::types::{NodeId, ReplicaId};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use crate::replica::condition::{NodeCondition, SharedCondition};
use crate::replica::types::RaftServerMetricsReceiver;

/// How many commits' time may pass from one step of an election until a replica sees the next: a sync may have to wait
/// for the one before it, and another voter may be slower.
const COMMITS_PER_STEP: u32 = 3;

/// For how many leases a late leader is refused. If no other is elected by then, the shard cannot do without it: a
/// witness may lack its replica, or a joint membership may need the leader's vote.
const REFUSAL_LEASES_MAX: u32 = 6;

/// Decides for one replica. Cheap to clone; clones share state. The default lets all messages pass.
#[derive(Clone, Debug, Default)]
pub struct ElectionGate(Arc<ElectionGateInner>);

#[derive(Default)]
struct ElectionGateInner {
    condition: SharedCondition,
    lease: Duration,
    /// Names the voters, once openraft runs.
    metrics: OnceLock<RaftServerMetricsReceiver>,
    last_step: Mutex<ElectionStep>,
    /// The first and the last time that a leader has lately been found out of touch.
    out_of_touch: Mutex<Option<(Instant, Instant)>>,
    /// The commit index that was last noted.
    committed_index: AtomicU64,
    has_backlog: AtomicBool,
}

#[derive(Clone, Copy, Debug, Default)]
enum ElectionStep {
    #[default]
    None,
    /// openraft's task does nothing else until the vote is on disk.
    SavingVote,
    EndedAt(Instant),
}

impl std::fmt::Debug for ElectionGateInner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.last_step.lock().fmt(f)
    }
}

impl ElectionGate {
    pub(crate) fn new(condition: SharedCondition, lease: Duration) -> Self {
        Self(Arc::new(ElectionGateInner { condition, lease, ..ElectionGateInner::default() }))
    }

    pub(in crate::replica) fn follow_voters_of(&self, metrics: RaftServerMetricsReceiver) {
        self.0.metrics.get_or_init(|| metrics);
    }

    pub(crate) fn condition(&self) -> Guard<Arc<NodeCondition>> {
        self.0.condition.load()
    }

    pub(in crate::replica) fn begin_saving_vote(&self) {
        *self.0.last_step.lock() = ElectionStep::SavingVote;
    }

    pub(in crate::replica) fn end_saving_vote(&self) {
        *self.0.last_step.lock() = ElectionStep::EndedAt(Instant::now());
    }

    /// Notes that a leader has named its successor, which begins an election.
    pub(in crate::replica) fn note_transfer(&self) {
        let mut step = self.0.last_step.lock();
        if !matches!(*step, ElectionStep::SavingVote) {
            *step = ElectionStep::EndedAt(Instant::now());
        }
    }

    pub(in crate::replica) fn is_saving_vote(&self) -> bool {
        matches!(*self.0.last_step.lock(), ElectionStep::SavingVote)
    }

    /// Whether the last election may still be won, so that another would only undo it.
    pub(in crate::replica) fn is_election_under_way(&self) -> bool {
        let step = *self.0.last_step.lock();
        match step {
            _ if Mutant::ElectionsOverlap.is_enabled() => false,
            ElectionStep::None => false,
            ElectionStep::SavingVote => true,
            ElectionStep::EndedAt(at) => at.elapsed() < COMMITS_PER_STEP * self.commit_time(),
        }
    }

    /// Returns how long a majority of the voters needs at least to store something.
    pub(in crate::replica) fn commit_time(&self) -> Duration {
        self.condition().commit_time(self.voters().into_iter())
    }

    /// Notes how far the replica has come. It has a backlog if it has yet to apply what was committed the last time.
    pub(in crate::replica) fn note_progress(&self, applied_index: u64, committed_index: u64) {
        let due_index = self.0.committed_index.swap(committed_index, Ordering::Relaxed);
        self.0.has_backlog.store(applied_index < due_index, Ordering::Relaxed);
    }

    pub(in crate::replica) fn has_backlog(&self) -> bool {
        self.0.has_backlog.load(Ordering::Relaxed)
    }

    /// Returns how long this replica holds back its pre-votes, if a fitter one should win. It still campaigns, since it
    /// may be the only one whose log is long enough.
    pub(in crate::replica) fn head_start_of_others(&self) -> Option<Duration> {
        let declines = self.condition().declines_leading || self.has_backlog();
        declines.then(|| 3 * self.0.lease)
    }

    /// Whether to refuse a message of `leader`, so that it cannot keep its followers from electing another. The
    /// followers decide, since a narrow link may still hold messages for a long time.
    pub(in crate::replica) fn must_refuse(&self, leader: NodeId) -> bool {
        self.is_out_of_touch(leader) && self.prolong_refusal()
    }

    /// Notes that a leader is out of touch now. Returns whether that is recent enough to hope for an election.
    fn prolong_refusal(&self) -> bool {
        let (now, time_max) = (Instant::now(), REFUSAL_LEASES_MAX * self.0.lease);
        let mut times = self.0.out_of_touch.lock();
        let first = times.filter(|(_, last)| now < *last + time_max).map_or(now, |(first, _)| first);
        *times = Some((first, now));
        now < first + time_max
    }

    /// Whether a majority of the voters finds `leader` too late for a lease.
    fn is_out_of_touch(&self, leader: NodeId) -> bool {
        self.condition().late_nodes.get(&leader).is_some_and(|witnesses| {
            let (agreeing, others): (Vec<_>, Vec<_>) = self.voters().into_iter().partition(|it| witnesses.contains(it));
            others.len() < agreeing.len() && !Mutant::LeaderBlocksElection.is_enabled()
        })
    }

    /// Returns the age up to which an acknowledged heartbeat shows that its follower is there.
    pub(in crate::replica) fn ack_age_max(&self) -> Duration {
        self.condition().allow_for_commit(self.0.lease)
    }

    fn voters(&self) -> Vec<NodeId> {
        let Some(metrics) = self.0.metrics.get() else { return Vec::new() };
        metrics.borrow_watched().membership_config.membership().voter_ids().map(|id| ReplicaId(id).node()).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_leader_that_nobody_replaces_is_followed_again() {
        let lease = Duration::from_millis(600);
        let (gate, mut refusals) = (ElectionGate::new(SharedCondition::default(), lease), 0);
        for _ in 0..100 {
            refusals += u32::from(gate.prolong_refusal());
            advance(lease).await;
        }
        assert_eq!(refusals, REFUSAL_LEASES_MAX);
        advance(REFUSAL_LEASES_MAX * lease).await;
        assert!(gate.prolong_refusal(), "a later fault is judged anew");
    }
}
