//! A collection that takes several patches is built under a *staging key* in its own slot, and gets its name only once it
//! is whole. Listings, counts, `RANDOMKEY`, backups and change streams leave staging keys out.

use std::sync::LazyLock;

use steadfast_codec::types::{Key, LogTime, Slot, TtlMs};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keyspace::stored::{STAGING_PREFIX, StoredKeyValue};

/// How long a staging key outlives its last patch.
pub const STAGING_TTL: TtlMs = TtlMs(600_000);

pub fn is_staging_key(name: &[u8]) -> bool {
    name.starts_with(STAGING_PREFIX.as_bytes())
}

impl StoredKeyValue {
    /// Whether listings show the key: it exists, and is no staging key.
    pub fn is_listed_at(&self, now: LogTime) -> bool {
        self.exists_at(now) && !is_staging_key(self.key())
    }
}

/// Returns where `key` is built under a checkpoint. Two tools that load one key at once thus keep apart.
pub fn staging_key(key: &Key, checkpoint: u16) -> Key {
    let hash = xxh3_64_with_seed(key.as_bytes(), checkpoint.into());
    let name = format!("{STAGING_PREFIX}{hash:016x}{{{}}}", name_in_slot(Slot::for_key(key)));
    Key::new(key.db(), name.into()).expect("the name is short")
}

/// Returns a short name that has this slot.
pub(super) fn name_in_slot(slot: Slot) -> String {
    static NUMBERS: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let mut numbers = vec![0; Slot::COUNT.into()];
        // The numbers below this one have all slots.
        for number in (0..110_000).rev() {
            numbers[usize::from(Slot::for_key_bytes(u32::to_string(&number).as_bytes()).number())] = number;
        }
        numbers
    });
    NUMBERS[usize::from(slot.number())].to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_name() {
        for slot in (0..Slot::COUNT).filter_map(Slot::new) {
            assert_eq!(Slot::for_key_bytes(name_in_slot(slot).as_bytes()), slot);
        }
    }
}
