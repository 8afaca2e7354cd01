//! Time to live.

use std::time::Duration;

use super::units::format_ms;

/// How long a key lives; `None`: until it is deleted.
///
/// Calls take a [`Duration`] or an `Option` of one in its place.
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

/// This is the only conversion from an `Option`, so that the compiler infers the type of a bare `None`.
impl From<Option<Duration>> for Ttl {
    fn from(ttl: Option<Duration>) -> Self {
        Self(ttl)
    }
}
