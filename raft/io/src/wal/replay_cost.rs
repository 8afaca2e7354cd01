//! How much of the log a start could apply in [`limits::LOG_REPLAY_TIME`], by how long its entries have lately taken.

use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;

/// Fewer bytes of entries tell nothing.
const MEASURED_BYTES_MIN: u64 = 32 << 20;
/// What was measured counts half once it adds up to this time. A shorter memory would let one pause of the process cause
/// a snapshot, and a longer one would notice too late that entries have become costly.
const MEASURED_TIME_MAX: Duration = limits::LOG_REPLAY_TIME.checked_div(4).expect("4 is not 0");

/// The bytes of recent entries, and the time that they took.
#[derive(Debug, Default)]
pub(super) struct ReplayCost(Mutex<(u64, Duration)>);

impl ReplayCost {
    /// Notes that a replica took `time` to apply entries of so many bytes.
    pub(super) fn record(&self, bytes: u64, time: Duration) {
        let (total_bytes, total_time) = &mut *self.0.lock();
        if MEASURED_TIME_MAX <= *total_time {
            (*total_bytes, *total_time) = (*total_bytes / 2, *total_time / 2);
        }
        (*total_bytes, *total_time) = (total_bytes.saturating_add(bytes), *total_time + time);
    }

    /// Returns 0 until enough has been measured.
    pub(super) fn bytes_in_replay_time(&self) -> u64 {
        let (bytes, time) = *self.0.lock();
        if bytes < MEASURED_BYTES_MIN {
            return 0;
        }
        let in_time = u128::from(bytes) * limits::LOG_REPLAY_TIME.as_nanos() / time.as_nanos().max(1);
        u64::try_from(in_time).unwrap_or(u64::MAX).min(u64::MAX / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records `count` times so many MiB and milliseconds, and returns the MiB that a start could then apply.
    fn mebibytes_after(cost: &ReplayCost, count: u32, mebibytes: u64, ms: u64) -> u64 {
        (0..count).for_each(|_| cost.record(mebibytes << 20, Duration::from_millis(ms)));
        cost.bytes_in_replay_time() >> 20
    }

    #[test]
    fn one_pause_changes_the_cost_little() {
        let cost = ReplayCost::default();
        assert_eq!(mebibytes_after(&cost, 1, 16, 50), 0);
        assert_eq!(mebibytes_after(&cost, 199, 16, 50), 3_200);
        assert!((2_000..3_200).contains(&mebibytes_after(&cost, 1, 32, 700)));
    }

    #[test]
    fn costly_entries_are_noticed_before_their_replay_takes_much_too_long() {
        let cost = ReplayCost::default();
        assert_eq!(mebibytes_after(&cost, 200, 50, 100), 5_000);
        assert!(mebibytes_after(&cost, 120, 3, 100) < 120 * 3);
    }
}
