//! Tells the near caches of a client and its clones about their writes.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;

use super::store::NearStore;

#[derive(Debug, Default)]
pub(crate) struct NearCacheRegistry(RwLock<Vec<Weak<NearStore>>>);

/// A write in flight. Dropping it invalidates its keys in near caches, so failed and cancelled writes count too.
#[derive(Debug)]
pub(crate) struct OwnWrite<'a> {
    registry: &'a NearCacheRegistry,
    keys: Option<&'a [Vec<u8>]>,
}

impl NearCacheRegistry {
    pub(super) fn register(&self, store: &Arc<NearStore>) {
        let mut stores = self.0.write();
        stores.retain(|store| 0 < store.strong_count());
        stores.push(Arc::downgrade(store));
    }

    /// Begins a write of `keys`. `None`: the write may change any key.
    pub(crate) fn begin_write<'a>(&'a self, keys: Option<&'a [Vec<u8>]>) -> OwnWrite<'a> {
        OwnWrite { registry: self, keys }
    }
}

impl Drop for OwnWrite<'_> {
    fn drop(&mut self) {
        let stores = self.registry.0.read();
        stores.iter().filter_map(Weak::upgrade).for_each(|store| store.end_own_write(self.keys));
    }
}
