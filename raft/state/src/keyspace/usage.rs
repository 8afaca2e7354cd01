//! How many keys and bytes a range of keys has.

use std::iter::Sum;
use std::ops::{Add, Sub};

use steadfast_codec::types::ReleaseVersion;

use super::charge::Charge;
use super::stored::StoredKeyValue;
use crate::entry::eviction::EvictableKeyClass;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyTotals<Bytes = u64> {
    pub keys: usize,
    /// The keys' accounted bytes.
    pub bytes: Bytes,
    /// How many keys hold collections, whatever the scope.
    pub collections: usize,
    /// How many keys have a deadline.
    pub expiring_keys: usize,
    /// How many keys have a deadline and are not ephemeral.
    volatile_keys: usize,
    volatile_bytes: Bytes,
    /// How many keys belong to a session.
    pub ephemeral_keys: usize,
    ephemeral_bytes: Bytes,
    /// How many of `keys` are only leases on missing keys.
    pub(super) miss_leases: usize,
}

/// Totals as they are kept: under the rules of all releases.
pub type StoredTotals = KeyTotals<Charge>;

impl StoredTotals {
    pub fn for_key(stored: &StoredKeyValue) -> Self {
        Self::for_key_charged(stored, Charge::of(stored))
    }

    pub(super) fn for_key_charged(stored: &StoredKeyValue, bytes: Charge) -> Self {
        let (expires, is_ephemeral) = (stored.deadline().is_some(), stored.owner().is_some());
        let is_volatile = expires && !is_ephemeral;
        Self {
            keys: 1,
            bytes,
            collections: stored.is_collection().into(),
            expiring_keys: expires.into(),
            volatile_keys: is_volatile.into(),
            volatile_bytes: if is_volatile { bytes } else { Charge::default() },
            ephemeral_keys: is_ephemeral.into(),
            ephemeral_bytes: if is_ephemeral { bytes } else { Charge::default() },
            miss_leases: stored.is_miss_lease().into(),
        }
    }

    pub fn under(self, release: ReleaseVersion) -> KeyTotals {
        KeyTotals {
            keys: self.keys,
            bytes: self.bytes.under(release),
            collections: self.collections,
            expiring_keys: self.expiring_keys,
            volatile_keys: self.volatile_keys,
            volatile_bytes: self.volatile_bytes.under(release),
            ephemeral_keys: self.ephemeral_keys,
            ephemeral_bytes: self.ephemeral_bytes.under(release),
            miss_leases: self.miss_leases,
        }
    }
}

impl<B: Copy + Default + Sub<Output = B>> KeyTotals<B> {
    /// Counts in `keys` and `bytes` only what an eviction policy for the keys in `scope` may evict.
    pub fn in_scope(self, scope: EvictableKeyClass) -> Self {
        match scope {
            EvictableKeyClass::Nothing => Self::default(),
            EvictableKeyClass::Expiring => Self { keys: self.volatile_keys, bytes: self.volatile_bytes, ..self },
            EvictableKeyClass::All => {
                Self { keys: self.keys - self.ephemeral_keys, bytes: self.bytes - self.ephemeral_bytes, ..self }
            }
        }
    }

    /// Whether an eviction policy for the keys in `scope` must spare some of them because they are ephemeral.
    pub(super) fn has_ephemeral_keys_in(self, scope: EvictableKeyClass) -> bool {
        match scope {
            EvictableKeyClass::Nothing => false,
            EvictableKeyClass::Expiring => self.volatile_keys < self.expiring_keys,
            EvictableKeyClass::All => 0 < self.ephemeral_keys,
        }
    }
}

impl StoredKeyValue {
    /// Whether an eviction policy for the keys in `scope` may evict this key. No policy may evict an ephemeral key.
    pub fn is_in_scope(&self, scope: EvictableKeyClass) -> bool {
        (scope == EvictableKeyClass::All || scope == EvictableKeyClass::Expiring && self.deadline().is_some())
            && self.owner().is_none()
    }
}

impl<B: Add<Output = B>> Add for KeyTotals<B> {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            collections: self.collections + other.collections,
            expiring_keys: self.expiring_keys + other.expiring_keys,
            volatile_keys: self.volatile_keys + other.volatile_keys,
            volatile_bytes: self.volatile_bytes + other.volatile_bytes,
            ephemeral_keys: self.ephemeral_keys + other.ephemeral_keys,
            ephemeral_bytes: self.ephemeral_bytes + other.ephemeral_bytes,
            miss_leases: self.miss_leases + other.miss_leases,
        }
    }
}

impl<B: Sub<Output = B>> Sub for KeyTotals<B> {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            bytes: self.bytes - other.bytes,
            collections: self.collections - other.collections,
            expiring_keys: self.expiring_keys - other.expiring_keys,
            volatile_keys: self.volatile_keys - other.volatile_keys,
            volatile_bytes: self.volatile_bytes - other.volatile_bytes,
            ephemeral_keys: self.ephemeral_keys - other.ephemeral_keys,
            ephemeral_bytes: self.ephemeral_bytes - other.ephemeral_bytes,
            miss_leases: self.miss_leases - other.miss_leases,
        }
    }
}

impl<B: Default + Add<Output = B>> Sum for KeyTotals<B> {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}
