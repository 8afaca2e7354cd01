//! What a client of Redis Cluster sees of a node: the slots of its group (decision 22).
//!
//! Such a client sends a request about all keys to each master, and adds up the replies. So the request covers exactly
//! the group's slots, whichever shards have them and whichever nodes lead those.
//!
//! Until all nodes run 0.6, no groups are recorded, and the earlier nodes show each leader as a master. The *provisional*
//! groups agree with them. Since those change with each election, a request that must miss no key then covers all.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use steadfast_codec::SlotSet;
use steadfast_codec::types::{NodeId, ShardId, Slot};
use steadfast_raft::node::api::{RequestRefusal, ShardRoute};
use steadfast_raft::replica::Shard;
use steadfast_state::entry::node_groups::{NodeGroup, NodeGroups};
use steadfast_state::machine::meta::{ClusterMap, NodePhase};

use crate::Node;

/// What a node is in the group that has some slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupRole {
    Master,
    Replica,
    /// A replica that a client may wrongly take for a master, and that therefore serves only stale reads.
    RedirectingReplica,
    Outsider,
}

/// The part of a shard that a request about all keys covers.
#[derive(Clone, Debug)]
pub(crate) struct CoveredShard {
    pub(crate) shard: ShardId,
    pub(crate) slots: SlotSet,
    /// Whether the shard has no other slots, so that its keys need not be told apart.
    pub(crate) is_whole: bool,
}

impl Node {
    /// Returns a handle for the requests of Redis Cluster clients.
    pub fn for_cluster_clients(&self) -> Self {
        Self { is_for_cluster_client: true, ..self.clone() }
    }

    /// Returns the recorded groups, or else provisional ones.
    pub fn node_groups(&self) -> Arc<NodeGroups> {
        let recorded = self.inner.ctx.with_cluster_map(|map| map.node_groups().cloned());
        recorded.unwrap_or_else(|| self.provisional_groups().into())
    }

    /// Returns how often the slots have been divided among groups. 0: the groups are provisional.
    pub fn regroupings(&self) -> u64 {
        self.inner.ctx.with_cluster_map(regroupings)
    }

    /// Returns a number that rises with each change of the recorded groups, such as another master.
    pub fn groups_version(&self) -> u64 {
        self.inner.ctx.with_cluster_map(groups_version)
    }

