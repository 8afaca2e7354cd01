//! What the client ports of all protocols share, from `accept` to close.
//!
//! ```text
//!   accept       the accept loop, socket options, TLS and shutdown, for a `ClientProtocol`
//!   connections  the connection limit, and the eviction of idle and stalled clients
//!   responses    the budget for large responses that clients have not read yet
//!   budget       memory that connections wait for, and how slow its holders may be
//!   draining     the phases of a shutdown
//!   socket       write timeout, shared read buffer, lingering close
//! ```

mod accept;
mod budget;
mod connections;
mod draining;
mod responses;
mod socket;

pub(crate) use accept::{AcceptedSocket, ClientListener, ClientProtocol};
pub(crate) use budget::{
    MemoryBudget, Reservation, SMALL_BYTES, STALL_CHECK_INTERVAL, StallAllowance,
};
pub(crate) use connections::{
    CONNECTIONS_MAX, ConnectionSlot, ConnectionState, ConnectionTable, SPARE_CONNECTIONS, WhenFull,
};
pub(crate) use draining::{Draining, ShutdownPhase};
pub(crate) use responses::{ResponseBudget, ResponseShare};
pub(crate) use socket::{
    READ_BYTES, SharedReader, TimedWriter, WRITE_TIMEOUT, linger, read_through_scratch,
};
