//! Reads of the local state: a key with its revision, or the replies of read-only calls.

use std::borrow::Cow;
use std::io;
use std::sync::{Arc, RwLockReadGuard};
use std::time::Duration;

use rand::RngExt as _;
use steadfast_codec::budget;
use steadfast_codec::types::{Key, LogTime, ReplicaId, Revision, Slot, SlotMapEpoch, TtlMs};
use steadfast_state::context::CommandContext;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::FailureKind;
use steadfast_state::keyspace::lookups::{HitCounts, KeyLookups};
use steadfast_state::limit::OVER_BUDGET;
use steadfast_state::machine::{ShardStateMachine, SlotUnavailable, StoredKeyValue};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::time::Instant;

use super::Shard;
use super::content::AppliedReplicaState;
use super::hot_keys::HotKeys;
use super::machine::SharedReplicaState;
use super::read::coalesce::CoalescingError;
use super::read::linearizable::ReadConfirmError;
use super::response::{FoundKey, FreshnessGuarantee, ResponseHeader, ShardResponse};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardReadError {
    /// This replica could not confirm that it leads. The read may be rerouted.
    NotLeader,
    Overloaded,
    Deadline,
    /// The key's slot is not the shard's. Epoch 0: the shard owns no slots yet.
    NotOwner(SlotMapEpoch),
    /// A commit across shards has locked a slot that the read needs.
    Locked,
    /// The local state is too stale and could not be refreshed in time. Holds its maximum age, if known.
    TooStale(Option<Duration>),
    /// The local state did not reach the requested revision in time.
    Behind {
        /// The revision that the local state has.
        applied: Revision,
        /// The revision that the read needs.
        wanted: Revision,
    },
    Halted,
}

impl From<ReadConfirmError> for ShardReadError {
    fn from(unconfirmed: ReadConfirmError) -> Self {
        match unconfirmed {
            ReadConfirmError::NotLeader => Self::NotLeader,
            ReadConfirmError::Overloaded => Self::Overloaded,
            ReadConfirmError::Halted => Self::Halted,
        }
    }
}

impl From<SlotUnavailable> for ShardReadError {
    fn from(unavailable: SlotUnavailable) -> Self {
        match unavailable {
            SlotUnavailable::NotOwner { epoch } => Self::NotOwner(epoch),
            SlotUnavailable::Locked => Self::Locked,
        }
    }
}

/// What a lookup found, before any guarantee of freshness: the caller must establish that the replica is current
/// enough, as by a quorum check. The inner error is the deadline of a key that is still in the state but expired by the
/// leader's clock: the state's time must advance first.
pub(crate) type UnconfirmedReadResult<T> = Result<Result<(ResponseHeader, T), LogTime>, ShardReadError>;

/// What a read finds in slots that a commit across shards has locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockedSlots {
    /// The read fails with [`ShardReadError::Locked`].
    Refused,
    /// The read finds the keys as they were before the commit, which may have taken effect. Only a stale read may.
    ReadAsBefore,
}

impl LockedSlots {
    pub(super) fn view(self, state: &ShardStateMachine) -> Cow<'_, ShardStateMachine> {
        match self {
            Self::Refused => Cow::Borrowed(state),
            Self::ReadAsBefore => Cow::Owned(state.without_prepared_parts()),
        }
    }
}

/// What a read looks for: one or more reads of one shard.
pub trait ReadQuery: Send + Sync {
    type Body: Send;

    fn slot(&self) -> Option<Slot>;

    /// Reads as of the time that `stamp` returns, which decides what has expired. If the leader does not know the time
    /// yet, calls fail with `NotLeader`, and so does the lookup of a key with a TTL.
    fn look_up(
        &self,
        shard: &Shard,
        locked: LockedSlots,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send,
        deadline: Instant,
    ) -> impl Future<Output = UnconfirmedReadResult<Self::Body>> + Send;

    /// Shortens the TTL that an answer reports by the time elapsed, if the answer is known to be a TTL.
    fn reduce_ttl(_body: &mut Self::Body, _elapsed: Duration) {}
}

impl ReadQuery for Key {
    type Body = Option<FoundKey>;

    fn slot(&self) -> Option<Slot> {
        Some(Slot::for_key(self))
    }

