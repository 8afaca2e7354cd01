//! The commands of steadfast that talk to a cluster, on [`steadfast_client`].
//!
//! ```text
//!   command   arguments -> an Output
//!   output    an Output -> stdout, as a table, as JSON or raw
//! ```
//!
//! Beside them, for the tools: `launch` runs servers on this machine, `html` draws reports, and `memcached_text` parses
//! memcached's replies.

pub mod command;
pub mod html;
pub mod launch;
pub mod memcached_text;
pub mod output;
mod sys;
