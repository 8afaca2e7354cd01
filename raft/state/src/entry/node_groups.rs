//! The masters and replicas that Redis Cluster clients see (decision 22).
//!
//! ```text
//!   groups   version u64 | regroupings u64 | is matched u8 | redirecting nodes | groups u16 | (nodes | slots) ...
//! ```

use steadfast_codec::types::{NodeId, Slot};
use steadfast_codec::{NODES, SlotSet, layout};

/// Divides the nodes, and also the slots. The division need not follow the borders of shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeGroups {
    /// Counts the changes so far.
    pub version: u64,
    /// Counts the changes that have divided the slots anew, after which clients must read the slot map again.
    pub regroupings: u64,
    /// Whether the groups have been compared with the placement of replicas since a node last came or went.
    pub is_matched: bool,
    /// The replicas that only an outdated map shows as masters. They answer `MOVED`, since nothing else makes a client
    /// read the map again. After a regrouping it would count keys twice, and as nodes leave it would know too few.
    pub redirecting: Vec<NodeId>,
    pub groups: Vec<NodeGroup>,
}

/// Nodes that all serve the same slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeGroup {
    /// The master, and then its replicas.
    pub nodes: Vec<NodeId>,
    pub slots: SlotSet,
}

layout!(struct NodeGroups { version, regroupings, is_matched, redirecting: NODES, groups });
layout!(struct NodeGroup { nodes: NODES, slots });

impl NodeGroups {
    /// Returns a node's group. If there is only one, a new node has that even before it is listed.
    pub fn of_node(&self, node: NodeId) -> Option<&NodeGroup> {
        self.groups.iter().find(|group| self.groups.len() == 1 || group.nodes.contains(&node))
    }

    pub fn of_slot(&self, slot: Slot) -> Option<&NodeGroup> {
        self.groups.iter().find(|group| group.slots.contains(slot))
    }

    /// Returns the lowest slot above `first`, and at most `last`, at which another group begins.
    pub fn border_within(&self, first: Slot, last: Slot) -> Option<Slot> {
        let starts = self.groups.iter().flat_map(|group| group.slots.ranges()).map(|range| *range.start());
        starts.filter(|start| first < *start && *start <= last).min()
    }
}
