//! Compatibility with the releases: their data opens, and they can be upgraded one node at a time.
//!
//! ```text
//!   releases   the list of releases, and their programs
//!   session    a client of one node: HTTP, the Redis protocol and the command line
//!   writes     every kind of entry that a release can log
//!   contents   everything that a client can see, to compare
//!   archives   opens the data directories in tests/released, and records new ones
//!   upgrade    rolling upgrades and rollbacks
//! ```

mod archives;
mod contents;
mod releases;
mod session;
mod upgrade;
mod writes;
