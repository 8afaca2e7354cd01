//! Linearizable reads at replicas that do not lead (D6): the leader says how far they must have come.
//!
//! ```text
//!   read      arrives ----+                                        +-- look up, under one lock
//!   replica                \ question                   / applied up to the index
//!   leader                  +-- confirmed, after it came -- index, stamp
//! ```
//!
//! # Why it is enough
//!
//! *All that was acknowledged before the read came shows.* The question leaves after the read came: one
//! that is on its way already takes nobody along ([`mod@super::shared_answer`]). The leader has itself confirmed
//! after the question came ([`super::confirm`]), so its state then reflects all that was acknowledged
//! before, by whichever leader. The index is what that state reflects. What is applied anywhere is
//! committed, and a committed index has one entry, so a state that has come as far reflects it too.
//! Whether a slot is the shard's is part of the state, and looked up under the same lock.
//!
//! *What a read showed, no later one misses.* A replica may be ahead of its leader: it applies what it is
//! told is committed, while the leader may still be busy with entries before, or with a snapshot. Nobody
//! has acknowledged such an entry, but a read here may show it:
//!
//! ```text
//!   leader     commits 7, tells ------- busy ------- another read: must not answer as of 6
//!   replica             applies 7, a read shows it |
//! ```
//!
//! So a leader notes up to where it has told others that the log is committed, before they hear it. Each
//! of its own linearizable reads, and each index that it gives, waits until that much is applied here
//! ([`Shard::confirm_state`]). What an earlier leader told is committed before the own first entry of a
//! later one, which is applied before that one is confirmed. Lease reads wait for what is committed in
//! any case.
//!
//! # Times to live
//!
//! Whether a key is over is decided by the state's time, here as at the leader, so what one has shown as
//! gone no other brings back. That time stands still while nobody writes. The leader therefore does not
//! show a key that is due by its clock, but waits for an entry that moves the state on. A replica does
//! the same by the stamp that the leader took for it, which is no older than the question; its own
//! clock it does not ask. It cannot propose that entry. The leader, which has the key too, sees while it
//! answers that something is due, and does. What is left of a life is told as of the answer: less what
//! has passed here since the stamp came.
//!
//! # What goes wrong
//!
//! Without an answer in time, from a leader that cannot confirm itself, or when another one leads
//! meanwhile, nothing was decided, and the read asks again until its deadline. A replica that does not
//! come as far by then refuses, and so does one that has halted.

use bytes::Bytes;
use tokio::time::{Instant, timeout, timeout_at};

use super::Shard;
use super::lookup::{Found, Lookup, Query, ReadFailure};
use super::machine::Progress;
use super::read::Unconfirmed;
use super::rpc::messages::{check_target, decode_request, encode_answer};
use super::shared_answer::SharedAnswers;
use crate::codec::layout;
use crate::mutant::Mutant;
use crate::transport::frame::{Reason, Refused};
use crate::types::{LogTime, Revision, TtlMs};

/// What a leader answers to a replica that is read from.
///
/// ```text
/// index u64 | applied u64 | stamp u64
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// The last entry that the replica must have applied.
    index: u64,
    /// The count of mutations there.
    applied: Revision,
    /// The leader's time.
    stamp: LogTime,
}

impl ReadIndex {
    /// Whether a replica has come as far.
    pub fn is_reached(&self, progress: &Progress) -> bool {
        progress.position.is_some_and(|position| self.index <= position.index)
    }
}

/// Asks the leader for all reads that wait, one question after the other, until the shard stops.
pub async fn run(shard: Shard, mut asked: SharedAnswers<Option<ReadIndex>>) {
    while let Some(waiting) = asked.next().await {
        let index = shard.ask_index().await;
        waiting.answer(&index);
        if Mutant::ReadJoinsRound.is_on()
            && let Some(joined) = asked.take()
        {
            joined.answer(&index);
        }
    }
}

impl Shard {
    /// Looks a key up, linearizably, at this replica, which need not lead.
    pub async fn read_by_index(
        &self,
        query: &Query,
        deadline: Instant,
    ) -> Result<Lookup, ReadFailure> {
        let asked = async { self.inner.indexes.ask()?.answer().await };
        let index = match timeout_at(deadline, asked).await {
            Ok(Ok(Some(index))) => index,
            Ok(Ok(None)) => return Err(ReadFailure::NotLeader),
            Ok(Err(unanswered)) => return Err(Unconfirmed::from(unanswered).into()),
            Err(_elapsed) => return Err(ReadFailure::Deadline),
        };
        let answered = Instant::now();
        self.reached(&index, deadline).await?;
        loop {
            // What a replica applied half is no state.
            if self.halted().is_some() {
                return Err(ReadFailure::Halted);
            }
            match self.look_up_as_of(query, |_| Some(index.stamp), deadline).await? {
                Ok(lookup) => return Ok(older(lookup, answered)),
                Err(due) => self.passed(due, deadline).await?,
            }
        }
    }

    /// Returns a committed index that covers all that any replica had applied before the call. `None`: no leader
    /// confirms one now.
    pub async fn confirmed_index(&self) -> Option<u64> {
        Some(self.inner.indexes.ask().ok()?.answer().await.ok()??.index)
    }

    async fn reached(&self, index: &ReadIndex, deadline: Instant) -> Result<(), ReadFailure> {
        let mut progress = self.progress();
        let reached = progress.wait_for(|progress| index.is_reached(progress));
        match timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_closed)) => Err(ReadFailure::Halted),
            Err(_elapsed) if self.halted().is_some() => Err(ReadFailure::Halted),
            Err(_elapsed) => {
                let applied = self.content().state.applied();
                Err(ReadFailure::Behind { applied, wanted: index.applied })
            }
        }
    }

    /// Asks the leader, unless another one shows before it answers.
    pub(super) async fn ask_index(&self) -> Option<ReadIndex> {
        let leader = self.leadership().leader?;
        let asked = async {
            if leader == self.me() {
                return self.index_here().await;
            }
            let route = self.inner.network.route(leader);
            timeout(self.inner.timers.election_max, route.read_index()).await.ok()?
        };
        tokio::select! {
            biased;
            index = asked => index,
            () = self.leadership_changed() => None,
        }
    }

    /// Answers a replica that asks.
    pub async fn read_index(&self, body: Bytes) -> Result<Bytes, Refused> {
        let (to, ()) = decode_request(body)?;
        check_target(to, self.me())?;
        let refuse =
            || Refused::new(Reason::NotNow, "this replica could not confirm its leadership");
        self.index_here().await.map(|index| encode_answer(&index)).ok_or_else(refuse)
    }

    /// Returns the index and the time that a read must reach which came before the call.
    async fn index_here(&self) -> Option<ReadIndex> {
        timeout(self.inner.timers.election_max, self.confirm_state()).await.ok()?.ok()?;
        let stamp = self.time().stamp(&self.voters())?;
        let content = self.content();
        if content.state.next_deadline().is_some_and(|due| due <= stamp) {
            self.inner.proposer.tick();
        }
        let (index, applied) = (content.position?.index, content.state.applied());
        Some(ReadIndex { index, applied, stamp })
    }
}

/// Takes off a life what has passed since it was told.
fn older(mut lookup: Lookup, since: Instant) -> Lookup {
    if let Found::Value(Some((_, _, Some(TtlMs(left_ms))))) = &mut lookup.found {
        let passed_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        *left_ms = left_ms.saturating_sub(passed_ms).max(1);
    }
    lookup
}

layout!(struct ReadIndex { index, applied, stamp });
