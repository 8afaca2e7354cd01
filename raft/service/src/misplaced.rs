//! The one loop that places a request on shards again, after a split or merge.
//!
//! The router refuses such a request as `Misplaced`. But a shard that is being replaced may fail it for another reason
//! first, such as a lost upload or view, and peers know no such refusal. So a changed slot map is what decides.

/// Evaluates `attempt`, which places a request on shards and runs it, and again if it fails while shards are split or
/// merged. A write that is not idempotent names the errors `after` which it may be repeated.
///
/// This is a macro because attempts borrow their request mutably, and rustc cannot prove such an async closure `Send`.
macro_rules! retry_misplaced {
    ($node:expr, $attempt:expr) => {
        retry_misplaced!($node, $attempt, after = _)
    };
    ($node:expr, $attempt:expr, after = $error:pat) => {
        loop {
            let ctx = &$node.inner.ctx;
            let placed_by = ctx.slot_map_epoch();
            match $attempt {
                Err($error) if ctx.has_resharded_since(placed_by) => {}
                result => break result,
            }
        }
    };
}

pub(crate) use retry_misplaced;
