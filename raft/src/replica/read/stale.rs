//! Stale reads (decision 13): any replica serves its local state, and reports a bound on its staleness.
//!
//! Clocks are never compared across nodes. The replica records its own time `T`, then asks the leader for a
//! read index; once that is applied, its state reflects every write acknowledged before `T`. However long the
//! round trip took, the staleness is `now - T`:
//!
//! ```text
//!   here     T ---------+                            +-- applied -- answer: now - T old
//!                        \ ReadIndex                / position
//!   leader                +-- a quorum check -------+
//! ```
//!
//! See [`super::read_index`] for the leader's reply and why it suffices.
//!
//! A slot that a commit across shards has locked may lack a write that is acknowledged. If the commit stalls, as without
//! a majority, the slot is read as it was, and its age counts from the last refresh that ended with no slot locked.
//!
//! The clock is boottime, which runs during suspension, so a suspension correctly adds to the age. A pause
//! that a hypervisor hides from both clocks is missing from the age too.
//!
//! A replica refreshes every [`REFRESH_INTERVAL_ACTIVE`] while it serves stale reads. It also refreshes when idle,
//! less often, so that it knows its age if reads begin after a partition or loss of quorum. Before its first
//! confirmation it has no age and serves nothing, so until then it refreshes at the active rate.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::Revision;
use steadfast_state::machine::locks::PartId;
use steadfast_sys::clock::Clock;
use steadfast_sys::runtime::watch;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::replica::Shard;
use crate::replica::history::ShardEventHistory;
use crate::replica::lookup::{LockedSlots, ReadQuery, ShardReadError};
use crate::replica::response::{FreshnessGuarantee, ShardResponse};

/// Minimum interval between refreshes: requests for a read index, by which a replica bounds its staleness.
const REFRESH_INTERVAL_ACTIVE: Duration = Duration::from_millis(50);
/// Minimum interval between the read index requests of a replica without stale reads: a tenth of the cost of
/// heartbeats.
const REFRESH_INTERVAL_IDLE: Duration = Duration::from_secs(1);
/// How long a replica keeps requesting read indexes at the faster rate after its last stale read.
const ACTIVE_PERIOD: Duration = Duration::from_secs(3);
/// The most staleness of a replica that counts as caught up. It spans several of an idle replica's read index requests,
/// so that neither a lost request nor a burst of writes makes a replica lag. It is a time, because a count of entries
/// says little: an entry holds between a few bytes and a megabyte.
const CAUGHT_UP_STALENESS_MAX: Duration = Duration::from_secs(5);
/// The most staleness of a follower that counts as in step with its leader: a few intervals between read index requests
/// at their faster rate.
const IN_STEP_STALENESS_MAX: Duration = Duration::from_millis(200);

/// How long a stale read waits for a commit across shards to unlock its slots. Such a commit takes milliseconds.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(200);

/// What a stale read demands of a replica's state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StalenessBounds {
    pub(crate) max_staleness: Option<Duration>,
    pub(crate) min_applied: Option<Revision>,
}