    fn look_up(
        &self,
        shard: &Shard,
        locked: LockedSlots,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send,
        _deadline: Instant,
    ) -> impl Future<Output = UnconfirmedReadResult<Self::Body>> + Send {
        let (header, content) = shard.response_header_and_state();
        let mut found = get_key(header, &locked.view(&content.state), self, stamp);
        if let Ok(Ok((header, found))) = &mut found {
            let (lookups, replica) = (KeyLookups::default(), &shard.inner.replica);
            content.state.note_read(&lookups, self, found.is_some());
            header.hits = replica.count_read(lookups, &content.state);
        }
        std::future::ready(found)
    }

    fn reduce_ttl(found: &mut Self::Body, elapsed: Duration) {
        if let Some(FoundKey { expires_in: Some(TtlMs(left_ms)), .. }) = found {
            let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            *left_ms = left_ms.saturating_sub(elapsed_ms).max(1);
        }
    }
}

/// Read-only Redis calls. As many of the first calls are answered as fit.
impl ReadQuery for Vec<RedisCall> {
    type Body = Vec<RedisReply>;

    fn slot(&self) -> Option<Slot> {
        self.iter().flat_map(RedisCall::keys).next().map(Slot::for_key_bytes)
    }

    async fn look_up(
        &self,
        shard: &Shard,
        locked: LockedSlots,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send,
        deadline: Instant,
    ) -> UnconfirmedReadResult<Self::Body> {
        let context = CommandContext::with_default_limits(runtime::task_rng().random());
        let quick = {
            let (header, content) = shard.response_header_and_state();
            let state = locked.view(&content.state);
            let limits = (stamp(&state), context.with_quick_limits());
            budget::run(|_| false, || shard.inner.replica.run_reads(header, &state, self, limits))
        };
        let is_slow =
            |outputs: &[RedisReply]| outputs.first().is_some_and(|it| it.failed_with(FailureKind::TooManyVisits));
        match quick {
            Ok(Ok(Ok((_, outputs)))) if is_slow(&outputs) => {}
            Ok(quick) => return quick,
            Err(budget::OverBudget) => {}
        }
        let (call, replica) = (self[0].clone(), Arc::clone(&shard.inner.replica));
        let slow = shard.read_in_background(stamp, deadline, move |header, state, stamp| {
            let read = || replica.run_reads(header.clone(), &locked.view(state), &[call], (stamp, context));
            replica
                .capacity
                .work_budgets()
                .try_work(read)
                .unwrap_or_else(|_| Ok(Ok((header, vec![OVER_BUDGET.into()]))))
        });
        Box::pin(slow).await
    }
}

impl Shard {
    /// Locks the replica's applied state for reading, and returns it with a response header that describes it.
    pub(crate) fn response_header_and_state(&self) -> (ResponseHeader, RwLockReadGuard<'_, AppliedReplicaState>) {
        let (leadership, content) = (self.leadership(), self.read_applied_state());
        let header = ResponseHeader {
            shard: self.group().shard,
            node: self.replica_id().node(),
            leader: leadership.leader.map(ReplicaId::node),
            term: leadership.term,
            applied: content.state.revision(),
            log_time: content.state.now(),
            map_epoch: content.state.epoch(),
            hits: HitCounts::default(),
        };
        (header, content)
    }

    /// Reads linearizably.
    pub(crate) async fn read_linearizable<Q: ReadQuery>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<ShardResponse<Q::Body>, ShardReadError> {
        let is_checked = !Mutant::FollowerRead.is_enabled() || self.is_leader();
        let confirmed_at = if is_checked { self.linearizable_barrier(deadline).await? } else { None };
        let (header, body) = self.read_as_leader(query, confirmed_at, deadline).await?;
        Ok(ShardResponse::new(header, FreshnessGuarantee::Linearizable, body))
    }

    /// Reads linearizably, for a read that a majority has already [confirmed](Self::has_majority_with).
    pub(crate) async fn read_confirmed<Q: ReadQuery>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<ShardResponse<Q::Body>, ShardReadError> {
        self.confirmed_barrier(deadline).await?;
        let (header, body) = self.read_as_leader(query, None, deadline).await?;
        Ok(ShardResponse::new(header, FreshnessGuarantee::Linearizable, body))
    }

