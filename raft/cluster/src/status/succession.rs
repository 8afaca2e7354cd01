//! When a new node may call itself ready. Whoever renews machines one by one stops the next as soon as it does.

use steadfast_client::api::health::why_node_may_not_stop;
use steadfast_codec::limits;
use steadfast_codec::types::NodeId;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::node::api::RedisNode;
use steadfast_raft::node::{DISPLACED_SUFFIX, is_age_within};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::{ClusterMap, NodePhase, NodeRecord};

use super::StatusMonitor;

impl StatusMonitor {
    /// Says why shards still lack the replicas that this node has come to bring them.
    pub(super) fn why_not_yet_taken_over(&self, map: &ClusterMap) -> Option<String> {
        let waits = self.ctx.config.formation.and_then(|_| why_shards_wait_for(self.ctx.node_id(), map));
        waits.map(str::to_owned).or_else(|| self.why_next_node_may_not_stop(map))
    }

    fn why_next_node_may_not_stop(&self, map: &ClusterMap) -> Option<String> {
        let me = self.ctx.node_id();
        let is_up = |node: NodeId| {
            let peer = self.ctx.transport().peer(node).filter(PeerHandle::is_connected);
            node == me || is_age_within(peer.and_then(|it| it.heard_ms_ago()), RedisNode::UP_SILENCE_MAX)
        };
        let is_heir = map.nodes().values().any(|it| it.phase == NodePhase::Leaving { replacement: Some(me) });
        let is_surplus = self.ctx.config.formation.is_some_and(|it| it.size < map.nodes().len())
            && map.nodes().get(&me).is_some_and(|it| matches!(it.phase, NodePhase::Joining | NodePhase::Active))
            && !map.nodes().keys().any(|node| me < *node && is_up(*node));
        if !is_heir && !is_surplus {
            return None;
        }
        // A node that has answered no ping must have reported that it is ready.
        let is_well = |node: NodeId| match self.fitness.last_vitals_of(node) {
            Some(vitals) => vitals.impairment().is_none(),
            None => self.ctx.transport().peer(node).is_some_and(|peer| self.why_peer_unready(&peer).is_none()),
        };
        let serves = |node: NodeId| is_up(node) && is_well(node);
        let voters = |it: &ShardRecord| (it.id().0, it.replicas.iter().map(|it| it.node().0).collect::<Vec<_>>());
        let lacks_older_node = |it: &&ShardRecord| it.replicas.iter().any(|it| it.node() < me && !serves(it.node()));
        let shards: Vec<_> = map.shards().values().filter(lacks_older_node).map(voters).collect();
        let mut nodes = map.nodes().keys();
        let why = nodes.find_map(|node| why_node_may_not_stop(node.0, &shards, |id| serves(NodeId(id))))?;
        let next = if is_heir { "" } else { "; to go faster, remove that one with `steadfast node remove`" };
        Some(format!("it has yet to take over from a node that is down or unfit, and until then {why}{next}"))
    }
}

/// Says why shards have too few replicas until a new node has received its own.
fn why_shards_wait_for(node: NodeId, map: &ClusterMap) -> Option<&'static str> {
    if !map.nodes().contains_key(&node) {
        return Some("it has not received the newest cluster map yet");
    }
    let is_replaced_by_it = |it: &NodeRecord| {
        it.phase == NodePhase::Leaving { replacement: Some(node) }
            || it.addresses.peer.ends_with(DISPLACED_SUFFIX) && map.last_node_id() == node
    };
    if map.nodes().values().any(is_replaced_by_it) {
        // The meta shard can outlive two losses in a row that a data shard does not, and then lets both heirs in.
        if map.shards().values().any(|it| has_lost_most_disks(it, map)) {
            return Some(
                "a shard has lost most of its disks; if this lasts, stop all nodes, and run `steadfast cluster \
                 recover` on a surviving one",
            );
        }
        return Some("it is still taking over the replicas of the node that it replaces");
    }
    let least = limits::REPLICAS_MIN as usize;
    let lacks_it = |it: &ShardRecord| it.replicas.len() < least && it.replicas.iter().all(|it| it.node() != node);
    (least <= map.nodes().len() && map.shards().values().any(lacks_it))
        .then_some("it waits for replicas of shards that have only one; that takes three running nodes")
}

/// Whether most replicas of a shard are on nodes whose addresses later nodes have taken.
fn has_lost_most_disks(shard: &ShardRecord, map: &ClusterMap) -> bool {
    let is_lost = |node: NodeId| {
        let Some(peer) = map.nodes().get(&node).map(|it| &it.addresses.peer) else { return false };
        peer.ends_with(DISPLACED_SUFFIX) || map.nodes().iter().any(|(id, it)| node < *id && it.addresses.peer == *peer)
    };
    shard.replicas.len() / 2 < shard.replicas.iter().filter(|it| is_lost(it.node())).count()
}
