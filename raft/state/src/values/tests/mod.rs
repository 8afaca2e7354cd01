//! Sequences and sorted sets against simple models.

pub(crate) mod sequence;
pub(crate) mod sorted;