    /// Reads at the leader's time, which is `stamp` at first, or else what its clock says. What has expired by then is
    /// logged before the read returns, so that it stays expired whoever reads next.
    pub(super) async fn read_as_leader<Q: ReadQuery>(
        &self,
        query: &Q,
        mut stamp: Option<LogTime>,
        deadline: Instant,
    ) -> Result<(ResponseHeader, Q::Body), ShardReadError> {
        loop {
            let stamp = stamp.take();
            match self.look_up_unlocked(query, move |_| stamp.or_else(|| self.next_stamp()), deadline).await? {
                Ok(found) => return Ok(found),
                Err(due) => self.propose_tick_and_wait_until(due, deadline).await?,
            }
        }
    }

    /// Waits until the log records the expiry of all keys that were due by `time`, for reads that ran on a copy of the
    /// state at that time.
    pub(crate) async fn log_expiry_until(&self, time: LogTime, deadline: Instant) -> Result<(), ShardReadError> {
        let is_ahead_of_log = {
            let state = &self.read_applied_state().state;
            state.now() < time && state.next_deadline().is_some_and(|due| due <= time)
        };
        if is_ahead_of_log { self.propose_tick_and_wait_until(time, deadline).await } else { Ok(()) }
    }

    /// Reads under the leader's lease, without a quorum check. `None`: the lease does not hold.
    pub(crate) async fn read_by_lease<Q: ReadQuery>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<Option<ShardResponse<Q::Body>>, ShardReadError> {
        match tokio::time::timeout_at(deadline, self.inner.leases.request()).await {
            Ok(Ok(Ok(stamp))) => {
                let (header, body) = self.read_as_leader(query, stamp, deadline).await?;
                Ok(Some(ShardResponse::new(header, FreshnessGuarantee::Lease, body)))
            }
            Ok(Ok(Err(_no_lease))) => Ok(None),
            Ok(Err(CoalescingError::Overloaded)) => Err(ShardReadError::Overloaded),
            Ok(Err(CoalescingError::Closed)) => Err(ShardReadError::Halted),
            Err(_elapsed) => Err(ShardReadError::Deadline),
        }
    }

    /// Waits until the local state reflects everything acknowledged or read before the call. May return the leader's
    /// time at a moment after the call.
    pub(crate) async fn linearizable_barrier(&self, deadline: Instant) -> Result<Option<LogTime>, ShardReadError> {
        match tokio::time::timeout_at(deadline, self.confirm_and_wait_applied()).await {
            Ok(confirmed) => Ok(confirmed?),
            Err(_elapsed) => Err(ShardReadError::Deadline),
        }
    }

    /// Does the same for a call that a majority has already [confirmed](Self::has_majority_with).
    pub(crate) async fn confirmed_barrier(&self, deadline: Instant) -> Result<(), ShardReadError> {
        let applied = self.wait_until_applied(self.inner.network.highest_commit_index_sent());
        Ok(tokio::time::timeout_at(deadline, applied).await.or(Err(ShardReadError::Deadline))??)
    }

    /// Reads the local state. Times are this replica's estimate of the present, but only the log makes anything expire.
    pub(super) async fn read_local<Q: ReadQuery>(
        &self,
        query: &Q,
        locked: LockedSlots,
        deadline: Instant,
    ) -> Result<(ResponseHeader, Q::Body), ShardReadError> {
        let stamp = |state: &ShardStateMachine| {
            let before_expiry = state.next_deadline().map_or(u64::MAX, |due| due.0.saturating_sub(1));
            Some(self.time().estimate().map_or(state.now(), |now| LogTime(now.0.min(before_expiry))))
        };
        let found = query.look_up(self, locked, stamp, deadline).await?;
        Ok(found.expect("nothing is due before the next deadline"))
    }

    /// Looks `query` up, once no commit across shards locks its slots.
    pub(super) async fn look_up_unlocked<Q: ReadQuery>(
        &self,
        query: &Q,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime> + Send + Copy,
        deadline: Instant,
    ) -> UnconfirmedReadResult<Q::Body> {
        let look = move || query.look_up(self, LockedSlots::Refused, stamp, deadline);
        match look().await {
            Err(ShardReadError::Locked) => {}
            found => return found,
        }
        Box::pin(self.retry_while_locked(look, deadline)).await
    }

