//! Replicas at the start, and where they go as nodes come and go.
//!
//! Where the replicas of a new cluster go.
//!
//! Whole lives of clusters, decided by the policy on a map alone: each change is made at once.

use std::collections::BTreeSet;

use proptest::prelude::*;
use steadfast_codec::limits;
use steadfast_codec::types::{ClusterId, NodeId, ReleaseVersion, ReplicaId, ShardId};
use steadfast_io::transport::exchange::NodeLoad;
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest, NodeAddresses, ReshardPhase};
use steadfast_state::entry::meta::{GroupCreationPhase, InitialClusterMap, MetaCommand};
use steadfast_state::machine::meta::{ClusterMap, NodePhase};

use super::facts::PlacementFacts;
use super::plan::{self, PlacementPlan};
use super::resharding::{DueReshard, due_reshards};
use super::{initial_placement, policy, *};

mod node_groups;
mod routing_table;
mod shrinking;

/// Returns how many shards each node leads, if the first of its replicas that is up leads each
/// shard, for all nodes that are up.
fn leader_counts(orders: &[Vec<usize>], nodes: usize, down: Option<usize>) -> Vec<usize> {
    let leader = |order: &Vec<usize>| *order.iter().find(|node| Some(**node) != down).expect("one is down");
    let up = (0..nodes).filter(|node| Some(*node) != down);
    up.map(|node| orders.iter().filter(|order| leader(order) == node).count()).collect()
}

fn max_minus_min(counts: &[usize]) -> usize {
    counts.iter().max().expect("nodes") - counts.iter().min().expect("nodes")
}

#[test]
fn placement_keeps_leaders_balanced_whichever_node_is_down() {
    for nodes in 3..=9 {
        for (shards, replicas) in (1..=64).flat_map(|it| [(it, 3), (it, 5)]) {
            if nodes < replicas {
                continue;
            }
            let orders = replica_preference_orders(nodes, 1 + shards, replicas);
            for down in (0..nodes).map(Some).chain([None]) {
                let leads = leader_counts(&orders, nodes, down);
                assert!(
                    max_minus_min(&leads) <= 1,
                    "{nodes} nodes, {shards} shards, {replicas} replicas, without {down:?}: \
                     {leads:?}"
                );
            }
        }
    }
}

#[test]
fn replicas_are_on_distinct_nodes_and_balanced() {
    for nodes in 3..=9 {
        for shards in 1..=64 {
            let orders = replica_preference_orders(nodes, 1 + shards, 3);
            assert_eq!(orders[0].len(), nodes, "the meta shard is everywhere");
            assert!(orders[1..].iter().all(|order| order.len() == 3));
            for order in &orders {
                assert!(order.iter().enumerate().all(|(at, node)| !order[..at].contains(node)));
            }
            let has = |node| orders.iter().filter(|order| order.contains(&node)).count();
            let has: Vec<usize> = (0..nodes).map(has).collect();
            assert!(max_minus_min(&has) <= nodes - 2, "{nodes} nodes, {shards} shards: {has:?}");
        }
    }
}

#[test]
fn preferred_leaders_rotate_over_three_nodes() {
    let nodes = [NodeId(1), NodeId(2), NodeId(3)];
    let placed = initial_placement(&nodes, 6, 3);
    let orders: Vec<Vec<u32>> =
        placed.iter().map(|record| record.replicas.iter().map(|replica| replica.node().0).collect()).collect();
    assert_eq!(orders, [[1, 2, 3], [2, 3, 1], [3, 2, 1], [1, 3, 2], [2, 3, 1], [3, 1, 2], [1, 2, 3]]);
    assert!(placed.iter().all(|record| record.epoch == FIRST_EPOCH));
}

#[test]
fn every_slot_has_one_shard() {
    for shards in [1, 3, 6, 7, limits::SHARDS_MAX] {
        let ranges = split_slots(shards);
        assert_eq!(ranges.len(), shards as usize);
        let slots = ranges.iter().flat_map(|it| it.start().number()..=it.end().number());
        assert!(slots.eq(0..Slot::COUNT), "{shards} shards");
        let lengths: Vec<usize> = ranges.iter().map(|it| (it.start().number()..=it.end().number()).len()).collect();
        assert!(max_minus_min(&lengths) <= 1, "{shards} shards: {lengths:?}");
    }
}

