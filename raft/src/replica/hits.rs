//! Counts of hits and misses, for a node, a shard or a namespace.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use steadfast_state::entry::namespace::NamespaceTable;
use steadfast_state::keyspace::lookups::{HitCounts, KeyLookup};

#[derive(Debug, Default)]
pub struct HitCounters {
    hits: AtomicU64,
    misses: AtomicU64,
}

/// Hits and misses by the name of the namespace.
#[derive(Debug, Default)]
pub(super) struct NamespaceHits(Mutex<BTreeMap<String, HitCounts>>);

impl HitCounters {
    #[inline]
    pub fn add(&self, HitCounts { hits, misses }: HitCounts) {
        for (counter, count) in [(&self.hits, hits), (&self.misses, misses)] {
            if 0 < count {
                counter.fetch_add(count, Relaxed);
            }
        }
    }

    pub fn get(&self) -> HitCounts {
        HitCounts { hits: self.hits.load(Relaxed), misses: self.misses.load(Relaxed) }
    }

    pub fn reset(&self) {
        [&self.hits, &self.misses].into_iter().for_each(|counter| counter.store(0, Relaxed));
    }
}

impl NamespaceHits {
    pub(super) fn get(&self, name: &str) -> HitCounts {
        self.0.lock().get(name).copied().unwrap_or_default()
    }

    pub(super) fn add(&self, namespaces: &NamespaceTable, lookups: &[KeyLookup]) {
        let mut counts = self.0.lock();
        for lookup in lookups.iter().filter(|it| it.is_counted()) {
            let Some(namespace) = lookup.namespace.and_then(|it| namespaces.list().get(usize::from(it))) else {
                continue;
            };
            let count = HitCounts::of_one(lookup.is_found);
            if let Some(sum) = counts.get_mut(&namespace.name) {
                *sum = [*sum, count].into_iter().sum();
            } else {
                // Deleted namespaces must not pile up.
                counts.retain(|name, _| namespaces.list().iter().any(|it| it.name == *name));
                counts.insert(namespace.name.clone(), count);
            }
        }
    }
}
