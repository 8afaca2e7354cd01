//! What is remembered of removed keys, so that `WATCH` notices a key that came and went.
//!
//! A table of fixed size keeps, by hash, the revision that each key had when it was removed. A bucket has the few
//! highest revisions of its keys, and one bound for all others. Since 0.6, staging keys are left out, and
//! the revision that a hash has from the expiry of its fields gets a slot too, since that is no write.
//!
//! # Invariant
//!
//! [`RemovedKeyTable::last_revision`] is never below the revision of any removed version of the key. It may be above, which
//! aborts a transaction needlessly: that takes nine other keys of one bucket that are written and removed between its
//! `WATCH` and its `EXEC`.

use std::cmp::Reverse;
use std::sync::Arc;

use steadfast_codec::types::Revision;
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, LengthPrefixedListCodec};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The number of pages in the table of removed keys. A page is allocated on first use, and copied alone when it changes
/// while a clone of the table shares it.
const PAGES: usize = 32;
const PAGE_BUCKETS: usize = 32;
const BUCKET_KEYS: usize = 8;
/// Keeps the expiry of a key's fields apart from the removal of any key.
const FIELD_EXPIRY_SEED: u64 = 1;

type RemovedKeyTablePage = [RemovedKeyBucket; PAGE_BUCKETS];

/// The last revisions of removed keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RemovedKeyTable {
    /// Any key may have had this revision.
    floor: Revision,
    pages: Arc<[Option<Arc<RemovedKeyTablePage>>; PAGES]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RemovedKeyBucket {
    /// Fingerprints of keys with their revisions, highest first. Unused slots have revision 0.
    keys: [(u32, Revision); BUCKET_KEYS],
    /// The highest revision of all other keys.
    others: Revision,
}

impl RemovedKeyTable {
    /// Returns the table for when any key with a revision up to `floor` may have been removed.
    pub(crate) fn with_floor(floor: Revision) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Records that `key` was removed, and had this revision.
    pub(super) fn record(&mut self, key: &[u8], revision: Revision) {
        self.record_hashed(xxh3_64(key), revision);
    }

    /// Records that the expiry of its fields has given `key` this revision.
    pub(super) fn record_field_expiry(&mut self, key: &[u8], revision: Revision) {
        self.record_hashed(xxh3_64_with_seed(key, FIELD_EXPIRY_SEED), revision);
    }

    fn record_hashed(&mut self, hash: u64, revision: Revision) {
        if revision <= self.floor {
            return;
        }
        let (index, fingerprint) = bucket_and_fingerprint(hash);
        let bucket = self.bucket_mut(index);
        // It takes its own slot, or else that of the lowest revision.
        let own = bucket.keys.iter().position(|(known, _)| *known == fingerprint);
        let slot = &mut bucket.keys[own.unwrap_or(BUCKET_KEYS - 1)];
        if own.is_none() {
            bucket.others = bucket.others.max(slot.1.min(revision));
        }
        if slot.1 < revision {
            *slot = (fingerprint, revision);
            bucket.keys.sort_by_key(|(_, revision)| Reverse(*revision));
        }
    }

    /// Returns the highest revision that a removed version of `key` may have had.
    pub(super) fn last_revision(&self, key: &[u8]) -> Revision {
        self.last_of_hashed(xxh3_64(key))
    }

    fn last_of_hashed(&self, hash: u64) -> Revision {
        let (index, fingerprint) = bucket_and_fingerprint(hash);
        let Some(page) = &self.pages[index / PAGE_BUCKETS] else { return self.floor };
        let RemovedKeyBucket { keys, others } = page[index % PAGE_BUCKETS];
        let own = keys.iter().find(|(known, _)| *known == fingerprint);
        self.floor.max(others).max(own.map(|(_, revision)| *revision).unwrap_or_default())
    }

    /// Returns the revision of the last removed version of `key`, if the table still tells it from other keys.
    pub(super) fn known_revision(&self, key: &[u8]) -> Option<Revision> {
        self.known_of_hashed(xxh3_64(key))
    }

