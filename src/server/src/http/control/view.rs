//! Converts the node's status to wire types.

use std::ops::RangeInclusive;

use steadfast_client::api::problem::without_error_number;
use steadfast_client::api::{cluster as wire, routing};
use steadfast_cluster::status::health::ClusterConditions;
use steadfast_codec::types::{LogPosition, NodeId, ReplicaRole, ShardId, Slot};
use steadfast_io::transport::exchange::ReplicaReport;
use steadfast_raft::node::api::{
    BootstrappedCluster, ClientRoutingTable, LocalClusterStatus, LocalShardStatus, NodeReachability, NodeReport,
    ReplicaStateHash, ShardReport, ShardRoute,
};
use steadfast_state::machine::meta::NodePhase;

pub(super) fn status_to_wire(
    status: &LocalClusterStatus,
    conditions: &ClusterConditions,
    unready: Option<String>,
    certificate_days: Option<u64>,
    warnings: Vec<wire::Warning>,
) -> wire::ClusterView {
    wire::ClusterView {
        cluster: status.member.map(|(cluster, _)| cluster.to_string()),
        node: status.member.map(|(_, node)| node.0),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        stopping: status.stopping,
        unready,
        certificate_days,
        age_ms: 0,
        map_version: status.map_version.0,
        paused: status.paused,
        auto_shards: status.has_auto_shards,
        slots: status.slots.iter().map(slots_to_wire).collect(),
        nodes: status.nodes.iter().map(|node| node_to_wire(node, conditions)).collect(),
        shards: status.shards.iter().map(shard_to_wire).collect(),
        warnings,
    }
}

/// Renders all nodes. One that is in only one of `status` and `facts` is omitted.
pub(super) fn nodes_to_wire(
    status: &LocalClusterStatus,
    facts: &[NodeReport],
    conditions: &ClusterConditions,
) -> wire::NodesView {
    let both = status.nodes.iter().filter_map(|it| Some((it, facts.iter().find(|of| of.node == it.node)?)));
    wire::NodesView {
        cluster: status.member.map(|(cluster, _)| cluster.to_string()),
        node: status.member.map(|(_, node)| node.0),
        age_ms: 0,
        nodes: both.map(|(status, facts)| node_details_to_wire(status, facts, conditions)).collect(),
    }
}

/// Renders all shards. `status` and `facts` are from the same moment.
pub(super) fn shards_to_wire(status: &LocalClusterStatus, facts: &[ShardReport]) -> wire::ShardsView {
    wire::ShardsView {
        cluster: status.member.map(|(cluster, _)| cluster.to_string()),
        node: status.member.map(|(_, node)| node.0),
        age_ms: 0,
        shards: facts.iter().map(shard_details_to_wire).collect(),
    }
}

pub(super) fn routing_to_wire(known: &ClientRoutingTable) -> routing::Routing {
    let node = |(id, http): &(NodeId, String)| routing::Node { id: id.0, http: http.clone() };
    routing::Routing {
        cluster: known.cluster.map(|cluster| cluster.to_string()),
        map_epoch: known.epoch.0,
        age_ms: known.age_ms,
        nodes: known.nodes.iter().map(node).collect(),
        shards: known.shards.iter().map(route_to_wire).collect(),
    }
}

pub(super) fn init_result_to_wire(response: &BootstrappedCluster) -> wire::InitAnswer {
    wire::InitAnswer { cluster: response.cluster.to_string(), founded: response.created }
}

pub(super) fn hash_to_wire(hash: ReplicaStateHash) -> wire::ShardHash {
    let ReplicaStateHash { shard, applied, hash } = hash;
    wire::ShardHash { shard: shard.0, applied: applied.map(position_to_wire), hash: format!("{hash:032x}") }
}

fn slots_to_wire((slots, shard): &(RangeInclusive<Slot>, ShardId)) -> wire::ShardSlots {
    wire::ShardSlots { shard: shard.0, slots: (slots.start().number(), slots.end().number()) }
}

