//! Converts the items of a live memcached to import lines.
//!
//! ```text
//!   connection --> key_list   all keys, in a file
//!            `---> server     their values, flags and expiry: a line for each key of the list
//! ```

mod connection;
pub(super) mod key_list;
pub(super) mod server;
#[cfg(test)]
mod tests;
