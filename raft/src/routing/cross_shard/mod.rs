//! Requests whose keys are on several shards (decision 37). The leader of shard 0 coordinates them, one batch at a
//! time, so they never conflict with each other, and clients of a hot key share commits. In a cluster with more nodes
//! than a shard has replicas, small requests go around it by a [`direct`] commit, which [`settling`] ends.
//! [`steadfast_state::commands::cross_shard`] has the glossary.
//!
//! ```text
//!   coordinator                         each participant's leader                   shard 0
//!   hold ------------------------------> proposes nothing, says where its log is
//!   runs the batch on workspaces
//!   prepare ---------------------------> logs its part, which locks its slots
//!   decide --------------------------------------------------------------------->  logs the commit and the replies
//!   replies
//!   finish ----------------------------> applies the part, unlocks
//! ```
//!
//! A batch that writes nothing logs nothing: each participant validates that it still led, and still held.
//!
//! A [`request`] waits in the [`queue`]. The coordinator [runs](executor) a batch and [commits](commit) it, by asking each
//! [`participant`]. [`recovery`] finishes the parts of a coordinator that is gone, and a [`cut`] serves backups.
//!
//! # Invariants
//!
//! 1. A part is the very next entry after the state that it ran on. From then until it is finished, nothing reads or
//!    changes its slots. So a batch takes effect at one instant, when it is decided.
//! 2. Only shard 0's log commits, and only in the term that the commit's id names. A participant never gives up by
//!    itself.
//! 3. Timeouts only abort. A batch that was aborted runs again from the start.

pub mod commit;
pub mod cut;
pub(super) mod direct;
mod executor;
pub(super) mod participant;
pub mod queue;
pub mod recovery;
mod request;
pub(super) mod settling;
