//! The paths that programs written for releases 0.1 to 0.4 know. See [`units`](super::units).

pub use super::units::{NoDuration, duration_to_ms, format_ms, parse_ms};
