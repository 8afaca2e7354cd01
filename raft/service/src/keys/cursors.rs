//! The cursors of `SCAN`: numbers that stand for the position of a [`KeyWalk`], valid on any node.
//!
//! Clients parse a cursor as a number, some as a double, so it cannot hold a key. It holds the
//! shard and a hash of the key at which the walk resumes. A node finds that key
//!
//! 1. in its cache of the cursors that it has issued;
//! 2. else in a peer's cache;
//! 3. else, as after a restart, by hashing the keys of the shard.
//!
//! If the key is gone as well, the cursor is refused. The hash also covers the list of shards, so the key tells which
//! list a scan began with, and the scan keeps that list when shards are split or merged.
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
use steadfast_codec::{Feature, KeyNameCodec, OptionalValueCodec, layout, limits};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::node::api::{ForwardingMode, ListedKey, RequestError};
use steadfast_state::commands::key::cursors::ScanCursorCodec;

use super::KeysHandle;
use super::walk::KeyWalk;

pub(crate) const CURSOR_LOOKUP: PeerCall<u64, ResumeKey> = PeerCall::new(PeerRequestKind::CursorLookup)
    .needs(Feature::SharedCursors)
    .request_version(1)
    .timeout(Duration::from_secs(1));

/// For how many lists of shards, today's and earlier ones, the keys are hashed in search of a cursor's.
const SEARCHED_NUMBERINGS_MAX: usize = 2;

/// The key that a `SCAN` cursor stands for, if the node that was asked has the cursor in its cache.
#[derive(Debug)]
pub(crate) struct ResumeKey(pub(crate) Option<Bytes>);

layout!(struct ResumeKey { 0: OptionalValueCodec(KeyNameCodec) });

/// Why `SCAN` cannot go on from a cursor.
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
            let mut walk = self.iterate_keys(db, prefix).await?;
            let numbering = match cursor {
                0 => self.numberings(&walk.shards).next().map(|(numbering, shards)| {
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

    /// Returns how a scan of the shards `walked` numbers its cursors, and how it did before each split or merge, latest
    /// first, with the shards that it covered then.
    fn numberings(self, walked: &[ShardId]) -> impl Iterator<Item = (ScanCursorCodec, Vec<ShardId>)> + Send + use<> {
        let table = self.inner.ctx.routing_table();
        let cluster = self.node.cluster_id().unwrap_or_default();
        let walks_all = self.node.forwarding == ForwardingMode::Proxy;
        // The map may have changed since the walk began.
        let walked: Vec<_> =
            walked.iter().filter_map(|it| table.cluster_map().present_or_past_shard(*it).cloned()).collect();
        table.cluster_map().shard_lists().map(move |all| {
            let is_walked = |shard: &ShardId| {
                let first = table.cluster_map().present_or_past_shard(*shard).map(|record| *record.slots[0].start());
                walks_all || first.is_some_and(|slot| walked.iter().any(|it| it.owns(slot)))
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
        let attempts = if key.is_some() { usize::MAX } else { SEARCHED_NUMBERINGS_MAX };
        for (numbering, shards) in self.numberings(&walk.shards).take(attempts) {
            let Some(shard) = numbering.shard_of_cursor(cursor) else { continue };
            let Some(index) = shards.iter().position(|it| *it == shard) else { continue };
            let is_meant = |key: &Bytes| numbering.cursor_for(shard, key) == cursor;
            let (mut search, mut found) = (walk.clone(), key.clone());
            search.shards = vec![shard];
            while found.is_none() && search.position().is_some() {
                let page = search.next_keys(limits::PAGE_KEYS_MAX).await?;
                found = page.into_iter().map(|listed| listed.key).find(is_meant);
                // A page from a replica here is read without a pause.
                tokio::task::yield_now().await;
            }
            if let Some(found) = found.filter(is_meant) {
                walk.shards = shards;
                walk.seek(index, found);
                return Ok(Some(numbering));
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