/// A replica's known bound on its own staleness.
#[derive(Debug)]
pub(crate) struct StalenessTracker {
    clock: Arc<dyn Clock>,
    state: watch::LatestValueSender<StalenessState>,
    /// Until when to refresh at the active rate.
    active_until: Mutex<Option<Instant>>,
    wanted: Notify,
    /// The last part of a commit across shards for which a read has waited in vain.
    stalled_part: Mutex<Option<PartId>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct StalenessState {
    /// The state reflects every write that was acknowledged before this boottime. Never decreases.
    fresh_at: Option<Duration>,
    /// Like `fresh_at`, but it also holds for slots that a commit across shards has locked.
    locked_slots_fresh_at: Option<Duration>,
    /// Like `fresh_at`, but it also holds for the shard's children, which may take writes from its seal on.
    unsealed_fresh_at: Option<Duration>,
    /// Refreshes started.
    begun: u64,
    /// Refreshes finished, successfully or not.
    ended: u64,
}

impl StalenessTracker {
    /// Creates the tracker of a new replica, whose staleness is unknown.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            state: watch::LatestValueSender::default(),
            active_until: Mutex::default(),
            wanted: Notify::new(),
            stalled_part: Mutex::default(),
        }
    }

    /// Makes a new child as fresh as the stalest of its parents was before its seal.
    pub(in crate::replica) fn inherit<'a>(&self, parents: impl Iterator<Item = &'a Self>) {
        let fresh_at = parents.map(|parent| parent.state.borrow().unsealed_fresh_at).min().flatten();
        self.state.send_modify(|known| known.fresh_at = known.fresh_at.max(fresh_at));
    }

    fn fresh_at(&self) -> Option<Duration> {
        self.state.borrow().fresh_at
    }

    fn current_staleness_bound(&self) -> Option<Duration> {
        Some(self.time_since(self.fresh_at()?))
    }

    /// Returns the time since a boottime, rounded up to milliseconds: at least 1 ms.
    fn time_since(&self, fresh_at: Duration) -> Duration {
        let age = self.clock.boottime().saturating_sub(fresh_at);
        let whole = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(whole.saturating_add(1))
    }

    fn record_stale_read(&self) {
        let until = Instant::now() + ACTIVE_PERIOD;
        *self.active_until.lock() = Some(until);
        self.wanted.notify_one();
    }

    fn has_recent_stale_reads(&self) -> bool {
        let until = *self.active_until.lock();
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Waits for the end of a refresh of the staleness bound that begins after this call.
    async fn wait_for_refresh(&self) {
        let mut known = self.state.subscribe();
        let begun = known.borrow().begun;
        // The sender lives as long as this does.
        known.wait_for(|known| begun < known.ended).await.ok();
    }
}

impl Shard {
    /// Reads the local state if it is within `bounds`.
    pub(crate) async fn read_stale<Q: ReadQuery>(
        &self,
        query: &Q,
        bounds: StalenessBounds,
        deadline: Instant,
    ) -> Result<ShardResponse<Q::Body>, ShardReadError> {
        let look = |locked| self.read_local(query, locked, deadline);
        let ((header, body), staleness) = self.read_within_staleness(look, bounds, deadline).await?;
        Ok(ShardResponse::new(header, FreshnessGuarantee::Stale { staleness }, body))
    }

    /// Runs `look` on the local state if that state is within `bounds`, and returns the result and a bound on its
    /// staleness. Requests one read index if needed.
    pub(crate) async fn read_within_staleness<T, F: Future<Output = Result<T, ShardReadError>>>(
        &self,
        look: impl Fn(LockedSlots) -> F,
        bounds: StalenessBounds,
        deadline: Instant,
    ) -> Result<(T, Duration), ShardReadError> {
        if let Some(wanted) = bounds.min_applied {
            self.wait_for_revision(wanted, deadline).await?;
        }
        self.inner.freshness.record_stale_read();
        let is_fresh_enough = |(_, age): &(T, Duration)| bounds.max_staleness.is_none_or(|max| *age <= max);
        if let Some(response) = self.read_with_age(&look, bounds, deadline).await?.filter(is_fresh_enough) {
            return Ok(response);
        }
        // At the deadline, use whatever freshness was reached.
        drop(timeout_at(deadline, self.inner.freshness.wait_for_refresh()).await);
        match self.read_with_age(&look, bounds, deadline).await? {
            Some(response) if is_fresh_enough(&response) => Ok(response),
            response => Err(ShardReadError::TooStale(response.map(|(_, age)| age))),
        }
    }

    /// Whether the replica has applied all that its leader had committed [`CAUGHT_UP_STALENESS_MAX`] ago, or at any
    /// time since. Never before the leader has confirmed its state once since the start.
    pub fn is_caught_up(&self) -> bool {
        // A refresh takes a hop and two quorum checks, and the one before it counts until it ends.
        let age_max = CAUGHT_UP_STALENESS_MAX + 3 * self.commit_time();
        self.inner.freshness.current_staleness_bound().is_some_and(|age| age <= age_max)
    }

