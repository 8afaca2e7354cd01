//! The cursors of `SCAN`: numbers that stand for the position of a [`KeyWalk`], valid on any node.
//!
//! Clients parse a cursor as a number, some as a double, so it cannot hold a key. It holds the
//! shard and a hash of the key at which the walk resumes. A node finds that key
//!
//! 1. in its cache of the cursors that it has issued;
//! 2. else in a peer's cache;
//! 3. else, as after a restart, by hashing the keys of the shard.
//!
//! The hash also covers the list of shards, so the key tells which list a scan began with, and the scan keeps that list
//! when shards are split or merged. If the key is gone, the scan begins its shard again, or all shards if they have
//! ever changed. It then repeats keys, and misses none.
//!
//! ```text
//!   request   version u8 = 1 | cursor u64
//!   answer    option key
//! ```

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{Database, ShardId};
use steadfast_codec::{KeyNameCodec, OptionalValueCodec, SlotSet, layout, limits};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::node::api::{ListedKey, RequestError};
use steadfast_state::commands::key::cursors::ScanCursorCodec;

use super::KeysHandle;
use super::walk::KeyWalk;

pub(crate) const CURSOR_LOOKUP: PeerCall<u64, ResumeKey> =
    PeerCall::new(PeerRequestKind::CursorLookup).request_version(1).timeout(Duration::from_secs(1));

/// The key that a `SCAN` cursor stands for, if the node that was asked has the cursor in its cache.
#[derive(Debug)]
pub(crate) struct ResumeKey(pub(crate) Option<Bytes>);

layout!(struct ResumeKey { 0: OptionalValueCodec(KeyNameCodec) });

/// Where a cursor would be if its scan had begun with these shards.
struct CursorReading {
    numbering: ScanCursorCodec,
    shards: Vec<ShardId>,
    index: usize,
}

impl CursorReading {
    fn cursor_for(&self, key: &[u8]) -> u64 {
        self.numbering.cursor_for(self.shards[self.index], key)
    }
}

/// Why `SCAN` cannot go on from a cursor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanCursorError {
    /// The cursor stands for no position that can be found.
    #[error("no scan of this cluster or this group of nodes has returned it")]
    BadCursor,
    /// A shard was not read. The cursor stays valid.
    #[error(transparent)]
    ReadFailed(#[from] RequestError),
}

