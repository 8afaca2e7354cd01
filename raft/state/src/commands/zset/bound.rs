//! Range bounds of sorted sets, by score and by member.

use std::ops::Range;

use crate::commands::number::nearest;
use crate::failure::Failure;
use crate::values::zset::SortedSet;

/// A range bound.
#[derive(Clone, Debug, PartialEq)]
pub struct Bound<T> {
    /// Where it is.
    at: T,
    /// Whether it is inclusive.
    is_included: bool,
}

/// Reads a score, which may have a `(` before it.
pub fn score(text: &[u8]) -> Result<Bound<f64>, Failure> {
    let (text, is_included) = match text {
        [b'(', rest @ ..] => (rest, false),
        _ => (text, true),
    };
    // Redis is lenient here: it skips leading spaces, takes nothing for 0, and lets numbers overflow.
    let at = if text.is_empty() { Some(0.0) } else { nearest(text.trim_ascii_start()) };
    let at = at.ok_or(Failure::invalid("min or max is not a float"))?;
    Ok(Bound { at, is_included })
}

/// A lexicographic bound.
#[derive(Clone, Debug, PartialEq)]
pub enum Name {
    /// Before all.
    First,
    /// After all.
    Last,
    /// At a member.
    At(Bound<Vec<u8>>),
}

/// Reads a member after a `[` or a `(`, or `-`, or `+`.
pub fn name(text: &[u8]) -> Result<Name, Failure> {
    let at = |rest: &[u8], is_included| Name::At(Bound { at: rest.to_vec(), is_included });
    match text {
        b"-" => Ok(Name::First),
        b"+" => Ok(Name::Last),
        [b'[', rest @ ..] => Ok(at(rest, true)),
        [b'(', rest @ ..] => Ok(at(rest, false)),
        _ => Err(Failure::invalid("min or max not valid string range item")),
    }
}

impl SortedSet {
    /// Returns the ranks of the members whose scores are within a range.
    pub fn within_scores(&self, min: &Bound<f64>, max: &Bound<f64>) -> Range<usize> {
        let start = self.ranks_below(min.at, !min.is_included);
        start..self.ranks_below(max.at, max.is_included).max(start)
    }

    /// Returns the ranks of the members that are within a range. As in Redis, members must ascend with their ranks.
    pub fn within_names(&self, min: &Name, max: &Name) -> Range<usize> {
        let start = self.below_name(min, false);
        start..self.below_name(max, true).max(start)
    }

    fn below_name(&self, name: &Name, is_max: bool) -> usize {
        let Bound { at, is_included } = match name {
            Name::First => return 0,
            Name::Last => return self.len(),
            Name::At(bound) => bound,
        };
        let is_below = |member: &[u8]| member < &at[..] || *is_included == is_max && member == at;
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.range(middle..middle + 1).all(|it| is_below(it.member.bytes())) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
