//! Scripts test single commands; property tests check invariants over any log.

#![cfg(test)]

mod batches;
mod charges;
mod codec;
mod content;
mod cross_shard;
mod databases;
mod direct;
mod ephemeral;
mod events;
mod eviction;
mod idempotency;
mod items;
mod namespaces;
mod operations;
mod properties;
mod ranges;
mod recovery;
mod released;
mod relocation;
mod reshards;
mod scripts;
mod sessions;
mod transactions;
mod uploads;
mod work;

/// Returns the seed of a test: `STEADFAST_TEST_SEED`, or a fixed default.
fn test_seed() -> u64 {
    let seed = std::env::var("STEADFAST_TEST_SEED");
    seed.map_or(1, |text| text.parse().expect("STEADFAST_TEST_SEED is a number"))
}