/// A cluster that is nothing but its map, and who is up.
struct PlacementTestCluster {
    map: ClusterMap,
    up: PlacementFacts,
}

impl PlacementTestCluster {
    fn new(nodes: u32, shards: u32) -> Self {
        let nodes: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
        let mut records = initial_placement(&nodes, shards, nodes.len().min(3));
        records.iter_mut().for_each(|record| record.phase = GroupCreationPhase::Active);
        let first = InitialClusterMap {
            cluster: ClusterId(7),
            nodes: nodes.iter().map(|node| (*node, node_addresses(node.0))).collect(),
            shards: records,
        };
        let map = ClusterMap::default().preview(&MetaCommand::Bootstrap(first)).expect("an empty map");
        let reachable = nodes.into_iter().collect();
        Self { map, up: PlacementFacts { reachable, ..PlacementFacts::default() } }
    }

    fn apply_command(&mut self, command: &MetaCommand) -> bool {
        let after = self.map.preview(command);
        let changed = after.is_some();
        self.map = after.unwrap_or_else(|| self.map.clone());
        changed
    }

    fn apply_decision(&mut self, decision: MembershipOperationStep) -> bool {
        let (at, decision) = (self.map.version(), Box::new(decision));
        self.apply_command(&MetaCommand::Decide { at, decision })
    }

    /// Begins what the plan allows, and says what the plan was.
    fn plan_and_begin(&mut self, request: MembershipRequest) -> Option<PlacementPlan> {
        let plan = plan::plan_requests(&self.map, std::slice::from_ref(&request), &self.up)?;
        if plan.blocked.is_empty() {
            let begun = self.apply_decision(MembershipOperationStep::Begin {
                request,
                requested_by: "test".into(),
                history_max: 9,
            });
            assert!(begun, "what can be planned can begin");
        }
        Some(plan)
    }

    fn add_node_in_zone(&mut self, zone: &str) -> NodeId {
        let next = self.map.last_node_id().0 + 1;
        let request = MembershipRequest::Add { addresses: node_addresses(next), zone: zone.into() };
        assert_eq!(self.plan_and_begin(request).expect("it is new").blocked, []);
        self.join_new_node()
    }

    fn join_new_node(&mut self) -> NodeId {
        let node = self.map.last_node_id();
        assert!(self.apply_command(&MetaCommand::Joined { node }));
        self.up.reachable.insert(node);
        node
    }

    /// Lets the policy decide until it rests, and holds it to its rules at each step.
    fn run_until_stable(&mut self) {
        for _ in 0..limits::PLAN_STEPS_MAX {
            self.remove_departed_nodes();
            let Some(decision) = policy::next_placement_step(&self.map, &self.up).decision else { return };
            let before = self.map.clone();
            assert!(self.apply_decision(decision.clone()), "{decision:?} is void");
            assert!(self.map.pending_changes().len() <= limits::MEMBERSHIP_CHANGES_MAX + 1);
            while let Some((shard, change)) = self.map.pending_changes().first_key_value() {
                let (shard, number) = (*shard, change.number);
                assert!(self.apply_command(&MetaCommand::MembershipChanged { shard, number, completed: true }));
            }
            self.assert_invariants(&before);
        }
        panic!("the policy does not come to rest");
    }

    fn remove_departed_nodes(&mut self) {
        for node in self.map.nodes().keys().copied().collect::<Vec<_>>() {
            self.apply_decision(MembershipOperationStep::RemoveNode { node });
        }
    }

    fn assert_invariants(&self, before: &ClusterMap) {
        for (shard, record) in self.map.shards() {
            let nodes: BTreeSet<_> = record.replicas.iter().map(|replica| replica.node()).collect();
            assert_eq!(nodes.len(), record.replicas.len(), "{shard} has two replicas on a node");
            let least = before.shards()[shard].replicas.len().min(3);
            assert!(least <= nodes.len(), "{shard} has {} replicas", nodes.len());
        }
    }

