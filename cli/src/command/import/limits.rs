//! What no cluster takes, whatever its settings.

/// Longest value that is imported: longer ones are left out. Tests need not fill as much.
pub(super) const VALUE_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { steadfast_client::api::VALUE_BYTES_MAX };
/// Longest time to live that a cluster takes: a hundred years.
pub(super) const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;
