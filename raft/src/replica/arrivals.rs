//! The requests of this node's clients that need a shard's leader. Leaders follow their clients by them (decision 15).

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use steadfast_io::transport::exchange::ArrivalRates;

#[derive(Debug, Default)]
pub struct ArrivalCounters {
    settled: AtomicU32,
    routed: AtomicU32,
}

impl ArrivalCounters {
    /// Counts a request. It `is_routed` if its client would go to another node when told that the leader is there.
    #[inline]
    pub fn count(&self, is_routed: bool) {
        if is_routed { &self.routed } else { &self.settled }.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the rates since the last call, which was `interval` ago. `None`: there was no request.
    pub(crate) fn take_rates(&self, interval: Duration) -> Option<ArrivalRates> {
        let per_second = |count: &AtomicU32| {
            let rate = 1_000 * u128::from(count.swap(0, Ordering::Relaxed)) / interval.as_millis().max(1);
            u32::try_from(rate).unwrap_or(u32::MAX)
        };
        let rates = ArrivalRates { settled: per_second(&self.settled), routed: per_second(&self.routed) };
        (rates != ArrivalRates::default()).then_some(rates)
    }
}
