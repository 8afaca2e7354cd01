//! What a replica counts for each namespace.

use steadfast_codec::types::Database;

use super::Shard;
use super::lookup::ReadQuery;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceCacheStats {
    /// Reads of the namespace that this replica served and that were hits.
    pub hits: u64,
    /// Reads of the namespace that this replica served and that were misses.
    pub misses: u64,
    pub keys: u64,
    /// The accounted bytes of the namespace's keys.
    pub bytes: u64,
    /// Keys evicted since the namespace was created.
    pub evicted: u64,
}

impl Shard {
    /// Counts a read for the namespaces of its keys: as a hit or miss of the first key, and as a use of each key.
    pub(super) fn record_namespace_reads<Q: ReadQuery>(&self, query: &Q, body: &Q::Body) {
        let content = self.read_applied_state();
        let namespaces = content.state.namespaces();
        if namespaces.is_empty() {
            return;
        }
        let count = |is_counted: bool, db: Database, key: &[u8], is_hit: bool| {
            let Ok(index) = namespaces.settings().binary_search_by_key_prefix(&db.sort_key(key)) else { return };
            if is_counted {
                self.inner.counts.record_namespace_lookup(namespaces.settings(), index, is_hit);
            }
            if is_hit && content.state.keyspace().namespace_needs_access_stats(index) && self.is_leader() {
                self.inner.eviction.record_namespace_hit(index, key);
            }
        };
        for (index, is_hit) in Q::hit_flags(body).enumerate() {
            query.keys(index).enumerate().for_each(|(position, key)| {
                count(position == 0 && query.is_counted(index), query.db(index), key, is_hit)
            });
        }
    }

    pub fn namespace_counts(&self) -> Vec<(String, NamespaceCacheStats)> {
        let content = self.read_applied_state();
        let (namespaces, reads) = (content.state.namespaces(), self.inner.counts.lock_namespace_hits_and_misses());
        let counts = namespaces.settings().list().iter().enumerate().map(|(index, it)| {
            let (hits, misses) = reads.get(&it.name).copied().unwrap_or_default();
            let usage = namespaces.usage(index);
            let evicted = namespaces.eviction_states()[index].evicted;
            let (keys, bytes) = (usage.keys as u64, usage.bytes);
            (it.name.clone(), NamespaceCacheStats { hits, misses, keys, bytes, evicted })
        });
        counts.collect()
    }
}
