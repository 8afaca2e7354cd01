//! A reader of sequential keys misses none.
//!
//! Shards are read one by one, so a listing may have a key of one shard, and lack a key with a lower number that reached
//! another just after that was read. The lower was stored first, though, so a second look finds it.

use std::collections::BTreeSet;

use steadfast_codec::limits;

/// The keys of a listing that end in a number like those that the cluster appends to sequential keys, each as its
/// prefix and its number.
#[derive(Debug)]
pub struct ListedSequentialKeys<'a>(BTreeSet<(&'a [u8], &'a [u8])>);

impl<'a> ListedSequentialKeys<'a> {
    /// Collects those of `keys` that look sequential. `None`: no key does, so none can have been skipped.
    pub fn among(keys: impl IntoIterator<Item = &'a [u8]>) -> Option<Self> {
        Some(Self(keys.into_iter().filter_map(split_number).collect())).filter(|seen| !seen.0.is_empty())
    }

    /// Whether the listing lacks `key`, although it has a later sequential key of the same prefix.
    pub fn has_skipped(&self, key: &[u8]) -> bool {
        let seen: &BTreeSet<(&[u8], &[u8])> = &self.0;
        split_number(key).is_some_and(|(prefix, number)| {
            seen.range((prefix, number)..).next().is_some_and(|next| next.0 == prefix && number < next.1)
        })
    }
}

fn split_number(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (prefix, number) = key.split_at(key.len().checked_sub(limits::SEQUENTIAL_SUFFIX_BYTES)?);
    number.iter().all(u8::is_ascii_digit).then_some((prefix, number))
}