    /// Whether the replica has applied all that was committed `age` ago. It then asks its leader more often for a while.
    pub fn is_fresher_than(&self, age: Duration) -> bool {
        self.inner.freshness.record_stale_read();
        self.inner.freshness.current_staleness_bound().is_some_and(|bound| bound <= age)
    }

    /// Whether the replica leads, or follows within [`IN_STEP_STALENESS_MAX`]. A follower then requests read indexes
    /// more often for a while, so that the next call can tell.
    pub(crate) fn is_leader_or_barely_stale(&self) -> bool {
        self.is_leader() || self.is_fresher_than(IN_STEP_STALENESS_MAX)
    }

    /// Returns the staleness that a child would admit which began from this replica now.
    #[cfg(feature = "test-hooks")]
    pub fn staleness_of_new_child(&self) -> Option<Duration> {
        let child = StalenessTracker::new(Arc::clone(&self.inner.freshness.clock));
        child.inherit([&self.inner.freshness].into_iter());
        child.current_staleness_bound()
    }

    /// Returns the replica's recent watch events, unless it has halted or fallen behind its leader.
    pub fn watch_history_if_fresh(&self) -> Option<Arc<ShardEventHistory>> {
        let is_fresh =
            self.is_sealed() || self.inner.freshness.current_staleness_bound()? <= limits::WATCH_STALENESS_MAX;
        (is_fresh && self.halt_reason().is_none()).then(|| Arc::clone(&self.inner.replica.history))
    }

    /// Waits until the replica has reached a revision. The child of a split or merge may be given another shard's, which
    /// it never reaches, so for a child it is enough to have all that was acknowledged.
    pub(crate) async fn wait_for_revision(&self, wanted: Revision, deadline: Instant) -> Result<(), ShardReadError> {
        let is_current = async {
            while !self.read_applied_state().state.has_parents() || self.settled_cursor(deadline).await.is_none() {
                sleep(REFRESH_INTERVAL_ACTIVE).await;
            }
        };
        let reached = async {
            tokio::select! {
                biased;
                reached = self.wait_for_progress(|it| wanted <= it.applied || it.is_sealed) => reached.map(drop),
                () = is_current => Ok(()),
            }
        };
        match timeout_at(deadline, Box::pin(reached)).await {
            Ok(reached) => reached.map_err(ShardReadError::from),
            Err(_elapsed) => {
                let applied = self.read_applied_state().state.revision();
                Err(ShardReadError::Behind { applied, wanted })
            }
        }
    }

    /// Runs `look`, and returns its result with a bound on its age. `None`: no bound is known.
    async fn read_with_age<T, F: Future<Output = Result<T, ShardReadError>>>(
        &self,
        look: &impl Fn(LockedSlots) -> F,
        bounds: StalenessBounds,
        deadline: Instant,
    ) -> Result<Option<(T, Duration)>, ShardReadError> {
        let freshness = &self.inner.freshness;
        let mut locked = LockedSlots::Refused;
        let mut has_waited = false;
        loop {
            if self.halt_reason().is_some() {
                return Err(ShardReadError::Halted);
            }
            // Before the lookup: a refresh that ends meanwhile is not reflected in the result.
            let known = *freshness.state.borrow();
            let fresh_at = if locked == LockedSlots::Refused { known.fresh_at } else { known.locked_slots_fresh_at };
            let Some(fresh_at) = fresh_at else { return Ok(None) };
            match look(locked).await {
                Err(ShardReadError::Locked) => {
                    locked = Box::pin(self.wait_unless_stalled(bounds, has_waited, deadline)).await?;
                    has_waited = true;
                }
                found => return Ok(Some((found?, freshness.time_since(fresh_at)))),
            }
        }
    }

