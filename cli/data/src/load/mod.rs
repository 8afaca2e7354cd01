//! The one way in which restores and replicators put keys into a cluster (decision 49).
//!
//! ```text
//!   keys --> patches --> staging --> batch --> cluster: one transaction, which also advances a checkpoint
//! ```
//!
//! A batch counts once, however late or often it arrives, and a key that takes several batches appears with the last.

use steadfast_state::entry::call::RedisCall;

pub(crate) mod cluster;
pub(crate) mod staging;

/// A batch takes no more calls once it has this many, or this many bytes.
pub(crate) const BATCH_CALLS: usize = 2_000;
pub(crate) const BATCH_BYTES: usize = 384 << 10;

#[derive(Debug, Default)]
pub(crate) struct CallBatch {
    pub(crate) calls: Vec<RedisCall>,
    bytes: usize,
}

impl CallBatch {
    pub(crate) fn push(&mut self, call: RedisCall) {
        self.bytes += call.encoded_bytes();
        self.calls.push(call);
    }

    pub(crate) fn is_full(&self) -> bool {
        BATCH_CALLS <= self.calls.len() || BATCH_BYTES <= self.bytes
    }
}
