//! Estimates how often each key of a replica is read or written, from a sample of all uses.
//!
//! A period begins by counting every use, so that a quiet cluster has exact counts. The sample then thins out with the
//! traffic: its size, and so its cost, grows with the logarithm of the number of uses.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The counts cover the current period and the one before.
const PERIOD: Duration = Duration::from_secs(60);
/// After this many samples, each stands for twice as many uses as before.
const SAMPLES_PER_STRIDE: usize = 512;
/// The golden ratio's fraction, whose multiples fall into step with no pattern of requests.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// Estimated uses by the hash of the key.
pub(crate) type UseCounts = BTreeMap<u32, u64>;

#[derive(Debug, Default)]
pub struct HotKeys {
    /// How many uses pass before the next sample.
    to_skip: AtomicIsize,
    periods: Mutex<Periods>,
}

#[derive(Debug, Default)]
struct Periods {
    began_at: Option<Instant>,
    samples: usize,
    current: UseCounts,
    previous: UseCounts,
}

impl Periods {
    /// Begins a new period if the current one is over, and returns whether it has.
    fn roll(&mut self) -> bool {
        let age = self.began_at.map_or(Duration::MAX, |at| at.elapsed());
        if age < PERIOD {
            return false;
        }
        let previous = if age < 2 * PERIOD { mem::take(&mut self.current) } else { UseCounts::new() };
        *self = Self { began_at: Some(Instant::now()), previous, ..Self::default() };
        true
    }

    /// Returns how many uses a sample stands for.
    fn stride(&self) -> u64 {
        1 << (self.samples / SAMPLES_PER_STRIDE).min(24)
    }

    /// Returns the distance to the next sample, which is the stride on average.
    fn next_gap(&self) -> usize {
        let fraction = (self.samples as u64).wrapping_mul(GOLDEN_RATIO) >> 32;
        1 + ((fraction * (2 * self.stride() - 1)) >> 32) as usize
    }
}

impl HotKeys {
    /// Counts `count` uses. `hash_of` returns the key's hash for the use with an index, and is called only for samples.
    pub(crate) fn record(&self, count: usize, hash_of: impl Fn(usize) -> u32) {
        let mut index = self.to_skip.fetch_sub(count.cast_signed(), Relaxed).max(0).cast_unsigned();
        if count <= index {
            return;
        }
        let mut periods = self.periods.lock();
        periods.roll();
        while index < count {
            let stride = periods.stride();
            *periods.current.entry(hash_of(index)).or_default() += stride;
            periods.samples += 1;
            index += periods.next_gap();
        }
        self.to_skip.store((index - count).cast_signed(), Relaxed);
    }

    /// Returns the uses of the last one to two minutes.
    pub fn recent_uses(&self) -> UseCounts {
        let mut periods = self.periods.lock();
        if periods.roll() {
            self.to_skip.store(0, Relaxed);
        }
        let mut counts = periods.previous.clone();
        periods.current.iter().for_each(|(hash, uses)| *counts.entry(*hash).or_default() += uses);
        counts
    }
}

#[cfg(test)]
mod tests {
    use steadfast_state::keyspace::access_stats::key_hash;

    use super::*;

    fn uses_of(hot_keys: &HotKeys, key: &str) -> u64 {
        hot_keys.recent_uses().get(&key_hash(key.as_bytes())).copied().unwrap_or(0)
    }

    #[tokio::test(start_paused = true)]
    async fn few_uses_are_counted_exactly_and_forgotten_after_two_periods() {
        let hot_keys = HotKeys::default();
        hot_keys.record(3, |index| key_hash([b"a", b"b", b"a"][index]));
        for expected in [(2, 1), (2, 1), (0, 0)] {
            assert_eq!((uses_of(&hot_keys, "a"), uses_of(&hot_keys, "b")), expected);
            tokio::time::advance(PERIOD).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn million_uses_take_few_samples_and_show_a_key_that_comes_in_step() {
        let hot_keys = HotKeys::default();
        for number in 0..1_000_000_u32 {
            let cold = number.to_le_bytes();
            hot_keys.record(1, |_| key_hash(if number.is_multiple_of(8) { b"hot" } else { &cold }));
        }
        let (uses, samples) = (uses_of(&hot_keys, "hot"), hot_keys.periods.lock().samples);
        assert!((85_000..165_000).contains(&uses) && samples < 6_000, "{uses} uses from {samples} samples");
    }
}