    /// Returns how many shards each active node leads by preference, and how many replicas it has.
    fn leader_and_replica_counts(&self) -> (Vec<usize>, Vec<usize>) {
        let active = |it: &&NodeId| self.map.nodes()[it].phase == NodePhase::Active;
        let count = |node: &NodeId| {
            let records = self.map.shards().values();
            let leads = records.clone().filter(|it| it.replicas[0].node() == *node).count();
            let has =
                |it: &&ShardRecord| it.group.shard != ShardId::META && it.replicas.iter().any(|it| it.node() == *node);
            (leads, records.filter(has).count())
        };
        self.map.nodes().keys().filter(active).map(count).unzip()
    }

    #[track_caller]
    fn assert_balanced(&self) {
        let (leads, has) = self.leader_and_replica_counts();
        assert!(max_minus_min(&leads) <= 1, "leaders {leads:?}, replicas {has:?}");
        assert!(max_minus_min(&has) <= 1, "leaders {leads:?}, replicas {has:?}");
    }
}

fn node_addresses(node: u32) -> NodeAddresses {
    NodeAddresses { peer: format!("node-{node}:7401"), http: String::new() }
}

#[test]
fn new_cluster_needs_no_placement_changes() {
    for (nodes, shards) in [(3, 1), (3, 6), (3, 64), (5, 6), (5, 40), (7, 12), (9, 30)] {
        let mut cluster = PlacementTestCluster::new(nodes, shards);
        cluster.run_until_stable();
        cluster.assert_balanced();
        let meta = &cluster.map.shards()[&ShardId::META];
        assert_eq!(meta.replicas.len(), if nodes < 5 { 3 } else { 5 });
    }
}

#[test]
fn placement_stays_balanced_as_nodes_are_added_and_removed() {
    for shards in [1, 6, 20] {
        let mut cluster = PlacementTestCluster::new(3, shards);
        for count in 4..=7 {
            cluster.add_node_in_zone("");
            cluster.run_until_stable();
            cluster.assert_balanced();
            let voters = cluster.map.shards()[&ShardId::META].replicas.len();
            assert_eq!(voters, if count < 5 { 3 } else { 5 });
        }
        for node in [2, 5, 1, 7] {
            let plan = cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(node) }).expect("it is there");
            assert_eq!(plan.blocked, [], "n{node}");
            cluster.run_until_stable();
            cluster.assert_balanced();
            assert!(!cluster.map.nodes().contains_key(&NodeId(node)));
        }
        assert_eq!(cluster.map.shards()[&ShardId::META].replicas.len(), 3);
    }
}

#[test]
fn single_node_keeps_all_replicas_until_there_are_three_nodes() {
    for shards in [1, 6, 20] {
        let mut cluster = PlacementTestCluster::new(1, shards);
        cluster.run_until_stable();
        let plan = cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(1) }).expect("it is there");
        assert_eq!(plan.blocked[0].why, "it needs a node, and 0 would be left");
        cluster.add_node_in_zone("");
        cluster.run_until_stable();
        assert_eq!(cluster.leader_and_replica_counts().1, [shards as usize, 0], "half on each would be lost sooner");
        assert_eq!(policy::why_node_lacks_replicas(&cluster.map, &cluster.up, NodeId(2)), None);
        assert_eq!(
            cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(1) }).expect("it is there").blocked,
            []
        );
        cluster.run_until_stable();
        assert_eq!(cluster.leader_and_replica_counts().1, [shards as usize], "all went to the other one");
        cluster.add_node_in_zone("");
        let third = cluster.add_node_in_zone("");
        cluster.up.reachable.remove(&third);
        cluster.run_until_stable();
        assert_eq!(cluster.leader_and_replica_counts().1, [shards as usize, 0, 0], "the third is not there yet");
        cluster.up.reachable.insert(third);
        cluster.run_until_stable();
        cluster.assert_balanced();
        assert!(cluster.map.shards().values().all(|record| record.replicas.len() == 3));
    }
}

