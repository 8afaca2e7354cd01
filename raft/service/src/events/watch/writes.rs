//! The writes that this node has lately acknowledged. A follower applies a write some milliseconds after its reply, so
//! a [tail](super::tail) may still have to report them.
//!
//! This only says when waiting for a tail is worthwhile. A write that is missing here is reported all the same.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use steadfast_codec::types::{Revision, ShardId};
use steadfast_raft::node::api::ResponseHeader;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::WriteRequest;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// With so many keys, all are forgotten. Only those of the last milliseconds matter.
const KEYS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug)]
pub(super) struct RecentWrite {
    /// Shard 0 stands for a write across shards, which has no revision.
    pub(super) shard: ShardId,
    pub(super) revision: Revision,
    pub(super) acknowledged_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct RecentWrites(Mutex<LastWrites>);

#[derive(Debug, Default)]
struct LastWrites {
    /// By the hash of the key's name, in whichever database.
    of_keys: BTreeMap<u64, RecentWrite>,
    of_shards: BTreeMap<ShardId, RecentWrite>,
}

impl RecentWrites {
    pub(super) fn note(&self, request: &WriteRequest, header: &ResponseHeader) {
        if request.batch_options().is_some() && !request.calls().any(RedisCall::changes_data) {
            return;
        }
        let write = RecentWrite { shard: header.shard, revision: header.applied, acknowledged_at: Instant::now() };
        let mut last = self.0.lock();
        if KEYS_MAX <= last.of_keys.len() {
            *last = LastWrites::default();
        }
        last.of_keys.extend(request.keys().take(KEYS_MAX).map(|key| (xxh3_64(key), write)));
        last.of_shards.insert(write.shard, write);
    }

    pub(super) fn last_of_key(&self, key: &[u8]) -> Option<RecentWrite> {
        self.0.lock().of_keys.get(&xxh3_64(key)).copied()
    }

    pub(super) fn last_of_each_shard(&self) -> Vec<RecentWrite> {
        self.0.lock().of_shards.values().copied().collect()
    }
}
