//! Commands on Bloom filters.

pub mod add;
pub mod get;
