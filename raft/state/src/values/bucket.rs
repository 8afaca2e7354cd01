//! The token bucket of `RATELIMIT`: a string with the log time, in nanoseconds, at which the bucket is full again.

use bytes::Bytes;
use steadfast_codec::types::{LogTime, ReleaseVersion, Value, ValueMetadata};

use crate::rules::Rule;

pub(crate) const NS_PER_MS: u64 = 1_000_000;

/// The flags that tell a bucket from other strings, since its time must move with its shard's clock. Its expiry time
/// cannot stand in for that time, because clients may change it.
pub const BUCKET_FLAGS: u32 = u32::from_be_bytes(*b"rate");

pub(crate) fn encode(full_at_ns: u64, release: ReleaseVersion) -> Value {
    let flags = if !Rule::BucketsAreMarked.holds_in(release) { 0 } else { BUCKET_FLAGS };
    let value = Value::try_from(Bytes::from(full_at_ns.to_string())).expect("a number is short");
    value.with_metadata(ValueMetadata { flags, ..ValueMetadata::default() })
}

/// Returns the bucket with its time replaced. `None`: the string is no bucket.
pub(crate) fn with_shifted_time(
    bytes: &[u8],
    metadata: ValueMetadata,
    shift: impl Fn(LogTime) -> LogTime,
) -> Option<Value> {
    let text = (metadata.flags == BUCKET_FLAGS).then_some(bytes)?;
    let full_at_ns: u64 = str::from_utf8(text).ok()?.parse().ok()?;
    let whole_ns = shift(LogTime(full_at_ns / NS_PER_MS)).0.saturating_mul(NS_PER_MS);
    let full_at_ns = whole_ns.saturating_add(full_at_ns % NS_PER_MS).min(i64::MAX.cast_unsigned());
    Some(encode(full_at_ns, ReleaseVersion::LATEST).with_metadata(metadata))
}

/// Returns a string as it is on a clock that is `ahead_ms` ahead, which is asked only for a bucket.
pub fn on_clock(value: &Value, ahead_ms: impl Fn() -> i64) -> Value {
    let shift = |time: LogTime| LogTime(time.0.saturating_add_signed(ahead_ms()));
    with_shifted_time(value.as_bytes(), value.metadata(), shift).unwrap_or_else(|| value.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica of 0.5 stores no flags, and all replicas must store the same.
    #[test]
    fn bucket_has_flags_only_once_all_nodes_run_0_6() {
        let flags = [ReleaseVersion::V0_5, ReleaseVersion::V0_6].map(|release| encode(1, release).metadata().flags);
        assert_eq!(flags, [0, BUCKET_FLAGS]);
    }
}
