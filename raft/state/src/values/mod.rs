//! The types of values, as they are stored. What commands do with them is in [`crate::commands`].

pub mod bloom;
pub mod bucket;
pub mod collection;
pub(crate) mod edit;
pub mod hash;
pub mod list;
pub mod map;
pub(crate) mod packed;
pub(crate) mod range;
mod relocation;
pub mod sequence;
pub mod set;
pub mod stream;
pub mod zset;

#[cfg(test)]
mod tests;