impl<'a> KeysHandle<'a> {
    /// Returns about `count` keys with `prefix`, and the next cursor. 0 is both the start and the end.
    pub fn scan(
        self,
        db: Database,
        cursor: u64,
        prefix: &'a [u8],
        count: usize,
    ) -> BoxFuture<'a, Result<(Vec<ListedKey>, u64), ScanCursorError>> {
        Box::pin(async move {
            let mut walk = self.iterate_keys(db, prefix, self.node.covered_slots())?;
            let numbering = match cursor {
                0 => self.numberings(walk.slots.clone()).next().map(|(numbering, shards)| {
                    walk.shards = shards;
                    numbering
                }),
                _ => Box::pin(self.seek_to_cursor(&mut walk, cursor)).await?,
            };
            let numbering = numbering.ok_or(ScanCursorError::BadCursor)?;
            let keys = walk.next_keys(count).await?;
            let Some((shard, key)) = walk.position() else { return Ok((keys, 0)) };
            let next = numbering.cursor_for(shard, key);
            self.inner.replicas.cursors.remember_resume_key(next, key);
            Ok((keys, next))
        })
    }

    /// Returns how a scan of `slots` numbers its cursors, and how it did before each split or merge, latest first, with
    /// the shards that it covered then.
    fn numberings(self, slots: SlotSet) -> impl Iterator<Item = (ScanCursorCodec, Vec<ShardId>)> + Send + use<> {
        let table = self.inner.ctx.routing_table();
        let cluster = self.node.cluster_id().unwrap_or_default();
        table.cluster_map().shard_lists().map(move |all| {
            let is_walked = |shard: &ShardId| {
                table.cluster_map().present_or_past_shard(*shard).is_none_or(|it| 0 < slots.within(&it.slots).count())
            };
            let covered: Vec<_> = all.iter().copied().filter(is_walked).collect();
            (ScanCursorCodec::new(cluster, &covered, all.into_iter().collect()), covered)
        })
    }

    /// Moves an iteration over keys to the position that a `SCAN` cursor stands for, and returns the cursor's numbering.
    /// `None`: it stands for none.
    async fn seek_to_cursor(self, walk: &mut KeyWalk, cursor: u64) -> Result<Option<ScanCursorCodec>, RequestError> {
        let mut key = self.inner.replicas.cursors.redeem(cursor);
        if key.is_none() {
            key = self.fetch_cursor_from_peers(cursor).await;
        }
        let reading = |(numbering, shards): (ScanCursorCodec, Vec<ShardId>)| {
            let shard = numbering.shard_of_cursor(cursor)?;
            let index = shards.iter().position(|it| *it == shard)?;
            Some(CursorReading { numbering, shards, index })
        };
        let readings: Vec<_> = self.numberings(walk.slots.clone()).filter_map(reading).collect();
        if key.is_none() {
            key = self.search_key_of_cursor(walk.clone(), cursor, &readings).await?;
        }
        let Some(key) = key else { return Ok(self.begin_again(walk, &readings)) };
        let Some(reading) = readings.into_iter().find(|it| it.cursor_for(&key) == cursor) else { return Ok(None) };
        walk.shards = reading.shards;
        walk.seek(reading.index, key);
        Ok(Some(reading.numbering))
    }

    /// Moves an iteration back to where it misses no key of a scan whose cursor has one of these `readings`.
    fn begin_again(self, walk: &mut KeyWalk, readings: &[CursorReading]) -> Option<ScanCursorCodec> {
        let mut numberings = self.numberings(walk.slots.clone());
        let ((numbering, shards), reading) = (numberings.next()?, readings.first()?);
        walk.shards = shards;
        walk.seek(if numberings.next().is_none() { reading.index } else { 0 }, Bytes::new());
        Some(numbering)
    }

    /// Finds the key that a cursor stands for by any of `readings`. No key is read twice.
    async fn search_key_of_cursor(
        self,
        mut search: KeyWalk,
        cursor: u64,
        readings: &[CursorReading],
    ) -> Result<Option<Bytes>, RequestError> {
        let table = self.inner.ctx.routing_table();
        let slots = |shard| table.cluster_map().present_or_past_shard(shard).map(|record| &record.slots[0]);
        let overlaps = |reading: &CursorReading, shard: ShardId| {
            let both = slots(reading.shards[reading.index]).zip(slots(shard));
            both.is_some_and(|(one, other)| one.start() <= other.end() && other.start() <= one.end())
        };
        // A scan may resume at a key that it does not return.
        search.slots = SlotSet::all();
        let mut shards = table.data_shards();
        // Most cursors are recent.
        shards.sort_by_cached_key(|shard| readings.iter().position(|it| overlaps(it, *shard)));
        for shard in shards {
            let readings: Vec<_> = readings.iter().filter(|it| overlaps(it, shard)).collect();
            search.shards = vec![shard];
            search.seek(0, Bytes::new());
            while !readings.is_empty() && search.position().is_some() {
                let mut keys = search.next_keys(limits::PAGE_KEYS_MAX).await?.into_iter().map(|listed| listed.key);
                if let Some(found) = keys.find(|key| readings.iter().any(|it| it.cursor_for(key) == cursor)) {
                    return Ok(Some(found));
                }
                // A page from a replica here is read without a pause.
                tokio::task::yield_now().await;
            }
        }
        Ok(None)
    }

    /// Returns the key at which a `SCAN` cursor resumes, from the first peer that has it.
    async fn fetch_cursor_from_peers(self, cursor: u64) -> Option<Bytes> {
        let mut responses = self.inner.ctx.transport().call_all(CURSOR_LOOKUP, &cursor);
        while let Some(response) = responses.next().await {
            if let Ok(ResumeKey(Some(key))) = response {
                return Some(key);
            }
        }
        None
    }
}
