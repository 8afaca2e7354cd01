//! Which keys are memcached's items, and so go with its `flush_all` (decision 57).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{ReleaseVersion, Revision, Slot};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, SlotSet};

use super::Keyspace;
use super::stored::StoredKeyValue;
use crate::rules::Rule;
use crate::values::bucket::BUCKET_FLAGS;

/// The strings that were stored before items had a mark, all of which count as items: in each set of slots, those up
/// to a revision. A merged shard has several, since its parents have counted their revisions apart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnmarkedStrings(Arc<BTreeMap<Revision, SlotSet>>);

impl UnmarkedStrings {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a key is an item, or the lease to fill a missing one.
    pub(crate) fn is_item(&self, stored: &StoredKeyValue) -> bool {
        let Some(string) = stored.as_string() else { return stored.is_miss_lease() };
        let metadata = string.metadata();
        let is_unmarked = || self.0.range(stored.revision()..).any(|(_, slots)| slots.has_key(stored.key()));
        metadata.flags != BUCKET_FLAGS && (metadata.is_item || metadata.flags != 0 || is_unmarked())
    }

    /// Adds those of `other` that lie in both ranges.
    pub(super) fn add_within(&mut self, other: &Self, [one, two]: [&RangeInclusive<Slot>; 2]) {
        let (first, last) = (*one.start().max(two.start()), *one.end().min(two.end()));
        for (revision, slots) in other.0.iter() {
            let within = slots.ranges().iter().map(|it| first.max(*it.start())..=last.min(*it.end()));
            let earlier = self.0.get(revision).into_iter().flat_map(SlotSet::ranges).cloned();
            let all: SlotSet = earlier.chain(within.filter(|it| !it.is_empty())).collect();
            if !all.is_empty() {
                Arc::make_mut(&mut self.0).insert(*revision, all);
            }
        }
    }
}

impl Encode for UnmarkedStrings {
    fn put(&self, out: &mut impl ByteSink) {
        Vec::from_iter(self.0.iter().map(|(revision, slots)| (*revision, slots.clone()))).put(out);
    }
}

impl Decode for UnmarkedStrings {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Ok(Self(Arc::new(input.read::<Vec<(Revision, SlotSet)>>()?.into_iter().collect())))
    }
}

impl Keyspace {
    /// Returns the unmarked strings that the shard has once it follows `release`.
    pub(super) fn unmarked_strings_under(&self, release: ReleaseVersion) -> UnmarkedStrings {
        let rule = Rule::MemcachedItemsAreMarked;
        // A shard that has named no release is new, or older than the memcached port.
        let may_have_items = self.follows(Rule::NamedReleases) && !self.is_empty();
        if rule.holds_in(release) && !self.follows(rule) && may_have_items {
            return UnmarkedStrings(Arc::new([(self.applied, SlotSet::all())].into()));
        }
        self.unmarked_strings.clone()
    }
}
