//! Reads of the local state: a key with its revision, or the replies of read-only calls.

use std::io;
use std::sync::{Arc, RwLockReadGuard};
use std::time::Duration;

use rand::RngExt as _;
use steadfast_codec::types::{Epoch, Key, LogTime, ReplicaId, Revision, Slot, TtlMs};
use steadfast_state::context::CallContext;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::failure::FailureKind;
use steadfast_state::machine::{State, Stored};
use tokio::time::Instant;

use super::Shard;
use super::content::Content;
use super::read::linearizable::Unconfirmed;
use super::read::shared_answer::Unanswered;
use super::response::{Found, Guarantee, ResponseHeader, ShardResponse};
use crate::mutant::Mutant;
use crate::sys::runtime;

/// Why a shard did not look a key up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFailure {
    /// This replica could not confirm that it leads. The read may be rerouted.
    NotLeader,
    /// Too many reads wait.
    Overloaded,
    /// The deadline passed.
    Deadline,
    /// The key's slot is not the shard's. Epoch 0: the shard owns no slots yet.
    NotOwner(Epoch),
    /// The local state is too stale and could not be refreshed in time. Holds its maximum age, if known.
    TooStale(Option<Duration>),
    /// The local state did not reach the requested revision in time.
    Behind {
        /// How many it has applied.
        applied: Revision,
        /// How many it should have.
        wanted: Revision,
    },
    /// The replica stopped.
    Halted,
}

impl From<Unconfirmed> for ReadFailure {
    fn from(unconfirmed: Unconfirmed) -> Self {
        match unconfirmed {
            Unconfirmed::NotLeader => Self::NotLeader,
            Unconfirmed::Overloaded => Self::Overloaded,
            Unconfirmed::Halted => Self::Halted,
        }
    }
}

/// What a lookup found. It promises nothing yet: that is for whoever confirmed the state. The inner error is the
/// deadline of a key that is still in the state but expired by the leader's clock: the state's time must advance first.
type LookupResult<T> = Result<Result<(ResponseHeader, T), LogTime>, ReadFailure>;

/// What a read looks for: one or more reads of one shard.
pub(crate) trait Query: Send + Sync {
    type Body: Send;

    fn slot(&self) -> Option<Slot>;

    /// Reads as of the time that `stamp` returns, which matters only for TTLs.
    fn look_up(
        &self,
        shard: &Shard,
        stamp: impl Fn(&State) -> Option<LogTime> + Send,
        deadline: Instant,
    ) -> impl Future<Output = LookupResult<Self::Body>> + Send;

    /// Returns the keys of the read at `index`.
    fn keys(&self, index: usize) -> impl Iterator<Item = &[u8]>;

    /// Returns for each answered read whether it found anything.
    fn hits(body: &Self::Body) -> impl Iterator<Item = bool>;

    /// Shortens the TTL that the answer reports, if it is known to be one.
    fn age(_body: &mut Self::Body, _elapsed: Duration) {}
}

impl Query for Key {
    type Body = Option<Found>;

    fn slot(&self) -> Option<Slot> {
        Some(Slot::of(self))
    }

    fn look_up(
        &self,
        shard: &Shard,
        stamp: impl Fn(&State) -> Option<LogTime> + Send,
        _deadline: Instant,
    ) -> impl Future<Output = LookupResult<Self::Body>> + Send {
        let (header, content) = shard.header_and_content();
        std::future::ready(get(header, &content.state, self, stamp))
    }

    fn keys(&self, _index: usize) -> impl Iterator<Item = &[u8]> {
        std::iter::once(self.as_bytes())
    }

    fn hits(found: &Self::Body) -> impl Iterator<Item = bool> {
        std::iter::once(found.is_some())
    }

    fn age(found: &mut Self::Body, elapsed: Duration) {
        if let Some(Found { expires_in: Some(TtlMs(left_ms)), .. }) = found {
            let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            *left_ms = left_ms.saturating_sub(elapsed_ms).max(1);
        }
    }
}

/// Read-only calls. As many of the first are answered as fit.
impl Query for Vec<Call> {
    type Body = Vec<Output>;

    fn slot(&self) -> Option<Slot> {
        self.iter().flat_map(Call::keys).next().map(Slot::of_bytes)
    }

