//! What a replica counts for each namespace.

use super::Shard;
use super::lookup::Query;

/// The counts of one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceCounts {
    /// Reads served here that were hits.
    pub hits: u64,
    /// Those that were misses.
    pub misses: u64,
    /// Its keys.
    pub keys: u64,
    /// Their accounted bytes.
    pub bytes: u64,
    /// Keys evicted since it was created.
    pub evicted: u64,
}

impl Shard {
    /// Counts a read for the namespaces of its keys: as a hit or miss of the first, and as a use of each.
    pub(super) fn count_by_namespace<Q: Query>(&self, query: &Q, body: &Q::Body) {
        let content = self.content();
        let namespaces = content.state.namespaces();
        if namespaces.is_empty() {
            return;
        }
        let count = |position: usize, key: &[u8], is_hit: bool| {
            let Ok(index) = namespaces.settings().search(key) else { return };
            if position == 0 {
                self.inner.counts.found_in_namespace(namespaces.settings(), index, is_hit);
            }
            if is_hit && namespaces.counts_uses(index) && self.leads() {
                self.inner.evicting.found_in_namespace(index, key);
            }
        };
        for (index, is_hit) in Q::hits(body).enumerate() {
            query.keys(index).enumerate().for_each(|(position, key)| count(position, key, is_hit));
        }
    }

    /// Returns the name and the counts of each namespace.
    pub fn namespace_counts(&self) -> Vec<(String, NamespaceCounts)> {
        let content = self.content();
        let (namespaces, reads) = (content.state.namespaces(), self.inner.counts.namespace_reads());
        let counts = namespaces.settings().list().iter().enumerate().map(|(index, it)| {
            let (hits, misses) = reads.get(&it.name).copied().unwrap_or_default();
            let (usage, evicted) = (namespaces.usage(index), namespaces.activity()[index].evicted);
            let (keys, bytes) = (usage.keys as u64, usage.bytes);
            (it.name.clone(), NamespaceCounts { hits, misses, keys, bytes, evicted })
        });
        counts.collect()
    }
}
