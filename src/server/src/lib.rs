//! The process of a node: its ports, and the protocols that they speak.
//!
//! ```text
//!   process -> listener -> http, resp, memcached -> steadfast_service
//! ```

mod access;
pub mod allocator;
pub mod dev_link;
mod diagnostics;
mod directory;
mod http;
mod listener;
mod memcached;
pub mod memory;
mod ports;
pub mod process;
mod resp;
#[cfg(feature = "simulation")]
pub mod simulated;
mod slow_request;
mod sys;
pub mod telemetry;
mod tls;

/// Whether the server was compiled without optimisation.
pub const IS_UNOPTIMISED: bool = cfg!(unoptimised);