    async fn look_up(
        &self,
        shard: &Shard,
        stamp: impl Fn(&State) -> Option<LogTime> + Send,
        deadline: Instant,
    ) -> LookupResult<Self::Body> {
        let context = CallContext::outside(runtime::random().random());
        let quick = {
            let (header, content) = shard.header_and_content();
            run(header, &content.state, self, stamp(&content.state), context.quick())
        };
        let Ok(Ok((_, outputs))) = &quick else { return quick };
        if outputs.first().is_some_and(|it| it.failed_with(FailureKind::TooManyVisits)) {
            return Box::pin(shard.run_long(self[0].clone(), stamp, context, deadline)).await;
        }
        quick
    }

    fn keys(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        self[index].keys()
    }

    fn hits(outputs: &Self::Body) -> impl Iterator<Item = bool> {
        outputs.iter().map(|output| *output != Output::Nil)
    }
}

impl Shard {
    /// Locks the content for reading, and describes it.
    pub(crate) fn header_and_content(&self) -> (ResponseHeader, RwLockReadGuard<'_, Content>) {
        let (leadership, content) = (self.leadership(), self.content());
        let header = ResponseHeader {
            shard: self.group().shard,
            node: self.me().node(),
            leader: leadership.leader.map(ReplicaId::node),
            term: leadership.term,
            applied: content.state.applied(),
            log_time: content.state.now(),
            map_epoch: content.state.epoch(),
        };
        (header, content)
    }

    /// Reads linearizably.
    pub(crate) async fn read<Q: Query>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<ShardResponse<Q::Body>, ReadFailure> {
        if self.leads() || !Mutant::FollowerRead.is_on() {
            self.confirm(deadline).await?;
        }
        loop {
            match query.look_up(self, |_| self.time().stamp(&self.voters()), deadline).await? {
                Ok((header, body)) => {
                    self.count_uses(query, &body);
                    return Ok(ShardResponse::new(header, Guarantee::Linearizable, body));
                }
                Err(due) => self.pass(due, deadline).await?,
            }
        }
    }

    /// Reads under the lease alone. `None`: the lease does not hold.
    pub(crate) async fn read_by_lease<Q: Query>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<Option<ShardResponse<Q::Body>>, ReadFailure> {
        let asked = async { self.inner.leases.ask()?.answer().await };
        match tokio::time::timeout_at(deadline, asked).await {
            Ok(Ok(true)) => {
                let (header, body) = self.look_up(query, deadline).await?;
                self.count_uses(query, &body);
                Ok(Some(ShardResponse::new(header, Guarantee::Lease, body)))
            }
            Ok(Ok(false)) => Ok(None),
            Ok(Err(Unanswered::Overloaded)) => Err(ReadFailure::Overloaded),
            Ok(Err(Unanswered::Closed)) => Err(ReadFailure::Halted),
            Err(_elapsed) => Err(ReadFailure::Deadline),
        }
    }

    /// Waits until the local state reflects everything acknowledged or read before the call.
    pub async fn confirm(&self, deadline: Instant) -> Result<(), ReadFailure> {
        match tokio::time::timeout_at(deadline, self.confirm_state()).await {
            Ok(confirmed) => Ok(confirmed?),
            Err(_elapsed) => Err(ReadFailure::Deadline),
        }
    }

    /// Reads the local state as of its own time.
    pub(super) async fn look_up<Q: Query>(
        &self,
        query: &Q,
        deadline: Instant,
    ) -> Result<(ResponseHeader, Q::Body), ReadFailure> {
        let found = query.look_up(self, |state| Some(state.now()), deadline).await?;
        Ok(found.expect("what exists now is not due"))
    }

    /// Runs a slow call on a view of the state, off the runtime, so that it blocks neither writes nor other clients.
    async fn run_long(
        &self,
        call: Call,
        stamp: impl Fn(&State) -> Option<LogTime>,
        context: CallContext,
        deadline: Instant,
    ) -> LookupResult<Vec<Output>> {
        let permit = Arc::clone(&self.inner.long_reads).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout_at(deadline, permit).await else {
            return Err(ReadFailure::Overloaded);
        };
        let (header, view) = {
            let (header, content) = self.header_and_content();
            (header, content.state.clone())
        };
        let stamp = stamp(&view);
        let running = self.inner.replica.thread().run(move || {
            // Held here because the work continues if the client disconnects.
            let _permit = permit;
            Ok::<_, io::Error>(run(header, &view, &[call], stamp, context))
        });
        running.await.expect("a panic in a read is one of its request")
    }

