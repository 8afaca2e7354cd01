//! Commands of the meta shard: the nodes of the cluster and the placement of its shards (D8).

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{
    ClusterId, Epoch, GroupId, NodeId, Release, ReplicaId, ShardId, Slot,
};

use super::access::Users;
use super::eviction::Policy;
use super::library::Libraries;
use super::membership::{Addresses, Decision};
use super::namespace::Namespaces;

/// A change of the cluster map. Each is idempotent: a duplicate changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaCommand {
    /// Writes the first map. Ignored if there is one.
    Bootstrap(Bootstrap),
    /// Notes that a group has applied its first `Own`, and serves. Ignored unless this group is being created under
    /// this epoch.
    Activate {
        /// The group.
        group: GroupId,
        /// The epoch of its record.
        epoch: Epoch,
    },
    /// Notes where a node can be reached now. Ignored if the node is unknown.
    Announce {
        /// The node.
        node: NodeId,
        /// Where.
        addresses: Addresses,
    },
    /// Notes in which zone a node is. Ignored if the node is unknown.
    Zone {
        /// The node.
        node: NodeId,
        /// Its name. Empty: none.
        zone: String,
    },
    /// Records that a new node has joined. Ignored unless it is joining.
    Joined {
        /// The node.
        node: NodeId,
    },
    /// Records that a shard's membership change has completed, or was rolled back for good. Ignored unless that change
    /// is pending.
    Changed {
        /// The shard.
        shard: ShardId,
        /// The change.
        number: u64,
        /// Whether the new members vote now.
        made: bool,
    },
    /// Records that every node runs this release or a later one, which enables its features. Ignored unless it is later
    /// than the recorded one.
    Release(Release),
    /// Sets the eviction policy for a full node. Only if every replica supports it.
    Evict(Policy),
    /// Replaces users and roles. Ignored unless they are the next version. Only if every replica supports it.
    Users(Arc<Users>),
    /// Replaces the libraries of functions, in the same way.
    Libraries(Arc<Libraries>),
    /// Replaces the namespaces. Ignored unless they are newer. Also sent to data shards.
    Namespaces(Arc<Namespaces>),
    /// Applies a decision. Ignored unless the map is still the one it was based on.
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

/// A shard in the cluster's map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRecord {
    /// The group that keeps it.
    pub group: GroupId,
    /// Whether the group exists.
    pub phase: Phase,
    /// The group's replicas, in order of leader preference: the first that can lead should.
    pub replicas: Vec<ReplicaId>,
    /// The slots that the shard owns. None: the meta shard.
    pub slots: Vec<RangeInclusive<Slot>>,
    /// The version of the slot map under which it owns them.
    pub epoch: Epoch,
}

/// The creation phase of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It may or may not exist yet; it has not been seen to own its slots.
    Creating,
    /// It exists and owns its slots.
    Active,
}
