//! The memory that a node has promised to writes which its leaders have admitted, and which are not applied yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_codec::types::ShardId;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::timeout;

/// The longest wait for a reservation to end. Room also comes from deletions and eviction, which end none.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The sum of a node's [`GrowthReservation`]s. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct GrowthInFlight(Arc<GrowthInFlightInner>);

#[derive(Debug, Default)]
struct GrowthInFlightInner {
    bytes: AtomicU64,
    released: Notify,
    turn: Arc<Mutex<()>>,
    /// The shards that have a write in flight which has passed those that wait.
    passing: parking_lot::Mutex<BTreeSet<ShardId>>,
}

/// The bytes that one write, or the scripts of one entry, will add. They count as used until this is dropped.
#[derive(Debug)]
pub struct GrowthReservation {
    total: GrowthInFlight,
    bytes: u64,
    passing: Option<ShardId>,
}

impl GrowthInFlight {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes.load(Relaxed)
    }

    /// Reserves `bytes` if `fits` agrees, which is told how much is reserved already.
    pub fn try_reserve(&self, bytes: u64, fits: impl Fn(u64) -> bool) -> Option<GrowthReservation> {
        let add = |reserved: u64| reserved.checked_add(bytes).filter(|_| fits(reserved));
        self.0.bytes.try_update(Relaxed, Relaxed, add).ok()?;
        Some(GrowthReservation { total: self.clone(), bytes, passing: None })
    }

    /// Like [`Self::try_reserve`], but a shard has only one such reservation at a time.
    pub(crate) fn try_reserve_pass(
        &self,
        shard: ShardId,
        bytes: u64,
        fits: impl Fn(u64) -> bool,
    ) -> Option<GrowthReservation> {
        if self.0.passing.lock().contains(&shard) {
            return None;
        }
        let mut reservation = self.try_reserve(bytes, fits)?;
        let is_only = self.0.passing.lock().insert(shard);
        reservation.passing = is_only.then_some(shard);
        is_only.then_some(reservation)
    }

    /// Waits behind the other writes that need a long trial, or that wait for memory. They go one at a time.
    pub(crate) async fn wait_for_turn(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.0.turn).lock_owned().await
    }

    /// Waits until there may be more room. Only the write whose turn it is calls this.
    pub(crate) async fn wait_for_release(&self) {
        drop(timeout(RECHECK_INTERVAL, self.0.released.notified()).await);
    }
}

impl Drop for GrowthReservation {
    fn drop(&mut self) {
        self.total.0.bytes.fetch_sub(self.bytes, Relaxed);
        if let Some(shard) = self.passing {
            self.total.0.passing.lock().remove(&shard);
        }
        self.total.0.released.notify_one();
    }
}