#[test]
fn change_that_would_underreplicate_a_shard_is_refused() {
    let mut cluster = PlacementTestCluster::new(3, 6);
    let plan = cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(3) }).expect("it is there");
    assert_eq!(plan.blocked.len(), 7, "each shard is named: {:?}", plan.blocked);
    assert_eq!(plan.blocked[0].why, "it needs 3 nodes, and 2 would be left");
    assert!(plan.blocked[1].why.contains("add a node first"), "{:?}", plan.blocked[1]);
    assert!(cluster.map.operations().is_empty(), "nothing has begun");

    // With a fourth node it could go; but not while two of three voters would be down.
    cluster.add_node_in_zone("");
    cluster.run_until_stable();
    cluster.up.reachable.remove(&NodeId(1));
    cluster.up.reachable.remove(&NodeId(2));
    let plan = cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(3) }).expect("it is there");
    let why = &plan.blocked[0].why;
    assert!(why.contains("no majority of") && why.contains("start the nodes that are down first"), "{why}");
}

#[test]
fn dead_nodes_replicas_move_only_to_its_replacement() {
    let mut cluster = PlacementTestCluster::new(5, 20);
    cluster.run_until_stable();
    cluster.up.reachable.remove(&NodeId(2));
    let before = cluster.map.shards().clone();
    let (node, addresses) = (NodeId(2), node_addresses(2));
    let replace = MembershipRequest::Replace { node, addresses, zone: String::new() };
    assert_eq!(cluster.plan_and_begin(replace).expect("it is there").blocked, []);
    let replacement = cluster.join_new_node();
    cluster.run_until_stable();
    for (shard, record) in cluster.map.shards() {
        let expected = before[shard].replicas.iter().map(|replica| match replica.node() {
            NodeId(2) => replacement,
            other => other,
        });
        let found: Vec<_> = record.replicas.iter().map(|replica| replica.node()).collect();
        if *shard == ShardId::META {
            assert!(!found.contains(&NodeId(2)));
        } else {
            assert_eq!(found, expected.collect::<Vec<_>>(), "{shard}");
        }
    }
}

#[test]
fn replacement_of_a_dead_heir_replaces_the_first_node_too() {
    for (release, members) in [(ReleaseVersion::V0_5, &[1, 2, 3, 5][..]), (ReleaseVersion::V0_6, &[1, 2, 5][..])] {
        let mut cluster = PlacementTestCluster::new(3, 2);
        assert!(cluster.apply_command(&MetaCommand::Release(release)));
        for old in [3, 4] {
            let (node, addresses) = (NodeId(old), node_addresses(old + 1));
            cluster.up.reachable.remove(&node);
            let replace = MembershipRequest::Replace { node, addresses, zone: String::new() };
            assert!(cluster.apply_decision(MembershipOperationStep::Begin {
                request: replace,
                requested_by: "test".into(),
                history_max: 9,
            }));
            cluster.join_new_node();
        }
        cluster.run_until_stable();
        let found: Vec<u32> = cluster.map.nodes().keys().map(|node| node.0).collect();
        assert_eq!(found, members, "release {release}");
    }
}

#[test]
fn small_replacement_gets_only_what_it_can_hold() {
    let mut cluster = PlacementTestCluster::new(5, 6);
    assert!(cluster.apply_command(&MetaCommand::Release(ReleaseVersion::LATEST)));
    cluster.run_until_stable();
    cluster.up.shard_bytes = (1..=6).map(|shard| (ShardId(shard), 160 << 20)).collect();
    cluster.up.memory_bytes_max = (1..=5).map(|node| (NodeId(node), 900 << 20)).collect();
    cluster.up.memory_bytes_max.insert(plan::JOINING_NODE, 200 << 20);
    let replace = MembershipRequest::Replace { node: NodeId(5), addresses: node_addresses(6), zone: String::new() };
    let plan = cluster.plan_and_begin(replace).expect("it is there");
    assert_eq!(plan.memory.last().map(|it| it.bytes_after >> 20), Some(160));
    assert_eq!(plan.blocked, []);
}