    /// Waits until the slots have been divided more than `known` times.
    pub fn wait_for_regrouping(&self, known: u64) -> BoxFuture<'_, ()> {
        self.wait_until_above(known, regroupings)
    }

    /// Waits until the [groups' version](Self::groups_version) is above `known`.
    pub fn wait_for_newer_groups(&self, known: u64) -> BoxFuture<'_, ()> {
        self.wait_until_above(known, groups_version)
    }

    fn wait_until_above(&self, known: u64, count: fn(&ClusterMap) -> u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut tables = self.inner.ctx.watch_routing_table();
            let changed = tables.wait_for(|table| known < count(table.cluster_map()));
            changed.await.expect("the node keeps the sending end");
        })
    }

    /// Whether this node is being removed or replaced, or has been.
    pub fn is_departing(&self) -> bool {
        let phase = self.inner.ctx.with_cluster_map(|map| map.nodes().get(&self.id()).map(|it| it.phase));
        matches!(phase, None | Some(NodePhase::Leaving { .. }))
    }

    pub fn role_for_slot(&self, slot: Slot) -> GroupRole {
        self.inner.ctx.with_routing_table(|table| {
            let Some(groups) = table.cluster_map().node_groups() else {
                let replica = table.shard_for_slot(slot).and_then(|shard| self.inner.replicas.get(shard));
                let role = |it: Shard| if it.is_leader() { GroupRole::Master } else { GroupRole::RedirectingReplica };
                return replica.map_or(GroupRole::Outsider, role);
            };
            // A client whose old map names this node must learn of the others before it has gone.
            let is_leaving = || {
                let record = table.cluster_map().nodes().get(&self.id());
                record.is_some_and(|it| matches!(it.phase, NodePhase::Leaving { .. }))
            };
            match groups.of_slot(slot).and_then(|group| group.nodes.iter().position(|node| *node == self.id())) {
                Some(0) => GroupRole::Master,
                Some(_) if groups.redirecting.contains(&self.id()) || is_leaving() => GroupRole::RedirectingReplica,
                Some(_) => GroupRole::Replica,
                None => GroupRole::Outsider,
            }
        })
    }

    /// Whether the cluster map has this node as the master of its group.
    pub fn is_group_master(&self) -> bool {
        let is_first = |map: &ClusterMap| Some(*map.node_groups()?.of_node(self.id())?.nodes.first()? == self.id());
        self.inner.ctx.with_cluster_map(is_first).unwrap_or(false)
    }

    /// Whether the client's requests about all keys cover the whole cluster, and are meant to.
    pub(crate) fn sees_all_keys(&self) -> bool {
        let has_one_group = |map: &ClusterMap| map.node_groups().is_some_and(|it| it.groups.len() == 1);
        !self.is_for_cluster_client || self.inner.ctx.with_cluster_map(has_one_group)
    }

    /// Returns the slots of a request that may cover too many keys, but must miss none: a flush or a scan.
    pub fn covered_slots(&self) -> SlotSet {
        if self.regroupings() == 0 { SlotSet::all() } else { self.counted_slots() }
    }

    /// Returns the slots of a request whose replies a client adds up.
    pub fn counted_slots(&self) -> SlotSet {
        if !self.is_for_cluster_client {
            return SlotSet::all();
        }
        self.node_groups().of_node(self.id()).map(|group| group.slots.clone()).unwrap_or_default()
    }

    /// Returns the shards that have any of `slots`, by ascending id.
    pub(crate) fn shards_covering(&self, slots: &SlotSet) -> Result<Vec<CoveredShard>, RequestRefusal> {
        let table = self.inner.ctx.routing_table();
        if !table.has_cluster_map() {
            return Err(self.inner.replicas.no_map_refusal());
        }
        let map = table.cluster_map();
        let covered = map.shards().values().map(|record| {
            let slots = slots.within(&record.slots);
            let is_whole = slots.count() == record.slot_count();
            CoveredShard { shard: record.id(), slots, is_whole }
        });
        Ok(covered.filter(|it| 0 < it.slots.count()).collect())
    }

    /// Returns a group for each node that leads shards. Each other node follows the leader of its first shard.
    fn provisional_groups(&self) -> NodeGroups {
        let (routes, nodes) = (self.status().shard_routes(), self.status().redis_nodes());
        let is_up = |node: &NodeId| nodes.iter().any(|it| it.node == *node && it.is_up);
        let master = |route: &ShardRoute| {
            let mut candidates = route.leader.iter().chain(&route.replicas).copied();
            candidates.clone().find(is_up).or_else(|| candidates.next())
        };
        let (mut groups, mut followers) = (Vec::new(), Vec::new());
        for node in nodes.iter().map(|it| it.node) {
            let led = routes.iter().filter(|route| master(route) == Some(node));
            match led.flat_map(|route| route.slots.clone()).collect::<SlotSet>() {
                slots if slots.count() == 0 => followers.push(node),
                slots => groups.push(NodeGroup { nodes: vec![node], slots }),
            }
        }
        for node in followers {
            let followed =
                routes.iter().find(|route| route.replicas.contains(&node)).or(routes.first()).and_then(master);
            groups.iter_mut().filter(|it| Some(it.nodes[0]) == followed).for_each(|group| group.nodes.push(node));
        }
        NodeGroups { groups, ..NodeGroups::default() }
    }
}

fn regroupings(map: &ClusterMap) -> u64 {
    map.node_groups().map_or(0, |groups| groups.regroupings)
}

fn groups_version(map: &ClusterMap) -> u64 {
    map.node_groups().map_or(0, |groups| groups.version)
}
