//! The commands that fill a cluster from another store while that one serves (decision 49).
//!
//! ```text
//!   a Redis    --PSYNC-->   redis    --+
//!                                      +--> replayer --> the cluster, closed to clients' writes
//!   a cluster  --marks-->   standby  --+
//! ```
//!
//! They share one way of replaying: each batch of calls is a transaction that also advances the checkpoint, on
//! condition of the one before. So a change counts once whoever is killed, and a replicator keeps nothing on its own disk.

mod file_batches;
pub(crate) mod handover;
pub(crate) mod promote;
pub(crate) mod redis;
mod replayer;
pub(crate) mod standby;
