//! How a read waits for the commits across shards that have locked its slots.

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_state::machine::locks::PartId;
use steadfast_state::machine::{ShardStateMachine, SlotUnavailable};
use tokio::time::{Instant, sleep, timeout_at};

use crate::replica::Shard;
use crate::replica::lookup::ShardReadError;
use crate::replica::write::hold::Hold;

/// The longest pause of writes for a read that needs the shard without locks. It only has to copy the state.
const HOLD_TIME_MAX: Duration = Duration::from_millis(20);
/// A commit across shards is acknowledged before it is finished. What only should see it waits so long, since a commit
/// that is stuck must not stop it.
pub const SETTLING_TIME_MAX: Duration = Duration::from_millis(250);

impl Shard {
    /// Repeats `look`, which has just met a locked slot, until it meets none.
    pub(in crate::replica) async fn retry_while_locked<T, F: Future<Output = Result<T, ShardReadError>>>(
        &self,
        look: impl Fn() -> F,
        deadline: Instant,
    ) -> Result<T, ShardReadError> {
        let mut holding = Box::pin(self.hold_between_direct_commits(deadline));
        loop {
            let parts = self.prepared_parts();
            let _hold = tokio::select! {
                biased;
                hold = &mut holding => {
                    holding = Box::pin(self.hold_between_direct_commits(deadline));
                    Some(hold)
                }
                finished = self.wait_for_any_finish(&parts, deadline) => finished.map(|()| None)?,
            };
            match look().await {
                Err(ShardReadError::Locked) => {}
                found => return found,
            }
        }
    }

    /// Direct commits overlap, so a leader may never be without locks unless it is held.
    async fn hold_between_direct_commits(&self, deadline: Instant) -> Hold {
        loop {
            sleep(limits::LOCKED_OUT_TIME_MAX).await;
            let has_parts = self.read_applied_state().state.direct_parts().next().is_some();
            if has_parts
                && self.is_leader()
                && let Some((hold, _)) = self.hold(HOLD_TIME_MAX, deadline).await
            {
                return hold;
            }
        }
    }

    /// Returns a copy of the state, once `check` finds no locked slot in it.
    pub(crate) async fn unlocked_view(
        &self,
        check: impl Fn(&ShardStateMachine) -> Result<(), SlotUnavailable>,
        deadline: Instant,
    ) -> Result<ShardStateMachine, ShardReadError> {
        let look = || {
            let view = self.read_applied_state().state.clone();
            std::future::ready(check(&view).map(|()| view).map_err(ShardReadError::from))
        };
        match look().await {
            Err(ShardReadError::Locked) => Box::pin(self.retry_while_locked(look, deadline)).await,
            found => found,
        }
    }

    pub fn prepared_parts(&self) -> Vec<PartId> {
        self.read_applied_state().state.prepared_parts().collect()
    }

    /// Returns how many of these parts are still prepared.
    pub(super) fn count_prepared(&self, parts: &[PartId]) -> usize {
        let content = self.read_applied_state();
        parts.iter().filter(|id| content.state.is_prepared(**id)).count()
    }

    /// Waits until all parts that are prepared now are finished.
    pub(crate) async fn wait_for_finish(&self, deadline: Instant) -> Result<(), ShardReadError> {
        self.wait_until_prepared_at_most(0, &self.prepared_parts(), deadline).await
    }

    /// Does the same within [`SETTLING_TIME_MAX`], for callers that can do without. Returns whether they are finished.
    pub fn wait_briefly_for_finish(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.wait_for_finish(Instant::now() + SETTLING_TIME_MAX).await.is_ok() })
    }

    pub(super) async fn wait_for_any_finish(&self, parts: &[PartId], deadline: Instant) -> Result<(), ShardReadError> {
        self.wait_until_prepared_at_most(parts.len().saturating_sub(1), parts, deadline).await
    }

    async fn wait_until_prepared_at_most(
        &self,
        count: usize,
        parts: &[PartId],
        deadline: Instant,
    ) -> Result<(), ShardReadError> {
        let mut progress = self.watch_progress();
        let finished = progress.wait_for(|_| self.count_prepared(parts) <= count);
        // A leader that is cut off would never learn of it, while the next one has.
        let deposed =
            async { if self.is_leader() { self.wait_leadership_change().await } else { std::future::pending().await } };
        tokio::select! {
            biased;
            finished = timeout_at(deadline, finished) => {
                finished.or(Err(ShardReadError::Locked))?.map(drop).or(Err(ShardReadError::Halted))
            }
            () = deposed => Err(ShardReadError::NotLeader),
        }
    }
}