    /// Counts reads as hits or misses.
    pub(crate) fn count_hits<Q: Query>(&self, query: &Q, body: &Q::Body) {
        let misses = Q::hits(body).filter(|is_hit| !is_hit).count();
        self.inner.counts.found(Q::hits(body).count() as u64, misses as u64);
        self.count_by_namespace(query, body);
    }

    /// Tells eviction which keys were found.
    fn count_uses<Q: Query>(&self, query: &Q, body: &Q::Body) {
        self.inner.evicting.found(|| {
            let hits = Q::hits(body).enumerate().filter(|(_, is_hit)| *is_hit);
            hits.flat_map(|(index, _)| query.keys(index)).collect()
        });
    }

    /// Counts the reads among logged calls as any others: as hits or misses, and as uses of their keys.
    pub(crate) fn count_logged_reads(&self, request: &WriteRequest, result: &WriteResult) {
        if request.commands.len() != result.results().len() {
            return;
        }
        let calls = request.calls().zip(result.outputs());
        let reads = calls.filter(|(call, _)| !call.writes() && call.slot().is_some());
        let outcome =
            |output: &Output| if *output == Output::Nil { Output::Nil } else { Output::Done };
        let (calls, outputs): (Vec<_>, Vec<_>) =
            reads.map(|(call, output)| (call.clone(), outcome(output))).unzip();
        if !calls.is_empty() {
            self.count_hits(&calls, &outputs);
            self.count_uses(&calls, &outputs);
        }
    }

    /// Advances the state's time past `due`.
    pub(super) async fn pass(&self, due: LogTime, deadline: Instant) -> Result<(), ReadFailure> {
        self.inner.proposer.tick();
        self.passed(due, deadline).await
    }

    /// Waits until the state has moved past `due`.
    pub(super) async fn passed(&self, due: LogTime, deadline: Instant) -> Result<(), ReadFailure> {
        let mut progress = self.progress();
        let passed = progress.wait_for(|progress| due <= progress.now);
        match tokio::time::timeout_at(deadline, passed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_closed)) => Err(ReadFailure::Halted),
            Err(_elapsed) => Err(ReadFailure::Deadline),
        }
    }
}

fn run(
    header: ResponseHeader,
    state: &State,
    calls: &[Call],
    stamp: Option<LogTime>,
    context: CallContext,
) -> LookupResult<Vec<Output>> {
    let now = stamp.ok_or(ReadFailure::NotLeader)?.max(state.now());
    let outputs = state.read(calls, now, context);
    let outputs = outputs.map_err(|error| ReadFailure::NotOwner(error.epoch))?;
    Ok(outputs.map(|outputs| (header, outputs)))
}

fn get(
    header: ResponseHeader,
    state: &State,
    key: &Key,
    stamp: impl Fn(&State) -> Option<LogTime>,
) -> LookupResult<Option<Found>> {
    let Some(stored) = owned(state, key)? else { return Ok(Ok((header, None))) };
    let mut expires_in = None;
    if let Some(due) = stored.deadline() {
        let now = stamp(state).ok_or(ReadFailure::NotLeader)?.max(state.now());
        if due <= now {
            return Ok(Err(due));
        }
        expires_in = Some(TtlMs(due.0 - now.0));
    }
    Ok(Ok((header, Some(Found { held: stored.held(), revision: stored.revision(), expires_in }))))
}

/// Looks a key up, whose slot must be the shard's.
fn owned<'a>(state: &'a State, key: &Key) -> Result<Option<&'a Stored>, ReadFailure> {
    match state.get(key) {
        Ok(stored) => Ok(stored),
        Err(_) if Mutant::StaleSlotMap.is_on() => Ok(None),
        Err(error) => Err(ReadFailure::NotOwner(error.epoch)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches the mutant `stale-slot-map`, which clients cannot observe unless a slot moves.
    #[test]
    fn a_slot_that_is_not_owned_is_not_looked_up() {
        let key = Key::try_from(bytes::Bytes::from_static(b"k")).expect("a short key");
        let found = owned(&State::default(), &key).expect_err("it owns nothing yet");
        assert_eq!(found, ReadFailure::NotOwner(Epoch(0)));
    }
}
