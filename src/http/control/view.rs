//! Converts the node's status to wire types.

use steadfast_cli::api::{cluster as wire, routing};
use steadfast_codec::types::{LogPosition, NodeId, Role};
use steadfast_raft::cluster::status::health::Conditions;
use steadfast_raft::cluster::status::warnings::Warning;
use steadfast_raft::node::api::{
    InitAnswer, NodeFacts, NodeStatus, Routing, ShardFacts, ShardHash, ShardRoute, ShardStatus,
    Status,
};
use steadfast_raft::transport::exchange::ReplicaFacts;
use steadfast_state::machine::meta::NodePhase;

/// Converts a node's status.
pub(super) fn of_status(
    status: &Status,
    conditions: &Conditions,
    unready: Option<String>,
    certificate_days: Option<u64>,
) -> wire::ClusterView {
    wire::ClusterView {
        cluster: status.member.map(|(cluster, _)| cluster.to_string()),
        node: status.member.map(|(_, node)| node.0),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        stopping: status.stopping,
        unready,
        certificate_days,
        age_ms: 0,
        map_version: status.map.0,
        paused: status.paused,
        nodes: status.nodes.iter().map(|node| of_node(node, conditions)).collect(),
        shards: status.shards.iter().map(of_shard).collect(),
        warnings: conditions.warnings.iter().map(of_warning).collect(),
    }
}

fn of_warning(warning: &Warning) -> wire::Warning {
    wire::Warning {
        code: warning.code.to_owned(),
        nodes: warning.nodes.iter().map(|NodeId(node)| *node).collect(),
        what: warning.what.clone(),
        next: warning.next.clone(),
    }
}

/// Returns what a node knows of all nodes. One that came or went between `status` and `facts` is left out.
pub(super) fn of_nodes(
    status: &Status,
    facts: &[NodeFacts],
    conditions: &Conditions,
) -> wire::NodesView {
    let both = status
        .nodes
        .iter()
        .filter_map(|it| Some((it, facts.iter().find(|of| of.node == it.node)?)));
    wire::NodesView {
        cluster: status.member.map(|(cluster, _)| cluster.to_string()),
        node: status.member.map(|(_, node)| node.0),
        age_ms: 0,
        nodes: both.map(|(status, facts)| of_facts(status, facts, conditions)).collect(),
    }
}

/// Returns what a node knows of all shards: `status` and `facts` are of the same moment.
pub(super) fn of_shards(status: &Status, facts: &[ShardFacts]) -> wire::ShardsView {
    wire::ShardsView {
        cluster: status.member.map(|(cluster, _)| cluster.to_string()),
        node: status.member.map(|(_, node)| node.0),
        age_ms: 0,
        shards: facts.iter().map(of_shard_facts).collect(),
    }
}

/// Returns where keys are.
pub(super) fn of_routing(known: &Routing) -> routing::Routing {
    let node = |(id, http): &(NodeId, String)| routing::Node { id: id.0, http: http.clone() };
    routing::Routing {
        cluster: known.cluster.map(|cluster| cluster.to_string()),
        map_epoch: known.epoch.0,
        age_ms: known.age_ms,
        nodes: known.nodes.iter().map(node).collect(),
        shards: known.shards.iter().map(of_route).collect(),
    }
}

/// Converts a bootstrap result.
pub(super) fn of_init(answer: &InitAnswer) -> wire::InitAnswer {
    wire::InitAnswer { cluster: answer.cluster.to_string(), founded: answer.founded }
}

/// Returns the hash of a replica.
pub(super) fn of_hash(hash: ShardHash) -> wire::ShardHash {
    let ShardHash { shard, applied, hash } = hash;
    wire::ShardHash {
        shard: shard.0,
        applied: applied.map(of_position),
        hash: format!("{hash:032x}"),
    }
}

fn of_node(node: &NodeStatus, conditions: &Conditions) -> wire::NodeView {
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
            why: unreachable.why.clone(),
        }),
        unready: conditions.unready.get(&node.node).cloned(),
    }
}

