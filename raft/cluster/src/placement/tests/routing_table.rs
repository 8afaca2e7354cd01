//! The routing table of a new cluster.

use std::sync::Arc;

use steadfast_codec::types::{ClusterId, GroupId, LogTime, NodeId, ReplicaId, ShardId, Slot};
use steadfast_raft::node::context::RoutingTable;
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::entry::meta::{InitialClusterMap, MetaCommand};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;

use crate::placement;

fn table_with_shards(shards: u32) -> RoutingTable {
    let nodes = [NodeId(1), NodeId(2), NodeId(3)];
    let first = InitialClusterMap {
        cluster: ClusterId(7),
        nodes: nodes.map(|node| (node, NodeAddresses::default())).to_vec(),
        shards: placement::initial_placement(&nodes, shards, 3),
    };
    let commands = vec![LogCommand::Meta(MetaCommand::Bootstrap(first))];
    let mut state = ShardStateMachine::default();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    RoutingTable::from_map(Arc::clone(state.cluster_map()))
}

#[test]
fn every_slot_routes_to_its_shard_in_the_map() {
    for shards in [1, 6, 256] {
        let table = table_with_shards(shards);
        assert!(table.has_cluster_map());
        for number in 0..Slot::COUNT {
            let slot = Slot::new(number).expect("a slot");
            let shard = table.shard_for_slot(slot).expect("every slot has a shard");
            let record = table.shard_record(shard).expect("it is in the map");
            assert!(record.slots.iter().any(|range| range.contains(&slot)), "slot {slot}");
        }
    }
}

#[test]
fn empty_routing_table_routes_nothing() {
    let table = RoutingTable::default();
    assert!(!table.has_cluster_map());
    assert_eq!(table.shard_for_slot(Slot::new(0).expect("a slot")), None);
    assert_eq!(table.shard_record(ShardId::META), None);
}

#[test]
fn routing_table_does_not_list_another_incarnation_of_a_replica() {
    let table = table_with_shards(2);
    let group = GroupId::first_attempt(ShardId(1));
    let replica = ReplicaId::new(NodeId(1), 1);
    assert!(table.lists_replica(group, replica));
    assert!(!table.lists_replica(group, ReplicaId::new(NodeId(1), 2)));
    assert!(!table.lists_replica(GroupId { attempt: 2, ..group }, replica));
}
