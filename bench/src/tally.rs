//! Latency histograms, and failure counts by kind.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::clock::{Nanos, SECOND};
use crate::wire::Wrong;

/// The bounds of latencies: 100 ns are told apart, and an hour is the longest.
const LATENCY_MIN: Nanos = 100;
const LATENCY_MAX: Nanos = 3_600 * SECOND;
/// Digits of a latency that are kept.
const DIGITS: u8 = 3;
/// Kinds of failures that are told apart.
const KINDS_MAX: usize = 20;
/// What all others are counted as.
const OTHER: &str = "other";

/// The result of requests.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Latencies of reads that were answered correctly, and of writes.
    pub(crate) reads: Histogram<u64>,
    pub(crate) writes: Histogram<u64>,
    /// How many of the reads found no key, where that may be.
    pub(crate) absent: u64,
    pub(crate) failures: BTreeMap<String, Failure>,
    /// Correct responses before the measurement began.
    pub(crate) warmed_up: u64,
    /// When the last answer came that was measured.
    pub(crate) last: Nanos,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) count: u64,
    /// What was said the first time.
    pub(crate) example: String,
}

impl Tally {
    pub(crate) fn new() -> Self {
        Self {
            reads: latencies(),
            writes: latencies(),
            absent: 0,
            failures: BTreeMap::new(),
            warmed_up: 0,
            last: 0,
        }
    }

    pub(crate) fn answered(&mut self, writes: bool, latency: Nanos, now: Nanos) {
        let latencies = if writes { &mut self.writes } else { &mut self.reads };
        latencies.saturating_record(latency);
        self.last = now;
    }

    pub(crate) fn failed(&mut self, wrong: &Wrong, count: u64) {
        if count == 0 {
            return;
        }
        let is_known = self.failures.contains_key(&wrong.kind);
        let has_room = self.failures.len() < KINDS_MAX;
        let kind = if is_known || has_room { &wrong.kind } else { OTHER };
        let failure = self.failures.entry(kind.to_owned()).or_default();
        if failure.count == 0 {
            failure.example.clone_from(&wrong.example);
        }
        failure.count += count;
    }

    pub(crate) fn add(&mut self, other: &Self) {
        let same = "all have the same bounds";
        self.reads.add(&other.reads).expect(same);
        self.writes.add(&other.writes).expect(same);
        self.absent += other.absent;
        self.warmed_up += other.warmed_up;
        self.last = self.last.max(other.last);
        for (kind, failure) in &other.failures {
            self.failed(&Wrong::new(kind, &failure.example), failure.count);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.reads.reset();
        self.writes.reset();
        (self.absent, self.warmed_up, self.last) = (0, 0, 0);
        self.failures.clear();
    }

    /// Returns the latencies of reads and writes together.
    pub(crate) fn all(&self) -> Histogram<u64> {
        let mut all = self.reads.clone();
        all.add(&self.writes).expect("both have the same bounds");
        all
    }

    /// Returns how many requests were answered correctly.
    pub(crate) fn right(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    /// Returns how many were not.
    pub(crate) fn wrong(&self) -> u64 {
        self.failures.values().map(|failure| failure.count).sum()
    }
}

/// Returns what counts lengths of time, in nanoseconds.
pub(crate) fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(LATENCY_MIN, LATENCY_MAX, DIGITS).expect("good bounds")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_keep_three_digits_and_are_added() {
        let (mut one, mut sum) = (Tally::new(), Tally::new());
        (1..=1_000).for_each(|us| one.answered(us % 2 == 0, us * 1_000, us));
        sum.add(&one);
        sum.add(&one);
        assert_eq!((sum.right(), sum.reads.len(), sum.last), (2_000, 1_000, 1_000));
        for (quantile, us) in [(0.5, 500.0), (0.99, 990.0), (1.0, 1_000.0)] {
            let seen = sum.all().value_at_quantile(quantile) as f64 / 1e3;
            assert!((seen - us).abs() <= us / 500.0, "{quantile}: {seen}");
        }
        one.answered(true, u64::MAX, 1);
        assert!(LATENCY_MAX <= one.writes.max(), "a longer one counts as the longest");
        one.clear();
        assert_eq!((one.right(), one.last), (0, 0));
    }

    #[test]
    fn failures_are_counted_by_kind_and_kinds_are_bounded() {
        let mut tally = Tally::new();
        tally.failed(&Wrong::new("none", ""), 0);
        for kind in 0..100 {
            tally.failed(&Wrong::new(kind.to_string(), "first"), 1);
            tally.failed(&Wrong::new(kind.to_string(), "second"), 2);
        }
        assert_eq!(tally.wrong(), 300);
        assert_eq!(tally.failures.len(), KINDS_MAX + 1);
        assert_eq!(tally.failures["0"], Failure { count: 3, example: "first".to_owned() });
    }
}
