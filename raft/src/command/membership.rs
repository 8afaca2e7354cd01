//! Changes to the cluster map when nodes join and leave (D8).
//!
//! A decision names the map version it was based on and is ignored at any other version. So concurrent
//! operators, or a deposed leader of the meta shard, never act on stale state. Reports (a node has joined,
//! a shard's voters have changed) name the change they belong to instead.

use super::meta::Addresses;
use crate::types::{NodeId, OperationId, ReplicaId, ShardId};

/// What an operator asks of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Takes a new node in.
    Add {
        /// Where it is.
        addresses: Addresses,
        /// The zone it is in. Empty: none.
        zone: String,
    },
    /// Takes a new node in, which gets the replicas of `node`; then that one goes.
    Replace {
        /// Who goes.
        node: NodeId,
        /// Where the new one is.
        addresses: Addresses,
        /// The zone it is in. Empty: none.
        zone: String,
    },
    /// Moves the node's replicas elsewhere, then takes it off the map.
    Remove {
        /// Which one.
        node: NodeId,
    },
    /// Has the node lead nothing and get no more replicas. It keeps those it has.
    Drain {
        /// Which one.
        node: NodeId,
    },
    /// Takes a drain back.
    Undrain {
        /// Which node.
        node: NodeId,
    },
    /// Begins no more changes of any shard's members.
    Pause,
    /// Goes on with them.
    Resume,
}

/// A change of the map that is right for one version of it alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Begins an operation, which gets the number of the version that this makes.
    Begin {
        /// What is asked for.
        request: Request,
        /// Who asks, and why, in the words of the operator.
        by: String,
        /// How many ended operations are remembered at most.
        history_max: u16,
    },
    /// Has the replicas of a shard be on these nodes, the one that should lead first. The same nodes
    /// in another order are a new preference, which is in force at once.
    Place {
        /// Which shard.
        shard: ShardId,
        /// Its nodes: at least one, and none twice.
        nodes: Vec<NodeId>,
    },
    /// Has the change of a shard's members be taken back, unless it has come to its end.
    TakeBack {
        /// Which shard.
        shard: ShardId,
    },
    /// Takes a node off the map that has nothing any more, or could not join.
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

/// New members of a shard's group, on their way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// The version of the map that began it: no two changes have the same.
    pub number: u64,
    /// The replicas that are to vote, the one that should lead first.
    pub replicas: Vec<ReplicaId>,
    /// Whether the old ones are to stay after all, if they still can.
    pub taken_back: bool,
}