#[test]
fn replicas_are_spread_over_zones() {
    let mut cluster = PlacementTestCluster::new(3, 12);
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        assert!(cluster.apply_command(&MetaCommand::SetZone { node: NodeId(node), zone: zone.into() }));
    }
    cluster.add_node_in_zone("c");
    cluster.run_until_stable();
    for (shard, record) in cluster.map.shards() {
        let zone = |node: NodeId| cluster.map.nodes()[&node].zone.clone();
        let zones: BTreeSet<_> = record.replicas.iter().map(|it| zone(it.node())).collect();
        assert_eq!(zones.len(), 3, "{shard} is in {zones:?}");
    }
}

#[test]
fn drained_node_keeps_its_replicas_and_gets_no_new_ones() {
    let mut cluster = PlacementTestCluster::new(4, 8);
    cluster.run_until_stable();
    assert!(cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(4) }).is_some());
    assert!(cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(4) }).is_none(), "it is drained already");
    let has = |cluster: &PlacementTestCluster| {
        let replicas = cluster.map.shards().values().skip(1).flat_map(|it| it.replicas.clone());
        replicas.filter(|it| it.node() == NodeId(4)).collect::<BTreeSet<_>>()
    };
    let before = has(&cluster);
    cluster.add_node_in_zone("");
    cluster.run_until_stable();
    assert!(has(&cluster).is_subset(&before));
}

#[test]
fn meta_shard_has_five_voters_while_a_drained_fifth_node_is_up() {
    let mut cluster = PlacementTestCluster::new(5, 2);
    let voters = |cluster: &mut PlacementTestCluster| {
        cluster.run_until_stable();
        cluster.map.shards()[&ShardId::META].replicas.len()
    };
    assert!(cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(5) }).is_some());
    assert_eq!(voters(&mut cluster), 5);
    cluster.up.reachable.remove(&NodeId(5));
    assert_eq!(voters(&mut cluster), 3, "four nodes survive one loss either way");
    cluster.up.reachable.insert(NodeId(5));
    assert_eq!(voters(&mut cluster), 5);
}

#[test]
fn drain_that_leaves_no_eligible_leader_is_refused() {
    let mut cluster = PlacementTestCluster::new(3, 2);
    for node in [1, 2] {
        let plan = cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(node) }).expect("it is active");
        assert_eq!(plan.blocked, []);
    }
    let plan = cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(3) }).expect("it is active");
    assert_eq!(plan.blocked.len(), 3, "{plan:?}");
}

#[test]
fn drain_warns_about_nodes_that_are_already_down() {
    let mut cluster = PlacementTestCluster::new(5, 6);
    let drain = |cluster: &PlacementTestCluster, node| {
        let plan = plan::plan_requests(&cluster.map, &[MembershipRequest::Drain { node: NodeId(node) }], &cluster.up);
        plan.expect("it is active").warnings
    };
    assert_eq!(drain(&cluster, 1), [] as [&str; 0]);
    cluster.up.reachable.remove(&NodeId(1));
    assert_eq!(drain(&cluster, 1), [] as [&str; 0], "it may be down itself");
    // Of five voters of the meta shard two may be missing.
    let both = |replicas: &[ReplicaId]| [1, 2].iter().all(|it| replicas.iter().any(|r| r.node() == NodeId(*it)));
    let lost = cluster.map.shards().values().skip(1).filter(|it| both(&it.replicas)).count();
    assert!((1..6).contains(&lost), "{lost}");
    let expected = format!("n1 cannot be reached; if n2 stops as well, {lost} of 7 shards are unavailable");
    assert_eq!(drain(&cluster, 2), [expected]);
    let mut cluster = PlacementTestCluster::new(3, 6);
    cluster.up.reachable.remove(&NodeId(1));
    let expected = "n1 cannot be reached; if n2 stops as well, no shard is available";
    assert_eq!(drain(&cluster, 2), [expected]);
    let mut cluster = PlacementTestCluster::new(3, 6);
    assert!(cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(1) }).is_some());
    let expected = "n1 is drained, too: stop one at a time, or no shard is available";
    assert_eq!(drain(&cluster, 2), [expected]);
}