    /// Runs a slow read on a copy of the state, off the runtime, so that it blocks neither writes nor other clients.
    pub(super) async fn read_in_background<T: Send + 'static>(
        &self,
        stamp: impl Fn(&ShardStateMachine) -> Option<LogTime>,
        deadline: Instant,
        read: impl FnOnce(ResponseHeader, &ShardStateMachine, Option<LogTime>) -> UnconfirmedReadResult<T> + Send + 'static,
    ) -> UnconfirmedReadResult<T> {
        let permit = Arc::clone(&self.inner.long_reads).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout_at(deadline, permit).await else {
            return Err(ShardReadError::Overloaded);
        };
        let (header, view) = {
            let (header, content) = self.response_header_and_state();
            (header, content.state.clone())
        };
        let stamp = stamp(&view);
        let running = self.inner.replica.blocking_thread().run(move || {
            // Held here because the work continues if the client disconnects.
            let _permit = permit;
            Ok::<_, io::Error>(read(header, &view, stamp))
        });
        running.await.expect("a panic in a read is one of its request")
    }

    pub fn hot_keys(&self) -> &HotKeys {
        &self.inner.replica.hot_keys
    }

    pub(super) async fn propose_tick_and_wait_until(
        &self,
        due: LogTime,
        deadline: Instant,
    ) -> Result<(), ShardReadError> {
        self.inner.proposer.request_entry_even_if_empty();
        self.wait_until_time_past(due, deadline).await
    }

    pub(super) async fn wait_until_time_past(&self, due: LogTime, deadline: Instant) -> Result<(), ShardReadError> {
        let passed = self.wait_for_progress(move |progress| due <= progress.now || progress.is_sealed);
        let progress = tokio::time::timeout_at(deadline, passed).await.or(Err(ShardReadError::Deadline))??;
        if progress.now < due { Err(ShardReadError::NotLeader) } else { Ok(()) }
    }
}

impl SharedReplicaState {
    /// Runs read-only calls as of `stamp`, and counts their lookups.
    pub(super) fn run_reads(
        &self,
        mut header: ResponseHeader,
        state: &ShardStateMachine,
        calls: &[RedisCall],
        (stamp, context): (Option<LogTime>, CommandContext),
    ) -> UnconfirmedReadResult<Vec<RedisReply>> {
        let (now, lookups) = (stamp.ok_or(ShardReadError::NotLeader)?.max(state.now()), KeyLookups::default());
        Ok(state.run_reads(calls, now, context, &lookups)?.map(|outputs| {
            (header.applied, header.hits) = (state.revision(), self.count_read(lookups, state));
            (header, outputs)
        }))
    }
}

pub(super) fn get_key(
    mut header: ResponseHeader,
    state: &ShardStateMachine,
    key: &Key,
    stamp: impl Fn(&ShardStateMachine) -> Option<LogTime>,
) -> UnconfirmedReadResult<Option<FoundKey>> {
    header.applied = state.revision();
    let Some(stored) = get_if_slot_owned(state, key)? else { return Ok(Ok((header, None))) };
    let mut expires_in = None;
    if let Some(due) = stored.deadline() {
        let now = stamp(state).ok_or(ShardReadError::NotLeader)?.max(state.now());
        if due <= now {
            return Ok(Err(due));
        }
        expires_in = Some(TtlMs(due.0 - now.0));
    }
    Ok(Ok((header, Some(FoundKey { content: stored.value_or_type(), revision: stored.revision(), expires_in }))))
}

/// Looks a key up, whose slot must be the shard's.
fn get_if_slot_owned<'a>(
    state: &'a ShardStateMachine,
    key: &Key,
) -> Result<Option<&'a StoredKeyValue>, ShardReadError> {
    match state.get(key) {
        Ok(stored) => Ok(stored),
        Err(SlotUnavailable::NotOwner { .. }) if Mutant::StaleSlotMap.is_enabled() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches the mutant `stale-slot-map`, which clients cannot observe unless a slot moves.
    #[test]
    fn local_read_of_an_unowned_slot_fails_with_not_owner() {
        let key = Key::try_from(bytes::Bytes::from_static(b"k")).expect("a short key");
        let found = get_if_slot_owned(&ShardStateMachine::default(), &key).expect_err("it owns nothing yet");
        assert_eq!(found, ShardReadError::NotOwner(SlotMapEpoch(0)));
    }
}
