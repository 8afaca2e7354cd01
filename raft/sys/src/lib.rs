//! The machine below a node: time, disk, network and threads. Nodes use them through traits, so that tests can put the
//! simulated ones of `raft/sim` in their place.

pub mod clock;
pub mod disk;
pub mod job;
pub mod memory;
pub mod mutant;
pub mod net;
pub mod progress;
pub mod runtime;
