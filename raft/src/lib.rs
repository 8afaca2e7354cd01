//! The replicated core of steadfast.
//!
//! ```text
//!   node       router, identity, bootstrap: all that a process does
//!   shard      one Raft group: propose, read, status        (openraft)
//!   script     Lua, for leaders                              (mlua)
//!   transport  framed connections between nodes
//!   snapshot   one fresh database per snapshot              (sled)
//!   wal        one log for all shards, one fsync per batch
//!   state      apply(entry) -> replies, changed keys        (pure)
//!   data       operations on keys and values                (pure)
//!   command    log entries, and their bytes
//!   codec      the encoding of log, wire and snapshots
//!   clock disk net                                          (seams)
//!   types limits                                            (ids, keys, bounds)
//!   mutant     deliberate faults, in special builds
//! ```
//!
//! Each layer uses only those below it. A test enforces that.

pub mod clock;
pub mod codec;
pub mod command;
pub mod data;
pub mod disk;
pub mod limits;
pub mod mutant;
pub mod net;
pub mod node;
pub mod runtime;
pub mod script;
pub mod shard;
pub mod snapshot;
pub mod state;
pub mod transport;
pub mod types;
pub mod wal;

/// Returns the rounds of a randomized test: `few`, scaled by how far `STEADFAST_TEST_ROUNDS` is above its default of 3.
#[cfg(test)]
fn rounds(few: u64) -> u64 {
    let rounds = std::env::var("STEADFAST_TEST_ROUNDS").map(|text| text.parse::<u64>());
    few * rounds.map_or(3, |rounds| rounds.expect("STEADFAST_TEST_ROUNDS is a number")).max(3) / 3
}

/// Returns the seed of a test: `STEADFAST_TEST_SEED`, or a fixed default.
#[cfg(test)]
fn seed() -> u64 {
    let seed = std::env::var("STEADFAST_TEST_SEED");
    seed.map_or(1, |text| text.parse().expect("STEADFAST_TEST_SEED is a number"))
}
