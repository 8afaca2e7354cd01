//! The read paths: linearizable at the leader or a follower, under a lease, and stale.

pub mod coalesce;
pub mod confirm;
pub mod keys;
pub mod lease;
pub mod linearizable;
pub mod locks;
pub mod paged;
pub mod read_index;
pub mod scan;
mod sessions;
pub mod stale;
pub mod ticket;
pub mod together;
