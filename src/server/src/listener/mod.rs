//! What the client ports of all protocols share, from `accept` to close.
//!
//! ```text
//!   listening    TCP ports and Unix sockets
//!   accept       the accept loop, socket options, TLS and shutdown, for a `ClientProtocolServer`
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
mod listening;
mod responses;
mod socket;

pub(crate) use accept::{AcceptedSocket, ClientListener, ClientProtocolServer};
pub(crate) use budget::{MemoryReservation, SMALL_BYTES, STALL_CHECK_INTERVAL, SlowClientTimeBudget};
pub(crate) use connections::{
    ConnectionLimitPolicy, ConnectionSlot, ConnectionTable, ConnectionTableEntry, SPARE_CONNECTIONS,
};
pub(crate) use draining::{DrainSignal, ShutdownPhase};
pub(crate) use listening::ListeningSocket;
pub(crate) use responses::{ResponseBudget, ResponseReservation};
pub(crate) use socket::{
    READ_BYTES, SharedSocketReadHalf, TimeoutWriter, WRITE_TIMEOUT, drain_before_close, read_via_shared_buffer,
};
