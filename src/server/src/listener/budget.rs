//! Memory that connections reserve step by step, and wait for.
//!
//! All holders of a budget may be waiting for more of it. Each therefore also waits for one of a few
//! overflow permits, whose holders finish without waiting again. While others wait, a holder must
//! keep sending or reading: see [`SlowClientTimeBudget`].
//!
//! Near the process's memory limit a budget is *tight*, and grants one large reservation at a time.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use crate::memory::{ClientMemoryBudget, PERMIT_BYTES};

/// Bytes of each memory budget that a connection may hold without a reservation.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// A reservation of more than this needs the turn of a tight budget.
const LARGE_BYTES: usize = 2 << 20;
/// How long the next in line waits for that turn, which a slow client may have, before it goes without.
const TURN_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a client that holds memory may keep the node waiting, before it has transferred anything.
const STALL_ALLOWANCE_MIN: Duration = Duration::from_secs(2);
/// Each byte transferred adds to the time that a client may stall, so a client at this rate never runs out of it.
const RATE_MIN_BYTES_PER_S: f64 = 65_536.0;
/// The most time that a client can earn for stalling. A full socket becomes writable only once a third of its buffer,
/// over a MiB, has been read.
const STALL_ALLOWANCE_MAX: Duration = Duration::from_secs(8);
/// How often a stalled transfer is checked. It is also the most that one wait counts, because the node itself may have
/// been paused.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A client's part of a memory budget, released on drop.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    budget: Arc<ClientMemoryBudget>,
    permit: Option<OwnedSemaphorePermit>,
    overflow: Option<OwnedSemaphorePermit>,
    large_turn: Option<OwnedSemaphorePermit>,
}

/// How much longer a client that holds memory may keep the node waiting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlowClientTimeBudget(Duration);

impl MemoryReservation {
    pub(crate) fn empty(budget: &Arc<ClientMemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), permit: None, overflow: None, large_turn: None }
    }

    fn permits(&self) -> usize {
        self.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Returns the bytes that the reservation covers, not counting an overflow permit.
    pub(crate) fn bytes(&self) -> usize {
        SMALL_BYTES.max(self.permits() * PERMIT_BYTES)
    }

    /// Whether the reservation has an overflow permit, which covers any size.
    pub(crate) fn has_overflow_permit(&self) -> bool {
        self.overflow.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.permits() == 0 && self.overflow.is_none()
    }

    /// Whether the reservation holds memory that another client waits for.
    pub(crate) fn holds_memory_others_wait_for(&self) -> bool {
        !self.is_empty() && 0 < self.budget.waiting.load(Relaxed)
    }

    /// Resizes the reservation to `bytes` if its pool allows; otherwise leaves it unchanged.
    #[inline]
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        bytes <= SMALL_BYTES && self.is_empty() || self.try_change_permits(bytes)
    }

    fn try_change_permits(&mut self, bytes: usize) -> bool {
        let (wanted, held) = (permits_for(bytes), self.permits());
        if wanted < held {
            drop(self.permit.as_mut().and_then(|permit| permit.split(held - wanted)));
        } else if held < wanted {
            let turn = self.becomes_large(bytes).then(|| Arc::clone(&self.budget.large_turn).try_acquire_owned());
            if matches!(turn, Some(Err(_))) && self.budget.is_tight.load(Relaxed) {
                return false;
            }
            let pool = Arc::clone(&self.budget.permits);
            let Ok(more) = pool.try_acquire_many_owned(permits_to_u32(wanted - held)) else { return false };
            self.add(more);
            self.large_turn = self.large_turn.take().or(turn.and_then(Result::ok));
        }
        self.overflow = None;
        self.large_turn.take_if(|_| bytes <= LARGE_BYTES);
        true
    }

    fn becomes_large(&self, bytes: usize) -> bool {
        LARGE_BYTES < bytes && self.bytes() <= LARGE_BYTES && self.overflow.is_none()
    }

    /// Waits until the reservation covers `bytes`, or has an overflow permit, which covers any size.
    pub(crate) async fn resize(&mut self, bytes: usize) {
        if self.try_resize(bytes) || self.overflow.is_some() {
            return;
        }
        let budget = Arc::clone(&self.budget);
        let lacking = permits_to_u32(permits_for(bytes) - self.permits());
        let from_pool = Arc::clone(&budget.permits).acquire_many_owned(lacking);
        let _waiting = WaiterCountGuard::begin(&budget.waiting);
        let must_wait = self.becomes_large(bytes) && budget.is_tight.load(Relaxed);
        let turn = if must_wait { Box::pin(wait_for_large_turn(&budget)).await } else { None };
        tokio::select! {
            biased;
            more = from_pool, if bytes <= budget.bytes => self.add(more.expect("it is never closed")),
            overflow = Arc::clone(&budget.overflow_permits).acquire_owned() => {
                self.overflow = Some(overflow.expect("it is never closed"));
            }
        }
        self.large_turn = self.large_turn.take().or(turn);
    }

    fn add(&mut self, more: OwnedSemaphorePermit) {
        match &mut self.permit {
            Some(permit) => permit.merge(more),
            None => self.permit = Some(more),
        }
    }
}

impl SlowClientTimeBudget {
    pub(crate) const INITIAL: Self = Self(STALL_ALLOWANCE_MIN);

    /// Records that the node waited so long for the client to send or read so many bytes.
    pub(crate) fn credit_bytes_and_debit_wait(&mut self, bytes: usize, waited: Duration) {
        let earned = Duration::from_secs_f64(bytes as f64 / RATE_MIN_BYTES_PER_S);
        let left = (self.0 + earned).saturating_sub(waited.min(STALL_CHECK_INTERVAL));
        self.0 = left.min(STALL_ALLOWANCE_MAX);
    }

    pub(crate) fn is_exhausted(self) -> bool {
        self.0.is_zero()
    }
}

/// Counts a waiting client for as long as the guard lives.
struct WaiterCountGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterCountGuard<'a> {
    fn begin(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Relaxed);
        Self(count)
    }
}

impl Drop for WaiterCountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

async fn wait_for_large_turn(budget: &ClientMemoryBudget) -> Option<OwnedSemaphorePermit> {
    let _next = budget.next_in_turn.lock().await;
    let time_max = if budget.is_tight.load(Relaxed) { TURN_WAIT_MAX } else { Duration::ZERO };
    tokio::time::timeout(time_max, Arc::clone(&budget.large_turn).acquire_owned()).await.ok()?.ok()
}

fn permits_for(bytes: usize) -> usize {
    if bytes <= SMALL_BYTES { 0 } else { bytes.div_ceil(PERMIT_BYTES) }
}

fn permits_to_u32(permits: usize) -> u32 {
    u32::try_from(permits).expect("what is asked for is bounded")
}
