//! Sorted sets: members, each with a score, in the order of their scores and then of their bytes.
//!
//! They are indexed twice: by member, which gives the score, and by score. Each step is one lookup in one of the two,
//! and a member's rank is counted during the descent.
//!
//! ```text
//!   score, as 8 bytes that ascend with it | member
//! ```

use std::borrow::Cow;
use std::ops::Range;

use bytes::BufMut;

use super::map::FieldMap;
use super::sequence::{ItemSequence, SequenceItemRef};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortedSet {
    pub(crate) scores: FieldMap,
    pub(super) ranked: ItemSequence,
}

#[derive(Clone, Copy, Debug)]
pub struct ScoredMember<'a> {
    pub member: SequenceItemRef<'a>,
    pub score: f64,
}

pub(super) const SCORE_BYTES: usize = 8;

/// How many members a pass over all of them handles in the time that one is looked up and changed.
const PASS_ITEMS_PER_CHANGE: usize = 32;

const SIGN_BIT: u64 = 1 << 63;

impl<'a> ScoredMember<'a> {
    pub fn decode(entry: SequenceItemRef<'a>) -> Self {
        let score = decode_score(entry.bytes());
        Self { member: entry.slice(SCORE_BYTES..entry.len()), score }
    }
}

impl SortedSet {
    /// Joins the two indexes of the same members.
    pub(super) fn from_indexes(scores: FieldMap, ranked: ItemSequence) -> Self {
        Self { scores, ranked }
    }

    pub(crate) fn len(&self) -> usize {
        self.ranked.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranked.is_empty()
    }

    pub(crate) fn by_name(&self) -> &FieldMap {
        &self.scores
    }

    /// Returns [`Self::by_name`] of a set that may have been unpacked.
    pub(crate) fn members_of(set: Cow<'_, Self>) -> Cow<'_, FieldMap> {
        match set {
            Cow::Borrowed(set) => Cow::Borrowed(&set.scores),
            Cow::Owned(set) => Cow::Owned(set.scores),
        }
    }

    pub(crate) fn by_score(&self) -> &ItemSequence {
        &self.ranked
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        self.scores.take_changed()
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(member).map(|score| decode_score(score.bytes()))
    }

    /// Sets a member's score, which must not be NaN. Returns the previous score, if any.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let before = self.score(member);
        self.replace_score(member, before, score);
        before
    }

    /// Sets a member's score, for a caller that has looked up the previous score, `before`.
    pub(crate) fn replace_score(&mut self, member: &[u8], before: Option<f64>, score: f64) {
        if before == Some(score) {
            return;
        }
        if let Some(before) = before {
            self.remove_from_score_index(&encode_entry(before, member));
        }
        let entry = encode_entry(score, member);
        self.scores.set(member, &entry[..SCORE_BYTES]);
        self.ranked.insert_sorted(&entry);
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let Some(score) = self.score(member) else { return false };
        self.remove_from_score_index(&encode_entry(score, member));
        self.scores.remove(member)
    }

    /// Removes the members with these ranks. In the score index that costs the tree's height. In the name index they
    /// are scattered, so it picks the cheapest of three methods.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) {
        let (removed, few) = (ranks.len(), self.len() / PASS_ITEMS_PER_CHANGE);
        if removed <= few.max(1) {
            for entry in self.ranked.range(ranks.clone()) {
                self.scores.remove(&entry.bytes()[SCORE_BYTES..]);
            }
        } else if self.len() - removed <= few {
            self.scores = FieldMap::default();
            self.scores.mark_changed();
            let kept = self.ranked.range(0..ranks.start).chain(self.ranked.range(ranks.end..self.len()));
            for entry in kept {
                let (score, member) = entry.bytes().split_at(SCORE_BYTES);
                self.scores.set(member, score);
            }
        } else {
            let [first, last] = [ranks.start, ranks.end - 1]
                .map(|rank| self.ranked.get(rank).expect("the ranks exist").bytes().split_at(SCORE_BYTES));
            self.scores.retain(|it| !(first..=last).contains(&(it.value.bytes(), it.name.bytes())));
        }
        self.ranked.remove(ranks);
    }

    /// Returns how many members come before `member`.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        Some(self.ranked.search(&encode_entry(score, member)).0)
    }

    /// Returns the members with these ranks, in order.
    pub(crate) fn range(&self, ranks: Range<usize>) -> impl ExactSizeIterator<Item = ScoredMember<'_>> {
        self.ranked.range(ranks).map(ScoredMember::decode)
    }

    /// Returns how many members have a score below `score` or, if `or_equal`, at most `score`.
    pub(crate) fn count_below_score(&self, score: f64, or_equal: bool) -> usize {
        let place = score_to_ordered_bits(score) + u64::from(or_equal);
        self.ranked.search(&place.to_be_bytes()).0
    }

    /// Returns how many members have a lower score, or the same one and sort first.
    pub(crate) fn count_before(&self, score: f64, member: &[u8]) -> usize {
        self.ranked.search(&encode_entry(score, member)).0
    }

    fn remove_from_score_index(&mut self, entry: &[u8]) {
        let (at, _) = self.ranked.search(entry);
        self.ranked.remove(at..at + 1);
    }
}

/// Returns a member's entry in the index by score.
pub(crate) fn encode_entry(score: f64, member: &[u8]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(SCORE_BYTES + member.len());
    entry.put_u64(score_to_ordered_bits(score));
    entry.put_slice(member);
    entry
}

/// Maps a score to an integer of the same order. No score maps to the maximum integer.
fn score_to_ordered_bits(score: f64) -> u64 {
    assert!(!score.is_nan(), "a score is a number");
    // Normalizes negative zero.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }
}

pub(crate) fn decode_score(entry: &[u8]) -> f64 {
    let bits = u64::from_be_bytes(*entry.first_chunk().expect("it was made with its score"));
    f64::from_bits(if bits & SIGN_BIT == 0 { !bits } else { bits & !SIGN_BIT })
}
