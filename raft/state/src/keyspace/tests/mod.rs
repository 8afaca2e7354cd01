//! The trees and sequences against simple models.

mod in_place;
pub(crate) mod tree;
