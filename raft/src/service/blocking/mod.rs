//! Requests that block until a key changes.
//!
//! ```text
//!   read    reads that wait for a change, or for the value that another client fetches
//!   lock    clients that wait for a lock, or for its holder to change
//!   call    BLPOP, XREAD and similar
//!   queues  their clients, in order of arrival: one waiter per key hands out turns
//!   waiter  the loop that reads and queues wait in
//! ```

mod call;
mod lock;
mod queues;
mod read;
pub(crate) mod waiter;

pub use call::{BlockingCall, WakeReason};
pub use lock::{LockRelease, LockWait, WaitEnd};
pub use queues::{BlockedClientQueues, WaitQueueTicket};
pub use read::{FillLeaseAndStaleDurations, GetOrLeaseResult, LongPollRead, LongPollReadError};
