//! Linearizable follower reads (decision 13): the leader returns the index that the follower must have applied.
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
//! never join one already in flight ([`mod@super::coalesce`]). The leader runs a quorum check after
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
//! index that it returns, waits until that index is applied locally ([`Shard::confirm_and_wait_applied`]). Any commit
//! index sent by an earlier leader precedes a later leader's first entry, which is applied before that leader is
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

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::types::{LogTime, NodeId, Revision};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, layout};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, timeout, timeout_at};

use super::linearizable::ReadConfirmError;
use crate::replica::Shard;
use crate::replica::history::WatchEventCursor;
use crate::replica::lookup::{ReadQuery, ShardReadError};
use crate::replica::machine::ApplyProgress;
use crate::replica::response::{FreshnessGuarantee, ShardResponse};
use crate::replica::rpc::RaftWireFormat;
use crate::replica::rpc::messages::{RaftCall, raft_call};

pub const READ_INDEX: RaftCall<(), ReadIndexResponse> = raft_call(PeerRequestKind::ReadIndex);

/// A leader's reply to a read index request.
///
/// ```text
/// index u64 | applied u64 | stamp u64 | 1, only if the shard is sealed
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndexResponse {
    /// The last entry that the reading replica must have applied.
    index: u64,
    /// The shard's revision at `index`.
    applied: Revision,
    /// The leader's time.
    stamp: LogTime,
    is_sealed: bool,
}

/// A last field that takes a byte only if it is set.
struct TrailingFlag;

impl CustomFieldCodec<bool> for TrailingFlag {
    fn put(&self, is_set: &bool, out: &mut impl ByteSink) {
        if *is_set {
            true.put(out);
        }
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<bool, DecodeError> {
        if input.remaining_bytes().starts_with(&[1]) { input.read() } else { Ok(false) }
    }
}

impl ReadIndexResponse {
    pub(crate) fn is_reached(&self, progress: &ApplyProgress) -> bool {
        progress.position.is_some_and(|position| self.index <= position.index)
    }
}

/// Requests read indexes for the waiting reads, one request at a time, until the shard stops.
pub(crate) async fn run_read_index_loop(shard: Shard) {
    loop {
        let waiting = shard.inner.indexes.next_batch().await;
        let index = shard.fetch_read_index().await;
        waiting.respond_all(index);
        if Mutant::ReadJoinsSentCheck.is_enabled()
            && let Some(joined) = shard.inner.indexes.try_next_batch()
        {
            joined.respond_all(index);
        }
    }
}

impl Shard {
    /// Looks `query` up, linearizably, at this replica, which need not lead.
    pub async fn read_by_index<Q: ReadQuery>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<ShardResponse<Q::Body>, ShardReadError> {
        let index = match timeout_at(deadline, self.inner.indexes.request()).await {
            Ok(Ok(Some(index))) => index,
            Ok(Ok(None)) => return Err(ShardReadError::NotLeader),
            Ok(Err(unanswered)) => return Err(ReadConfirmError::from(unanswered).into()),
            Err(_elapsed) => return Err(ShardReadError::Deadline),
        };
        let answered = Instant::now();
        self.wait_for_read_index(&index, deadline).await?;
        loop {
            // A halted replica's state may be partially applied.
            if self.halt_reason().is_some() {
                return Err(ShardReadError::Halted);
            }
            match self.look_up_unlocked(query, |_| Some(index.stamp), deadline).await? {
                Ok((header, mut body)) => {
                    Q::reduce_ttl(&mut body, answered.elapsed());
                    return Ok(ShardResponse::new(header, FreshnessGuarantee::Linearizable, body));
                }
                Err(due) => self.wait_until_time_past(due, deadline).await?,
            }
        }
    }

    /// Returns the cursor after all events that any replica had applied before the call. `None`: no leader confirms one
    /// now.
    pub fn confirmed_cursor(&self) -> BoxFuture<'_, Option<WatchEventCursor>> {
        Box::pin(async move {
            let ReadIndexResponse { index, is_sealed, .. } = self.inner.indexes.request().await.ok()??;
            Some(if is_sealed { WatchEventCursor::SEALED } else { WatchEventCursor::after_entry(index) })
        })
    }

    /// Returns a cursor by which every write that was acknowledged or read before the call is applied. The read index
    /// is not enough: a commit across shards takes effect when it is decided, and its part in this shard may only be
    /// prepared.
    pub fn settled_cursor(&self, deadline: Instant) -> BoxFuture<'_, Option<WatchEventCursor>> {
        Box::pin(async move {
            let index = self.inner.indexes.request().await.ok()??;
            self.wait_for_read_index(&index, deadline).await.ok()?;
            self.wait_for_finish(deadline).await.ok()?;
            let content = self.read_applied_state();
            let applied = content.position.map(|position| WatchEventCursor::after_entry(position.index));
            content.state.seal().map(|_| WatchEventCursor::SEALED).or(applied)
        })
    }

    async fn wait_for_read_index(&self, index: &ReadIndexResponse, deadline: Instant) -> Result<(), ShardReadError> {
        match timeout_at(deadline, self.wait_for_progress(|progress| index.is_reached(progress))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(why)) => Err(why.into()),
            Err(_elapsed) if self.halt_reason().is_some() => Err(ShardReadError::Halted),
            Err(_elapsed) => {
                let applied = self.read_applied_state().state.revision();
                Err(ShardReadError::Behind { applied, wanted: index.applied })
            }
        }
    }

    /// Asks the leader for a read index, giving up if the leader changes first.
    pub(crate) async fn fetch_read_index(&self) -> Option<ReadIndexResponse> {
        let leader = self.leadership().leader?;
        let asked = async {
            if leader == self.replica_id() {
                return self.local_read_index().await;
            }
            let route = self.inner.network.link_to(leader);
            route.call(READ_INDEX.timeout(self.read_index_timeout()), ()).await.ok()
        };
        tokio::select! {
            biased;
            index = asked => index,
            () = self.wait_leadership_change() => None,
        }
    }

    pub fn handle_read_index(self, from: NodeId) -> BoxFuture<'static, Result<ReadIndexResponse, PeerRequestRefusal>> {
        Box::pin(async move {
            let refuse =
                || PeerRequestRefusal::new(PeerRefusalReason::NotNow, "this replica could not confirm its leadership");
            let response = self.local_read_index().await.ok_or_else(refuse)?;
            self.inner.network.announce_commit_to(from, response.index);
            Ok(response)
        })
    }

    fn read_index_timeout(&self) -> Duration {
        self.allow_for_round_trips(self.inner.timers.election_max)
    }

    /// Returns the index and time required by a read that arrived before the call.
    async fn local_read_index(&self) -> Option<ReadIndexResponse> {
        timeout(self.read_index_timeout(), self.confirm_and_wait_applied()).await.ok()?.ok()?;
        let stamp = self.next_stamp()?;
        let content = self.read_applied_state();
        if content.state.next_deadline().is_some_and(|due| due <= stamp) {
            self.inner.proposer.request_entry_even_if_empty();
        }
        let (index, applied) = (content.position?.index, content.state.revision());
        Some(ReadIndexResponse { index, applied, stamp, is_sealed: content.state.seal().is_some() })
    }
}

layout!(struct ReadIndexResponse as RaftWireFormat { index, applied, stamp, is_sealed: TrailingFlag });
