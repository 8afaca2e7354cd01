//! The states that a node's replicas had at the marks of change streams (decision 50).
//!
//! Every replica keeps them, so a stream goes on after a failover, and the node rather than the replica, so that it goes
//! on after a split. A kept state retains what later writes replace. So it is given up when its reader has gone past it,
//! has been silent for long, or costs memory that writes need. The reader then gets the shard's keys whole.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::types::ShardId;
use steadfast_state::entry::meta::Mark;
use steadfast_state::machine::ShardStateMachine;
use tokio::time::Instant;

use super::write::headroom::MemoryHeadroom;

/// Most states of one shard: two for each of four streams.
const STATES_PER_SHARD_MAX: usize = 8;
/// How long a reader may be away.
const AGE_MAX: Duration = Duration::from_secs(600);
/// How long a reader may be away while kept states slow writes down.
const AGE_MAX_IF_SHORT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default)]
pub struct MarkedStates(Arc<Mutex<Vec<MarkedState>>>);

#[derive(Debug)]
pub struct MarkedState {
    shard: ShardId,
    mark: Mark,
    state: ShardStateMachine,
    kept_at: Instant,
    /// The process's resident size when the state was kept.
    resident_bytes: u64,
}

impl MarkedStates {
    /// Keeps a shard's state at a mark. Returns the states that this makes useless, for the caller to free.
    pub(super) fn keep(
        &self,
        shard: ShardId,
        mark: Mark,
        state: ShardStateMachine,
        resident_bytes: u64,
    ) -> Vec<MarkedState> {
        let mut kept = self.0.lock();
        let passed = kept.iter().find(|it| Some(it.mark.id) == mark.previous).and_then(|it| it.mark.previous);
        // The reader has not stored another mark that had the same previous one.
        let was_lost =
            |it: &MarkedState| it.shard == shard && it.mark.previous.is_some() && it.mark.previous == mark.previous;
        let mut useless: Vec<_> = kept.extract_if(.., |it| Some(it.mark.id) == passed || was_lost(it)).collect();
        if STATES_PER_SHARD_MAX <= kept.iter().filter(|it| it.shard == shard).count() {
            useless.extend(kept.extract_if(.., |it| it.shard == shard).next());
        }
        kept.push(MarkedState { shard, mark, state, kept_at: Instant::now(), resident_bytes });
        useless
    }

    /// Returns the states that this node has of a mark, by shard.
    pub fn at(&self, mark: u64) -> Vec<(ShardId, ShardStateMachine)> {
        self.0.lock().iter().filter(|it| it.mark.id == mark).map(|it| (it.shard, it.state.clone())).collect()
    }

    pub fn time_since_last(&self) -> Option<Duration> {
        self.0.lock().last().map(|it| it.kept_at.elapsed())
    }

    /// Takes out the states that are too old or too costly, for the caller to free.
    pub fn take_expired(&self, headroom: MemoryHeadroom) -> Vec<MarkedState> {
        let mut kept = self.0.lock();
        if kept.is_empty() {
            return Vec::new();
        }
        let age_max = if headroom.slows_writes() { AGE_MAX_IF_SHORT } else { AGE_MAX };
        let blamed = headroom.resident_bytes_to_blame();
        kept.extract_if(.., |it| age_max < it.kept_at.elapsed() || Some(it.resident_bytes) <= blamed).collect()
    }
}
