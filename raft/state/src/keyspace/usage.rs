//! How many keys and bytes a range of keys has.

use std::iter::Sum;
use std::ops::{Add, Sub};

use super::counted_bytes;
use super::stored::Stored;
use crate::entry::eviction::Scope;

/// The totals of some stored keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// How many there are.
    pub keys: usize,
    /// Their accounted bytes.
    pub bytes: u64,
    /// How many of them are collections, whatever the scope.
    pub collections: usize,
    expiring_keys: usize,
    expiring_bytes: u64,
}

impl Usage {
    /// Returns that of one key.
    pub fn of(stored: &Stored) -> Self {
        let collections = stored.collection().is_some().into();
        Self { collections, ..Self::of_size(counted_bytes(stored), stored.deadline().is_some()) }
    }

    /// Returns that of one key of so many bytes.
    pub fn of_size(bytes: u64, expires: bool) -> Self {
        Self {
            keys: 1,
            bytes,
            collections: 0,
            expiring_keys: expires.into(),
            expiring_bytes: if expires { bytes } else { 0 },
        }
    }

    /// Returns the part of it that is in `scope`.
    pub fn within(self, scope: Scope) -> Self {
        match scope {
            Scope::Nothing => Self::default(),
            Scope::Expiring => {
                Self { keys: self.expiring_keys, bytes: self.expiring_bytes, ..self }
            }
            Scope::All => self,
        }
    }
}

impl Stored {
    /// Whether a policy of this scope may evict it.
    pub fn is_in(&self, scope: Scope) -> bool {
        scope == Scope::All || scope == Scope::Expiring && self.deadline().is_some()
    }
}

impl Add for Usage {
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

impl Sub for Usage {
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

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}
