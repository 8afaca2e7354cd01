//! The groups that Redis Cluster clients see, through a cluster's life.

use std::collections::BTreeMap;

use steadfast_codec::SlotSet;
use steadfast_state::entry::node_groups::{NodeGroup, NodeGroups};

use super::*;
use crate::placement::node_groups::next_node_groups;

impl PlacementTestCluster {
    /// Returns that each node has the port for cluster clients, except for some.
    fn ports_except(&self, lacking: &[NodeId]) -> BTreeMap<NodeId, bool> {
        self.map.nodes().keys().map(|node| (*node, !lacking.contains(node))).collect()
    }

    /// Records the groups that are due, and checks that they divide all nodes and all slots.
    fn regroup(&mut self) -> NodeGroups {
        let is_at_rest = policy::is_at_rest(&self.map, &self.up);
        if let Some(next) =
            next_node_groups(&self.map, &self.up.reachable, &self.ports_except(&[]), true, || is_at_rest)
        {
            assert!(self.apply_command(&MetaCommand::SetNodeGroups(next.into())));
        }
        let recorded = NodeGroups::clone(self.map.node_groups().expect("there are some"));
        let mut nodes: Vec<_> = recorded.groups.iter().flat_map(|group| &group.nodes).collect();
        nodes.sort_unstable();
        assert_eq!(nodes, Vec::from_iter(self.map.nodes().keys()));
        let ranges = recorded.groups.iter().flat_map(|group| group.slots.ranges().to_vec());
        assert!(ranges.collect::<SlotSet>().is_all());
        assert_eq!(recorded.groups.iter().map(|group| group.slots.count()).sum::<u64>(), u64::from(Slot::COUNT));
        assert!(recorded.groups.iter().all(|group| 0 < group.slots.count()));
        recorded
    }

    fn settle_and_regroup(&mut self) -> NodeGroups {
        self.run_until_stable();
        let groups = self.regroup();
        assert_eq!(self.regroup(), groups, "they come to rest");
        assert!(groups.groups.iter().all(|group| self.map.nodes().len().min(3) <= group.nodes.len()), "{groups:?}");
        groups
    }

    /// Returns the percentage of slots whose master has no replica of them.
    fn forwarded_percent(&self, groups: &NodeGroups) -> u64 {
        let forwarded = |group: &NodeGroup| -> u64 {
            let far = self.map.shards().values().filter(|it| it.replicas.iter().all(|it| it.node() != group.nodes[0]));
            far.map(|record| group.slots.within(&record.slots).count()).sum()
        };
        100 * groups.groups.iter().map(forwarded).sum::<u64>() / u64::from(Slot::COUNT)
    }
}

fn slots_of(groups: &NodeGroups) -> Vec<SlotSet> {
    groups.groups.iter().map(|group| group.slots.clone()).collect()
}

#[test]
fn every_three_nodes_are_a_group_while_there_are_shards_for_it() {
    for (nodes, shards) in
        (1..=13).filter(|nodes| *nodes != 2).flat_map(|nodes| [1, 2, 4, 6, 9, 32].map(|it| (nodes, it)))
    {
        let groups = PlacementTestCluster::new(nodes, shards).settle_and_regroup();
        assert_eq!(groups.groups.len(), (nodes / 3).clamp(1, shards) as usize, "{nodes} nodes, {shards} shards");
    }
    assert_eq!(PlacementTestCluster::with_auto_shards(9).settle_and_regroup().groups.len(), 3);
}

#[test]
fn the_masters_of_nine_nodes_share_the_slots_and_have_their_replicas() {
    for (shards, zones) in [(6, ""), (9, ""), (9, "abcabcabc"), (9, "aaabbbccc"), (27, "aaabbbccc")] {
        let mut cluster = PlacementTestCluster::new(9, shards);
        for (node, zone) in (1..).map(NodeId).zip(zones.chars()) {
            cluster.apply_command(&MetaCommand::SetZone { node, zone: zone.into() });
        }
        let groups = cluster.settle_and_regroup();
        assert!(cluster.forwarded_percent(&groups) < 10, "{shards} shards in {zones:?}: {groups:?}");
        for group in &groups.groups {
            assert!(
                group.slots.count() * 100 / u64::from(Slot::COUNT) <= 40,
                "{shards} shards in {zones:?}: {groups:?}"
            );
            let its_zones: BTreeSet<_> = group.nodes.iter().map(|node| &cluster.map.nodes()[node].zone).collect();
            assert_eq!(its_zones.len(), if zones.is_empty() { 1 } else { 3 });
        }
    }
}

