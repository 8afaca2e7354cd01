//! A replica whose shard has been split or merged, and the first moments of the shard that follows it (decision 46).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::types::LogPosition;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::tag::WriteId;
use steadfast_sys::runtime::BackgroundPace;
use tokio::time::{Instant, sleep, timeout};

use super::Shard;
use super::history::ShardEventHistory;
use super::outcomes::{WriteOutcome, WriteOutcomes};
use super::response::{FreshnessGuarantee, ResponseHeader, ShardResponse};
use super::snapshots::CHILD_START;

/// How often the first candidate of a child asks for votes, while its peers are still opening their replicas.
const FIRST_CAMPAIGN_INTERVAL: Duration = Duration::from_millis(2);
/// How long the node's tasks take to drop a replica that is closed.
const LET_GO_TIME: Duration = Duration::from_millis(50);

/// A replica knows another shard's time only so well, and moving a clock changes exact expiry times.
const CLOCK_LAG_MS_MIN: u64 = 100;

/// What is still asked of a sealed shard: its last events, and what became of its last writes. Both are final, so any
/// replica that has applied the seal can answer, even after it is closed.
#[derive(Clone, Debug)]
pub struct SealedReplica {
    pub history: Arc<ShardEventHistory>,
    /// `None`: no write can be waiting for its outcome any more.
    outcomes: Option<Arc<Mutex<WriteOutcomes>>>,
    header: ResponseHeader,
}

impl SealedReplica {
    pub(crate) fn forget_outcomes(&mut self) {
        self.outcomes = None;
    }

    /// Looks up a write that can only be in the log after `sent_after`, in the same term.
    pub(crate) fn outcome_of(&self, id: WriteId, sent_after: LogPosition) -> WriteOutcome<ShardResponse<WriteResult>> {
        let Some(outcomes) = &self.outcomes else { return WriteOutcome::Forgotten };
        outcomes.lock().find(id, sent_after).map(|(result, applied, log_time)| {
            let header = ResponseHeader { applied, log_time, ..self.header.clone() };
            ShardResponse::new(header, FreshnessGuarantee::Linearizable, result)
        })
    }
}

impl Shard {
    pub fn is_sealed(&self) -> bool {
        self.inner.replica.progress().is_sealed
    }

    /// Returns by how much this shard's time is behind that of `other`. `None`: either is not known yet.
    pub fn clock_lag_ms(&self, other: &Self) -> Option<u64> {
        // Nodes announce no time of a sealed shard.
        let sealed_at = || other.is_sealed().then(|| other.read_applied_state().state.now());
        let lag_ms = other.time().estimate().or_else(sealed_at)?.0.saturating_sub(self.time().estimate()?.0);
        Some(if lag_ms < CLOCK_LAG_MS_MIN { 0 } else { lag_ms })
    }

    pub(crate) fn as_sealed(&self) -> Option<SealedReplica> {
        self.is_sealed().then(|| self.remains())
    }

    /// Looks up a write of the term of `sent_after`. `None`: more entries of that term may still be applied.
    pub(crate) fn outcome_of_earlier_term(
        &self,
        id: WriteId,
        sent_after: LogPosition,
    ) -> Option<WriteOutcome<ShardResponse<WriteResult>>> {
        (sent_after.term < self.inner.replica.applied_position()?.term)
            .then(|| self.remains().outcome_of(id, sent_after))
    }

    fn remains(&self) -> SealedReplica {
        SealedReplica {
            history: Arc::clone(&self.inner.replica.history),
            outcomes: Some(Arc::clone(&self.inner.replica.outcomes)),
            header: self.response_header_and_state().0,
        }
    }

    /// Returns the work of freeing the keys of this replica, once it is closed.
    pub(crate) fn free_in_turn(&self) -> impl Future<Output = ()> + use<> {
        let (state, queue) = (self.read_applied_state().state.clone(), self.inner.snapshot_queue.clone());
        let thread = self.inner.replica.blocking_thread();
        async move {
            // Whoever lets go last does the work.
            sleep(LET_GO_TIME).await;
            let free = move |pace: &mut BackgroundPace| state.free_in_steps(|| pace.give_way());
            if let Err(error) = queue.run_in_turn(thread, free).await {
                tracing::warn!(%error, "the memory of a former shard may not have been freed");
            }
        }
    }

    pub fn wait_until_sealed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sealed = self.watch_progress().wait_for(|progress| progress.is_sealed).await.map(drop);
            sealed.expect("the replica keeps the sending end");
        })
    }

    /// Tells the followers at once of all that this leader has applied.
    pub(crate) fn announce_commit_to_all(&self) {
        let index = self.inner.replica.applied_position().map_or(0, |position| position.index);
        self.inner.network.announce_commit_to_all(index);
    }

    /// Whether this is the child of a split or merge, and has applied no entry of its own yet.
    pub(crate) fn is_new_child(&self) -> bool {
        self.inner.replica.applied_position() == Some(CHILD_START)
    }

    /// Takes over what the replicas of a new child's parents knew besides their states.
    pub(crate) fn take_over_from(&self, parents: &[Self]) {
        // Or the child would adopt the wall clocks, which log time may be ahead of.
        parents.iter().filter_map(|it| it.time().current_log_time()).for_each(|it| self.time().observe_received(it));
        self.inner.freshness.inherit(parents.iter().map(|parent| &parent.inner.freshness));
        if let Some(largest) = parents.iter().max_by_key(|it| it.read_applied_state().state.key_count()) {
            let recency = largest.inner.replica.lock_recency().clone();
            *self.inner.replica.lock_recency() = recency;
        }
    }

    /// Asks for votes until there is a leader, so that a new child does not wait for an election timeout.
    pub fn campaign_as_new_child(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let until = Instant::now() + self.inner.timers.election_min;
            while Instant::now() < until && self.check_restart_guard().is_ok() {
                // Another campaign would undo an election that has begun.
                let Some(vote) = self.current_vote().await.filter(|vote| !vote.committed) else { return };
                if 0 < vote.term.number {
                    drop(timeout(self.inner.timers.reply_timeout(), self.wait_leadership_change()).await);
                    return;
                }
                if self.raft().trigger().elect(true).await.is_err() {
                    return;
                }
                sleep(FIRST_CAMPAIGN_INTERVAL).await;
            }
        })
    }
}
