//! A histogram of latencies that is a plain value: it can be added, subtracted, and asked for quantiles.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// A latency's bucket is its next power of two in microseconds; the last bucket covers 35 minutes and more.
const BUCKETS: usize = 32;
/// The buckets that Prometheus gets: from 64 us to 17 s.
const EXPOSED_BUCKETS: std::ops::RangeInclusive<usize> = 6..=24;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LatencyHistogram {
    pub total_time: Duration,
    buckets: [u64; BUCKETS],
}

impl LatencyHistogram {
    #[inline]
    pub fn record(&mut self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (u64::BITS - us.saturating_sub(1).leading_zeros()) as usize;
        self.total_time += took;
        self.buckets[bucket.min(BUCKETS - 1)] += 1;
    }

    pub fn add(&mut self, other: &Self) {
        self.total_time += other.total_time;
        self.buckets.iter_mut().zip(other.buckets).for_each(|(sum, count)| *sum += count);
    }

    /// Returns the latencies recorded since `earlier`, an older copy of this histogram.
    pub fn since(&self, earlier: &Self) -> Self {
        let buckets = std::array::from_fn(|at| self.buckets[at].saturating_sub(earlier.buckets[at]));
        Self { total_time: self.total_time.saturating_sub(earlier.total_time), buckets }
    }

    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns each nonempty bucket's bound in microseconds, ascending, and how many latencies were at most that long.
    pub fn cumulative_buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut sum = 0;
        let buckets = self.buckets.iter().enumerate().filter(|(_, count)| 0 < **count);
        buckets.map(move |(bucket, count)| {
            sum += *count;
            (1 << bucket, sum)
        })
    }

    /// Estimates a quantile, given in thousandths, by interpolating within its bucket. `None`: the histogram is empty.
    pub fn quantile_us(&self, thousandths: u64) -> Option<u64> {
        let (rank, mut below) = ((self.count() * thousandths).div_ceil(1_000), 0);
        self.cumulative_buckets().find_map(|(bound_us, count)| {
            let below = std::mem::replace(&mut below, count);
            let above_share =
                u128::from(bound_us / 2) * u128::from(count.checked_sub(rank)?) / u128::from(count - below);
            Some(bound_us - u64::try_from(above_share).ok()?)
        })
    }
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let (first, last) = EXPOSED_BUCKETS.into_inner();
        let exposed = EXPOSED_BUCKETS.map(|at| {
            let from = if at == first { 0 } else { at };
            (Duration::from_micros(1 << at).as_secs_f64(), self.buckets[from..=at].iter().sum())
        });
        let buckets: Vec<(f64, u64)> =
            exposed.chain([(f64::INFINITY, self.buckets[last + 1..].iter().sum())]).collect();
        encoder.encode_histogram::<NoLabelSet>(self.total_time.as_secs_f64(), self.count(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    fn histogram_of(micros: impl IntoIterator<Item = u64>) -> LatencyHistogram {
        let mut histogram = LatencyHistogram::default();
        micros.into_iter().for_each(|us| histogram.record(Duration::from_micros(us)));
        histogram
    }

    #[test]
    fn quantiles_are_interpolated_and_cover_only_the_difference() {
        let all = histogram_of(1..=1_024);
        assert_eq!([500, 750, 1_000].map(|it| all.quantile_us(it)), [512, 768, 1_024].map(Some));
        assert_eq!(all.since(&histogram_of(1..=512)).quantile_us(500), Some(768));
        assert_eq!(all.since(&all).quantile_us(500), None);
    }

    #[test]
    fn exposed_buckets_are_cumulative_and_lose_nothing() {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("took", "", histogram_of([1, 64, 65, 60_000_000]));
        encode(&mut text, &registry).unwrap();
        for (bound, count) in [("0.000064", 2), ("0.000128", 3), ("16.777216", 3), ("+Inf", 4)] {
            assert!(text.contains(&format!("took_bucket{{le=\"{bound}\"}} {count}\n")), "{text}");
        }
    }
}
