//! The replicated core of steadfast.
//!
//! ```text
//!   service    `Node`: the front that protocols call
//!   cluster    placement, status, membership, bootstrap
//!   routing    a request's way to its shard's leader
//!   node       one process: data directory, open replicas
//!   replica    one member of one Raft group                 (openraft)
//!   transport  framed connections between nodes
//!   snapshot   one fresh database per snapshot              (sled)
//!   wal        one log for all shards, one fsync per batch
//!   sys        clock, disk, network, threads: real and simulated
//!   mutant     deliberate faults, in special builds
//!   latency    histograms with quantiles
//! ```
//!
//! Each layer uses only those below it. A test enforces that.

pub mod backup;
pub mod cluster;
pub mod latency;
pub mod mutant;
pub mod node;
pub mod replica;
pub(crate) mod routing;
pub mod service;
pub mod snapshot;
pub mod sys;
pub mod transport;
pub mod wal;

#[cfg(test)]
mod tests;

/// Returns the rounds of a randomized test: `few`, scaled by how far `STEADFAST_TEST_ROUNDS` is above its default of 3.
#[cfg(test)]
fn test_rounds(few: u64) -> u64 {
    let rounds = std::env::var("STEADFAST_TEST_ROUNDS").map(|text| text.parse::<u64>());
    few * rounds.map_or(3, |rounds| rounds.expect("STEADFAST_TEST_ROUNDS is a number")).max(3) / 3
}

/// Returns the seed of a test: `STEADFAST_TEST_SEED`, or a fixed default.
#[cfg(test)]
fn test_seed() -> u64 {
    let seed = std::env::var("STEADFAST_TEST_SEED");
    seed.map_or(1, |text| text.parse().expect("STEADFAST_TEST_SEED is a number"))
}
