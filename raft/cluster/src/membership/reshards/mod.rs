//! Splits and merges (decision 46): [`steadfast_state::machine::meta::reshards`] has their phases.
//!
//! ```text
//!   leader of shard 0   asks: all drafted? -- decided ----------------------- asks: all saved? -- retired
//!   parent's leader                             '-- Seal
//!   each node           drafts the children .......... '-- opens them, elects, snapshots            erases the parents
//! ```
//!
//! [`driver`] is the first line, [`replicas`] the other two. Requests wait from the decision until a child's first
//! commit. [`requests`] checks the splits and merges that operators ask for, [`auto`] begins those of the
//! policy, and [`split_point`] finds where to split.
//!
//! # Invariants
//!
//! 1. A child begins only from parents that have applied their seals, so no slot is ever served by two shards.
//! 2. Parents are retired only once a majority of each child's replicas has a verified snapshot. Until then a child
//!    that has lost its memory is derived again.
//! 3. A change is decided only once the parents have finished their direct commits, so no seal waits for another data
//!    shard.

pub(super) mod auto;
pub(super) mod driver;
pub(super) mod replicas;
pub(super) mod requests;
pub mod split_point;
