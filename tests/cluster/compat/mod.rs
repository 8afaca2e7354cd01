//! Compatibility with the releases: their data opens, and they can be upgraded one node at a time.
//!
//! ```text
//!   releases   the list of releases, and their programs
//!   session    a client of one node: HTTP, the Redis and memcached protocols, and the command line
//!   writes     every kind of entry that a release can log
//!   across_shards, coordination   those that came with 0.3
//!   contents   everything that a client can see, to compare
//!   archives   opens the data directories in tests/released, restores their backups, and records new ones
//!   founders   `cluster init` between two releases
//!   upgrade    rolling upgrades and rollbacks
//! ```

mod across_shards;
mod archives;
mod contents;
mod coordination;
mod founders;
mod releases;
mod session;
mod upgrade;
mod writes;
