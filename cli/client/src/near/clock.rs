//! Time that passes during a suspend too.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// A reading of two clocks. The monotonic one may stand still while the machine sleeps, and the wall clock may be set
/// back, so the one that has advanced more counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) monotonic: Instant,
    pub(super) wall: SystemTime,
}

impl Moment {
    #[expect(clippy::disallowed_methods, reason = "the one clock that counts a suspend on every system")]
    pub(super) fn now() -> Self {
        Self { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    pub(super) fn since(self, earlier: Self) -> Duration {
        let wall = self.wall.duration_since(earlier.wall).unwrap_or_default();
        wall.max(self.monotonic.saturating_duration_since(earlier.monotonic))
    }
}
