//! What a replica counts for each namespace.

use steadfast_state::keyspace::lookups::HitCounts;

use super::Shard;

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
    pub fn namespace_counts(&self) -> Vec<(String, NamespaceCacheStats)> {
        let content = self.read_applied_state();
        let namespaces = content.state.namespaces();
        let counts = namespaces.settings().list().iter().enumerate().map(|(index, it)| {
            let HitCounts { hits, misses } = self.inner.replica.namespace_hits.get(&it.name);
            let usage = namespaces.usage(index);
            let evicted = namespaces.eviction_states()[index].evicted;
            let (keys, bytes) = (usage.keys as u64, usage.bytes);
            (it.name.clone(), NamespaceCacheStats { hits, misses, keys, bytes, evicted })
        });
        counts.collect()
    }
}
