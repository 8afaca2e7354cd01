//! Keys as lines of JSON. A large collection takes several lines.

pub mod export;
pub mod import;
pub mod items;
mod packed_strings;
