//! Converts Redis keys, from an RDB file or a live server, to import lines.
//!
//! ```text
//!   dump.rdb --> rdb ----------+
//!                              +--> key, collection --> lines
//!   a server --> connection ---+                    `-> what was left out, and why
//!                  server                         libraries: function libraries, loaded after the keys
//! ```

mod collection;
pub mod connection;
mod key;
pub(super) mod libraries;
pub mod masters;
pub(super) mod rdb;
pub(super) mod server;
#[cfg(test)]
mod tests;
mod verifier;
