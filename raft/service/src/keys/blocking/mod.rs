//! Requests that block until a key changes.
//!
//! ```text
//!   read    reads that wait for a change, or for the value that another client fetches
//!   call    BLPOP, XREAD and similar
//!   queues  their clients, in order of arrival: one waiter per key hands out turns
//!   probes  the reads that check their keys
//! ```

mod call;
mod probes;
mod queues;
pub mod read;

pub use call::{BlockingCall, WakeReason};
pub use queues::{BlockedClientQueues, QueuePlace};
pub use read::{FillPolicy, FillRead, LongPollRead, LongPollReadError};
