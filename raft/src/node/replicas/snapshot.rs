//! Snapshots and state hashes of local replicas, at an operator's request.

use steadfast_codec::types::ShardId;

/// Why no snapshot is known to have been taken. The earlier ones stand as they were.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotFailure {
    /// There is no replica of the shard here.
    #[error("this node has no replica of shard {shard}")]
    NoReplica {
        /// The number that was given.
        shard: ShardId,
    },
    /// Nothing has been applied yet, so there is nothing to keep.
    #[error("shard {shard} has applied nothing yet")]
    Nothing {
        /// The shard.
        shard: ShardId,
    },
    /// So many are asked for already that this one was not begun.
    #[error("snapshots of shard {shard} are requested faster than they are taken")]
    Overloaded {
        /// The shard.
        shard: ShardId,
    },
    /// The disk said no, or what was written could not be read back.
    #[error("the snapshot of shard {shard} failed: {why}")]
    Failed {
        /// The shard.
        shard: ShardId,
        /// What went wrong.
        why: String,
    },
    /// It was not begun by the deadline. It will be.
    #[error("the snapshot of shard {shard} is queued behind other shards; it will be taken")]
    Waiting {
        /// The shard.
        shard: ShardId,
    },
    /// It was not done by the deadline. It goes on.
    #[error("the snapshot of shard {shard} is still running")]
    Unfinished {
        /// The shard.
        shard: ShardId,
    },
}
