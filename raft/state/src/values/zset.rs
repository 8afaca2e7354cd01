//! Sorted sets: members, each with a score, in the order of their scores and then of their bytes.
//!
//! They are indexed twice: by member, which gives the score, and by score. Each step is one lookup in one of the two,
//! and a member's rank is counted during the descent.
//!
//! ```text
//!   score, as 8 bytes that ascend with it | member
//! ```

use std::ops::Range;

use bytes::BufMut;

use super::map::Map;
use super::sequence::{Item, Sequence};

/// Members with their scores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortedSet {
    pub(crate) scores: Map,
    ranked: Sequence,
}

/// A member with its score.
#[derive(Clone, Copy, Debug)]
pub struct Scored<'a> {
    /// The member.
    pub member: Item<'a>,
    /// Its score.
    pub score: f64,
}

const SCORE_BYTES: usize = 8;

/// How many members a pass over all of them handles in the time that one is looked up and changed.
const PASS_ITEMS_PER_CHANGE: usize = 32;

const SIGN: u64 = 1 << 63;

impl<'a> Scored<'a> {
    /// Decodes an entry.
    pub fn of(entry: Item<'a>) -> Self {
        let score = score_of(entry.bytes());
        Self { member: entry.part(SCORE_BYTES..entry.len()), score }
    }
}

impl SortedSet {
    /// Returns how many members there are.
    pub fn len(&self) -> usize {
        self.ranked.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.ranked.is_empty()
    }

    /// Returns the members by name.
    pub fn by_name(&self) -> &Map {
        &self.scores
    }

    /// Returns the entries by score.
    pub fn by_score(&self) -> &Sequence {
        &self.ranked
    }

    /// Returns and clears the changed flag.
    pub fn take_changed(&mut self) -> bool {
        self.scores.take_changed()
    }

    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(member).map(|score| score_of(score.bytes()))
    }

    /// Sets a member's score, which must not be NaN. Returns the previous score, if any.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let before = self.score(member);
        let new = entry(score, member);
        if let Some(before) = before {
            let old = entry(before, member);
            if old == new {
                return Some(before);
            }
            self.unrank(&old);
        }
        self.scores.set(member, &new[..SCORE_BYTES]);
        self.ranked.add(&new);
        before
    }

    /// Takes a member out. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let Some(score) = self.score(member) else { return false };
        self.unrank(&entry(score, member));
        self.scores.remove(member)
    }

    /// Takes out the members with these ranks. In the index by score that costs the tree's height. In the index by name
    /// they lie scattered, so it takes the cheapest of three ways.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        let (removed, few) = (ranks.len(), self.len() / PASS_ITEMS_PER_CHANGE);
        if removed <= few.max(1) {
            for entry in self.ranked.range(ranks.clone()) {
                self.scores.remove(&entry.bytes()[SCORE_BYTES..]);
            }
        } else if self.len() - removed <= few {
            self.scores = Map::default();
            self.scores.touch();
            let kept =
                self.ranked.range(0..ranks.start).chain(self.ranked.range(ranks.end..self.len()));
            for entry in kept {
                let (score, member) = entry.bytes().split_at(SCORE_BYTES);
                self.scores.set(member, score);
            }
        } else {
            let [first, last] = [ranks.start, ranks.end - 1].map(|rank| {
                self.ranked.get(rank).expect("the ranks exist").bytes().split_at(SCORE_BYTES)
            });
            self.scores.retain(|it| !(first..=last).contains(&(it.value.bytes(), it.name.bytes())));
        }
        self.ranked.remove(ranks);
    }

    /// Returns how many members come before one.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        Some(self.ranked.find(&entry(score, member)).0)
    }

    /// Returns the members with these ranks, in order.
    pub fn range(&self, ranks: Range<usize>) -> impl ExactSizeIterator<Item = Scored<'_>> {
        self.ranked.range(ranks).map(Scored::of)
    }

    /// Returns how many members have a lower score, or that one, too.
    pub fn ranks_below(&self, score: f64, or_equal: bool) -> usize {
        let place = ordered(score) + u64::from(or_equal);
        self.ranked.find(&place.to_be_bytes()).0
    }

    /// Returns how many members have a lower score, or the same one and sort first.
    pub fn below(&self, score: f64, member: &[u8]) -> usize {
        self.ranked.find(&entry(score, member)).0
    }

    fn unrank(&mut self, entry: &[u8]) {
        let (at, _) = self.ranked.find(entry);
        self.ranked.remove(at..at + 1);
    }
}

/// Returns a member's entry in the index by score.
pub(crate) fn entry(score: f64, member: &[u8]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(SCORE_BYTES + member.len());
    entry.put_u64(ordered(score));
    entry.put_slice(member);
    entry
}

/// Maps a score to an integer of the same order. No score maps to the maximum integer.
fn ordered(score: f64) -> u64 {
    assert!(!score.is_nan(), "a score is a number");
    // Normalizes negative zero.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// Decodes a stored score.
pub fn score_of(entry: &[u8]) -> f64 {
    let bits = u64::from_be_bytes(*entry.first_chunk().expect("it was made with its score"));
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits & !SIGN })
}
