//! The cursors of `SCAN`: hashes of the key at which a scan resumes, and a cache of those keys.
//!
//! They are no part of the state. Only scans that are never logged use them: a node's own, and those of scripts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use steadfast_codec::types::{ClusterId, ShardId};
use steadfast_codec::{ByteSink, Encode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The least `SCAN` cursor: release 0.2 counts its cursors from 1, and it and later releases refuse each other's.
const CURSOR_MIN: u64 = 1 << 40;
/// `SCAN` cursors are below this bound, so that a double holds them exactly.
const CURSOR_END: u64 = 1 << 53;
const CACHE_BYTES_MAX: usize = 8 << 20;
/// The accounted size of a cached cursor, besides its key.
const ENTRY_OVERHEAD_BYTES: usize = 160;

/// The keys at which the scans of a node resume.
#[derive(Debug, Default)]
pub struct ScanCursors(Mutex<ScanCursorCache>);

#[derive(Debug, Default)]
struct ScanCursorCache {
    entries: BTreeMap<u64, CachedScanCursor>,
    /// The cursors in the order of eviction: see [`CachedScanCursor::eviction_rank`].
    eviction_order: BTreeMap<(bool, u64), u64>,
    /// Counts the changes to `entries`, which orders them for eviction.
    clock: u64,
    bytes: usize,
}

#[derive(Debug)]
struct CachedScanCursor {
    key: Bytes,
    /// How many scans were given the cursor and have not sent it back yet.
    holders: u32,
    changed_at: u64,
}

/// Computes the cursors of one `SCAN` over a set of shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanCursorCodec {
    all_shards: Vec<ShardId>,
    /// The seed of the cursors' hash. It differs for other clusters, and for scans over other shards, which would miss
    /// keys.
    seed: u64,
}

/// The cursors of the shards that a script sees. If it sees all shards, its cursors are the same as outside scripts.
#[derive(Debug)]
pub struct ShardScanCursors {
    pub(super) cache: Arc<ScanCursors>,
    pub(super) codec: ScanCursorCodec,
}

impl ShardScanCursors {
    pub fn new(cache: Arc<ScanCursors>, cluster: ClusterId, shards: &[ShardId]) -> Self {
        Self { cache, codec: ScanCursorCodec::new(cluster, shards, shards.to_vec()) }
    }

    pub fn shards(&self) -> &[ShardId] {
        &self.codec.all_shards
    }
}

impl Default for ShardScanCursors {
    fn default() -> Self {
        Self::new(Arc::default(), ClusterId::default(), &[ShardId(1)])
    }
}

impl ScanCursorCodec {
    pub fn new(cluster: ClusterId, walked: &[ShardId], all_shards: Vec<ShardId>) -> Self {
        let mut covered = BytesMut::new();
        cluster.put(&mut covered);
        covered.put_list16(walked.iter());
        Self { all_shards, seed: xxh3_64(&covered) }
    }

    pub fn cursor_for(&self, shard: ShardId, key: &[u8]) -> u64 {
        let shards = self.all_shards.len() as u64;
        let index = self.all_shards.partition_point(|it| *it < shard) as u64;
        let hash = xxh3_64_with_seed(key, self.seed) % ((CURSOR_END - CURSOR_MIN) / shards);
        CURSOR_MIN + hash * shards + index
    }

    pub fn shard_of_cursor(&self, cursor: u64) -> Option<ShardId> {
        let number = cursor.checked_sub(CURSOR_MIN).filter(|_| cursor < CURSOR_END)?;
        let index = number.checked_rem(self.all_shards.len() as u64)?;
        self.all_shards.get(usize::try_from(index).ok()?).copied()
    }
}

impl ScanCursors {
    pub fn remember_resume_key(&self, cursor: u64, key: &[u8]) {
        self.0.lock().remember_resume_key(cursor, key);
    }

    pub fn redeem(&self, cursor: u64) -> Option<Bytes> {
        self.0.lock().redeem(cursor)
    }
}

