//! Snapshots and state hashes of local replicas, at an operator's request.

use steadfast_codec::types::ShardId;

/// Why a requested snapshot is not known to have been taken. Earlier snapshots stand as they were.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotRequestError {
    #[error("this node has no replica of shard {shard}")]
    NoReplica { shard: ShardId },
    #[error("shard {shard} has applied nothing yet")]
    NothingApplied { shard: ShardId },
    /// Too many snapshots are queued; the requested one was not started.
    #[error("snapshots of shard {shard} are requested faster than they are taken")]
    Overloaded { shard: ShardId },
    /// A disk error, or the snapshot failed verification.
    #[error("the snapshot of shard {shard} failed: {why}")]
    Failed { shard: ShardId, why: String },
    /// The snapshot was not begun by the deadline. It will be.
    #[error("the snapshot of shard {shard} is queued behind other shards; it will be taken")]
    StillQueued { shard: ShardId },
    /// The snapshot was not done by the deadline. It goes on.
    #[error("the snapshot of shard {shard} is still running{}", .progress.as_ref().map_or(String::new(), |it| format!("; {it}")))]
    StillRunning { shard: ShardId, progress: Option<String> },
}
