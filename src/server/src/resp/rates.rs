//! A port's recent rates, for the `instantaneous_` fields of `INFO`.

use tokio::time::Instant;

/// Commands, received bytes and sent bytes.
pub(super) type PortCounts = [u64; 3];

#[derive(Debug, Default)]
pub(super) struct RecentRates {
    last: Option<(Instant, PortCounts)>,
    /// The growth of each count between the last two samples.
    pub(super) per_second: PortCounts,
}

impl RecentRates {
    pub(super) fn sample(&mut self, counts: PortCounts) {
        if let Some((at, before)) = self.last.replace((Instant::now(), counts)) {
            let ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX).max(1);
            // `CONFIG RESETSTAT` sets counts back.
            self.per_second = std::array::from_fn(|it| counts[it].saturating_sub(before[it]) * 1_000 / ms);
        }
    }
}
