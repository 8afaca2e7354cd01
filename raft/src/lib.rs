//! The replicated core of steadfast.
//!
//! ```text
//!   service    `Node`: the front that protocols call
//!   cluster    placement, status, membership, bootstrap
//!   routing    a request's way to its shard's leader
//!   node       one process: data directory, open replicas
//!   replica    one member of one Raft group                 (openraft)
//!   latency    histograms with quantiles
//! ```
//!
//! Each layer uses only those below it. A test enforces that.

pub mod backup;
pub mod cluster;
pub mod latency;
pub mod node;
pub mod replica;
pub(crate) mod routing;
pub mod service;

#[cfg(test)]
mod tests;