fn of_facts(status: &NodeStatus, facts: &NodeFacts, conditions: &Conditions) -> wire::NodeDetails {
    let told = facts.told_ms_ago.is_some();
    let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let count = |leads: bool| {
        facts.replicas.iter().filter(|replica| replica.leads || !leads).count() as u64
    };
    let has_disk = facts.disk_total_bytes != 0;
    wire::NodeDetails {
        view: of_node(status, conditions),
        zone: text(&facts.zone),
        version: text(&facts.build),
        told_ms_ago: facts.told_ms_ago,
        replicas: told.then(|| count(false)),
        leads: (facts.is_fresh() && status.unreachable.is_none()).then(|| count(true)),
        lag_entries: facts.lag_entries,
        data_bytes: told.then(|| facts.replicas.iter().map(|replica| replica.bytes).sum()),
        disk_free_bytes: has_disk.then_some(facts.disk_free_bytes),
        disk_total_bytes: has_disk.then_some(facts.disk_total_bytes),
    }
}

fn of_shard_facts(facts: &ShardFacts) -> wire::ShardDetails {
    let replica = |(node, told_ms_ago, told): &(NodeId, Option<u64>, Option<ReplicaFacts>)| {
        let told = told.as_ref();
        wire::ReplicaDetails {
            node: node.0,
            told_ms_ago: *told_ms_ago,
            role: told.map(|told| of_role(told.role)),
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

fn of_shard(shard: &ShardStatus) -> wire::ShardView {
    wire::ShardView {
        id: shard.shard.0,
        role: of_role(shard.role),
        leader: shard.leader.map(|NodeId(leader)| leader),
        term: shard.term.to_string(),
        voters: shard.voters.iter().map(|NodeId(voter)| *voter).collect(),
        last: shard.last.map(of_position),
        applied: shard.applied.map(of_position),
        keys: shard.keys,
        bytes: shard.bytes,
        confirmed_ms_ago: shard.confirmed_ms_ago,
    }
}

fn of_route(route: &ShardRoute) -> routing::Shard {
    let slots = route.slots.iter().map(|range| (range.start().number(), range.end().number()));
    routing::Shard {
        id: route.shard.0,
        slots: slots.collect(),
        replicas: route.replicas.iter().map(|NodeId(replica)| *replica).collect(),
        leader: route.leader.map(|NodeId(leader)| leader),
        age_ms: route.age_ms,
    }
}

fn of_position(position: LogPosition) -> wire::Position {
    wire::Position { index: position.index, term: position.term.to_string() }
}

fn of_role(role: Role) -> wire::Role {
    match role {
        Role::Leader => wire::Role::Leader,
        Role::Follower => wire::Role::Follower,
        Role::Candidate => wire::Role::Candidate,
        Role::Learner => wire::Role::Learner,
        Role::Halted => wire::Role::Halted,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{ClusterId, Epoch, GroupId, ReplicaId, ShardId, Term};
    use steadfast_raft::node::api::Unreachable;
    use steadfast_raft::sys::net::Address;
    use steadfast_raft::transport::exchange::ReplicaFacts;

    use super::*;

    #[test]
    fn view_reflects_the_nodes_status() {
        let term = Term { number: 5, leader: ReplicaId::new(NodeId(2), 1) };
        let at = |index| Some(LogPosition { term, index });
        let status = Status {
            member: Some((ClusterId(0xabc), NodeId(1))),
            stopping: false,
            map: Epoch(41),
            paused: true,
            nodes: vec![NodeStatus {
                node: NodeId(2),
                phase: NodePhase::Draining,
                peer: Address("b:7401".to_owned()),
                http: None,
                heard_ms_ago: Some(12),
                unreachable: None,
            }],
            shards: vec![ShardStatus {
                shard: ShardId(1),
                role: Role::Follower,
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
        let (what, next) = ("full".to_owned(), "delete".to_owned());
        let conditions = Conditions {
            unready: [(NodeId(2), "behind".to_owned())].into(),
            warnings: vec![Warning { code: "memory-full", nodes: vec![NodeId(2)], what, next }],
        };
        let view = of_status(&status, &conditions, None, Some(364));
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
            "paused": true,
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
    fn leader() -> ReplicaFacts {
        ReplicaFacts {
            group: GroupId::first(ShardId(1)),
            replica: ReplicaId::new(NodeId(2), 1),
            role: Role::Leader,
            leads: true,
            log_time: None,
            last: Some(7),
            applied: Some(6),
            bytes: 99,
            keys: 3,
            behind: Vec::new(),
        }
    }

    /// n2's own status.
    fn reported() -> NodeFacts {
        let leader = leader();
        let follower = ReplicaFacts { role: Role::Follower, leads: false, ..leader.clone() };
        NodeFacts {
            node: NodeId(2),
            zone: "east".to_owned(),
            build: "0.1.0".to_owned(),
            heard_ms_ago: Some(12),
            told_ms_ago: Some(700),
            disk_free_bytes: 40,
            disk_total_bytes: 100,
            replicas: vec![leader, follower],
            lag_entries: Some(5),
        }
    }

    #[test]
    fn peer_view_holds_only_what_the_peer_reported() {
        let heard = NodeStatus {
            node: NodeId(2),
            phase: NodePhase::Draining,
            peer: Address("b:7401".to_owned()),
            http: Some("http://b:7301".to_owned()),
            heard_ms_ago: Some(12),
            unreachable: None,
        };
        let never = NodeStatus {
            node: NodeId(3),
            phase: NodePhase::Joining,
            http: None,
            heard_ms_ago: None,
            ..heard.clone()
        };
        let status = Status {
            member: Some((ClusterId(0xabc), NodeId(1))),
            stopping: false,
            map: Epoch(41),
            paused: false,
            nodes: vec![heard, never],
            shards: Vec::new(),
        };
        let told = reported();
        let untold = NodeFacts {
            node: NodeId(3),
            zone: String::new(),
            build: String::new(),
            heard_ms_ago: None,
            told_ms_ago: None,
            disk_free_bytes: 0,
            disk_total_bytes: 0,
            replicas: Vec::new(),
            lag_entries: None,
        };
        let conditions = Conditions::default();
        let json = serde_json::to_value(of_nodes(&status, &[told.clone(), untold], &conditions));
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
        let silent = NodeFacts { told_ms_ago: Some(60_000), ..told.clone() };
        let unreachable = Some(Unreachable { for_ms: 5, why: "connection refused".to_owned() });
        let dead = NodeStatus { unreachable, ..status.nodes[0].clone() };
        for (status, told) in [(&status.nodes[0], &silent), (&dead, &told)] {
            let view = of_facts(status, told, &conditions);
            assert_eq!((view.replicas, view.leads), (Some(2), None));
        }
    }

    #[test]
    fn a_hash_is_hexadecimal() {
        let hash = of_hash(ShardHash { shard: ShardId(1), applied: None, hash: 0xff });
        assert_eq!(hash.hash, "000000000000000000000000000000ff");
    }

    #[test]
    fn shard_route_names_its_location() {
        let slot = |number| steadfast_codec::types::Slot::new(number).expect("a slot");
        let routing = Routing {
            cluster: Some(ClusterId(0xabc)),
            epoch: Epoch(4),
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
        let shown = serde_json::to_value(of_routing(&routing)).expect("JSON");
        let shard = serde_json::json!({
            "id": 1, "slots": [[0, 2_730], [9, 9]], "replicas": [2, 1], "leader": 2, "age_ms": 12,
        });
        let nodes = serde_json::json!([{ "id": 2, "http": "http://b:7301" }]);
        assert_eq!((&shown["shards"][0], &shown["nodes"]), (&shard, &nodes));
        assert_eq!((shown["map_epoch"].as_u64(), shown["age_ms"].as_u64()), (Some(4), Some(30)));
    }
}
