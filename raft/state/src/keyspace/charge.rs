//! What a key counts against `memory_max` and quotas.
//!
//! Replicas must evict the same keys, so a charge depends only on the key and on the shard's release. Totals are kept
//! under both rules, and an upgrade therefore visits no key.

use std::ops::{Add, Sub};

use steadfast_codec::types::ReleaseVersion;

use super::stored::StoredKeyValue;

use crate::rules::Rule;

/// What a key takes besides its name and value: its header, its place in the tree, and the allocator's rounding.
pub const KEY_OVERHEAD_BYTES: u64 = 56;
/// What a deadline takes in its key and in the index of deadlines.
pub const DEADLINE_OVERHEAD_BYTES: u64 = 40;
/// The overhead of a key with a deadline, and before release 0.6 that of any key.
pub const KEY_OVERHEAD_BYTES_MAX: u64 = KEY_OVERHEAD_BYTES + DEADLINE_OVERHEAD_BYTES;

/// The accounted bytes of some keys, under each rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Charge {
    current: u64,
    /// Releases up to 0.5 charge every key for a deadline, and a packed collection as if it were a tree.
    earlier: u64,
}

impl Charge {
    pub fn of(stored: &StoredKeyValue) -> Self {
        let name_bytes = stored.key().len() as u64;
        let (value_bytes, unpacked_bytes) = stored.packed_and_unpacked_bytes();
        let overhead_bytes = if stored.deadline().is_some() { KEY_OVERHEAD_BYTES_MAX } else { KEY_OVERHEAD_BYTES };
        Self {
            current: name_bytes + value_bytes + overhead_bytes,
            earlier: name_bytes + unpacked_bytes + KEY_OVERHEAD_BYTES_MAX,
        }
    }

    /// Returns what a key would be charged if it had no deadline.
    pub(super) fn without_deadline(stored: &StoredKeyValue) -> Self {
        let charge = Self::of(stored);
        Self { current: charge.current - stored.deadline().map_or(0, |_| DEADLINE_OVERHEAD_BYTES), ..charge }
    }

    pub fn under(self, release: ReleaseVersion) -> u64 {
        if !Rule::ExactCharges.holds_in(release) { self.earlier } else { self.current }
    }

    /// Returns the highest charge of any release, which also covers the keys once they are unpacked.
    pub fn highest(self) -> u64 {
        self.earlier
    }
}

impl Add for Charge {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { current: self.current + other.current, earlier: self.earlier + other.earlier }
    }
}

impl Sub for Charge {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { current: self.current - other.current, earlier: self.earlier - other.earlier }
    }
}
