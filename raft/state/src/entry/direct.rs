//! What shards log of a *direct commit*, by which a small request takes effect on several shards without the coordinator
//! (decision 47). Since 0.4.
//!
//! ```text
//!   each participant   request as a Part |                       | Finish
//!   the home                             | request as a Decision |          ... Forget
//! ```

use steadfast_codec::layout;
use steadfast_codec::types::{BootNumber, NodeId, ShardId};

/// Names a direct commit by the process that began it. A node's later ones have greater ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirectCommitId {
    pub node: NodeId,
    pub boot: BootNumber,
    pub sequence: u64,
}

/// Makes a request one shard's share of a direct commit. A share that meets a locked slot is refused, and never waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectRole {
    /// The request is run and undone. If it agrees to the commit, it locks its slots until it is finished.
    Part { id: DirectCommitId, home: ShardId },
    /// The commit point. The request takes effect if it agrees, and with it the parts.
    Decision {
        id: DirectCommitId,
        participants: Vec<ShardId>,
        /// The sequences of the same process's earlier commits whose decisions nobody needs any more.
        finished: Vec<u64>,
    },
}

/// A step of a direct commit that has no request. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectStep {
    /// In a participant: applies or drops the part, and unlocks its slots.
    Finish { id: DirectCommitId, is_committed: bool },
    /// In the home: accepted if the commit is decided. Otherwise it never will be, nor its node's earlier ones.
    Resolve(DirectCommitId),
    /// In the home: drops the decisions of commits whose parts are all finished.
    Forget(Vec<DirectCommitId>),
}

layout!(struct DirectCommitId { node, boot, sequence });
layout!(enum DirectRole, "role in a direct commit" {
    1 => Part { id, home },
    2 => Decision { id, participants, finished },
});
layout!(enum DirectStep, "step of a direct commit" {
    1 => Finish { id, is_committed },
    2 => Resolve(id),
    3 => Forget(ids),
});
