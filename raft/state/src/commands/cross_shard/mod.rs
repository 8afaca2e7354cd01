//! Runs requests whose keys are on several shards, as if one shard had them all (decision 37).
//!
//! ```text
//!   request   conditions, transactions and batches
//!   call      one call: on its shard, split by key, or on gathered copies of its keys
//!   split     the calls that work key by key
//!   keyspace  the shards in use: what each has read and written, and savepoints across them
//!   stage     a copy of one shard, here or at its leader
//! ```
//!
//! Nothing is changed here. The result is a part for each shard, which a [two-phase commit](crate::entry::two_phase)
//! applies.

mod call;
pub mod keyspace;
mod request;
pub mod sessions;
pub mod split;
pub mod stage;
mod takeover;
