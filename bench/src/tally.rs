//! Latency histograms, and failure counts by kind.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::clock::{Nanos, SECOND};
use crate::wire::LoadRequestFailure;

/// Latency bounds: a resolution of 100 ns, and at most an hour.
const LATENCY_MIN: Nanos = 100;
const LATENCY_MAX: Nanos = 3_600 * SECOND;
const SIGNIFICANT_DIGITS: u8 = 3;
const FAILURE_KINDS_MAX: usize = 20;
const OTHER_FAILURE_KIND: &str = "other";

#[derive(Clone, Debug)]
pub(crate) struct LoadTally {
    /// Latencies of successful reads, and of writes.
    pub(crate) reads: Histogram<u64>,
    pub(crate) writes: Histogram<u64>,
    /// Reads that found no key, where that is allowed.
    pub(crate) misses: u64,
    pub(crate) failures: BTreeMap<String, FailureTally>,
    /// Correct responses before the measurement began.
    pub(crate) warm_up_count: u64,
    /// When the last measured response arrived.
    pub(crate) last_response: Nanos,
}

/// How often one kind of failure happened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FailureTally {
    pub(crate) count: u64,
    /// The first failure's message.
    pub(crate) example: String,
}

impl LoadTally {
    pub(crate) fn new() -> Self {
        Self {
            reads: new_latency_histogram(),
            writes: new_latency_histogram(),
            misses: 0,
            failures: BTreeMap::new(),
            warm_up_count: 0,
            last_response: 0,
        }
    }

    pub(crate) fn record_success(&mut self, writes: bool, latency: Nanos, now: Nanos) {
        let latencies = if writes { &mut self.writes } else { &mut self.reads };
        latencies.saturating_record(latency);
        self.last_response = now;
    }

    pub(crate) fn record_failures(&mut self, wrong: &LoadRequestFailure, count: u64) {
        if count == 0 {
            return;
        }
        let is_known = self.failures.contains_key(&wrong.kind);
        let has_room = self.failures.len() < FAILURE_KINDS_MAX;
        let kind = if is_known || has_room { &wrong.kind } else { OTHER_FAILURE_KIND };
        let failure = self.failures.entry(kind.to_owned()).or_default();
        if failure.count == 0 {
            failure.example.clone_from(&wrong.example);
        }
        failure.count += count;
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let same = "all have the same bounds";
        self.reads.add(&other.reads).expect(same);
        self.writes.add(&other.writes).expect(same);
        self.misses += other.misses;
        self.warm_up_count += other.warm_up_count;
        self.last_response = self.last_response.max(other.last_response);
        for (kind, failure) in &other.failures {
            self.record_failures(&LoadRequestFailure::new(kind, &failure.example), failure.count);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.reads.reset();
        self.writes.reset();
        (self.misses, self.warm_up_count, self.last_response) = (0, 0, 0);
        self.failures.clear();
    }

    pub(crate) fn combined_latencies(&self) -> Histogram<u64> {
        let mut all = self.reads.clone();
        all.add(&self.writes).expect("both have the same bounds");
        all
    }

    pub(crate) fn success_count(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    pub(crate) fn failure_count(&self) -> u64 {
        self.failures.values().map(|failure| failure.count).sum()
    }
}

/// Returns an empty histogram of latencies in nanoseconds.
pub(crate) fn new_latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(LATENCY_MIN, LATENCY_MAX, SIGNIFICANT_DIGITS).expect("good bounds")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_histograms_keep_three_significant_digits_and_merge() {
        let (mut one, mut sum) = (LoadTally::new(), LoadTally::new());
        (1..=1_000).for_each(|us| one.record_success(us % 2 == 0, us * 1_000, us));
        sum.merge(&one);
        sum.merge(&one);
        assert_eq!((sum.success_count(), sum.reads.len(), sum.last_response), (2_000, 1_000, 1_000));
        for (quantile, us) in [(0.5, 500.0), (0.99, 990.0), (1.0, 1_000.0)] {
            let seen = sum.combined_latencies().value_at_quantile(quantile) as f64 / 1e3;
            assert!((seen - us).abs() <= us / 500.0, "{quantile}: {seen}");
        }
        one.record_success(true, u64::MAX, 1);
        assert!(LATENCY_MAX <= one.writes.max(), "a longer one counts as the longest");
        one.clear();
        assert_eq!((one.success_count(), one.last_response), (0, 0));
    }

    #[test]
    fn bench_tally_counts_failures_by_a_bounded_number_of_kinds() {
        let mut tally = LoadTally::new();
        tally.record_failures(&LoadRequestFailure::new("none", ""), 0);
        for kind in 0..100 {
            tally.record_failures(&LoadRequestFailure::new(kind.to_string(), "first"), 1);
            tally.record_failures(&LoadRequestFailure::new(kind.to_string(), "second"), 2);
        }
        assert_eq!(tally.failure_count(), 300);
        assert_eq!(tally.failures.len(), FAILURE_KINDS_MAX + 1);
        assert_eq!(tally.failures["0"], FailureTally { count: 3, example: "first".to_owned() });
    }
}
