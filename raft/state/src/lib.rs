//! The state machine of a shard: a pure function of its log.
//!
//! ```text
//!   machine      apply(entry) -> replies, changed keys; the content of snapshots
//!   commands     SET, HGET, ZADD, ...: one declaration each
//!   permissions  what a user's rights allow
//!   keyspace     keys, deadlines, eviction, rollback
//!   idempotency  what makes a retry count once
//!   sessions     sessions and locks
//!   values       hashes, lists, sets, streams, ...: as they are stored
//!   context      a command's budgets and random seed; `limit` has their errors
//!   entry        log entries, requests, replies, and their bytes
//!   failure      why a command failed
//!   rules        what each release has changed, so that old entries keep their results
//! ```
//!
//! The crate depends on no runtime, clock or Raft library, so nothing in it can differ between replicas.

pub mod commands;
pub mod context;
pub mod entry;
pub mod failure;
pub mod idempotency;
pub mod keyspace;
pub mod limit;
pub mod machine;
pub mod permissions;
pub mod relocation;
pub mod rules;
pub mod sessions;
pub mod values;

/// Returns the seed of a test: `STEADFAST_TEST_SEED`, or a fixed default.
#[cfg(test)]
fn test_seed() -> u64 {
    let seed = std::env::var("STEADFAST_TEST_SEED");
    seed.map_or(1, |text| text.parse().expect("STEADFAST_TEST_SEED is a number"))
}
