//! The cursors of `SCAN`: numbers that stand for the position of a [`KeyWalk`], valid on any node.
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

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use steadfast_codec::types::{Database, ReleaseVersion};
use steadfast_codec::{KeyNameCodec, OptionalValueCodec, layout, limits};
use steadfast_state::commands::key::cursors::ScanCursorCodec;

use super::KeysHandle;
use super::walk::KeyWalk;
use crate::node::api::{ListedKey, RequestError};
use crate::transport::call::PeerCall;
use crate::transport::frame::PeerRequestKind;

pub(crate) const CURSOR_LOOKUP: PeerCall<u64, ResumeKey> = PeerCall::new(PeerRequestKind::CursorLookup)
    .since(ReleaseVersion::V0_3)
    .request_version(1)
    .timeout(Duration::from_secs(1));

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

impl KeysHandle<'_> {
    /// Returns about `count` keys with `prefix`, and the next cursor. 0 is both the start and the end.
    pub async fn scan(
        self,
        db: Database,
        cursor: u64,
        prefix: &[u8],
        count: usize,
    ) -> Result<(Vec<ListedKey>, u64), ScanCursorError> {
        let mut walk = self.iterate_keys(db, prefix).await?;
        let all_shards = self.inner.replicas.all_data_shard_ids_in_cluster().map_err(RequestError::NotApplied)?;
        let numbering = ScanCursorCodec::new(self.node.cluster_id().unwrap_or_default(), &walk.shards, all_shards);
        if cursor != 0 {
            Box::pin(self.seek_to_cursor(&mut walk, &numbering, cursor)).await?;
        }
        let keys = walk.next_keys(count).await?;
        let Some((shard, key)) = walk.position() else { return Ok((keys, 0)) };
        let next = numbering.cursor_for(shard, key);
        self.inner.replicas.cursors.remember_resume_key(next, key);
        Ok((keys, next))
    }

    /// Moves an iteration over keys to the position that a `SCAN` cursor stands for.
    async fn seek_to_cursor(
        self,
        walk: &mut KeyWalk,
        numbering: &ScanCursorCodec,
        cursor: u64,
    ) -> Result<(), ScanCursorError> {
        let shard = numbering.shard_of_cursor(cursor).ok_or(ScanCursorError::BadCursor)?;
        let index = walk.shards.iter().position(|it| *it == shard).ok_or(ScanCursorError::BadCursor)?;
        let is_meant = |key: &Bytes| numbering.cursor_for(shard, key) == cursor;
        let mut key = self.inner.replicas.cursors.redeem(cursor);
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
