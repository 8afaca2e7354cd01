//! Linearizable reads: waiting reads share one quorum check (D6).
//!
//! A read may only join a round whose frames are sent after it arrived. So the waiting reads are
//! taken first, and then the round starts; later arrivals wait for the next one.
//!
//! Rounds belong to the node, which confirms all its shards with one frame to each peer: see
//! [`super::confirm`] for when such a round is valid. Otherwise openraft confirms this shard alone.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::ReadPolicy;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::shared_answer::{SharedAnswers, SharedQuestions, Unanswered, Waiting, gather};
use crate::mutant::Mutant;
use crate::replica::Shard;

/// Why a read was not confirmed. It may be tried again, here or elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unconfirmed {
    /// This replica does not lead, or no majority said in time that it does.
    NotLeader,
    /// Too many reads wait.
    Overloaded,
    /// The replica stopped.
    Halted,
}

/// The result of a quorum check.
pub type Confirmed = Result<(), Unconfirmed>;

/// A shard's waiting reads.
#[derive(Debug)]
pub struct Reads {
    asking: SharedQuestions<Confirmed>,
    asked: Mutex<SharedAnswers<Confirmed>>,
    /// Whether a round is running. Only one runs at a time, so reads that arrive meanwhile share
    /// the next.
    in_round: AtomicBool,
    /// Tells the node that reads wait.
    wake: Arc<Notify>,
}

impl Reads {
    /// Returns an empty queue. `wake` is notified when there is something to confirm.
    pub fn new(wake: Arc<Notify>) -> Self {
        let (asking, asked) = gather();
        Self { asking, asked: Mutex::new(asked), in_round: AtomicBool::new(false), wake }
    }

    /// Waits until a majority has confirmed, after the call, that this replica leads.
    async fn confirm(&self) -> Confirmed {
        let asked = self.asking.ask()?;
        self.wake.notify_one();
        asked.answer().await?
    }

    /// Closes the queue: no more reads will be confirmed.
    pub fn close(&self) {
        self.asked().close();
    }

    fn asked(&self) -> MutexGuard<'_, SharedAnswers<Confirmed>> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<Unanswered> for Unconfirmed {
    fn from(unanswered: Unanswered) -> Self {
        match unanswered {
            Unanswered::Overloaded => Self::Overloaded,
            Unanswered::Closed => Self::Halted,
        }
    }
}

/// A shard's reads for one round; later reads wait for the next.
#[derive(Debug)]
pub struct ReadBatch {
    shard: Shard,
    waiting: Option<Waiting<Confirmed>>,
    began: Instant,
}

impl Shard {
    /// Waits until the local state reflects everything acknowledged or read before the call.
    ///
    /// Other replicas may have served newer data: see [`super::read_index`].
    pub(crate) async fn confirm_state(&self) -> Confirmed {
        let shown = self.inner.network.announced_commit();
        if !self.confirms_itself() {
            self.inner.reads.confirm().await?;
        }
        if !self.has_applied(shown) {
            let mut progress = self.progress();
            let applied = progress.wait_for(|_| self.has_applied(shown));
            applied.await.map_err(|_closed| Unconfirmed::Halted)?;
        }
        Ok(())
    }

    /// Returns whether the state here reflects the log up to this index.
    pub(crate) fn has_applied(&self, index: u64) -> bool {
        self.content().position.is_some_and(|position| index <= position.index)
    }

    /// Takes the reads that wait, unless others are in a round.
    pub fn take_reads(&self) -> Option<ReadBatch> {
        let reads = &self.inner.reads;
        if reads.in_round.load(Ordering::Relaxed) {
            return None;
        }
        let waiting = reads.asked().take()?;
        reads.in_round.store(true, Ordering::Relaxed);
        self.inner.counts.confirming(waiting.count());
        Some(ReadBatch { shard: self.clone(), waiting: Some(waiting), began: Instant::now() })
    }

    /// Has openraft confirm leadership with its own heartbeats, and waits until everything
    /// committed by then is applied. Retries while the followers' actual acknowledgements do not
    /// support openraft's confirmation.
    async fn confirm_by_heartbeats(&self) -> Confirmed {
        let began = self.inner.network.support().now();
        let rounds = async {
            self.confirm_by_openraft().await?;
            while !self.is_followed(|moment| began < moment) {
                self.confirm_by_openraft().await?;
            }
            Ok(())
        };
        let timeout = self.inner.timers.election_max;
        tokio::time::timeout(timeout, rounds).await.unwrap_or(Err(Unconfirmed::NotLeader))
    }

    async fn confirm_by_openraft(&self) -> Confirmed {
        let raft = self.raft();
        let linearizer =
            raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|error| {
                match error.into_api_error() {
                    Some(_) => Unconfirmed::NotLeader,
                    None => Unconfirmed::Halted,
                }
            })?;
        linearizer.await_ready(raft).await.map_err(|_fatal| Unconfirmed::Halted)?;
        Ok(())
    }
}

impl ReadBatch {
    /// Returns the reads' shard.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Reports that a majority has confirmed this replica.
    pub fn confirmed(mut self) {
        self.answer(Ok(()));
        if Mutant::ReadJoinsRound.is_on()
            && let Some(joined) = self.shard.inner.reads.asked().take()
        {
            joined.answer(&Ok(()));
        }
    }

    /// Leaves the confirmation to openraft.
    pub async fn fall_back(mut self) {
        self.shard.inner.counts.fell_back();
        let confirmed = self.shard.confirm_by_heartbeats().await;
        self.answer(confirmed);
    }

    fn answer(&mut self, confirmed: Confirmed) {
        if let Some(waiting) = self.waiting.take() {
            self.shard.inner.counts.confirmed(self.began.elapsed());
            waiting.answer(&confirmed);
        }
    }
}

impl Drop for ReadBatch {
    fn drop(&mut self) {
        let reads = &self.shard.inner.reads;
        reads.in_round.store(false, Ordering::Relaxed);
        if !reads.asked().is_empty() {
            reads.wake.notify_one();
        }
    }
}
