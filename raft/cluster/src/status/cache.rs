//! Cache statistics: hits, misses, removed keys, and the largest or most used keys.

use std::time::Duration;

use steadfast_codec::types::Key;

/// Keys examined in one step of the search for top keys, during which nothing else is served.
pub const KEYS_PER_STEP: usize = 4_096;
pub const SCAN_PAUSE: Duration = Duration::from_millis(1);

/// A node's cache statistics. Summed over all nodes they are the cluster's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCacheStats {
    /// Read hits since the node started.
    pub hits: u64,
    /// Read misses since the node started.
    pub misses: u64,
    /// Keys of the shards that the node leads.
    pub keys: u64,
    /// The accounted bytes of the keys in the shards that the node leads.
    pub bytes: u64,
    /// Keys evicted since the node started.
    pub evicted: u64,
    /// Keys expired since the node started.
    pub expired: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopKeysMetric {
    /// Accounted bytes.
    Bytes,
    /// Recent reads and writes.
    Uses,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RankedKey {
    /// What the key was ranked by.
    pub weight: (u64, u64, u64),
    pub key: Key,
    /// Its accounted bytes.
    pub bytes: u64,
    /// The use count that eviction keeps: at most 15.
    pub uses: u8,
    /// The estimated reads and writes of the last one to two minutes.
    pub recent_uses: u64,
}