#[test]
fn a_failover_changes_only_the_master_and_its_return_nothing() {
    let mut cluster = PlacementTestCluster::new(9, 9);
    let before = cluster.settle_and_regroup();
    let lost = before.groups[1].nodes[0];
    cluster.up.reachable.remove(&lost);
    let after = cluster.regroup();
    assert_eq!((slots_of(&after), after.regroupings, &after.groups[0]), (slots_of(&before), 1, &before.groups[0]));
    assert!(before.groups[1].nodes[1..].contains(&after.groups[1].nodes[0]));
    cluster.up.reachable.insert(lost);
    assert_eq!(cluster.regroup(), after);
}

#[test]
fn new_machines_take_over_the_groups_with_their_slots() {
    let mut cluster = PlacementTestCluster::new(9, 9);
    let before = cluster.settle_and_regroup();
    for node in (1..=9).map(NodeId) {
        let addresses = node_addresses(cluster.map.last_node_id().0 + 1);
        cluster.plan_and_begin(MembershipRequest::Replace { node, addresses, zone: String::new() }).unwrap();
        let successor = cluster.join_new_node();
        assert!(cluster.regroup().of_node(node).unwrap().nodes.contains(&successor));
        cluster.run_until_stable();
        cluster.up.reachable.remove(&node);
        let after = cluster.settle_and_regroup();
        assert_eq!((slots_of(&after), after.regroupings), (slots_of(&before), 1), "after {node}");
    }
}

#[test]
fn groups_follow_a_cluster_that_grows_and_shrinks_but_only_once_replicas_rest() {
    let mut cluster = PlacementTestCluster::new(3, 12);
    let mut groups = cluster.settle_and_regroup();
    for nodes in 4..=12 {
        cluster.add_node_in_zone("");
        assert_eq!(slots_of(&cluster.regroup()), slots_of(&groups));
        groups = cluster.settle_and_regroup();
        assert_eq!(groups.groups.len(), nodes / 3);
    }
    for nodes in (3..12).rev() {
        let node = *groups.groups[0].nodes.last().unwrap();
        cluster.plan_and_begin(MembershipRequest::Remove { node }).unwrap();
        groups = cluster.settle_and_regroup();
        assert_eq!(groups.groups.len(), nodes / 3);
    }
}

#[test]
fn a_large_shard_is_cut_where_another_group_begins_and_is_not_merged_again() {
    let mut cluster = PlacementTestCluster::with_auto_shards(6);
    let groups = cluster.settle_and_regroup();
    assert_eq!(cluster.settle_with(1 << 20, GIB), 0);
    // These are the keys of the first shard, and of its children.
    cluster.up.shard_keys = [(1, 1_000_001), (2, 500_000), (3, 500_001)].map(|(id, keys)| (ShardId(id), keys)).into();
    assert_eq!(cluster.settle_with(1 << 20, GIB), 1);
    let shards = cluster.map.shards().values().filter(|record| !record.slots.is_empty());
    assert!(shards.into_iter().all(|record| groups.groups.iter().any(|group| group.slots.ranges() == record.slots)));
    assert_eq!(cluster.regroup(), groups);
}

