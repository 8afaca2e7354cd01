//! The trees and sequences against simple models.

pub(crate) mod sequence;
pub(crate) mod sorted;
pub(crate) mod tree;