    /// Whether `key` has `revision` from the expiry of its fields. `None`: the table may have forgotten that.
    pub(super) fn is_from_field_expiry(&self, key: &[u8], revision: Revision) -> Option<bool> {
        let hash = xxh3_64_with_seed(key, FIELD_EXPIRY_SEED);
        match self.known_of_hashed(hash) {
            Some(known) => Some(known == revision),
            None => (self.last_of_hashed(hash) < revision).then_some(false),
        }
    }

    fn known_of_hashed(&self, hash: u64) -> Option<Revision> {
        let (index, fingerprint) = bucket_and_fingerprint(hash);
        let bucket = &self.pages[index / PAGE_BUCKETS].as_ref()?[index % PAGE_BUCKETS];
        bucket.keys.iter().find(|(known, _)| *known == fingerprint).map(|(_, revision)| *revision)
    }

    fn bucket_mut(&mut self, index: usize) -> &mut RemovedKeyBucket {
        let page = &mut Arc::make_mut(&mut self.pages)[index / PAGE_BUCKETS];
        let page = page.get_or_insert_with(|| Arc::new([RemovedKeyBucket::default(); PAGE_BUCKETS]));
        &mut Arc::make_mut(page)[index % PAGE_BUCKETS]
    }
}

fn bucket_and_fingerprint(hash: u64) -> (usize, u32) {
    let [a, b, _, _, fingerprint @ ..] = hash.to_le_bytes();
    (usize::from(u16::from_le_bytes([a, b])) % (PAGES * PAGE_BUCKETS), u32::from_le_bytes(fingerprint))
}

impl Encode for RemovedKeyBucket {
    fn put(&self, out: &mut impl ByteSink) {
        let used = self.keys.iter().filter(|(_, revision)| *revision != Revision(0));
        (self.others, used.copied().collect::<Vec<_>>()).put(out);
    }
}

impl Decode for RemovedKeyBucket {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let mut bucket = Self { others: input.read()?, ..Self::default() };
        let used: Vec<_> = LengthPrefixedListCodec::U16(BUCKET_KEYS, "number of removed keys").get(input)?;
        bucket.keys[..used.len()].copy_from_slice(&used);
        Ok(bucket)
    }
}

/// `floor u64 | used buckets u16 | (index u16 | others u64 | keys u16 | (fingerprint u32 | revision u64) ...) ...`
impl Encode for RemovedKeyTable {
    fn put(&self, out: &mut impl ByteSink) {
        let pages = self.pages.iter().zip((0_u16..).step_by(PAGE_BUCKETS));
        let buckets = pages.flat_map(|(page, first)| (first..).zip(page.iter().flat_map(|it| **it)));
        let used: Vec<_> = buckets.filter(|(_, bucket)| *bucket != RemovedKeyBucket::default()).collect();
        (self.floor, used).put(out);
    }
}

impl Decode for RemovedKeyTable {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (floor, used): (Revision, Vec<(u16, RemovedKeyBucket)>) = input.read()?;
        let mut removals = Self::with_floor(floor);
        for (index, bucket) in used {
            if PAGES * PAGE_BUCKETS <= usize::from(index) {
                return Err(DecodeError::OutOfBounds { what: "bucket of removed keys" });
            }
            *removals.bucket_mut(index.into()) = bucket;
        }
        Ok(removals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_key_table_has_no_false_negatives_and_few_false_positives() {
        let mut removals = RemovedKeyTable::default();
        let key = |number: u64| number.to_be_bytes();
        // Not in the order of their revisions, as when keys expire.
        let revision = |number: u64| Revision(1 + number * 7_919 % 20_000);
        (0..20_000).for_each(|number| removals.record(&key(number), revision(number)));
        assert!((0..20_000).all(|it| revision(it) <= removals.last_revision(&key(it))));
        // Two thousand keys came and went since this revision.
        let is_invented = |it: &u64| Revision(18_000) < removals.last_revision(&key(*it));
        let invented = (20_000..30_000).filter(is_invented).count();
        assert!(invented < 40, "{invented} of 10,000");
        assert_eq!(RemovedKeyTable::from_bytes(removals.to_bytes()), Ok(removals));
    }
}
