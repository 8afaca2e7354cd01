//! Runs servers on this machine, for `steadfast dev`, the benchmarks, the fault harness and the tests.
//!
//! Nothing outlives the program that started it, even after `kill -9`: the kernel kills a node
//! with its parent ([`node_start_args`]), and a process of its own removes a [`ScratchDir`].

mod node;
mod ports;
mod process;
mod ready;
mod scratch;

pub use node::{RedisAddresses, die_with_parent, node_start_args};
pub use ports::{claim_port, find_free_port_range, is_port_free};
pub use process::ServerProcess;
pub use ready::{ServerStartupWaitError, block_until_ready, wait_until_ready};
pub use scratch::ScratchDir;

pub use crate::sys::is_hangup_ignored;
