//! Time to live.

use std::time::Duration;

use super::units::format_ms;

/// How long a key lives; `None`: until it is deleted.
///
/// Calls take a [`Duration`] or `None` in its place, and this where a variable has one of the two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ttl(pub Option<Duration>);

impl Ttl {
    /// Returns the TTL as HTTP requests write it, such as `60s`, rounded up to whole milliseconds.
    pub fn text(self) -> Option<String> {
        let ms = |ttl: Duration| u64::try_from(ttl.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX);
        self.0.map(|ttl| format_ms(ms(ttl)))
    }
}

impl From<Duration> for Ttl {
    fn from(ttl: Duration) -> Self {
        Self(Some(ttl))
    }
}

/// Accepts `None`, and milliseconds as in version 0.1. Being the only `Option` impl lets the
/// compiler infer a bare `None`.
impl From<Option<u64>> for Ttl {
    fn from(ms: Option<u64>) -> Self {
        Self(ms.map(Duration::from_millis))
    }
}