#[test]
fn node_with_a_full_disk_gets_no_replicas() {
    let mut cluster = PlacementTestCluster::new(3, 6);
    cluster.up.shard_bytes = (1..=6).map(|shard| (ShardId(shard), 1_000)).collect();
    cluster.up.free_bytes.insert(NodeId(4), 2_999);
    cluster.add_node_in_zone("");
    cluster.run_until_stable();
    let has = |cluster: &PlacementTestCluster| cluster.leader_and_replica_counts().1[3];
    assert_eq!(has(&cluster), 0);
    let plan = cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(1) }).expect("it is there");
    assert!(plan.blocked[0].why.contains("has no room on its disk"), "{:?}", plan.blocked);
    cluster.up.free_bytes.insert(NodeId(4), 3_000);
    cluster.run_until_stable();
    assert!(0 < has(&cluster));
}

#[test]
fn paused_placement_moves_nothing_until_resumed() {
    let mut cluster = PlacementTestCluster::new(3, 6);
    assert!(cluster.plan_and_begin(MembershipRequest::Pause).is_some());
    let plan = cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(1) }).expect("it is there");
    assert!(!plan.blocked.is_empty(), "what is not safe is not safer for waiting");
    assert!(plan.warnings[0].contains("placement is paused"), "{:?}", plan.warnings);
    cluster.add_node_in_zone("");
    assert_eq!(policy::next_placement_step(&cluster.map, &cluster.up).decision, None);
    assert!(cluster.plan_and_begin(MembershipRequest::Resume).is_some());
    cluster.run_until_stable();
    cluster.assert_balanced();
}

#[test]
fn placement_can_be_resumed_even_while_moves_are_blocked() {
    let mut cluster = PlacementTestCluster::new(4, 6);
    cluster.run_until_stable();
    assert_eq!(cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(4) }).expect("it is there").blocked, []);
    assert!(cluster.plan_and_begin(MembershipRequest::Pause).is_some());
    for node in [1, 2] {
        cluster.up.reachable.remove(&NodeId(node));
    }
    let resumed = cluster.plan_and_begin(MembershipRequest::Resume).expect("it is paused");
    assert_eq!(resumed.blocked, [], "nobody could ever resume it");
    let drained = cluster.plan_and_begin(MembershipRequest::Drain { node: NodeId(3) }).expect("it is active");
    assert_ne!(drained.blocked, [], "the rest could not take what n4 has");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Whatever is asked for, in whatever order, with whoever down: the policy comes to rest, and
    /// no shard is ever short of replicas.
    #[test]
    fn random_membership_changes_never_underreplicate_a_shard(
        nodes in proptest::sample::select(&[1_u32, 3][..]),
        shards in 1..24_u32,
        steps in proptest::collection::vec((0..5_u8, 1..12_u32), 1..24),
    ) {
        let mut cluster = PlacementTestCluster::new(nodes, shards);
        for (step, node) in steps {
            let node = NodeId(node);
            match step {
                0 | 1 if cluster.map.nodes().len() < 10 => drop(cluster.add_node_in_zone("")),
                2 => drop(cluster.plan_and_begin(MembershipRequest::Remove { node })),
                3 if cluster.map.nodes().contains_key(&node) => {
                    if !cluster.up.reachable.remove(&node) {
                        cluster.up.reachable.insert(node);
                    }
                }
                _ => drop(cluster.plan_and_begin(MembershipRequest::Drain { node })),
            }
            cluster.run_until_stable();
        }
    }
}

const GIB: u64 = 1 << 30;

