//! Sets of hash slots.

use std::ops::RangeInclusive;

use crate::types::Slot;
use crate::{SLOTS, layout};

/// Some slots, as ranges that ascend and are not adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotSet(Vec<RangeInclusive<Slot>>);

layout!(struct SlotSet { 0: SLOTS });

impl SlotSet {
    pub fn all() -> Self {
        let [first, last] = [0, Slot::COUNT - 1].map(|number| Slot::new(number).expect("it is below the count"));
        Self(vec![first..=last])
    }

    pub fn ranges(&self) -> &[RangeInclusive<Slot>] {
        &self.0
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(Slot::count_in).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.0.iter().flat_map(|range| range.start().number()..=range.end().number()).filter_map(Slot::new)
    }

    pub fn is_all(&self) -> bool {
        self.count() == u64::from(Slot::COUNT)
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0.get(self.0.partition_point(|range| *range.end() < slot)).is_some_and(|range| *range.start() <= slot)
    }

    pub fn has_key(&self, name: &[u8]) -> bool {
        self.contains(Slot::for_key_bytes(name))
    }

    /// Whether all slots of `ranges`, which do not overlap, are among these.
    pub fn covers(&self, ranges: &[RangeInclusive<Slot>]) -> bool {
        self.within(ranges).count() == ranges.iter().map(Slot::count_in).sum::<u64>()
    }

    /// Returns those of the slots that lie in `ranges`.
    #[must_use]
    pub fn within(&self, ranges: &[RangeInclusive<Slot>]) -> Self {
        let pairs = self.0.iter().flat_map(|own| ranges.iter().map(move |other| (own, other)));
        pairs.map(|(own, other)| *own.start().max(other.start())..=*own.end().min(other.end())).collect()
    }
}

impl FromIterator<RangeInclusive<Slot>> for SlotSet {
    fn from_iter<I: IntoIterator<Item = RangeInclusive<Slot>>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let is_joined = next.start().number() <= kept.end().number() + 1;
            if is_joined {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            is_joined
        });
        Self(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range([first, last]: [u16; 2]) -> RangeInclusive<Slot> {
        Slot::new(first).expect("it is a slot")..=Slot::new(last).expect("it is a slot")
    }

    #[test]
    fn ranges_are_joined_searched_and_cut() {
        let set: SlotSet = [[20, 29], [0, 4], [5, 9], [22, 23], [15, 14]].map(range).into_iter().collect();
        assert_eq!(set.ranges(), [[0, 9], [20, 29]].map(range));
        let contained = [0, 9, 10, 19, 20, 29, 30].map(|number| set.contains(Slot::new(number).unwrap()));
        assert_eq!(contained, [true, true, false, false, true, true, false]);
        assert_eq!(set.within(&[range([9, 21])]).ranges(), [[9, 9], [20, 21]].map(range));
        assert_eq!((set.count(), set.is_all(), SlotSet::all().is_all()), (20, false, true));
    }
}
