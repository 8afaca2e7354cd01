//! For how long a leader has seen no use of a key, for `OBJECT IDLETIME`.
//!
//! Noting every use would cost all clusters time and memory, so a leader begins when it is first asked. The answer is a
//! lower bound: it counts from then at most, and keys may share a slot of the table.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use steadfast_codec::types::{LeaderTerm, LogTime};
use steadfast_state::keyspace::access_stats::key_hash;

use super::recency::KeyRecencyTable;

/// The table is sized as for this many times the keys, so that few share a slot with a busy one.
const SPARSENESS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct IdleTimes {
    is_asked: AtomicBool,
    noted: Mutex<NotedUses>,
}

#[derive(Debug, Default)]
struct NotedUses {
    term: LeaderTerm,
    since: LogTime,
    table: KeyRecencyTable,
}

impl IdleTimes {
    pub(super) fn is_asked(&self) -> bool {
        self.is_asked.load(Relaxed)
    }

    /// Notes uses at `now`, in a shard that has `count` keys.
    pub(super) fn record(&self, hashes: impl Iterator<Item = u32>, now: LogTime, count: u64) {
        let count = usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(SPARSENESS);
        self.noted.lock().table.record_uses(hashes, now, count);
    }

    /// Counts all keys as used at `now`.
    pub(super) fn record_all(&self, now: LogTime) {
        self.noted.lock().since = now;
    }

    pub(super) fn idle_ms(&self, key: &[u8], now: LogTime, term: LeaderTerm) -> u64 {
        let mut noted = self.noted.lock();
        // The reads of other terms went to other leaders.
        if !self.is_asked.swap(true, Relaxed) || noted.term != term {
            (noted.term, noted.since) = (term, now);
        }
        noted.table.idle_ms(key_hash(key), now).min(now.0.saturating_sub(noted.since.0))
    }
}
