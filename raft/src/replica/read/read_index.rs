//! Linearizable follower reads (D6): the leader returns the index that the follower must have applied.
//!
//! ```text
//!   read      arrives ----+                                        +-- look up, under one lock
//!   replica                \ request                    / applied up to the index
//!   leader                  +-- confirmed, after it came -- index, stamp
//! ```
//!
//! # Why it is correct
//!
//! *A read sees every write acknowledged before it arrived.* The request is sent after the read arrived: reads
//! never join one already in flight ([`mod@super::shared_answer`]). The leader runs a quorum check after
//! receiving it ([`super::confirm`]), so its state then reflects every write acknowledged earlier, by any
//! leader. The index is that state's position. Anything applied anywhere is committed, and a committed index has
//! exactly one entry, so any state at or past that index reflects them too. Slot ownership is part of the state,
//! and is checked under the same lock.
//!
//! *A later read sees whatever an earlier one saw.* A replica may be ahead of its leader: it applies up to the
//! commit index it receives, while the leader may still be busy with earlier entries or a snapshot. Such an
//! entry is unacknowledged, but a read here may see it:
//!
//! ```text
//!   leader     commits 7, tells ------- busy ------- another read: must not answer as of 6
//!   replica             applies 7, a read shows it |
//! ```
//!
//! So a leader records each commit index before sending it. Each of its own linearizable reads, and each read
//! index that it returns, waits until that index is applied locally ([`Shard::confirm_state`]). Any commit index
//! sent by an earlier leader precedes a later leader's first entry, which is applied before that leader is
//! confirmed. Lease reads wait for the commit index anyway.
//!
//! # Times to live
//!
//! Expiry is decided by the state's time, here as on the leader, so a key that one replica reported as expired
//! never reappears on another. That time does not advance without writes. So the leader does not return a key
//! that has expired by its clock, but waits for an entry that advances the state's time. A follower does the
//! same using the leader's stamp, which is no older than the request; it never uses its own clock. It cannot
//! propose that entry; the leader, which has the key too, notices the due deadline while replying and proposes
//! it. Remaining TTLs are reported as of the reply: reduced by the local time elapsed since the stamp arrived.
//!
//! # Failures
//!
//! If the reply times out, the leader fails its quorum check, or the leader changes, nothing is decided and the
//! read retries until its deadline. A replica that has not reached the index by then fails the read, as does one
//! that has halted.

use bytes::Bytes;
use steadfast_codec::layout;
use steadfast_codec::types::{LogTime, Revision};
use tokio::time::{Instant, timeout, timeout_at};

use super::linearizable::Unconfirmed;
use super::shared_answer::SharedAnswers;
use crate::mutant::Mutant;
use crate::replica::Shard;
use crate::replica::lookup::{Query, ReadFailure};
use crate::replica::machine::Progress;
use crate::replica::response::{Guarantee, ShardResponse};
use crate::replica::rpc::Rpc;
use crate::replica::rpc::messages::{check_target, decode_request, encode_answer};
use crate::transport::frame::{Reason, Refused};

/// A leader's reply to a read index request.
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
    /// Whether a replica has reached it.
    pub fn is_reached(&self, progress: &Progress) -> bool {
        progress.position.is_some_and(|position| self.index <= position.index)
    }
}

/// Requests read indexes for the waiting reads, one request at a time, until the shard stops.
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
    pub(crate) async fn read_by_index<Q: Query>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<ShardResponse<Q::Body>, ReadFailure> {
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
            // A halted replica's state may be partially applied.
            if self.halted().is_some() {
                return Err(ReadFailure::Halted);
            }
            match query.look_up(self, |_| Some(index.stamp), deadline).await? {
                Ok((header, mut body)) => {
                    Q::age(&mut body, answered.elapsed());
                    return Ok(ShardResponse::new(header, Guarantee::Linearizable, body));
                }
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

    /// Asks the leader, giving up if the leader changes first.
    pub(crate) async fn ask_index(&self) -> Option<ReadIndex> {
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

    /// Serves a read index request.
    pub async fn read_index(&self, body: Bytes) -> Result<Bytes, Refused> {
        let (to, ()) = decode_request(body)?;
        check_target(to, self.me())?;
        let refuse =
            || Refused::new(Reason::NotNow, "this replica could not confirm its leadership");
        self.index_here().await.map(|index| encode_answer(&index)).ok_or_else(refuse)
    }

    /// Returns the index and time required by a read that arrived before the call.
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

layout!(struct ReadIndex as Rpc { index, applied, stamp });
