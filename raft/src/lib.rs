//! The Raft groups of a node, and a request's way to them.
//!
//! ```text
//!   routing    a request's way to its shard's leader
//!   node       one process: data directory, open replicas
//!   replica    one member of one Raft group                 (openraft)
//! ```
//!
//! Each layer uses only those below it. A test enforces that.

pub mod node;
pub mod replica;
pub mod routing;
