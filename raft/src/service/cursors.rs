//! The cursors of `SCAN`: numbers that stand for the position of a [`ClusterKeyIterator`], valid on any node.
//!
//! Clients parse a cursor as a number, some as a double, so it cannot hold a key. It holds the
//! shard and a hash of the key at which the walk resumes. A node finds that key
//!
//! 1. in its cache of the cursors that it has issued;
//! 2. else in a peer's cache;
//! 3. else, as after a restart, by hashing the keys of the shard.
//!
//! If the key is gone as well, the cursor is refused.
//!
//! ```text
//!   request   version u8 = 1 | cursor u64
//!   answer    option key
//! ```

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_codec::types::{Database, GroupId, ShardId};
use steadfast_codec::{ByteSink, CustomFieldCodec, Decode, Encode, KeyNameCodec, OptionalValueCodec, limits};
use tokio::time::timeout;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::walk::ClusterKeyIterator;
use crate::node::api::{ListedKey, RequestError};
use crate::service::Node;
use crate::transport::frame::{PeerRequestKind, PeerRequestRefusal};

const VERSION: u8 = 1;
/// Cursors are at least this: release 0.2 counts its own from 1, and each refuses the other's.
const CURSOR_MIN: u64 = 1 << 40;
/// Cursors are below this, so that a double holds them exactly.
const CURSOR_END: u64 = 1 << 53;
const CACHE_BYTES_MAX: usize = 8 << 20;
/// The accounted size of a cached cursor, besides its key.
const ENTRY_OVERHEAD_BYTES: usize = 160;
/// How long a peer may take to look a cursor up.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanCursorError {
    /// The cursor stands for no position that can be found.
    #[error(
        "it is not from this cluster, or has expired and its key is gone, or the node leads other \
         shards by now"
    )]
    BadCursor,
    /// A shard was not read. The cursor stays valid.
    #[error(transparent)]
    ReadFailed(#[from] RequestError),
}

#[derive(Debug, Default)]
pub(crate) struct ScanCursors(Mutex<ScanCursorCache>);

#[derive(Debug, Default)]
struct ScanCursorCache {
    entries: BTreeMap<u64, CachedScanCursor>,
    /// The cursors in the order of eviction: see [`CachedScanCursor::eviction_rank`].
    eviction_order: BTreeMap<(bool, u64), u64>,
    /// Counts the changes of entries.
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

/// Computes the cursors of one walk.
struct ScanCursorCodec {
    all_shards: Vec<ShardId>,
    /// Differs for other clusters, and for walks over other shards, which would miss keys.
    seed: u64,
}

impl Node {
    /// Returns about `count` keys with `prefix`, and the next cursor. 0 is both the start and the end.
    pub async fn scan(
        &self,
        db: Database,
        cursor: u64,
        prefix: &[u8],
        count: usize,
    ) -> Result<(Vec<ListedKey>, u64), ScanCursorError> {
        let mut walk = self.iterate_keys(db, prefix).await?;
        let mut covered = BytesMut::new();
        self.cluster_id().unwrap_or_default().put(&mut covered);
        covered.put_list16(walk.shards.iter());
        let all_shards = self.inner.replicas.all_data_shard_ids_in_cluster().map_err(RequestError::NotApplied)?;
        let numbering = ScanCursorCodec { all_shards, seed: xxh3_64(&covered) };
        if cursor != 0 {
            Box::pin(self.seek_to_cursor(&mut walk, &numbering, cursor)).await?;
        }
        let keys = walk.next_keys(count).await?;
        let Some((shard, key)) = walk.position() else { return Ok((keys, 0)) };
        let next = numbering.cursor_for(shard, key);
        self.inner.cursors.lock_cache().remember_resume_key(next, key);
        Ok((keys, next))
    }

    /// Moves a walk to the position that a cursor stands for.
    async fn seek_to_cursor(
        &self,
        walk: &mut ClusterKeyIterator,
        numbering: &ScanCursorCodec,
        cursor: u64,
    ) -> Result<(), ScanCursorError> {
        let shard = numbering.shard_of_cursor(cursor).ok_or(ScanCursorError::BadCursor)?;
        let index = walk.shards.iter().position(|it| *it == shard).ok_or(ScanCursorError::BadCursor)?;
        let is_meant = |key: &Bytes| numbering.cursor_for(shard, key) == cursor;
        let mut key = self.inner.cursors.lock_cache().redeem(cursor);
        if key.is_none() {
            key = self.fetch_cursor_from_peers(cursor).await;
        }
        let mut search = walk.clone();
        search.shards = vec![shard];
        while key.is_none() && search.position().is_some() {
            let page = search.next_keys(limits::PAGE_KEYS_MAX).await?;
            key = page.into_iter().map(|listed| listed.key).find(is_meant);
            // A page from a replica here is read without a pause.
            tokio::task::yield_now().await;
        }
        walk.seek(index, key.filter(is_meant).ok_or(ScanCursorError::BadCursor)?);
        Ok(())
    }

    /// Returns a cursor's key from the first peer that has it.
    async fn fetch_cursor_from_peers(&self, cursor: u64) -> Option<Bytes> {
        let request = (VERSION, cursor).to_bytes();
        let peers = self.inner.ctx.transport().peers();
        let mut responses: FuturesUnordered<_> = peers
            .iter()
            .filter(|peer| super::kv::supports_cursor_frames(peer))
            .filter_map(|peer| peer.request(PeerRequestKind::Cursor, GroupId::default(), request.clone()).ok())
            .map(|waiting| timeout(PEER_TIMEOUT, waiting))
            .collect();
        while let Some(response) = responses.next().await {
            if let Ok(Ok(mut response)) = response
                && let Ok(Some(key)) = OptionalValueCodec(KeyNameCodec).get(&mut response)
            {
                return Some(key);
            }
        }
        None
    }
}

impl ScanCursorCodec {
    fn cursor_for(&self, shard: ShardId, key: &[u8]) -> u64 {
        let shards = self.all_shards.len() as u64;
        let index = self.all_shards.partition_point(|it| *it < shard) as u64;
        let hash = xxh3_64_with_seed(key, self.seed) % ((CURSOR_END - CURSOR_MIN) / shards);
        CURSOR_MIN + hash * shards + index
    }

    fn shard_of_cursor(&self, cursor: u64) -> Option<ShardId> {
        let number = cursor.checked_sub(CURSOR_MIN).filter(|_| cursor < CURSOR_END)?;
        let index = number.checked_rem(self.all_shards.len() as u64)?;
        self.all_shards.get(usize::try_from(index).ok()?).copied()
    }
}

impl ScanCursors {
    pub(crate) fn handle_cursor_lookup(&self, body: Bytes) -> Result<Bytes, PeerRequestRefusal> {
        let cursor = u64::from_versioned(body, VERSION, "a request for a cursor")?;
        let mut response = BytesMut::new();
        OptionalValueCodec(KeyNameCodec).put(&self.lock_cache().redeem(cursor), &mut response);
        Ok(response.freeze())
    }

    fn lock_cache(&self) -> MutexGuard<'_, ScanCursorCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Returns the key of a cursor that a scan has sent back. It is kept, for the scan may retry.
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
