//! Changes to the cluster map when nodes join and leave (D8).
//!
//! A decision names the map version it was based on and is ignored at any other version. So concurrent
//! operators, or a deposed leader of the meta shard, never act on stale state. Reports (a node has joined,
//! a shard's voters have changed) name the change they belong to instead.

use steadfast_codec::types::{NodeId, OperationId, ReplicaId, ShardId};

/// What an operator asks of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Adds a node.
    Add {
        /// Where it is.
        addresses: Addresses,
        /// The zone it is in. Empty: none.
        zone: String,
    },
    /// Adds a node that takes over the replicas of `node`, which is then removed.
    Replace {
        /// The node to remove.
        node: NodeId,
        /// Where the new one is.
        addresses: Addresses,
        /// The zone it is in. Empty: none.
        zone: String,
    },
    /// Moves the node's replicas elsewhere, then removes it from the map.
    Remove {
        /// Which one.
        node: NodeId,
    },
    /// The node leads no shard and gets no more replicas. It keeps those it has.
    Drain {
        /// Which one.
        node: NodeId,
    },
    /// Undoes a drain.
    Undrain {
        /// Which node.
        node: NodeId,
    },
    /// Starts no more membership changes of any shard.
    Pause,
    /// Resumes them.
    Resume,
}

/// A change of the map that is valid for only one version of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Begins an operation, numbered by the map version that this creates.
    Begin {
        /// What is asked for.
        request: Request,
        /// Who asks, and why: free text from the operator.
        by: String,
        /// How many ended operations are remembered at most.
        history_max: u16,
    },
    /// Places a shard's replicas on these nodes, preferred leader first. The same nodes in another order are a new
    /// preference, which takes effect at once.
    Place {
        /// Which shard.
        shard: ShardId,
        /// Its nodes: at least one, and none twice.
        nodes: Vec<NodeId>,
    },
    /// Rolls back a shard's membership change, unless it has completed.
    TakeBack {
        /// Which shard.
        shard: ShardId,
    },
    /// Removes a node from the map that has no replicas left, or could not join.
    Forget {
        /// Which one.
        node: NodeId,
    },
    /// Ends an operation.
    End {
        /// Which one.
        operation: OperationId,
        /// Why it failed, if it did.
        failed: Option<String>,
    },
}

/// A pending membership change of a shard's group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// The map version that began it, which identifies it.
    pub number: u64,
    /// The target voters, preferred leader first.
    pub replicas: Vec<ReplicaId>,
    /// Whether it is to be rolled back, if that is still possible.
    pub taken_back: bool,
}

/// Where a node can be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// By its peers: `host:port`.
    pub peer: String,
    /// By clients: a URL. Empty until the node has announced it.
    pub http: String,
}
