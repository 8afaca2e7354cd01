//! How much of the log a start could apply in [`limits::LOG_REPLAY_TIME`], by how long its entries have lately taken.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use steadfast_codec::limits;

/// The cost is measured anew after so many bytes of entries.
const SAMPLE_BYTES: u64 = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct ReplayCost {
    sample_bytes: AtomicU64,
    sample_nanos: AtomicU64,
    /// 0 until the first sample is complete.
    bytes_in_time: AtomicU64,
}

impl ReplayCost {
    /// Notes that a replica took `time` to apply entries of so many bytes.
    pub(super) fn record(&self, bytes: u64, time: Duration) {
        self.sample_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.sample_nanos.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Only the log's writer calls this.
    pub(super) fn bytes_in_replay_time(&self) -> u64 {
        if SAMPLE_BYTES <= self.sample_bytes.load(Ordering::Relaxed) {
            let [bytes, nanos] = [&self.sample_bytes, &self.sample_nanos].map(|it| it.swap(0, Ordering::Relaxed));
            let in_time = u128::from(bytes) * limits::LOG_REPLAY_TIME.as_nanos() / u128::from(nanos.max(1));
            self.bytes_in_time.store(u64::try_from(in_time).unwrap_or(u64::MAX).min(u64::MAX / 4), Ordering::Relaxed);
        }
        self.bytes_in_time.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_follows_the_latest_whole_sample() {
        let cost = ReplayCost::default();
        let after = |mebibytes: u64, ms| {
            cost.record(mebibytes << 20, Duration::from_millis(ms));
            cost.bytes_in_replay_time() >> 20
        };
        assert_eq!([after(16, 50), after(16, 50), after(1, 900), after(31, 100)], [0, 3_200, 3_200, 320]);
    }
}
