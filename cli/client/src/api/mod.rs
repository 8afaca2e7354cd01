//! What goes over the wire.
//!
//! Responses may gain fields. A field goes only with an upgrade step, and if the previous release's client can do without it.

pub mod activity;
pub mod backup;
pub mod bulk;
pub mod cache;
pub mod channel;
pub mod cluster;
pub mod command;
pub mod dev;
pub mod diagnostics;
pub mod escape;
pub mod header;
pub mod health;
pub mod incr;
pub mod jobs;
pub mod key;
pub mod library;
pub mod limits;
pub mod list;
pub mod many;
pub mod membership;
#[doc(hidden)]
pub mod moves;
pub mod namespace;
pub mod number;
pub mod ops;
pub mod prefix;
pub mod problem;
pub mod routing;
pub mod schema;
pub mod session;
pub mod skipped;
pub mod slot;
pub mod ttl;
pub mod txn;
pub mod units;
pub mod users;
pub mod watch;

use std::time::Duration;

/// The default read timeout.
pub const READ_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// The default write timeout.
pub const WRITE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Longest key that a request names, in bytes.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// Longest key of a Redis command or an import. A server may be set to refuse shorter ones.
pub const LONG_KEY_BYTES_MAX: usize = 256 << 10;
/// The number of databases. The first is 0.
pub const DATABASES: u8 = 16;
/// Longest value, in bytes. A server refuses shorter ones too: those over its `value_bytes_max`, 32 MiB by default.
pub const VALUE_BYTES_MAX: usize = 256 << 20;

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}