#[test]
fn after_an_upgrade_a_replica_redirects_until_it_has_been_the_master() {
    let mut cluster = PlacementTestCluster::new(3, 6);
    let first =
        next_node_groups(&cluster.map, &cluster.up.reachable, &cluster.ports_except(&[]), false, || true).unwrap();
    let mut replicas = first.groups[0].nodes[1..].to_vec();
    replicas.sort_unstable();
    assert_eq!(first.redirecting, replicas);
    cluster.up.reachable.remove(&first.groups[0].nodes[0]);
    cluster.apply_command(&MetaCommand::SetNodeGroups(first.into()));
    let after = cluster.regroup();
    replicas.retain(|node| *node != after.groups[0].nodes[0]);
    assert_eq!((after.redirecting.len(), after.redirecting), (1, replicas));
}

#[test]
fn only_nodes_that_have_the_port_form_groups() {
    for (nodes, with_port, sizes) in [(6, 1, &[1][..]), (6, 4, &[4][..]), (9, 6, &[3, 3][..])] {
        let mut cluster = PlacementTestCluster::new(nodes, 6);
        let serving: BTreeSet<_> = (1..=with_port).map(NodeId).collect();
        let has_port = cluster.ports_except(&Vec::from_iter((with_port + 1..=nodes).map(NodeId)));
        let formed = next_node_groups(&cluster.map, &serving, &has_port, true, || true).unwrap();
        assert_eq!(formed.groups.iter().map(|group| group.nodes.len()).collect::<Vec<_>>(), sizes);
        assert!(formed.groups.iter().flat_map(|group| &group.nodes).all(|node| serving.contains(node)));
        cluster.apply_command(&MetaCommand::SetNodeGroups(formed.into()));
        // A new leader of shard 0 has no reports yet.
        assert_eq!(next_node_groups(&cluster.map, &serving, &BTreeMap::new(), true, || true), None);
    }
}

#[test]
fn a_master_that_leaves_sends_its_clients_to_a_node_that_stays_while_it_still_runs() {
    let mut cluster = PlacementTestCluster::new(3, 1);
    let node = cluster.settle_and_regroup().groups[0].nodes[0];
    let addresses = node_addresses(4);
    cluster.plan_and_begin(MembershipRequest::Replace { node, addresses, zone: String::new() }).unwrap();
    let successor = cluster.join_new_node();
    let leaving = cluster.regroup();
    assert_eq!((leaving.groups[0].nodes[0], leaving.regroupings), (successor, 1));
    assert_eq!(cluster.regroup(), leaving);
    cluster.run_until_stable();
    cluster.up.reachable.remove(&node);
    let left = cluster.regroup();
    assert_eq!(left.groups[0].nodes[0], successor);
}

#[test]
fn a_master_whose_successor_never_joins_stays_the_master() {
    let mut cluster = PlacementTestCluster::new(3, 1);
    let node = cluster.settle_and_regroup().groups[0].nodes[0];
    let addresses = node_addresses(4);
    cluster.plan_and_begin(MembershipRequest::Replace { node, addresses, zone: String::new() }).unwrap();
    let next = next_node_groups(&cluster.map, &cluster.up.reachable, &cluster.ports_except(&[]), true, || false);
    assert_eq!(next, None);
    assert!(cluster.apply_decision(MembershipOperationStep::RemoveNode { node: NodeId(4) }));
    assert_eq!(cluster.map.nodes()[&node].phase, NodePhase::Active);
    let groups = cluster.regroup();
    assert_eq!((groups.groups[0].nodes[0], groups.redirecting.len()), (node, 0), "a client's old map must stay right");
}

/// A client that reads the slot map only after a `MOVED`. The map omits the replicas that are down.
struct MapReader {
    /// The master of each group, and then its replicas.
    known: Vec<Vec<NodeId>>,
}

impl MapReader {
    fn new(cluster: &PlacementTestCluster, groups: &NodeGroups) -> Self {
        let shown = |it: &NodeGroup| it.nodes.iter().copied().filter(|it| cluster.up.reachable.contains(it)).collect();
        Self { known: groups.groups.iter().map(shown).collect() }
    }

    fn ask_masters(&mut self, cluster: &PlacementTestCluster, groups: &NodeGroups) {
        let is_redirected = |(known, group): (&Vec<NodeId>, &NodeGroup)| {
            known[0] != group.nodes[0] && (!group.nodes.contains(&known[0]) || groups.redirecting.contains(&known[0]))
        };
        if self.known.iter().zip(&groups.groups).any(is_redirected) {
            *self = Self::new(cluster, groups);
        }
    }
}

