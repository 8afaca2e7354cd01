//! What a node grants to the [budgets](steadfast_codec::budget) of its requests (decision 59).
//!
//! A step is granted while the process has room for it. Work that has grown large also needs the node's one turn, so that
//! two entries, each of which fits, are not applied at once.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use steadfast_codec::budget::{self, OverBudget, STEP_BYTES};

use super::headroom::MemoryHeadroom;

/// Work is large once it holds 1/N of the process's memory limit.
const LARGE_WORK_DIVISOR: u64 = 32;
/// Work must leave room for 1/N of what it holds, since the allocators of other replicas may waste more.
const MARGIN_DIVISOR: u64 = 16;
/// The longest wait for the turn. Its holder may be a script across shards that waits for the very entry.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);

/// Clones share state. Its methods may block, so they are called off the runtime.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkBudgets {
    headroom: MemoryHeadroom,
    turn: Arc<(Mutex<bool>, Condvar)>,
}

struct Turn(WorkBudgets);

impl WorkBudgets {
    pub(super) fn new(headroom: MemoryHeadroom) -> Self {
        Self { headroom, turn: Arc::default() }
    }

    /// Runs work on a copy of a state, and gives it up if the process has no room for it.
    pub(crate) fn try_work<T>(&self, work: impl FnOnce() -> T) -> Result<T, OverBudget> {
        let (mut take_turn_if_large, headroom) = (self.turn_taker(), self.headroom);
        let grant = move |taken_bytes| {
            take_turn_if_large(taken_bytes);
            headroom.has_room_for_step(STEP_BYTES + taken_bytes / MARGIN_DIVISOR, taken_bytes)
        };
        budget::run(grant, work)
    }

    /// Applies committed entries, which no replica may refuse.
    pub(crate) fn apply<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut take_turn_if_large = self.turn_taker();
        let grant = move |taken_bytes| {
            take_turn_if_large(taken_bytes);
            true
        };
        budget::run(grant, work).expect("each step is granted")
    }

    /// Returns what keeps the turn, once it has taken it, until it is dropped.
    fn turn_taker(&self) -> impl FnMut(u64) + use<> {
        let large_bytes = self.headroom.0.map_or(u64::MAX, |memory| memory.limit_bytes / LARGE_WORK_DIVISOR);
        let (budgets, mut turn) = (self.clone(), None);
        move |taken_bytes| {
            if large_bytes < taken_bytes {
                turn.get_or_insert_with(|| budgets.wait_for_turn());
            }
        }
    }

    fn wait_for_turn(&self) -> Option<Turn> {
        let (mut is_taken, freed) = (self.turn.0.lock(), &self.turn.1);
        freed.wait_while_for(&mut is_taken, |is_taken| *is_taken, TURN_WAIT_MAX);
        (!std::mem::replace(&mut *is_taken, true)).then(|| Turn(self.clone()))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.0.turn.0.lock() = false;
        self.0.turn.1.notify_one();
    }
}
