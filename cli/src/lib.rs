//! The public wire types, the Rust client and every CLI command of steadfast.
//!
//! ```text
//!   command   arguments -> an Output
//!   output    an Output -> stdout, as a table, as JSON or raw
//!   client    typed calls over HTTP; never retries a write that may have been applied
//!   api       wire types: JSON bodies, problems, keys in URLs
//! ```
//!
//! Each layer uses only those below it. The server uses `api` too, so that the two ends cannot
//! disagree. Beside them, for the tools: `launch` runs servers on this machine, `html` draws
//! reports, and `memcached_text` parses memcached's replies.

#[warn(missing_docs)]
pub mod api;
#[warn(missing_docs)]
pub mod client;
#[cfg(feature = "commands")]
pub mod command;
pub mod exit;
#[cfg(feature = "commands")]
pub mod html;
#[cfg(feature = "commands")]
pub mod launch;
#[cfg(feature = "commands")]
pub mod memcached_text;
#[cfg(feature = "commands")]
pub mod output;
