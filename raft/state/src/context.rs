//! A call's inputs besides its arguments and the data: limits and a random seed.
//!
//! A logged call takes them from its entry, because replicas must agree (D4), including those of adjacent releases,
//! whose limits may differ.

use std::cell::Cell;
use std::collections::BTreeSet;

use steadfast_codec::limits;

use crate::entry::call::Output;
use crate::entry::request::{BatchOptions, RequestMode};
use crate::failure::Failure;
use crate::limit;

/// A call's limits and seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallContext {
    /// Most bytes of its reply.
    pub answer_bytes_max: usize,
    /// Most collection items that it may visit.
    pub visits_max: usize,
    /// Most bytes of a reply that it may build before it counts as having looked at too much. Only reads outside the
    /// log have this bound.
    pub built_bytes_max: usize,
    /// Its random seed.
    pub seed: u64,
}

impl CallContext {
    /// Returns the inputs of a call that is not from the log.
    pub fn outside(seed: u64) -> Self {
        let (answer_bytes_max, visits_max) = (limits::ANSWER_BYTES_MAX, limits::VISITS_MAX);
        Self { answer_bytes_max, visits_max, built_bytes_max: usize::MAX, seed }
    }

    /// Returns the same for a read that holds up other clients while it runs.
    pub fn quick(self) -> Self {
        Self {
            visits_max: limits::QUICK_VISITS_MAX,
            built_bytes_max: limits::QUICK_BYTES_MAX,
            ..self
        }
    }

    /// Returns the room that its reply has.
    pub(crate) fn room(self) -> ReplyBudget {
        ReplyBudget { left: self.answer_bytes_max, left_to_build: self.built_bytes_max }
    }

    /// Returns the inputs of a request's first command.
    pub(crate) fn of(mode: &RequestMode) -> Self {
        match mode {
            RequestMode::Single => Self::outside(0),
            RequestMode::Transaction { found_bytes_max, .. } => {
                let answer_bytes_max = usize::try_from(*found_bytes_max).unwrap_or(usize::MAX);
                Self { answer_bytes_max, ..Self::outside(0) }
            }
            RequestMode::Batch(options) => Self::by(options),
        }
    }

    /// Returns those of a batch's first call.
    pub(crate) fn by(batch: &BatchOptions) -> Self {
        let answer_bytes_max = usize::try_from(batch.output_bytes_max).unwrap_or(usize::MAX);
        let visits_max = usize::try_from(batch.visits_max).unwrap_or(usize::MAX);
        Self { answer_bytes_max, visits_max, built_bytes_max: usize::MAX, seed: batch.seed }
    }

    /// Returns the next call's inputs, with this much reply budget left.
    pub fn next(self, answer_bytes_max: usize) -> Self {
        Self { answer_bytes_max, seed: SeededRng::new(self.seed).draw(), ..self }
    }
}

/// A deterministic pseudorandom generator (SplitMix64).
#[derive(Clone, Copy, Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Begins with a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut drawn = self.0;
        drawn = (drawn ^ drawn >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        drawn = (drawn ^ drawn >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        drawn ^ drawn >> 31
    }

    /// Returns a number below `end`, which is not 0.
    pub fn below(&mut self, end: usize) -> usize {
        let scaled = (u128::from(self.draw()) * end as u128) >> 64;
        usize::try_from(scaled).expect("it is below a length")
    }

    /// Picks random indexes among `len` items for a client's count: that many distinct ones or, if it is negative,
    /// exactly its magnitude, with repeats allowed.
    pub fn items(
        &mut self,
        count: i64,
        len: usize,
        mut visits: VisitBudget<'_>,
    ) -> Result<Vec<usize>, Failure> {
        let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        let wanted = if count < 0 && 0 < len { wanted } else { wanted.min(len) };
        visits.take(wanted)?;
        Ok(match count {
            ..0 => (0..wanted).map(|_| self.below(len)).collect(),
            _ => self.several(wanted, len),
        })
    }

    /// Returns `count` different numbers below `end`, ascending.
    pub fn several(&mut self, count: usize, end: usize) -> Vec<usize> {
        // Floyd's: each subset is as likely as any other.
        let mut drawn = BTreeSet::new();
        for last in end - count..end {
            let at = self.below(last + 1);
            if !drawn.insert(at) {
                drawn.insert(last);
            }
        }
        drawn.into_iter().collect()
    }
}

/// A call's remaining budget of collection items to visit.
#[derive(Clone, Copy, Debug)]
pub struct VisitBudget<'a> {
    pub(crate) left: usize,
    /// Counts the items visited, for a read.
    pub(crate) taken: Option<&'a Cell<usize>>,
}

impl VisitBudget<'_> {
    /// Charges `count` items.
    pub fn take(&mut self, count: usize) -> Result<(), Failure> {
        self.left = self.left.checked_sub(count).ok_or(limit::VISITS)?;
        if let Some(taken) = self.taken {
            taken.set(taken.get() + count);
        }
        Ok(())
    }
}

/// A reply's remaining byte budget.
#[derive(Clone, Copy, Debug)]
pub struct ReplyBudget {
    left: usize,
    left_to_build: usize,
}

impl ReplyBudget {
    /// Charges a part of the reply. If it does not fit, the error suggests `instead`.
    pub fn take(&mut self, part: Output, instead: &str) -> Result<Output, Failure> {
        self.claim(part.bytes(), instead)?;
        Ok(part)
    }

    /// Charges `bytes`.
    pub fn claim(&mut self, bytes: usize, instead: &str) -> Result<(), Failure> {
        let too_large = || Failure::limit(format!("the answer would be too large; {instead}"));
        self.left = self.left.checked_sub(bytes).ok_or_else(too_large)?;
        self.left_to_build = self.left_to_build.checked_sub(bytes).ok_or(limit::VISITS)?;
        Ok(())
    }

    /// Returns the bytes that are left.
    pub fn bytes(self) -> usize {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries in logs were applied with these numbers.
    #[test]
    fn a_seed_draws_the_same_numbers_for_ever() {
        let mut rng = SeededRng::new(7);
        assert_eq!([rng.draw(), rng.draw()], [0x63cb_e1e4_5932_0dd7, 0x044c_3cd7_f43c_661c]);
        assert_eq!(rng.several(3, 3), [0, 1, 2]);
        assert_eq!(rng.several(4, 1_000).len(), 4);
        let mut met = [false; 5];
        (0..200).for_each(|_| met[rng.below(5)] = true);
        assert_eq!(met, [true; 5]);
    }
}
