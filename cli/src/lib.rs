//! The commands of steadfast that talk to a cluster, on [`steadfast_client`].
//!
//! ```text
//!   command   arguments -> an Output
//!   output    an Output -> stdout, as a table, as JSON or raw
//! ```
//!
//! Beside them, for the tools: `launch` runs servers on this machine, `html` draws reports, and `memcached_text` parses
//! memcached's replies.

// Programs written for releases 0.1 to 0.3 find the client here.
pub use steadfast_client::{self as client, api, exit};

#[cfg(feature = "commands")]
pub mod command;
#[cfg(feature = "commands")]
pub mod html;
#[cfg(feature = "commands")]
pub mod launch;
#[cfg(feature = "commands")]
pub mod memcached_text;
#[cfg(feature = "commands")]
pub mod output;
#[cfg(feature = "commands")]
mod sys;
