//! Linearizable reads: waiting reads share one quorum check (decision 13).
//!
//! A read may only join a check whose frames are sent after it arrived. So the waiting reads are
//! taken first, and then the check starts; later arrivals wait for the next one.
//!
//! Checks belong to the node, which confirms all its shards with one frame to each peer: see
//! [`super::confirm`] for when such a check is valid. Otherwise openraft confirms this shard alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use openraft::ReadPolicy;
use steadfast_codec::types::LogTime;
use steadfast_sys::mutant::Mutant;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::coalesce::{CoalescedRequests, CoalescingError, CoalescingQueue};
use crate::replica::Shard;
use crate::replica::machine::ApplyProgress;

/// Why no quorum confirmed the leader for a linearizable read. The read may be tried again, at this replica or another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadConfirmError {
    /// This replica does not lead, or no majority confirmed it in time.
    NotLeader,
    Overloaded,
    Halted,
}

/// The leader's time at a quorum check, if the check read the clock. That time is no older than any read that shares
/// the check.
pub(crate) type ReadConfirmResult = Result<Option<LogTime>, ReadConfirmError>;

#[derive(Debug)]
pub struct PendingReadQueue {
    pub(super) queue: CoalescingQueue<ReadConfirmResult>,
    /// How many quorum checks are running. Reads that arrive while no more may run share the next.
    running_checks: AtomicUsize,
}

impl PendingReadQueue {
    /// Returns an empty queue. `wake` is notified when a read waits to be confirmed.
    pub(crate) fn new(wake: Arc<Notify>) -> Self {
        Self { queue: CoalescingQueue::new(wake), running_checks: AtomicUsize::new(0) }
    }

    pub(crate) fn close(&self) {
        self.queue.close();
    }
}

impl From<CoalescingError> for ReadConfirmError {
    fn from(unanswered: CoalescingError) -> Self {
        match unanswered {
            CoalescingError::Overloaded => Self::Overloaded,
            CoalescingError::Closed => Self::Halted,
        }
    }
}

/// A shard's linearizable reads that share one quorum check; later reads wait for the next.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    shard: Shard,
    waiting: Option<CoalescedRequests<ReadConfirmResult>>,
    began: Instant,
}

impl Shard {
    /// Waits until the local state reflects everything acknowledged or read before the call.
    ///
    /// Other replicas may have served newer data: see [`super::read_index`].
    pub(crate) async fn confirm_and_wait_applied(&self) -> ReadConfirmResult {
        // The index may be taken before the check: this read has arrived, so any read that sees a later index overlaps
        // it. A round must take it afterwards, because further reads join it.
        let shown = self.inner.network.highest_commit_index_sent();
        let stamp = if self.is_sole_voter() { None } else { self.inner.reads.queue.request().await?? };
        self.wait_until_applied(shown).await?;
        Ok(stamp)
    }

    pub(in crate::replica) async fn wait_until_applied(&self, index: u64) -> Result<(), ReadConfirmError> {
        if !self.has_applied(index) {
            self.wait_for_progress(|_| self.has_applied(index)).await?;
        }
        Ok(())
    }

    /// Waits until the replica has applied what a read needs. One that is [blocked](Self::is_blocked) never will, so
    /// the read must then be tried elsewhere.
    pub(in crate::replica) async fn wait_for_progress(
        &self,
        is_reached: impl Fn(&ApplyProgress) -> bool,
    ) -> Result<ApplyProgress, ReadConfirmError> {
        let mut progress = self.watch_progress();
        let reached = progress.wait_for(is_reached);
        let reached = Box::pin(self.unless_blocked(reached)).await.ok_or(ReadConfirmError::NotLeader)?;
        reached.map_err(|_closed| ReadConfirmError::Halted)
    }

    /// Asks the followers whether this replica still leads. Returns `false` if no majority says so by `deadline`.
    pub(crate) async fn confirm_majority(&self, deadline: Instant) -> bool {
        self.is_sole_voter()
            || matches!(
                tokio::time::timeout_at(deadline, self.inner.reads.queue.request()).await,
                Ok(Ok(Ok(_)) | Err(CoalescingError::Overloaded))
            )
    }

    pub(crate) fn has_applied(&self, index: u64) -> bool {
        self.read_applied_state().position.is_some_and(|position| index <= position.index)
    }

    /// Takes the reads that wait, unless `checks_max` quorum checks for other reads are running.
    pub(crate) fn take_pending_reads(&self, checks_max: usize) -> Option<ReadBatch> {
        let reads = &self.inner.reads;
        if checks_max <= reads.running_checks.load(Ordering::Relaxed) {
            return None;
        }
        let waiting = reads.queue.try_next_batch()?;
        reads.running_checks.fetch_add(1, Ordering::Relaxed);
        self.inner.counts.record_quorum_check(waiting.count());
        Some(ReadBatch { shard: self.clone(), waiting: Some(waiting), began: Instant::now() })
    }

    /// Has openraft confirm leadership with its own heartbeats, and waits until everything
    /// committed by then is applied. Retries while the followers' actual acknowledgements do not
    /// support openraft's confirmation.
    async fn confirm_by_heartbeats(&self) -> Result<(), ReadConfirmError> {
        let began = self.inner.network.ack_times().now();
        let confirmed = async {
            self.confirm_by_openraft().await?;
            while !self.has_quorum_ack_since(|moment| began < moment) {
                self.confirm_by_openraft().await?;
            }
            Ok(())
        };
        let timeout = self.allow_for_round_trips(self.inner.timers.election_max);
        tokio::time::timeout(timeout, confirmed).await.unwrap_or(Err(ReadConfirmError::NotLeader))
    }

    async fn confirm_by_openraft(&self) -> Result<(), ReadConfirmError> {
        let raft = self.raft();
        let linearizer =
            raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|error| match error.into_api_error() {
                Some(_) => ReadConfirmError::NotLeader,
                None => ReadConfirmError::Halted,
            })?;
        linearizer.await_ready(raft).await.map_err(|_fatal| ReadConfirmError::Halted)?;
        Ok(())
    }
}

impl ReadBatch {
    pub(crate) fn shard(&self) -> &Shard {
        &self.shard
    }

    pub(crate) fn read_count(&self) -> usize {
        self.waiting.as_ref().map_or(0, CoalescedRequests::count)
    }

    /// Tells the batch's reads that a majority has confirmed this replica as leader.
    pub(crate) fn complete_confirmed(mut self) {
        self.respond(Ok(()));
        if Mutant::ReadJoinsSentCheck.is_enabled()
            && let Some(joined) = self.shard.inner.reads.queue.try_next_batch()
        {
            joined.respond_all(Ok(None));
        }
    }

    pub(crate) async fn fall_back_to_openraft(mut self) {
        self.shard.inner.counts.count_quorum_check_fallback();
        let confirmed = self.shard.confirm_by_heartbeats().await;
        self.respond(confirmed);
    }

    fn respond(&mut self, confirmed: Result<(), ReadConfirmError>) {
        if let Some(waiting) = self.waiting.take() {
            self.shard.inner.counts.record_quorum_check_duration(self.began.elapsed());
            waiting.respond_all(confirmed.map(|()| self.shard.next_stamp()));
        }
    }
}

impl Drop for ReadBatch {
    fn drop(&mut self) {
        let reads = &self.shard.inner.reads;
        reads.running_checks.fetch_sub(1, Ordering::Relaxed);
        reads.queue.wake_if_waiting();
    }
}
