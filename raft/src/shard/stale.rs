//! Stale reads (D6): any replica answers from its own state, and says how old that may be.
//!
//! No two clocks are compared. The replica notes its own time `T`, then asks the leader up to where
//! the log was confirmed; once it has applied that much, its state reflects every write that was
//! acknowledged before `T`. However long question and answer took, the answer's age is `now - T`:
//!
//! ```text
//!   here     T ---------+                            +-- applied -- answer: now - T old
//!                        \ ReadIndex                / position
//!   leader                +-- a whole round --------+
//! ```
//!
//! What the leader answers, and why that is enough, stands in [`super::read_index`].
//!
//! The time is the boottime, which goes on while a machine sleeps, so a sleep adds to the age as it
//! should. What a hypervisor hides from both clocks it hides from the age too.
//!
//! A replica asks every [`REFRESH_INTERVAL`] while somebody reads from it like this. It also asks when
//! nobody does, more rarely: who is cut off later, or survives a majority, knows how old it is when people
//! begin to ask. Before its first confirmation it does not, and answers nothing; so it asks for that one as if
//! somebody read.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::Shard;
use super::history::History;
use super::lookup::{Lookup, Query, ReadFailure};
use crate::clock::Clock;
use crate::limits;
use crate::runtime::watch;
use crate::types::Revision;

/// Least time between two questions to the leader.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);
/// The same while nobody reads: a tenth of what heartbeats cost.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the last stale read the leader is still asked.
const INTEREST: Duration = Duration::from_secs(3);

/// How old the state of a replica is at most, as far as it knows.
#[derive(Debug)]
pub struct Freshness {
    clock: Arc<dyn Clock>,
    known: watch::Sender<Known>,
    /// Until when it is worth while to ask the leader.
    wanted_until: Mutex<Option<Instant>>,
    wanted: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// The state reflects every write that was acknowledged before this boottime. Never decreases.
    fresh_at: Option<Duration>,
    /// Questions that were begun.
    begun: u64,
    /// Questions that came to an end, good or bad.
    ended: u64,
}

impl Freshness {
    /// Returns what a replica knows that has just been started: nothing.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            known: watch::Sender::default(),
            wanted_until: Mutex::default(),
            wanted: Notify::new(),
        }
    }

    fn fresh_at(&self) -> Option<Duration> {
        self.known.borrow().fresh_at
    }

    /// Returns how old the state is at most.
    fn staleness(&self) -> Option<Duration> {
        Some(self.age(self.fresh_at()?))
    }

    /// Returns the time since a boottime, rounded up to milliseconds: at least 1 ms.
    fn age(&self, fresh_at: Duration) -> Duration {
        let age = self.clock.boottime().saturating_sub(fresh_at);
        let whole = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(whole.saturating_add(1))
    }

    /// Notes that somebody reads.
    fn want(&self) {
        let until = Instant::now() + INTEREST;
        *self.wanted_until.lock().unwrap_or_else(PoisonError::into_inner) = Some(until);
        self.wanted.notify_one();
    }

    fn is_wanted(&self) -> bool {
        let until = *self.wanted_until.lock().unwrap_or_else(PoisonError::into_inner);
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Waits for the end of a question that begins after this call.
    async fn refreshed(&self) {
        let mut known = self.known.subscribe();
        let begun = known.borrow().begun;
        // The sender lives as long as this does.
        known.wait_for(|known| begun < known.ended).await.ok();
    }
}

impl Shard {
    /// Looks a key up in the state as it is, if that is not older than `max`, and says how old it
    /// is at most.
    pub async fn read_stale(
        &self,
        query: &Query,
        max: Option<Duration>,
        deadline: Instant,
    ) -> Result<(Lookup, Duration), ReadFailure> {
        self.stale(|| self.look_up(query, deadline), max, deadline).await
    }

    /// Returns what `look` finds in the state as it is, if that is not older than `max`, and how old it is
    /// at most. Tries once to get fresh enough.
    pub(super) async fn stale<T, F: Future<Output = Result<T, ReadFailure>>>(
        &self,
        look: impl Fn() -> F,
        max: Option<Duration>,
        deadline: Instant,
    ) -> Result<(T, Duration), ReadFailure> {
        self.inner.freshness.want();
        if let Some(answer) = self.if_fresh(&look, max).await? {
            return Ok(answer);
        }
        // At the deadline it is as fresh as it is.
        drop(timeout_at(deadline, self.inner.freshness.refreshed()).await);
        let answer = self.if_fresh(&look, max).await?;
        answer.ok_or_else(|| ReadFailure::TooStale(self.inner.freshness.staleness()))
    }

    /// Returns the replica's recent events, unless it has halted or fallen behind its leader.
    pub fn history(&self) -> Option<Arc<History>> {
        let is_fresh = self.inner.freshness.staleness()? <= limits::WATCH_STALENESS_MAX;
        (is_fresh && self.halted().is_none()).then(|| Arc::clone(&self.inner.replica.history))
    }

    /// Waits until the state here reflects so many mutations.
    pub async fn applied_at_least(
        &self,
        wanted: Revision,
        deadline: Instant,
    ) -> Result<(), ReadFailure> {
        let mut progress = self.progress();
        let reached = progress.wait_for(|progress| wanted <= progress.applied);
        match timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_closed)) => Err(ReadFailure::Halted),
            Err(_elapsed) => {
                let applied = self.content().state.applied();
                Err(ReadFailure::Behind { applied, wanted })
            }
        }
    }

    async fn if_fresh<T, F: Future<Output = Result<T, ReadFailure>>>(
        &self,
        look: &impl Fn() -> F,
        max: Option<Duration>,
    ) -> Result<Option<(T, Duration)>, ReadFailure> {
        if self.halted().is_some() {
            return Err(ReadFailure::Halted);
        }
        // Before the look: what the replica learns meanwhile is not in what was found.
        let Some(fresh_at) = self.inner.freshness.fresh_at() else { return Ok(None) };
        let found = look().await?;
        let age = self.inner.freshness.age(fresh_at);
        Ok(max.is_none_or(|max| age <= max).then_some((found, age)))
    }

    /// Asks the leader once, and waits until its answer is applied here.
    async fn refresh(&self) {
        let freshness = &self.inner.freshness;
        let asked_at = freshness.clock.boottime();
        freshness.known.send_modify(|known| known.begun += 1);
        let mut fresh_at = None;
        if let Some(index) = self.ask_index().await {
            let mut applied = self.progress();
            let waited = applied.wait_for(|progress| index.is_reached(progress)).await;
            fresh_at = waited.is_ok().then_some(asked_at);
        }
        freshness.known.send_modify(|known| {
            known.ended += 1;
            known.fresh_at = known.fresh_at.max(fresh_at);
        });
    }
}

/// Keeps the replica fresh, the more so while somebody wants it, until the shard stops.
pub async fn run(shard: Shard) {
    let freshness = &shard.inner.freshness;
    loop {
        let began = Instant::now();
        shard.refresh().await;
        // Without any age it goes on at once: a majority may be lost soon after the start.
        if !freshness.is_wanted() && freshness.staleness().is_some() {
            // At the same moment as the node's other replicas: they share packets, and the leader's round.
            let past_ns = freshness.clock.boottime().as_nanos() % IDLE_INTERVAL.as_nanos();
            let idle = timeout(
                IDLE_INTERVAL - Duration::from_nanos_u128(past_ns),
                freshness.wanted.notified(),
            );
            drop(idle.await);
        }
        sleep_until(began + REFRESH_INTERVAL).await;
    }
}
