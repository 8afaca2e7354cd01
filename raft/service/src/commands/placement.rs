//! Which shards a call needs, and whether it may use several.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use steadfast_codec::types::{ShardId, Slot};
use steadfast_raft::node::api::ForwardingMode;
use steadfast_raft::node::context::RoutingTable;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::request::WriteRequest;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::CommandsHandle;

/// Most scripts of which a node remembers that they have crossed shards.
const CROSSING_SCRIPTS_MAX: usize = 10_000;

/// Which shards a call needs, as far as they are known before the call runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallPlacement {
    /// The call needs this shard alone. `None`: the slot map is not known yet.
    Shard(Option<ShardId>),
    /// The call's keys span shards, or the call is a script that has needed shards besides the shard of its keys.
    SeveralShards,
}

/// The scripts that have ever needed several shards, by a hash of their source. The set is only a hint for routing.
#[derive(Debug, Default)]
pub(crate) struct CrossShardScripts(Mutex<BTreeSet<u64>>);

fn script_hash(call: &RedisCall) -> Option<u64> {
    call.as_script().map(|script| xxh3_64(script.text))
}

/// Returns a function that says which shard owns a key: shard 0 while the slot map is not known.
pub(crate) fn owners(table: Arc<RoutingTable>) -> impl Fn(&[u8]) -> ShardId {
    move |key| table.shard_for_slot(Slot::for_key_bytes(key)).unwrap_or(ShardId::META)
}

impl<'a> CommandsHandle<'a> {
    /// Returns a function that says which shard should own a slot, as of now: none while the slot map is not known.
    pub fn slot_to_shard_fn(self) -> impl Fn(Slot) -> Option<ShardId> + use<> {
        let table = self.inner.ctx.routing_table();
        move |slot| table.shard_for_slot(slot)
    }

    /// Whether a request may name keys of any slots. Clients that route by slot themselves must keep to one.
    pub fn allows_cross_slot(self) -> bool {
        !self.node.is_for_cluster_client && self.may_use_all_shards()
    }

    /// Whether a request may reach all shards, as a script or a flush does.
    pub(crate) fn may_use_all_shards(self) -> bool {
        self.node.forwarding == ForwardingMode::Proxy && self.node.sees_all_keys()
    }

    pub fn has_one_shard(self) -> bool {
        // Shard 0 has no keys.
        self.inner.ctx.with_cluster_map(|map| map.shards().len() == 2)
    }

    /// Whether calls for different shards can run together, so that any script may use several.
    pub fn can_cross_shards(self) -> bool {
        self.may_use_all_shards() && !self.has_one_shard()
    }

    /// Returns a function that says which shards a call needs, by the current slot map.
    pub fn call_placement_fn(self) -> impl Fn(&RedisCall, Slot) -> CallPlacement {
        let table = self.inner.ctx.routing_table();
        let may_cross = self.can_cross_shards();
        let owner_of = owners(Arc::clone(&table));
        move |call, slot| {
            let names_several = || call.keys().nth(1).is_some() && call.only_shard(&owner_of).is_none();
            let has_crossed = || script_hash(call).is_some_and(|it| self.inner.crossing_scripts.0.lock().contains(&it));
            if may_cross && (names_several() || has_crossed()) {
                CallPlacement::SeveralShards
            } else {
                CallPlacement::Shard(table.shard_for_slot(slot))
            }
        }
    }

    /// Returns the shards, shard 0 among them, that cannot serve by the deadline.
    pub fn unavailable_shards(self, deadline: Instant) -> BoxFuture<'a, BTreeSet<ShardId>> {
        Box::pin(async move {
            let shards: Vec<_> = self.inner.ctx.with_cluster_map(|map| map.shards().keys().copied().collect());
            let probes = join_all(shards.iter().map(|shard| self.inner.router.probe_shard(*shard, deadline))).await;
            shards.into_iter().zip(probes).filter(|(_, probe)| probe.is_err()).map(|(shard, _)| shard).collect()
        })
    }

    /// Whether `keys` are on several shards, or the key patterns of `calls`, as in `SORT BY`, may name keys on several
    /// shards.
    pub fn spans_shards<'k>(
        self,
        keys: impl Iterator<Item = &'k [u8]>,
        calls: impl Iterator<Item = &'k RedisCall>,
    ) -> bool {
        self.inner.ctx.with_routing_table(|table| table.spans_shards(keys, calls))
    }

    /// Notes that a batch has begun on one shard, and that one of its scripts needs others.
    pub(crate) fn note_rerouted_scripts(self, batch: &WriteRequest) {
        self.inner.router.coordinator.stats.rerouted_scripts.inc();
        let mut known = self.inner.crossing_scripts.0.lock();
        if CROSSING_SCRIPTS_MAX <= known.len() {
            known.clear();
        }
        known.extend(batch.calls().filter_map(script_hash));
    }
}