impl ScanCursorCache {
    /// Records that a scan was given a cursor.
    fn remember_resume_key(&mut self, cursor: u64, key: &[u8]) {
        let known = self.remove(cursor);
        let holders = known.as_ref().map_or(0, |it| it.holders).saturating_add(1);
        // Should two keys share a cursor, the lesser repeats keys where the greater would skip them.
        let key = known.as_ref().map_or(key, |it| key.min(&it.key));
        // A copy, because the key may be part of a large frame.
        self.insert(cursor, Bytes::copy_from_slice(key), holders);
        while CACHE_BYTES_MAX < self.bytes
            && let Some((_, &first)) = self.eviction_order.first_key_value()
        {
            self.remove(first);
        }
    }

    /// Returns the key of a cursor that a scan has sent back. The cursor stays cached, for the scan may retry.
    fn redeem(&mut self, cursor: u64) -> Option<Bytes> {
        let CachedScanCursor { key, holders, .. } = self.remove(cursor)?;
        self.insert(cursor, key.clone(), holders.saturating_sub(1));
        Some(key)
    }

    fn insert(&mut self, cursor: u64, key: Bytes, holders: u32) {
        self.clock += 1;
        let entry = CachedScanCursor { key, holders, changed_at: self.clock };
        self.bytes += entry.accounted_bytes();
        self.eviction_order.insert(entry.eviction_rank(), cursor);
        self.entries.insert(cursor, entry);
    }

    fn remove(&mut self, cursor: u64) -> Option<CachedScanCursor> {
        let entry = self.entries.remove(&cursor)?;
        self.bytes -= entry.accounted_bytes();
        self.eviction_order.remove(&entry.eviction_rank());
        Some(entry)
    }
}

impl CachedScanCursor {
    /// Cursors that no scan holds are evicted first, so a scan displaces only its old ones.
    fn eviction_rank(&self) -> (bool, u64) {
        (0 < self.holders, self.changed_at)
    }

    fn accounted_bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + self.key.len()
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::limits;

    use super::*;

    #[test]
    fn scan_cursor_fits_a_double_and_names_its_shard() {
        for shards in [1, 6, limits::SHARDS_MAX] {
            let numbering = ScanCursorCodec { all_shards: (1..=shards).map(ShardId).collect(), seed: 7 };
            for number in 0..1_000_u32 {
                let shard = ShardId(1 + number % shards);
                let cursor = numbering.cursor_for(shard, &number.to_be_bytes());
                assert!((CURSOR_MIN..1 << 53).contains(&cursor));
                assert_eq!(numbering.shard_of_cursor(cursor), Some(shard));
            }
            assert_eq!([1, 10_000, u64::MAX].map(|it| numbering.shard_of_cursor(it)), [None; 3]);
        }
    }

    #[test]
    fn scan_cursor_of_a_key_is_the_same_in_every_build() {
        let numbering = ScanCursorCodec { all_shards: (1..=6).map(ShardId).collect(), seed: 7 };
        assert_eq!(numbering.cursor_for(ShardId(2), b"cart/42"), 5_143_769_319_331_181);
    }

    #[test]
    fn held_cursor_is_not_evicted_by_other_scans() {
        let (mut cache, long) = (ScanCursorCache::default(), [b'k'; limits::KEY_BYTES_MAX]);
        // Two scans are at the same key, and one goes on.
        cache.remember_resume_key(0, b"paused");
        cache.remember_resume_key(0, b"paused");
        let pages = (2 * CACHE_BYTES_MAX / long.len()) as u64;
        for cursor in 0..pages {
            assert!(cache.redeem(cursor).is_some());
            cache.remember_resume_key(cursor + 1, &long);
            assert!(cache.bytes <= CACHE_BYTES_MAX);
        }
        assert_eq!(cache.redeem(1), None);
        assert!(cache.redeem(pages - 1).is_some(), "a recent one can be sent again");
        assert_eq!(cache.redeem(0).unwrap(), "paused");
    }
}
