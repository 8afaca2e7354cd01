//! Requests that block until a key changes.
//!
//! ```text
//!   read        reads that wait for a change, or for the value that another client fetches
//!   call        BLPOP, XREAD and similar
//!   queues      their clients at one port, in order of arrival: one watcher per key hands out turns
//!   waiters     who has waited longest, on all nodes
//!   precedence  later commands let those clients go first
//!   probes      the reads that check their keys
//! ```

mod call;
mod precedence;
mod probes;
mod queues;
pub mod read;
pub(crate) mod waiters;

pub use call::{BlockingCall, WakeReason};
pub use precedence::ContestedKeys;
pub use queues::{BlockedClientQueues, QueuePlace};
pub use read::{FillPolicy, FillRead, LongPollRead, LongPollReadError};