fn node_to_wire(node: &NodeReachability, conditions: &ClusterConditions) -> wire::NodeView {
    wire::NodeView {
        id: node.node.0,
        state: match node.phase {
            NodePhase::Joining => wire::NodeState::Joining,
            NodePhase::Active => wire::NodeState::Active,
            NodePhase::Draining => wire::NodeState::Draining,
            NodePhase::Leaving { .. } => wire::NodeState::Leaving,
        },
        peer: node.peer.to_string(),
        http: node.http.clone(),
        heard_ms_ago: node.heard_ms_ago,
        unreachable: node.unreachable.as_ref().map(|unreachable| wire::Unreachable {
            for_ms: unreachable.for_ms,
            why: without_error_number(&unreachable.why).to_owned(),
        }),
        unready: conditions.unready.get(&node.node).cloned(),
    }
}

fn node_details_to_wire(
    status: &NodeReachability,
    facts: &NodeReport,
    conditions: &ClusterConditions,
) -> wire::NodeDetails {
    let told = facts.report_age_ms.is_some();
    let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let count =
        |leads: bool| facts.replicas.iter().filter(|replica| replica.is_confirmed_leader || !leads).count() as u64;
    let has_disk = facts.disk_total_bytes != 0;
    wire::NodeDetails {
        view: node_to_wire(status, conditions),
        zone: text(&facts.zone),
        version: text(&facts.build),
        told_ms_ago: facts.report_age_ms,
        replicas: told.then(|| count(false)),
        leads: (facts.is_recently_received() && status.unreachable.is_none()).then(|| count(true)),
        lag_entries: facts.lag_entries,
        data_bytes: told.then(|| facts.replicas.iter().map(|replica| replica.bytes).sum()),
        disk_free_bytes: has_disk.then_some(facts.disk_free_bytes),
        disk_total_bytes: has_disk.then_some(facts.disk_total_bytes),
    }
}

fn shard_details_to_wire(facts: &ShardReport) -> wire::ShardDetails {
    let replica = |(node, told_ms_ago, told): &(NodeId, Option<u64>, Option<ReplicaReport>)| {
        let told = told.as_ref();
        wire::ReplicaDetails {
            node: node.0,
            told_ms_ago: *told_ms_ago,
            role: told.map(|told| role_to_wire(told.role)),
            last_index: told.and_then(|told| told.last),
            applied_index: told.and_then(|told| told.applied),
            keys: told.map(|told| told.keys),
            bytes: told.map(|told| told.bytes),
        }
    };
    wire::ShardDetails {
        id: facts.shard.0,
        leader: facts.leader.map(|NodeId(leader)| leader),
        replicas: facts.replicas.iter().map(replica).collect(),
    }
}

fn shard_to_wire(shard: &LocalShardStatus) -> wire::ShardView {
    wire::ShardView {
        id: shard.shard.0,
        role: role_to_wire(shard.role),
        leader: shard.leader.map(|NodeId(leader)| leader),
        term: shard.term.to_string(),
        voters: shard.voters.iter().map(|NodeId(voter)| *voter).collect(),
        last: shard.last.map(position_to_wire),
        applied: shard.applied.map(position_to_wire),
        keys: shard.keys,
        bytes: shard.bytes,
        confirmed_ms_ago: shard.confirmed_ms_ago,
    }
}

fn route_to_wire(route: &ShardRoute) -> routing::Shard {
    let slots = route.slots.iter().map(|range| (range.start().number(), range.end().number()));
    routing::Shard {
        id: route.shard.0,
        slots: slots.collect(),
        replicas: route.replicas.iter().map(|NodeId(replica)| *replica).collect(),
        leader: route.leader.map(|NodeId(leader)| leader),
        age_ms: route.age_ms,
    }
}

fn position_to_wire(position: LogPosition) -> wire::Position {
    wire::Position { index: position.index, term: position.term.to_string() }
}

