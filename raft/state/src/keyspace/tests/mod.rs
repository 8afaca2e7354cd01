//! The trees and sequences against simple models.

pub(crate) mod tree;
