//! Range bounds of sorted sets, by score and by member.

use std::ops::Range;

use crate::commands::number::parse_nearest_f64;
use crate::failure::Failure;
use crate::values::zset::SortedSet;

#[derive(Clone, Debug, PartialEq)]
pub struct RangeBound<T> {
    value: T,
    is_inclusive: bool,
}

/// Reads a score, which may have a `(` before it.
pub(crate) fn parse_score_bound(text: &[u8]) -> Result<RangeBound<f64>, Failure> {
    let (text, is_inclusive) = match text {
        [b'(', rest @ ..] => (rest, false),
        _ => (text, true),
    };
    // Redis is lenient here: it skips leading spaces, takes nothing for 0, and lets numbers overflow.
    let value = if text.is_empty() { Some(0.0) } else { parse_nearest_f64(text.trim_ascii_start()) };
    let value = value.ok_or(Failure::invalid_argument("min or max is not a float"))?;
    Ok(RangeBound { value, is_inclusive })
}

#[derive(Clone, Debug, PartialEq)]
pub enum LexBound {
    Min,
    Max,
    At(RangeBound<Vec<u8>>),
}

/// Reads a member after a `[` or a `(`, or `-`, or `+`.
pub(crate) fn parse_lex_bound(text: &[u8]) -> Result<LexBound, Failure> {
    let at = |rest: &[u8], is_inclusive| LexBound::At(RangeBound { value: rest.to_vec(), is_inclusive });
    match text {
        b"-" => Ok(LexBound::Min),
        b"+" => Ok(LexBound::Max),
        [b'[', rest @ ..] => Ok(at(rest, true)),
        [b'(', rest @ ..] => Ok(at(rest, false)),
        _ => Err(Failure::invalid_argument("min or max not valid string range item")),
    }
}

impl SortedSet {
    /// Returns the ranks of the members whose scores are within a range.
    pub(crate) fn ranks_by_score(&self, min: &RangeBound<f64>, max: &RangeBound<f64>) -> Range<usize> {
        let start = self.count_below_score(min.value, !min.is_inclusive);
        start..self.count_below_score(max.value, max.is_inclusive).max(start)
    }

    /// Returns the ranks of the members that are within a range. As in Redis, members must ascend with their ranks.
    pub(crate) fn ranks_by_lex(&self, min: &LexBound, max: &LexBound) -> Range<usize> {
        let start = self.lex_bound_rank(min, false);
        start..self.lex_bound_rank(max, true).max(start)
    }

    fn lex_bound_rank(&self, name: &LexBound, is_max: bool) -> usize {
        let RangeBound { value, is_inclusive } = match name {
            LexBound::Min => return 0,
            LexBound::Max => return self.len(),
            LexBound::At(bound) => bound,
        };
        let is_below = |member: &[u8]| member < &value[..] || *is_inclusive == is_max && member == value;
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
