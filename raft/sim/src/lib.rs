//! Simulated machines, with their clocks, disks and network, which tests drive from a seed. No program links this crate.

pub mod clock;
pub mod disk;
pub mod machine;
pub mod net;
#[cfg(feature = "paused-time")]
mod runtime;

#[cfg(feature = "paused-time")]
pub use self::runtime::{paused_runtime, simulate};

/// Returns the rounds of a randomized test: `few`, scaled by how far `STEADFAST_TEST_ROUNDS` is above its default of 3.
pub fn test_rounds(few: u64) -> u64 {
    let rounds = std::env::var("STEADFAST_TEST_ROUNDS").map(|text| text.parse::<u64>());
    few * rounds.map_or(3, |rounds| rounds.expect("STEADFAST_TEST_ROUNDS is a number")).max(3) / 3
}

/// Returns the seed of a test: `STEADFAST_TEST_SEED`, or a fixed default.
pub fn test_seed() -> u64 {
    let seed = std::env::var("STEADFAST_TEST_SEED");
    seed.map_or(1, |text| text.parse().expect("STEADFAST_TEST_SEED is a number"))
}
