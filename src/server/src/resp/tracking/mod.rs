//! `CLIENT TRACKING`: tells clients that cache values when to drop them (decision 26).
//!
//! ```text
//!   connection   registers its reads --> table <-- the tail of all shards' changes
//!                                          |
//!   the same or another connection  <--  inbox
//! ```
//!
//! A client never keeps a value without an invalidation following any later change:
//!
//! 1. A key is registered before it is read, and the read is linearizable. So every change that the read misses is
//!    reported after the registration. For [`scripts`], changes are remembered until their keys are known.
//! 2. An invalidation that may have overtaken the reply about its key is repeated after that reply.
//! 3. What the table or an inbox has no room for is invalidated, never forgotten.
//! 4. The reply to a connection's own write waits for the invalidations that the write causes. So do
//!    [some later commands](order).
//! 5. `NOLOOP` drops the events of a key only if there are no more than the connection has surely caused. Without
//!    `NOLOOP`, so does a script's change of a key that the client cannot have cached: one that was not tracked, that
//!    the script did not read before, and that no other script of the pipeline has used.
//! 6. What cannot be [redirected](redirect) is reported.
//!
//! A user hears only of keys that it may read or watch in their database. When its rights change, it drops everything.

pub(super) mod connection;
pub(super) mod inbox;
mod order;
mod own_writes;
pub(super) mod redirect;
mod scripts;
pub(super) mod table;
pub(super) mod visibility;
