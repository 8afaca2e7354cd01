//! Requests whose keys are on several shards (decision 37). The leader of shard 0 coordinates them all, one batch at a
//! time, so they never conflict with each other, and clients of a hot key share commits.
//!
//! ```text
//!   coordinator                         each participant's leader                   shard 0
//!   hold ------------------------------> proposes nothing, says where its log is
//!   runs the batch on copies
//!   prepare ---------------------------> logs its part, which locks its slots
//!   decide --------------------------------------------------------------------->  logs the commit and the replies
//!   finish ----------------------------> applies the part, unlocks
//!   replies
//! ```
//!
//! A batch that writes nothing logs nothing: its leaders confirm that they still led, and still held.
//!
//! [`request`] is a request's side, [`queue`] where it waits, [`commit`] the coordinator's, [`run`] the copies, [`participant`] a shard's side,
//! and [`recovery`] what happens when a coordinator is gone.
//!
//! # Invariants
//!
//! 1. A part is the very next entry after the state that it ran on. From then until it is finished, nothing reads or
//!    changes its slots. So a batch takes effect at one instant, when it is decided.
//! 2. Only shard 0's log commits, and only in the term that the commit's id names. A participant never gives up by
//!    itself.
//! 3. Timeouts only abort. A batch that was aborted runs again from the start.

pub(crate) mod commit;
pub(super) mod cut;
pub(super) mod participant;
pub(crate) mod queue;
pub(crate) mod recovery;
mod request;
mod run;
