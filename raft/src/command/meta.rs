//! Commands of the meta shard: the nodes of the cluster and the placement of its shards (D8).

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::access::Users;
use super::eviction::Policy;
use super::library::Libraries;
use super::membership::Decision;
use super::namespace::Namespaces;
use crate::types::{ClusterId, Epoch, GroupId, NodeId, Release, ReplicaId, ShardId, Slot};

/// A change of the cluster's map. Each may come more than once: what it asks for then holds
/// already, and it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaCommand {
    /// Writes the first map. Void if there is one.
    Bootstrap(Bootstrap),
    /// Notes that a group has applied its first `Own`, and serves. Void unless this very group is
    /// being created under this epoch.
    Activate {
        /// The group.
        group: GroupId,
        /// The epoch of its record.
        epoch: Epoch,
    },
    /// Notes where a node can be reached now. Void if the node is unknown.
    Announce {
        /// The node.
        node: NodeId,
        /// Where.
        addresses: Addresses,
    },
    /// Notes in which zone a node is. Void if the node is unknown.
    Zone {
        /// The node.
        node: NodeId,
        /// Its name. Empty: none.
        zone: String,
    },
    /// Notes that a new node has taken its place. Void unless it is on its way.
    Joined {
        /// The node.
        node: NodeId,
    },
    /// Notes that the members of a shard are what a change asked for, or are the old ones for good.
    /// Void unless that very change is on its way.
    Changed {
        /// The shard.
        shard: ShardId,
        /// The change.
        number: u64,
        /// Whether the new members vote now.
        made: bool,
    },
    /// Notes that every node runs this release or a later one, so that what came with it may be used.
    /// Void unless it is later than the one noted.
    Release(Release),
    /// Says which keys go when a node is full. Only where each replica knows it.
    Evict(Policy),
    /// Replaces users and roles. Void unless they are the next version. Only where each replica knows it.
    Users(Arc<Users>),
    /// Replaces the libraries of functions, in the same way.
    Libraries(Arc<Libraries>),
    /// Replaces the namespaces. Void unless they are newer. Data shards are told this, too.
    Namespaces(Arc<Namespaces>),
    /// Carries out a decision. Void on any other map than the one it was made on.
    Decide {
        /// The version of that map.
        at: Epoch,
        /// What to do.
        decision: Box<Decision>,
    },
}

/// The first map of a cluster. It says where everything is, rather than how to compute it: an
/// entry must mean the same in every release (D4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its nodes, by ascending id.
    pub nodes: Vec<(NodeId, Addresses)>,
    /// Its shards, the meta shard included, by ascending id.
    pub shards: Vec<ShardRecord>,
}

/// Where a node can be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// By its peers: `host:port`.
    pub peer: String,
    /// By clients: a URL. Empty until the node has said it.
    pub http: String,
}

/// A shard in the cluster's map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRecord {
    /// The group that keeps it.
    pub group: GroupId,
    /// Whether the group exists.
    pub phase: Phase,
    /// The group's replicas. The first should lead; of those that can, the one that comes first.
    pub replicas: Vec<ReplicaId>,
    /// The slots that the shard owns. None: the meta shard.
    pub slots: Vec<RangeInclusive<Slot>>,
    /// The version of the slot map under which it owns them.
    pub epoch: Epoch,
}

/// How far a group has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It may or may not exist yet; it has not been seen to own its slots.
    Creating,
    /// It exists and owns its slots.
    Active,
}
