//! Cache statistics: hits, misses, removed keys, and the largest or most used keys.

use std::time::Duration;

use steadfast_codec::types::Key;

/// Keys examined per step, during which nothing else is served.
pub(crate) const KEYS_PER_STEP: usize = 2_048;
pub(crate) const PAUSE: Duration = Duration::from_millis(2);

/// A node's cache statistics. Summed over all nodes they are the cluster's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    /// Reads that it has answered since it started and that found something.
    pub hits: u64,
    /// Those that found nothing.
    pub misses: u64,
    /// Keys of the shards that it leads.
    pub keys: u64,
    /// Bytes that these count for.
    pub bytes: u64,
    /// How many of them it has removed since it started to make room.
    pub evicted: u64,
    /// How many because their time was over.
    pub expired: u64,
}

/// What makes keys stand out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// The bytes that they count for.
    Bytes,
    /// How often they were used of late, as far as that was counted.
    Uses,
}

/// A key that stands out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopKey {
    /// What it was ranked by.
    pub(crate) weight: (u64, u64),
    /// Which one.
    pub key: Key,
    /// The bytes that it counts for.
    pub bytes: u64,
    /// How often it was used of late: 15 at most.
    pub uses: u8,
}

/// How many keys were removed that nobody deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// To make room.
    pub evicted: u64,
    /// Because their time was over.
    pub expired: u64,
}