fn role_to_wire(role: ReplicaRole) -> wire::Role {
    match role {
        ReplicaRole::Leader => wire::Role::Leader,
        ReplicaRole::Follower => wire::Role::Follower,
        ReplicaRole::Candidate => wire::Role::Candidate,
        ReplicaRole::Learner => wire::Role::Learner,
        ReplicaRole::Halted => wire::Role::Halted,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{ClusterId, GroupId, LeaderTerm, ReplicaId, ShardId, SlotMapEpoch};
    use steadfast_io::transport::exchange::ReplicaReport;
    use steadfast_raft::node::api::UnreachableReason;
    use steadfast_sys::net::PeerAddress;

    use super::*;

    #[test]
    fn cluster_view_json_reflects_the_nodes_status() {
        let term = LeaderTerm { number: 5, leader: ReplicaId::new(NodeId(2), 1) };
        let at = |index| Some(LogPosition { term, index });
        let status = LocalClusterStatus {
            formation_wait: None,
            member: Some((ClusterId(0xabc), NodeId(1))),
            stopping: false,
            map_version: SlotMapEpoch(41),
            paused: true,
            has_auto_shards: false,
            slots: Vec::new(),
            nodes: vec![NodeReachability {
                node: NodeId(2),
                phase: NodePhase::Draining,
                peer: PeerAddress("b:7401".to_owned()),
                http: None,
                heard_ms_ago: Some(12),
                unreachable: None,
            }],
            shards: vec![LocalShardStatus {
                shard: ShardId(1),
                role: ReplicaRole::Follower,
                leader: Some(NodeId(2)),
                term,
                voters: vec![NodeId(1), NodeId(2)],
                last: at(7),
                applied: at(6),
                keys: 3,
                bytes: 99,
                confirmed_ms_ago: None,
            }],
        };
        let [code, what, next] = ["memory-full", "full", "delete"].map(str::to_owned);
        let conditions =
            ClusterConditions { unready: [(NodeId(2), "behind".to_owned())].into(), ..ClusterConditions::default() };
        let view = status_to_wire(
            &status,
            &conditions,
            None,
            Some(364),
            vec![wire::Warning { code, nodes: vec![2], what, next }],
        );
        let json = serde_json::to_value(view).expect("JSON");
        let expected = serde_json::json!({
            "cluster": "00000000000000000000000000000abc",
            "node": 1,
            "version": env!("CARGO_PKG_VERSION"),
            "stopping": false,
            "unready": null,
            "certificate_days": 364,
            "age_ms": 0,
            "map_version": 41,
            "paused": true, "auto_shards": false, "slots": [],
            "nodes": [{
                "id": 2, "state": "draining", "peer": "b:7401", "http": null, "heard_ms_ago": 12,
                "unreachable": null, "unready": "behind",
            }],
            "warnings": [{ "code": "memory-full", "nodes": [2], "what": "full", "next": "delete" }],
            "shards": [{
                "id": 1, "role": "follower", "leader": 2, "term": "5.2", "voters": [1, 2],
                "last": { "index": 7, "term": "5.2" }, "applied": { "index": 6, "term": "5.2" },
                "keys": 3, "bytes": 99, "confirmed_ms_ago": null,
            }],
        });
        assert_eq!(json, expected);
    }

    /// What n2 says of a shard that it leads.
    fn leader_report() -> ReplicaReport {
        ReplicaReport {
            group: GroupId::first_attempt(ShardId(1)),
            replica: ReplicaId::new(NodeId(2), 1),
            role: ReplicaRole::Leader,
            is_confirmed_leader: true,
            log_time: None,
            last: Some(7),
            applied: Some(6),
            bytes: 99,
            keys: 3,
            behind: Vec::new(),
        }
    }

    /// n2's own status.
    fn peer_report() -> NodeReport {
        let leader = leader_report();
        let follower = ReplicaReport { role: ReplicaRole::Follower, is_confirmed_leader: false, ..leader.clone() };
        NodeReport {
            node: NodeId(2),
            zone: "east".to_owned(),
            build: "0.1.0".to_owned(),
            heard_ms_ago: Some(12),
            report_age_ms: Some(700),
            disk_free_bytes: 40,
            disk_total_bytes: 100,
            replicas: vec![leader, follower],
            lag_entries: Some(5),
        }
    }

    #[test]
    fn peer_view_holds_only_what_the_peer_reported() {
        let heard = NodeReachability {
            node: NodeId(2),
            phase: NodePhase::Draining,
            peer: PeerAddress("b:7401".to_owned()),
            http: Some("http://b:7301".to_owned()),
            heard_ms_ago: Some(12),
            unreachable: None,
        };
        let never = NodeReachability {
            node: NodeId(3),
            phase: NodePhase::Joining,
            http: None,
            heard_ms_ago: None,
            ..heard.clone()
        };
        let status = LocalClusterStatus {
            formation_wait: None,
            member: Some((ClusterId(0xabc), NodeId(1))),
            stopping: false,
            map_version: SlotMapEpoch(41),
            paused: false,
            has_auto_shards: false,
            slots: Vec::new(),
            nodes: vec![heard, never],
            shards: Vec::new(),
        };
        let told = peer_report();
        let untold = NodeReport {
            node: NodeId(3),
            zone: String::new(),
            build: String::new(),
            heard_ms_ago: None,
            report_age_ms: None,
            disk_free_bytes: 0,
            disk_total_bytes: 0,
            replicas: Vec::new(),
            lag_entries: None,
        };
        let conditions = ClusterConditions::default();
        let json = serde_json::to_value(nodes_to_wire(&status, &[told.clone(), untold], &conditions));
        let expected = serde_json::json!({
            "cluster": "00000000000000000000000000000abc", "node": 1, "age_ms": 0,
            "nodes": [{
                "id": 2, "peer": "b:7401", "http": "http://b:7301", "heard_ms_ago": 12,
                "unreachable": null, "state": "draining", "zone": "east", "version": "0.1.0",
                "told_ms_ago": 700, "replicas": 2, "leads": 1, "lag_entries": 5, "data_bytes": 198,
                "disk_free_bytes": 40, "disk_total_bytes": 100, "unready": null,
            }, {
                "id": 3, "peer": "b:7401", "http": null, "heard_ms_ago": null,
                "unreachable": null, "state": "joining", "zone": null, "version": null,
                "told_ms_ago": null, "replicas": null, "leads": null, "lag_entries": null,
                "data_bytes": null, "disk_free_bytes": null, "disk_total_bytes": null, "unready": null,
            }],
        });
        assert_eq!(json.expect("JSON"), expected);
        // A silent node's shards may have other leaders by now.
        let silent = NodeReport { report_age_ms: Some(60_000), ..told.clone() };
        let unreachable = Some(UnreachableReason { for_ms: 5, why: "connection refused".to_owned() });
        let dead = NodeReachability { unreachable, ..status.nodes[0].clone() };
        for (status, told) in [(&status.nodes[0], &silent), (&dead, &told)] {
            let view = node_details_to_wire(status, told, &conditions);
            assert_eq!((view.replicas, view.leads), (Some(2), None));
        }
    }

    #[test]
    fn shard_hash_is_rendered_as_hex() {
        let hash = hash_to_wire(ReplicaStateHash { shard: ShardId(1), applied: None, hash: 0xff });
        assert_eq!(hash.hash, "000000000000000000000000000000ff");
    }

    #[test]
    fn routing_table_json_gives_a_shards_slots_replicas_and_leader() {
        let slot = |number| Slot::new(number).expect("a slot");
        let routing = ClientRoutingTable {
            cluster: Some(ClusterId(0xabc)),
            epoch: SlotMapEpoch(4),
            age_ms: Some(30),
            nodes: vec![(NodeId(2), "http://b:7301".to_owned())],
            shards: vec![ShardRoute {
                shard: ShardId(1),
                slots: vec![slot(0)..=slot(2_730), slot(9)..=slot(9)],
                replicas: vec![NodeId(2), NodeId(1)],
                leader: Some(NodeId(2)),
                age_ms: Some(12),
            }],
        };
        let shown = serde_json::to_value(routing_to_wire(&routing)).expect("JSON");
        let shard = serde_json::json!({
            "id": 1, "slots": [[0, 2_730], [9, 9]], "replicas": [2, 1], "leader": 2, "age_ms": 12,
        });
        let nodes = serde_json::json!([{ "id": 2, "http": "http://b:7301" }]);
        assert_eq!((&shown["shards"][0], &shown["nodes"]), (&shard, &nodes));
        assert_eq!((shown["map_epoch"].as_u64(), shown["age_ms"].as_u64()), (Some(4), Some(30)));
    }
}
