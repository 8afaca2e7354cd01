//! For how long a node has seen no use of a key, for `OBJECT IDLETIME`.
//!
//! Noting every use would cost all clusters time and memory, so a node begins when it is first asked. The answer is a
//! lower bound: it counts from then at most, and keys may share a slot of the table.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use steadfast_codec::types::LogTime;
use tokio::time::Instant;

use super::recency::KeyRecencyTable;

/// The table is sized as for this many times the keys, so that few share a slot with a busy one.
const SPARSENESS: usize = 4;

/// The uses of keys at one node: the reads that it serves, and the writes that it applies.
#[derive(Debug, Default)]
pub struct IdleTimes {
    is_asked: AtomicBool,
    noted: Mutex<NotedUses>,
}

/// Its times count from `first_asked_at`, since the shards' own clocks differ.
#[derive(Debug, Default)]
struct NotedUses {
    first_asked_at: Option<Instant>,
    /// Any key may have been used until then.
    since: LogTime,
    /// How many keys the node had when it was last asked.
    key_count: u64,
    /// How many nodes had left the cluster by then.
    departures: u64,
    table: KeyRecencyTable,
}

impl NotedUses {
    fn now(&mut self) -> LogTime {
        let elapsed = self.first_asked_at.get_or_insert_with(Instant::now).elapsed();
        LogTime(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }
}

impl IdleTimes {
    pub(crate) fn is_asked(&self) -> bool {
        self.is_asked.load(Relaxed)
    }

    /// Notes uses in a shard of which the node has `key_count` keys.
    pub(crate) fn record(&self, hashes: impl Iterator<Item = u32>, key_count: u64) {
        let mut noted = self.noted.lock();
        let count = usize::try_from(key_count.max(noted.key_count)).unwrap_or(usize::MAX).saturating_mul(SPARSENESS);
        let now = noted.now();
        noted.table.record_uses(hashes, now, count);
    }

    /// Counts all keys as used now.
    pub(super) fn record_all(&self) {
        let mut noted = self.noted.lock();
        noted.since = noted.now();
    }

    /// Returns the idle time of the key with each hash. The node has `key_count` keys, and `departures` nodes have left
    /// the cluster.
    pub(crate) fn idle_ms(&self, hashes: &[u32], key_count: u64, departures: u64) -> Vec<u64> {
        let mut noted = self.noted.lock();
        let now = noted.now();
        // A node that leaves takes its notes along.
        if !self.is_asked.swap(true, Relaxed) || noted.departures != departures {
            noted.since = now;
        }
        (noted.key_count, noted.departures) = (key_count, departures);
        let known_ms = now.0.saturating_sub(noted.since.0);
        hashes.iter().map(|hash| noted.table.idle_ms(*hash, now).min(known_ms)).collect()
    }
}