impl PlacementTestCluster {
    fn with_auto_shards(nodes: u32) -> Self {
        let mut cluster = Self::new(nodes, 1);
        assert!(cluster.apply_command(&MetaCommand::Release(ReleaseVersion::V0_4)));
        cluster.plan_and_begin(MembershipRequest::SetAutoShards { is_on: true }).expect("they were fixed");
        cluster
    }

    /// Spreads `bytes` evenly over the slots, and makes all moves, splits and merges that are due, without waiting for
    /// calm. Returns how many splits and merges those were.
    fn settle_with(&mut self, bytes: u64, node_bytes_max: u64) -> usize {
        self.settle_under_load(bytes, node_bytes_max, (0, 1))
    }

    /// Reports a load of `permille` in all, spread evenly over the slots, on nodes with so many threads.
    fn report_load(&mut self, (permille, threads): (u64, u16)) {
        for node in self.map.nodes().keys() {
            let records = self.map.shards().values().filter(|it| it.replicas.iter().any(|it| it.node() == *node));
            let load = |it: &ShardRecord| u16::try_from(permille * it.slot_count() / u64::from(Slot::COUNT)).unwrap();
            let shards: Vec<_> = records.map(|record| (record.id(), load(record))).collect();
            let mut loads = vec![0; threads.into()];
            shards.iter().for_each(|(_, permille)| *loads.iter_mut().min().unwrap() += permille);
            let idlest_thread_permille = loads.into_iter().min().unwrap();
            self.up.loads.insert(*node, NodeLoad { threads, idlest_thread_permille, shards });
        }
    }

    fn settle_under_load(&mut self, bytes: u64, node_bytes_max: u64, load: (u64, u16)) -> usize {
        for count in 0..limits::PLAN_STEPS_MAX {
            let share = |record: &ShardRecord| (record.id(), bytes / u64::from(Slot::COUNT) * record.slot_count());
            self.up.shard_bytes = self.map.shards().values().map(share).collect();
            self.up.memory_bytes_max = self.map.nodes().keys().map(|node| (*node, node_bytes_max)).collect();
            self.report_load(load);
            self.run_until_stable();
            self.report_load(load);
            let request = match due_reshards(&self.map, &self.up).first() {
                None => return count,
                Some(&DueReshard::Merge { lower, upper, .. }) => MembershipRequest::Merge { lower, upper },
                Some(&DueReshard::Cut { shard, at, .. }) => MembershipRequest::Split { shard, at },
                Some(&DueReshard::Split { shard, .. }) => {
                    let slots = &self.map.shards()[&shard].slots[0];
                    let middle = Slot::new((slots.start().number() + slots.end().number()).div_ceil(2));
                    MembershipRequest::Split { shard, at: middle.expect("it lies between two slots") }
                }
            };
            let (requested_by, history_max) = ("test".into(), 9);
            assert!(self.apply_decision(MembershipOperationStep::Begin { request, requested_by, history_max }));
            let operation = *self.map.operations().keys().next_back().expect("it has begun");
            self.run_until_stable();
            for phase in [ReshardPhase::Drafting, ReshardPhase::Decided, ReshardPhase::Retired] {
                assert!(self.apply_decision(MembershipOperationStep::Reshard { operation, phase }), "{phase:?}");
            }
        }
        panic!("the shards do not come to rest");
    }

    fn bytes_of_fullest_node(&self) -> u64 {
        let shards_on = |node: NodeId| {
            let records = self.map.shards().values();
            records.filter(move |it| it.replicas.iter().any(|replica| replica.node() == node)).map(ShardRecord::id)
        };
        self.map.nodes().keys().map(|node| self.up.data_bytes(shards_on(*node))).max().unwrap_or_default()
    }
}

