//! The commands that read whole shards, from a backup or from stopped nodes. They are here and not in `cli`, because
//! they need the state machine. At most one shard is in memory at a time.

mod archive;
pub(crate) mod create;
mod description;
pub(crate) mod export;
mod lost_nodes;
pub(crate) mod namespaces;
mod pending;
pub(crate) mod rdb;
pub(crate) mod recover;
pub(crate) mod restore;
mod stopped;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