impl PlacementTestCluster {
    /// Has a new machine take a node's place, in one operation or in two, while clients send commands.
    fn renew(&mut self, node: NodeId, is_replaced: bool, clients: &mut [MapReader]) -> NodeGroups {
        let zone = self.map.nodes()[&node].zone.clone();
        if is_replaced {
            let addresses = node_addresses(self.map.last_node_id().0 + 1);
            self.plan_and_begin(MembershipRequest::Replace { node, addresses, zone }).unwrap();
            self.join_new_node();
        } else {
            self.add_node_in_zone(&zone);
            self.settle_and_regroup();
            self.plan_and_begin(MembershipRequest::Remove { node }).unwrap();
        }
        let leaving = self.regroup();
        clients.iter_mut().for_each(|it| it.ask_masters(self, &leaving));
        self.run_until_stable();
        self.up.reachable.remove(&node);
        let left = self.settle_and_regroup();
        clients.iter_mut().for_each(|it| it.ask_masters(self, &left));
        left
    }
}

#[test]
fn clients_can_lose_a_zone_in_whichever_order_the_nodes_are_renewed() {
    let shapes = [(3, true), (3, false), (5, true), (6, true), (6, false)];
    for (order, (nodes, is_replaced)) in (0..64).flat_map(|order| shapes.map(|it| (order, it))) {
        let mut cluster = PlacementTestCluster::new(nodes, 2);
        for (node, zone) in (1..=nodes).map(NodeId).zip("abcabc".chars()) {
            cluster.apply_command(&MetaCommand::SetZone { node, zone: zone.into() });
        }
        let mut groups = cluster.settle_and_regroup();
        let mut clients = vec![MapReader::new(&cluster, &groups)];
        for choice in [order % 4, order / 4 % 4, order / 16, 1, 1] {
            // A client reads the map during a failover.
            if choice == 3 {
                let master = groups.groups[0].nodes[0];
                cluster.up.reachable.remove(&master);
                groups = cluster.regroup();
                clients.push(MapReader::new(&cluster, &groups));
                cluster.up.reachable.insert(master);
            }
            let members: Vec<_> = groups.groups.iter().flat_map(|group| group.nodes.clone()).collect();
            groups = cluster.renew(members[(choice + order % 2 * 2) % members.len()], is_replaced, &mut clients);
            for MapReader { known } in &clients {
                let records = known.iter().flatten().filter_map(|node| cluster.map.nodes().get(node));
                let zones: BTreeSet<_> = records.map(|it| &it.zone).collect();
                assert!(1 < zones.len(), "order {order}: a client knows {known:?} of {groups:?}");
            }
            clients.push(MapReader::new(&cluster, &groups));
        }
    }
}

#[test]
fn a_master_returns_after_a_replacement_if_the_successor_would_forward_more() {
    let mut cluster = PlacementTestCluster::new(9, 9);
    let before = cluster.settle_and_regroup();
    for group in &before.groups {
        let after = cluster.renew(group.nodes[2], true, &mut []);
        assert_eq!((after.regroupings, cluster.forwarded_percent(&after)), (1, cluster.forwarded_percent(&before)));
    }
}

#[test]
fn a_replacement_that_ends_before_any_master_is_chosen_still_redirects_the_clients() {
    let mut cluster = PlacementTestCluster::new(3, 1);
    let before = cluster.settle_and_regroup();
    let mut client = MapReader::new(&cluster, &before);
    let (node, addresses) = (before.groups[0].nodes[1], node_addresses(4));
    cluster.plan_and_begin(MembershipRequest::Replace { node, addresses, zone: String::new() }).unwrap();
    let successor = cluster.join_new_node();
    let after = cluster.settle_and_regroup();
    client.ask_masters(&cluster, &after);
    assert_eq!(client.known[0][0], successor);
}
