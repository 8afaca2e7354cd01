//! The memory of a port's large responses, while they are built and until their clients read them.
//!
//! ```text
//!   0 ................. UNSENT_BYTES_MAX ............... bytes_max
//!   pages get shorter | clients that have stopped      | multi-key responses carry one
//!                     | reading are disconnected       | value each; large reads wait
//! ```

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_codec::limits;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::connections::{ConnectionTable, UNSENT_BYTES_MAX};
use crate::memory::ClientMemoryPools;

/// Large responses get 1/N of `memory_limit`, and room for the largest one in any case.
const MEMORY_LIMIT_DIVISOR: u64 = 8;
const BUDGET_BYTES_MIN: usize = 16 << 20;
/// Once a port's large responses together hold this many bytes, a multi-key response carries only one value.
const MULTI_KEY_BYTES_MAX: usize = 128 << 20;
/// Pause between checks for room in a port's memory for large responses.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// One page of listed keys may use 1/N of what is left of [`UNSENT_BYTES_MAX`].
const PAGE_DIVISOR: usize = 4;
/// Bytes that a page of listed keys may always have.
const PAGE_BYTES_MIN: usize = 64 << 10;

/// The budget for a port's large responses.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    connections: Arc<ConnectionTable>,
    bytes_max: usize,
    /// Held by the first of the reads that wait for room.
    queue: Mutex<()>,
}

/// Memory reserved for a response being built, released on drop.
#[derive(Debug)]
pub(crate) struct ResponseReservation {
    budget: Arc<ResponseBudget>,
    bytes: AtomicUsize,
}

impl ResponseBudget {
    pub(crate) fn new(connections: Arc<ConnectionTable>, memory: &ClientMemoryPools) -> Arc<Self> {
        let share = memory.limit_bytes.and_then(|limit| usize::try_from(limit / MEMORY_LIMIT_DIVISOR).ok());
        let bytes_max = share.unwrap_or(usize::MAX).max(BUDGET_BYTES_MIN);
        Arc::new(Self { connections, bytes_max, queue: Mutex::default() })
    }

    /// Reserves memory for the next page of listed keys: a fraction of what is left.
    pub(crate) fn reserve_page(self: &Arc<Self>) -> ResponseReservation {
        let left = UNSENT_BYTES_MAX.saturating_sub(self.held_bytes());
        let share = self.new_empty_reservation();
        share.try_reserve((left / PAGE_DIVISOR).clamp(PAGE_BYTES_MIN, limits::PAGE_BYTES_MAX));
        share
    }

    /// Returns a reservation that grows value by value.
    pub(crate) fn new_empty_reservation(self: &Arc<Self>) -> ResponseReservation {
        ResponseReservation { budget: Arc::clone(self), bytes: AtomicUsize::new(0) }
    }

    pub(crate) fn has_capacity_for(&self, bytes: usize) -> bool {
        self.excess_bytes_after(bytes) == 0
    }

    /// Waits for room, disconnecting stalled clients. Later callers wait until the guard is dropped.
    pub(crate) async fn evict_stalled_until_room_for(&self, bytes: usize) -> MutexGuard<'_, ()> {
        let first = self.queue.lock().await;
        while let excess @ 1.. = self.excess_bytes_after(bytes) {
            self.connections.disconnect_stalled(excess);
            sleep(POLL_INTERVAL).await;
        }
        first
    }

    /// Returns by how much one more response would exceed the budget. A single one never does.
    fn excess_bytes_after(&self, bytes: usize) -> usize {
        let held = self.held_bytes();
        held.saturating_add(bytes).saturating_sub(self.bytes_max).min(held)
    }

    fn held_bytes(&self) -> usize {
        self.connections.unsent_bytes.load(Relaxed)
    }
}

impl ResponseReservation {
    pub(crate) fn bytes(&self) -> u32 {
        u32::try_from(self.bytes.load(Relaxed)).expect("a few MiB")
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Relaxed) == 0
    }

    /// Reserves memory for a value. That always succeeds for a response's first value, for which the caller has waited.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let bytes_max = MULTI_KEY_BYTES_MAX.min(self.budget.bytes_max);
        if !self.is_empty() && bytes_max < self.budget.held_bytes() + bytes {
            return false;
        }
        self.bytes.fetch_add(bytes, Relaxed);
        self.budget.connections.unsent_bytes.fetch_add(bytes, Relaxed);
        true
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        self.budget.connections.unsent_bytes.fetch_sub(self.bytes.load(Relaxed), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::ConnectionLimitPolicy;

    fn unlimited_budget() -> Arc<ResponseBudget> {
        let memory = &ClientMemoryPools::new(None);
        ResponseBudget::new(ConnectionTable::new(None, memory, ConnectionLimitPolicy::EvictIdle), memory)
    }

    #[tokio::test(start_paused = true)]
    async fn key_listing_pages_shrink_while_unsent_responses_hold_memory() {
        let budget = unlimited_budget();
        let pages: Vec<_> = (0..1_000).map(|_| budget.reserve_page()).collect();
        let bytes: Vec<_> = pages.iter().map(|page| page.bytes() as usize).collect();
        assert_eq!((bytes[0], bytes[999]), (limits::PAGE_BYTES_MAX, PAGE_BYTES_MIN));
        assert!(bytes.is_sorted_by(|one, next| next <= one));
        assert!(bytes[..40].iter().sum::<usize>() < UNSENT_BYTES_MAX + 40 * PAGE_BYTES_MIN);
        drop(pages);
        assert_eq!(budget.reserve_page().bytes() as usize, limits::PAGE_BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn multi_key_responses_get_at_least_one_value_when_memory_is_short() {
        let budget = unlimited_budget();
        let responses: Vec<_> = (0..40).map(|_| budget.new_empty_reservation()).collect();
        let taken: Vec<_> = responses.iter().map(|it| (0..15).filter(|_| it.try_reserve(1 << 20)).count()).collect();
        assert_eq!(taken[..9], [15, 15, 15, 15, 15, 15, 15, 15, 8]);
        assert!(taken[9..].iter().all(|values| *values == 1), "{taken:?}");
        drop(responses);
        assert_eq!(budget.held_bytes(), 0);
    }
}
