//! How many keys and bytes a range of keys has.

use std::iter::Sum;
use std::ops::{Add, Sub};

use super::accounted_bytes;
use super::stored::StoredKeyValue;
use crate::entry::eviction::EvictableKeyClass;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyTotals {
    pub keys: usize,
    /// Their accounted bytes.
    pub bytes: u64,
    /// How many of them are collections, whatever the scope.
    pub collections: usize,
    /// How many have a deadline.
    pub expiring_keys: usize,
    expiring_bytes: u64,
}

impl KeyTotals {
    pub fn for_key(stored: &StoredKeyValue) -> Self {
        let collections = stored.as_collection().is_some().into();
        Self { collections, ..Self::for_key_size(accounted_bytes(stored), stored.deadline().is_some()) }
    }

    pub(crate) fn for_key_size(bytes: u64, expires: bool) -> Self {
        Self {
            keys: 1,
            bytes,
            collections: 0,
            expiring_keys: expires.into(),
            expiring_bytes: if expires { bytes } else { 0 },
        }
    }

    pub fn in_scope(self, scope: EvictableKeyClass) -> Self {
        match scope {
            EvictableKeyClass::Nothing => Self::default(),
            EvictableKeyClass::Expiring => Self { keys: self.expiring_keys, bytes: self.expiring_bytes, ..self },
            EvictableKeyClass::All => self,
        }
    }
}

impl StoredKeyValue {
    /// Whether a policy of this scope may evict it.
    pub fn is_in_scope(&self, scope: EvictableKeyClass) -> bool {
        scope == EvictableKeyClass::All || scope == EvictableKeyClass::Expiring && self.deadline().is_some()
    }
}

impl Add for KeyTotals {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            collections: self.collections + other.collections,
            expiring_keys: self.expiring_keys + other.expiring_keys,
            expiring_bytes: self.expiring_bytes + other.expiring_bytes,
        }
    }
}

impl Sub for KeyTotals {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            bytes: self.bytes - other.bytes,
            collections: self.collections - other.collections,
            expiring_keys: self.expiring_keys - other.expiring_keys,
            expiring_bytes: self.expiring_bytes - other.expiring_bytes,
        }
    }
}

impl Sum for KeyTotals {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}
