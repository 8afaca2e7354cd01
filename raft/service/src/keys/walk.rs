//! Iteration over all keys, one shard after another. Unlike a [listing](super::scan) it is not
//! sorted across shards, so a page costs the same however many shards there are.
//!
//! A key that exists throughout a walk is returned exactly once. A walk keeps the shards that it began with: once
//! one is split or merged, its slots are read from whichever shards have them.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{Database, ShardId, Slot};
use steadfast_codec::{SlotSet, limits};
use steadfast_raft::node::api::{ListedKey, ReadConsistency, RequestError, ScanRequest};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::permissions::CommandPermission;
use tokio::time::Instant;

use super::KeysHandle;
use crate::Node;
use crate::misplaced::retry_misplaced;

/// An iteration over the keys with a prefix, one shard after another, as `SCAN` does it.
#[derive(Clone, Debug)]
pub struct KeyWalk {
    node: Node,
    db: Database,
    /// The shards that the walk covers, in the order in which it reads them.
    pub(crate) shards: Vec<ShardId>,
    /// The slots whose keys the walk returns. Its shards may have others.
    pub(crate) slots: SlotSet,
    /// The parts of the walk's prefix that the caller may list, ascending and disjoint.
    prefixes: Vec<Bytes>,
    /// The index of the shard that is being read.
    shard_index: usize,
    prefix_index: usize,
    /// The least key of the current shard that has not been returned.
    from: Bytes,
}

impl KeysHandle<'_> {
    /// Starts to iterate over the keys with `prefix` that lie in `slots`.
    pub fn iterate_keys(self, db: Database, prefix: &[u8], slots: SlotSet) -> Result<KeyWalk, RequestError> {
        self.walk_prefixes(db, self.permitted_prefixes(&CommandPermission::SCAN, db, prefix)?, slots)
    }

    /// Permissions are not checked.
    pub(super) fn walk_prefixes(
        self,
        db: Database,
        prefixes: Vec<Bytes>,
        slots: SlotSet,
    ) -> Result<KeyWalk, RequestError> {
        let shards = self.node.shards_covering(&slots).map_err(RequestError::NotApplied)?;
        let shards = shards.into_iter().map(|covered| covered.shard).collect();
        let node = self.node.clone();
        Ok(KeyWalk { node, db, shards, slots, prefixes, shard_index: 0, prefix_index: 0, from: Bytes::new() })
    }
}

impl KeyWalk {
    /// Returns the shard and the key at which the walk resumes. `None`: the walk is complete.
    pub fn position(&self) -> Option<(ShardId, &Bytes)> {
        Some((*self.shards.get(self.shard_index)?, &self.from))
    }

    /// Moves the walk to the key `from` of the shard with this index.
    pub(crate) fn seek(&mut self, shard_index: usize, from: Bytes) {
        (self.shard_index, self.prefix_index, self.from) = (shard_index, 0, from);
    }

    /// Returns up to `count` keys, and at most [`limits::PAGE_KEYS_MAX`]. A short or empty page is
    /// not the end. After an error the walk must not be used.
    pub fn next_keys(&mut self, count: usize) -> BoxFuture<'_, Result<Vec<ListedKey>, RequestError>> {
        Box::pin(async move {
            let (count, mut keys) = (count.clamp(1, limits::PAGE_KEYS_MAX), Vec::new());
            while let Some(&shard) = self.shards.get(self.shard_index) {
                let Some(prefix) = self.prefixes.get(self.prefix_index) else {
                    self.seek(self.shard_index + 1, Bytes::new());
                    continue;
                };
                // One key more, to resume at: clients often delete the keys that they were given.
                let asked = limits::PAGE_KEYS_MAX.min(count - keys.len() + 1);
                let scan = ScanRequest {
                    db: self.db,
                    from: self.from.clone(),
                    prefix: prefix.clone(),
                    keys_max: u32::try_from(asked).expect("a page is small"),
                    bytes_max: u32::try_from(limits::SCAN_PAGE_BYTES_MAX).expect("a few MiB"),
                    with_values: false,
                    skips_ephemeral: false,
                };
                let deadline = Instant::now() + limits::READ_TIMEOUT_DEFAULT;
                let read = || self.read_slots_of(shard, scan.clone(), deadline);
                let (page, covered_up_to) = retry_misplaced!(self.node, read().await)?;
                let is_full = page.len() == asked;
                keys.extend(page);
                self.from = match covered_up_to {
                    None if keys.len() <= count => {
                        self.prefix_index += 1;
                        continue;
                    }
                    Some(upto) if !is_full => [&upto[..], b"\0"].concat().into(),
                    None | Some(_) => keys.pop().expect("the page is full").key,
                };
                break;
            }
            if !self.slots.is_all() {
                keys.retain(|listed| self.slots.has_key(&listed.key));
            }
            Ok(keys)
        })
    }

    /// Returns the next keys in the slots that `shard` has or had, and the last key that they cover if there are more.
    async fn read_slots_of(
        &self,
        shard: ShardId,
        scan: ScanRequest,
        deadline: Instant,
    ) -> Result<(Vec<ListedKey>, Option<Bytes>), RequestError> {
        let (keys, table) = (self.node.keys(), self.node.inner.ctx.routing_table());
        let map = table.cluster_map();
        let Some(past) = map.reshard_that_ended(shard).and_then(|reshard| reshard.parent(shard)) else {
            let page = keys.scan_shard(shard, scan, ReadConsistency::Linearizable, deadline).await?.body;
            return Ok((page.keys, page.covered_up_to));
        };
        let heirs =
            map.shards().values().filter(|record| record.shares_slots_with(past)).map(ShardRecord::id).collect();
        let mut page =
            Box::pin(keys.fetch_page_of(heirs, scan, (ReadConsistency::Linearizable, &[]), deadline)).await?;
        page.keys.retain(|listed| past.owns(Slot::for_key_bytes(&listed.key)));
        Ok((page.keys, page.covered_up_to))
    }
}