    /// Waits for the commits across shards that have locked a read's slots. Returns how to read them next.
    async fn wait_unless_stalled(
        &self,
        bounds: StalenessBounds,
        has_waited: bool,
        deadline: Instant,
    ) -> Result<LockedSlots, ShardReadError> {
        let (parts, revision_before) = {
            let state = &self.read_applied_state().state;
            (Vec::from_iter(state.prepared_parts()), state.revision_before_parts())
        };
        // The revision that the read needs may be that of a commit's own write.
        if parts.is_empty() || bounds.min_applied.is_some_and(|wanted| revision_before < wanted) {
            return self.wait_for_any_finish(&parts, deadline).await.map(|()| LockedSlots::Refused);
        }
        let stalled = &self.inner.freshness.stalled_part;
        let patience = Instant::now() + LOCK_WAIT_MAX;
        // Direct commits overlap, so there may always be another.
        let is_hopeless = stalled.lock().is_some_and(|id| parts.contains(&id))
            || has_waited && parts.iter().any(|id| matches!(id, PartId::Direct(_)));
        if !is_hopeless {
            match self.wait_for_finish(deadline.min(patience)).await {
                Err(ShardReadError::Locked) if patience <= deadline => {
                    let left = parts.into_iter().find(|id| 0 < self.count_prepared(&[*id]));
                    *stalled.lock() = left;
                }
                Err(ShardReadError::Locked) => {}
                finished => return finished.map(|()| LockedSlots::Refused),
            }
        }
        Ok(LockedSlots::ReadAsBefore)
    }

    /// Requests a read index once, and waits until this replica has applied the log up to that index. `unsettled` is an
    /// earlier refresh that holds for locked slots once the parts are finished that were prepared then.
    async fn refresh_staleness(&self, unsettled: &mut Option<(Duration, Vec<PartId>)>) {
        let freshness = &self.inner.freshness;
        let asked_at = freshness.clock.boottime();
        freshness.state.send_modify(|known| known.begun += 1);
        let mut fresh_at = None;
        if let Some(index) = self.fetch_read_index().await {
            let mut applied = self.watch_progress();
            let waited = applied.wait_for(|progress| index.is_reached(progress)).await;
            fresh_at = waited.is_ok().then_some(asked_at);
        }
        let parts = self.prepared_parts();
        let settled = unsettled.take_if(|(_, parts)| self.count_prepared(parts) == 0).map(|(fresh_at, _)| fresh_at);
        let locked_slots_fresh_at = fresh_at.filter(|_| parts.is_empty()).or(settled);
        *unsettled = unsettled.take().or(fresh_at.map(|fresh_at| (fresh_at, parts)));
        let unsealed_fresh_at = fresh_at.filter(|_| !self.is_sealed());
        freshness.state.send_modify(|known| {
            known.ended += 1;
            known.unsealed_fresh_at = known.unsealed_fresh_at.max(unsealed_fresh_at);
            known.locked_slots_fresh_at = known.locked_slots_fresh_at.max(locked_slots_fresh_at);
            known.fresh_at = known.fresh_at.max(fresh_at);
        });
    }
}

/// Renews the bound on the replica's staleness, more often while it serves stale reads, until the shard stops.
pub(crate) async fn run_staleness_refresher(shard: Shard) {
    let (freshness, mut unsettled) = (&shard.inner.freshness, None);
    loop {
        let began = Instant::now();
        shard.refresh_staleness(&mut unsettled).await;
        // With no known age, refresh at once: quorum may be lost soon after the start.
        if !freshness.has_recent_stale_reads() && freshness.current_staleness_bound().is_some() {
            // At the same moment as the node's other replicas: they share packets, and the leader's quorum check.
            let past_ns = freshness.clock.boottime().as_nanos() % REFRESH_INTERVAL_IDLE.as_nanos();
            let idle = timeout(REFRESH_INTERVAL_IDLE - Duration::from_nanos_u128(past_ns), freshness.wanted.notified());
            drop(idle.await);
        }
        sleep_until(began + REFRESH_INTERVAL_ACTIVE).await;
    }
}
