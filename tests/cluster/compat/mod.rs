//! Compatibility with the releases: the data of each opens, and the previous one can be upgraded one node at a time.
//!
//! ```text
//!   releases   the list of releases, and their programs
//!   session    a client of one node: HTTP, the Redis and memcached protocols, and the command line
//!   writes     every kind of entry that a release can log
//!   across_shards, coordination   those that came with 0.3
//!   removals   every way to remove keys and items
//!   contents   everything that a client can see, to compare
//!   archives   opens the data directories in tests/released, restores their backups, and records new ones
//!   founders   `cluster init` between two releases
//!   upgrade    rolling upgrades and rollbacks
//!   old_nodes  this build among the nodes of releases before the previous one
//! ```

mod across_shards;
mod archives;
mod contents;
mod coordination;
mod founders;
mod old_nodes;
mod releases;
mod removals;
mod session;
mod upgrade;
mod writes;
