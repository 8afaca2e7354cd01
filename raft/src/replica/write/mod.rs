//! The write path of a leader: admission, batching, scripts and eviction, up to the proposal.

mod ahead;
pub(crate) mod budget;
pub mod capacity;
mod entry;
pub(crate) mod error;
pub mod eviction;
pub mod gather;
pub(crate) mod growth;
pub mod headroom;
pub mod hold;
mod loan;
pub mod pacer;
pub mod propose;
pub mod returning;
pub(crate) mod script_runner;
pub mod scripts;
pub(crate) mod submit;
pub mod tags;
mod window;
