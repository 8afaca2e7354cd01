//! Runs requests whose keys are on several shards, as if one shard had them all (decision 37). Nothing is changed here:
//! the result is a part for each shard, which a [two-phase commit](crate::entry::two_phase) applies.
//!
//! # Glossary
//!
//! These words mean the same here, in `routing::cross_shard` and in the replica.
//!
//! | Word | Meaning |
//! |---|---|
//! | coordinator | the leader of shard 0, which runs and commits the requests across shards that are not direct |
//! | batch | the requests that the coordinator runs one after another, and commits together |
//! | participant | a shard that a batch reads or writes, represented by its leader |
//! | hold | a brief pause of a participant's writes, in memory only; a *token* names it |
//! | workspace | a private copy of a held participant, on which the batch runs |
//! | part | one participant's share of a commit: its writes, and the slots that the batch used |
//! | prepare | a participant logs its part, which ends the hold and locks the part's slots |
//! | decide | shard 0 logs whether the batch commits: the instant at which the batch takes effect |
//! | finish | a participant applies or drops its part, and unlocks the slots |
//! | validate | a participant of a batch without writes confirms that its hold was never broken |
//! | direct commit | a commit that the request's own node runs, without holds or workspaces |
//! | share | what one shard runs of a direct commit's request |
//! | home | the shard that decides a direct commit, in place of shard 0 |
//!
//! # Files
//!
//! ```text
//!   request    conditions, transactions and lists of calls
//!   pooling    the shares of quotas, for a request that frees in one shard what it adds in another
//!   sessions   fences, ephemeral keys and sequential keys
//!   call       one call: on its shard, split by key, or on gathered copies of its keys
//!   split      the calls that work key by key
//!   shares     the requests that need no coordinator
//!   keyspace   the participants: what was read and written on each, and savepoints across them
//!   prediction a script's calls for a participant on another node, answered ahead of it
//!   mirror     the keys from which they are answered
//!   workspace  the copy of one participant, and the messages that it answers
//! ```

mod call;
pub mod keyspace;
mod mirror;
mod pooling;
mod prediction;
mod request;
pub mod sessions;
pub mod shares;
pub mod split;
mod takeover;
pub mod workspace;