#[test]
fn automatic_shards_let_three_nodes_grow_to_a_hundred_that_are_all_used() {
    let (mut cluster, node_bytes_max) = (PlacementTestCluster::with_auto_shards(3), 12 * GIB);
    for nodes in [4, 5, 6, 9, 14, 25, 50, 100] {
        while u64::from(cluster.map.last_node_id().0) < nodes {
            let addresses = node_addresses(cluster.map.last_node_id().0 + 1);
            let (request, requested_by) = (MembershipRequest::Add { addresses, zone: String::new() }, "test".into());
            assert!(cluster.apply_decision(MembershipOperationStep::Begin { request, requested_by, history_max: 9 }));
            cluster.join_new_node();
        }
        // Three copies of this fill 70 % of all memory.
        cluster.settle_with(nodes * node_bytes_max * 7 / 30, node_bytes_max);
        assert!(cluster.bytes_of_fullest_node() < node_bytes_max, "one of {nodes} nodes is overfull");
    }
    assert!(cluster.map.shards().len() <= limits::SHARDS_MAX as usize, "{}", cluster.map.shards().len());
}

#[test]
fn a_full_cache_that_can_borrow_little_spreads_to_a_new_node() {
    for is_borrowing in [false, true] {
        let mut cluster = PlacementTestCluster::with_auto_shards(3);
        let (request, requested_by) =
            (MembershipRequest::Add { addresses: node_addresses(4), zone: String::new() }, "test".into());
        assert!(cluster.apply_decision(MembershipOperationStep::Begin { request, requested_by, history_max: 9 }));
        cluster.join_new_node();
        cluster.up.is_borrowing = is_borrowing;
        cluster.settle_with(2 * GIB, 3 * GIB);
        assert_eq!(cluster.bytes_of_fullest_node() < 2 * GIB, is_borrowing);
    }
}

#[test]
fn data_that_swings_around_a_threshold_changes_the_shards_at_most_twice() {
    // Around the sizes at which shards are split and merged, and the shares of memory at which they are.
    for (nodes, node_gib, around_gib) in [(3, 1_000, 16), (3, 1_000, 4), (6, 10, 7), (6, 10, 5), (4, 10, 7)] {
        let mut cluster = PlacementTestCluster::with_auto_shards(nodes);
        let mut settle = |percent: u64| cluster.settle_with(around_gib * GIB * percent / 100, node_gib * GIB);
        settle(110);
        let changes: usize = [90, 110].into_iter().cycle().take(48).map(settle).sum();
        assert!(changes <= 2, "{changes} changes around {around_gib} GiB on {nodes} nodes");
    }
}

#[test]
fn busy_shard_is_split_only_if_a_thread_is_idle_and_merged_when_the_load_is_gone() {
    for (nodes, threads, permille, shards) in
        [(3, 1, 950, 1), (3, 4, 650, 1), (3, 4, 950, 2), (3, 4, 2_000, 4), (6, 1, 950, 2)]
    {
        let mut cluster = PlacementTestCluster::with_auto_shards(nodes);
        cluster.settle_under_load(GIB, 10 * GIB, (permille, threads));
        assert_eq!(cluster.map.shards().len() - 1, shards, "{permille} on {nodes} nodes with {threads} threads");
        if nodes == 6 {
            assert_eq!(cluster.leader_and_replica_counts().1, [1; 6]);
        }
        let mut settle = |percent: u64| cluster.settle_under_load(GIB, 10 * GIB, (permille * percent / 100, threads));
        assert_eq!([60, 100].into_iter().cycle().take(48).map(&mut settle).sum::<usize>(), 0);
        assert_eq!(settle(10), shards - 1);
    }
}

#[test]
fn moves_run_side_by_side_but_each_node_receives_one() {
    let mut cluster = PlacementTestCluster::new(9, 36);
    cluster.run_until_stable();
    for _ in 0..9 {
        cluster.add_node_in_zone("");
    }
    while let Some(decision) = policy::next_placement_step(&cluster.map, &cluster.up).decision {
        assert!(cluster.apply_decision(decision));
    }
    let (map, mut receivers) = (&cluster.map, BTreeSet::new());
    for (shard, change) in map.pending_changes() {
        let coming = change.replicas.iter().filter(|replica| !map.shards()[shard].replicas.contains(replica));
        coming.for_each(|replica| assert!(receivers.insert(replica.node())));
    }
    assert!(2 * limits::MEMBERSHIP_CHANGES_MAX < receivers.len(), "{receivers:?}");
}
