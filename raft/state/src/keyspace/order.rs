//! The orders in which a [tree](super::tree) can hold stored keys.

use std::borrow::Cow;
use std::cmp::Ordering;

use steadfast_codec::types::LogTime;

use super::stored::StoredKeyValue;

/// An ordering of stored items by a sort key that is compared as bytes.
pub(crate) trait TreeOrder {
    fn sort_key(stored: &StoredKeyValue) -> Cow<'_, [u8]>;
    fn compare(stored: &StoredKeyValue, place: &[u8]) -> Ordering;
}

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyOrder;

/// Orders keys by deadline, then by key. Only for keys that have a deadline.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadlineOrder;

impl TreeOrder for KeyOrder {
    fn sort_key(stored: &StoredKeyValue) -> Cow<'_, [u8]> {
        stored.sort_key().into()
    }

    #[inline]
    fn compare(stored: &StoredKeyValue, place: &[u8]) -> Ordering {
        stored.sort_key().cmp(place)
    }
}

impl DeadlineOrder {
    fn deadline_bytes(stored: &StoredKeyValue) -> [u8; 8] {
        let LogTime(deadline) = stored.deadline().expect("without one it has no place here");
        deadline.to_be_bytes()
    }
}

impl TreeOrder for DeadlineOrder {
    fn sort_key(stored: &StoredKeyValue) -> Cow<'_, [u8]> {
        [&Self::deadline_bytes(stored), stored.sort_key()].concat().into()
    }

    fn compare(stored: &StoredKeyValue, place: &[u8]) -> Ordering {
        let (deadline, key) = place.split_at(8);
        Self::deadline_bytes(stored)[..].cmp(deadline).then_with(|| stored.sort_key().cmp(key))
    }
}
