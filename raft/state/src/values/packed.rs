//! Small hashes, lists, sets and sorted sets as plain bytes, which share the allocation of their key (decision 12). A
//! command unpacks such a collection, and a write packs it again.
//!
//! ```text
//!   stored type u8 | accounted bytes u16 | (length u8 | entry) ...
//! ```
//!
//! The entries are those of [`Collection::items_from`] in the same order, without the hashes of their names.

use smallvec::SmallVec;
use steadfast_codec::Decode;
use xxhash_rust::xxh3::xxh3_64;

use super::collection::{Collection, StoredType, ValueType};
use super::hash::{FieldOrder, Hash};
use super::list::List;
use super::map::{FieldMap, HASH_BYTES, length_prefixed_range, put_length_prefixed};
use super::sequence::ItemSequence;
use super::set::Set;
use super::zset::{SCORE_BYTES, SortedSet};

/// Beyond these limits, unpacking costs more than a lookup in the tree, and the saving is small beside the content.
const ITEMS_MAX: usize = 16;
const BYTES_MAX: usize = 512;
const HEADER_BYTES: usize = 3;

pub(crate) type PackedBytes = SmallVec<u8, BYTES_MAX>;

/// What [`pack`] has returned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedCollection<'a>(pub(crate) &'a [u8]);

/// Returns the bytes of a collection that is small enough. That depends on its content alone.
pub(crate) fn pack(collection: &Collection) -> Option<PackedBytes> {
    let skipped = match collection {
        Collection::Hash(hash) if hash.deadlines().is_none() => HASH_BYTES,
        Collection::Set(_) => HASH_BYTES,
        Collection::List(_) | Collection::SortedSet(_) => 0,
        Collection::Hash(_) | Collection::Stream(_) | Collection::Bloom(_) => return None,
    };
    let entries = Some(collection.entries()).filter(|it| (1..=ITEMS_MAX).contains(&it.len()))?;
    let bytes = HEADER_BYTES + entries.len() + usize::try_from(entries.bytes()).ok()? - skipped * entries.len();
    if BYTES_MAX < bytes {
        return None;
    }
    let [low, high] = u16::try_from(collection.accounted_bytes()).ok()?.to_le_bytes();
    let mut packed = PackedBytes::from([collection.encoding().tag(), low, high]);
    for entry in collection.items_from(0).map(|entry| &entry.bytes()[skipped..]) {
        packed.push(entry.len().try_into().ok()?);
        packed.extend_from_slice_copy(entry);
    }
    Some(packed)
}

impl<'a> PackedCollection<'a> {
    pub(crate) fn kind(self) -> ValueType {
        self.form().kind
    }

    pub(crate) fn form(self) -> StoredType {
        StoredType::from_bytes(&self.0[..1]).expect("it was packed with its type")
    }

    /// Returns the [accounted bytes](Collection::accounted_bytes) of the collection.
    pub(crate) fn accounted_bytes(self) -> u64 {
        u16::from_le_bytes([self.0[1], self.0[2]]).into()
    }

    pub(crate) fn unpack(self) -> Collection {
        let entries = || ItemSequence::of_few(&self.entries().collect::<SmallVec<_, ITEMS_MAX>>());
        let with_hash = |entry: &[u8], out: &mut Vec<u8>| {
            out.extend_from_slice(&xxh3_64(&entry[length_prefixed_range(entry, 0)]).to_be_bytes());
            out.extend_from_slice(entry);
        };
        let by_name = |entry: &[u8], out: &mut Vec<u8>| {
            let (score, member) = entry.split_at(SCORE_BYTES);
            out.extend_from_slice(&xxh3_64(member).to_be_bytes());
            put_length_prefixed(out, member);
            out.extend_from_slice(score);
        };
        match self.kind() {
            ValueType::List => List::from(entries()).into(),
            ValueType::Hash => {
                let mut order = self.form().is_ordered.then(FieldOrder::new);
                let fields = self.to_map(with_hash, order.as_mut());
                Hash::of(fields, order).into()
            }
            ValueType::Set => Set::from(self.to_map(with_hash, None)).into(),
            ValueType::SortedSet => SortedSet::from_indexes(self.to_map(by_name, None), entries()).into(),
            ValueType::String | ValueType::Stream | ValueType::Bloom => unreachable!("these are never packed"),
        }
    }

    /// Returns the map whose entries `write` makes of the packed ones. `order` gets the index of each in the map.
    fn to_map(self, write: impl Fn(&[u8], &mut Vec<u8>), order: Option<&mut FieldOrder>) -> FieldMap {
        let (mut bytes, mut ranges) = (Vec::with_capacity(2 * BYTES_MAX), SmallVec::<_, ITEMS_MAX>::new());
        for entry in self.entries() {
            let start = bytes.len();
            write(entry, &mut bytes);
            ranges.push(start..bytes.len());
        }
        let mut entries: SmallVec<_, ITEMS_MAX> = ranges.iter().map(|range| &bytes[range.clone()]).collect();
        entries.sort_unstable();
        if let Some(order) = order {
            let index_of = |packed: &[u8]| (0..).zip(&entries).find(|(_, entry)| std::ptr::eq(**entry, packed));
            order.extend(ranges.into_iter().filter_map(|range| Some(index_of(&bytes[range])?.0)));
        }
        FieldMap::from(ItemSequence::of_few(&entries))
    }

    fn entries(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = &self.0[HEADER_BYTES..];
        std::iter::from_fn(move || {
            let len = rest.split_off_first()?;
            rest.split_off(..usize::from(*len))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use steadfast_codec::types::LogTime;

    use super::*;

    fn collections_of(items: &[(Vec<u8>, Vec<u8>, i8)]) -> [Collection; 4] {
        let (mut hash, mut list, mut set, mut sorted) = <(Hash, List, Set, SortedSet)>::default();
        for (name, value, score) in items {
            hash.set(name, value, LogTime(0));
            list.push(name);
            set.add(name);
            sorted.set(name, f64::from(*score));
        }
        [hash.into(), list.into(), set.into(), sorted.into()]
    }

    proptest! {
        #[test]
        fn a_packed_collection_is_unpacked_as_it_was(
            items in vec((prop_oneof![9 => vec(0..3_u8, 0..6), 1 => vec(any::<u8>(), 120..260)], vec(any::<u8>(), 0..40), -2..2_i8), 0..20),
        ) {
            for collection in collections_of(&items) {
                let Some(bytes) = pack(&collection) else {
                    let is_small = (1..=ITEMS_MAX).contains(&collection.len()) && collection.entries().bytes() < 256;
                    prop_assert!(!is_small, "{collection:?}");
                    continue;
                };
                let packed = PackedCollection(&bytes);
                prop_assert_eq!(packed.accounted_bytes(), collection.accounted_bytes());
                prop_assert_eq!(packed.unpack(), collection);
            }
        }
    }

    #[test]
    fn a_hash_of_five_short_fields_is_packed_into_its_bytes_and_two_for_each() {
        let items: Vec<_> = (0..5).map(|n| (format!("field{n}").into(), b"12345678".into(), 0)).collect();
        let [hash, ..] = collections_of(&items);
        assert_eq!(pack(&hash).map(|bytes| bytes.len()), Some(HEADER_BYTES + 5 * (6 + 8 + 2)));
    }
}
