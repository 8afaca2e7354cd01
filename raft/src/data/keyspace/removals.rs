//! What is remembered of removed keys, so that `WATCH` notices a key that came and went.
//!
//! A table of fixed size keeps, by hash, the revision that each key had when it was removed. Keys that share a bucket
//! are told apart by the rest of their hash as long as only one of them is recent.
//!
//! # Invariant
//!
//! [`Removals::last_revision`] is never below the revision of any removed version of the key. It may be above, which
//! aborts a transaction needlessly: that takes two other keys of one bucket that are written and removed between its
//! `WATCH` and its `EXEC`.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{Decode, DecodeError, Encode, Sink, Source, layout};
use crate::types::Revision;

/// Pages are allocated on first use, and copied one by one while a view shares them.
const PAGES: usize = 32;
const PAGE_BUCKETS: usize = 64;

type Page = [Bucket; PAGE_BUCKETS];

/// The last revisions of removed keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removals {
    /// Any key may have had this revision.
    floor: Revision,
    pages: Arc<[Option<Arc<Page>>; PAGES]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Bucket {
    /// Identifies the key with the highest revision.
    fingerprint: u32,
    revision: Revision,
    /// The highest revision of all other keys.
    others: Revision,
}

impl Removals {
    /// Returns the table for when any key with a revision up to `floor` may have been removed.
    pub fn up_to(floor: Revision) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Records that `key` was removed, and had this revision.
    pub(super) fn record(&mut self, key: &[u8], revision: Revision) {
        if revision <= self.floor {
            return;
        }
        let (index, fingerprint) = locate(key);
        let bucket = self.bucket_mut(index);
        if bucket.fingerprint == fingerprint {
            bucket.revision = bucket.revision.max(revision);
        } else if bucket.revision < revision {
            *bucket = Bucket { fingerprint, revision, others: bucket.revision };
        } else {
            bucket.others = bucket.others.max(revision);
        }
    }

    /// Returns the highest revision that a removed version of `key` may have had.
    pub(super) fn last_revision(&self, key: &[u8]) -> Revision {
        let (index, fingerprint) = locate(key);
        let Some(page) = &self.pages[index / PAGE_BUCKETS] else { return self.floor };
        let bucket = page[index % PAGE_BUCKETS];
        self.floor.max(if bucket.fingerprint == fingerprint {
            bucket.revision
        } else {
            bucket.others
        })
    }

    fn bucket_mut(&mut self, index: usize) -> &mut Bucket {
        let page = &mut Arc::make_mut(&mut self.pages)[index / PAGE_BUCKETS];
        let page = page.get_or_insert_with(|| Arc::new([Bucket::default(); PAGE_BUCKETS]));
        &mut Arc::make_mut(page)[index % PAGE_BUCKETS]
    }
}

/// Returns the index of a key's bucket, and its fingerprint.
fn locate(key: &[u8]) -> (usize, u32) {
    let [a, b, _, _, fingerprint @ ..] = xxh3_64(key).to_le_bytes();
    (
        usize::from(u16::from_le_bytes([a, b])) % (PAGES * PAGE_BUCKETS),
        u32::from_le_bytes(fingerprint),
    )
}

layout!(struct Bucket { fingerprint, revision, others });

/// `floor u64 | used buckets u16 | (index u16 | fingerprint u32 | revision u64 | others u64) ...`
impl Encode for Removals {
    fn put(&self, out: &mut impl Sink) {
        let pages = self.pages.iter().zip((0_u16..).step_by(PAGE_BUCKETS));
        let buckets =
            pages.flat_map(|(page, first)| (first..).zip(page.iter().flat_map(|it| **it)));
        let used: Vec<_> = buckets.filter(|(_, bucket)| *bucket != Bucket::default()).collect();
        (self.floor, used).put(out);
    }
}

impl Decode for Removals {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        let (floor, used): (Revision, Vec<(u16, Bucket)>) = input.read()?;
        let mut removals = Self::up_to(floor);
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
    fn no_removal_is_forgotten_and_few_are_invented() {
        let mut removals = Removals::default();
        let key = |number: u64| number.to_be_bytes();
        // Not in the order of their revisions, as when keys expire.
        let revision = |number: u64| Revision(1 + number * 7_919 % 20_000);
        (0..20_000).for_each(|number| removals.record(&key(number), revision(number)));
        assert!((0..20_000).all(|it| revision(it) <= removals.last_revision(&key(it))));
        // A hundred keys came and went since this revision.
        let is_invented = |it: &u64| Revision(19_900) < removals.last_revision(&key(*it));
        let invented = (20_000..30_000).filter(is_invented).count();
        assert!(invented < 30, "{invented} of 10,000");
        assert_eq!(Removals::from_bytes(removals.to_bytes()), Ok(removals));
    }
}
