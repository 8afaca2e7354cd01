//! Replicas at the start, and where they go as nodes come and go.
//!
//! Where the replicas of a new cluster go.
//!
//! Whole lives of clusters, decided by the policy on a map alone: each change is made at once.

use std::collections::BTreeSet;

use proptest::prelude::*;
use steadfast_codec::limits;
use steadfast_codec::types::{ClusterId, NodeId, ReplicaId, ShardId};
use steadfast_state::entry::membership::{Addresses, Decision, Request};
use steadfast_state::entry::meta::{Bootstrap, MetaCommand, Phase};
use steadfast_state::machine::meta::{Meta, NodePhase};

use super::plan::{self, Plan};
use super::policy::{self, ClusterState};
use super::{place, *};

/// Returns how many shards each node leads, if the first of its replicas that is up leads each
/// shard, for all nodes that are up.
fn leads(orders: &[Vec<usize>], nodes: usize, down: Option<usize>) -> Vec<usize> {
    let leader =
        |order: &Vec<usize>| *order.iter().find(|node| Some(**node) != down).expect("one is down");
    let up = (0..nodes).filter(|node| Some(*node) != down);
    up.map(|node| orders.iter().filter(|order| leader(order) == node).count()).collect()
}

fn spread(counts: &[usize]) -> usize {
    counts.iter().max().expect("nodes") - counts.iter().min().expect("nodes")
}

#[test]
fn leaders_stay_even_whichever_node_is_down() {
    for nodes in 3..=9 {
        for (shards, replicas) in (1..=64).flat_map(|it| [(it, 3), (it, 5)]) {
            if nodes < replicas {
                continue;
            }
            let orders = orders(nodes, 1 + shards, replicas);
            for down in (0..nodes).map(Some).chain([None]) {
                let leads = leads(&orders, nodes, down);
                assert!(
                    spread(&leads) <= 1,
                    "{nodes} nodes, {shards} shards, {replicas} replicas, without {down:?}: \
                     {leads:?}"
                );
            }
        }
    }
}

#[test]
fn replicas_are_on_different_nodes_and_nearly_even() {
    for nodes in 3..=9 {
        for shards in 1..=64 {
            let orders = orders(nodes, 1 + shards, 3);
            assert_eq!(orders[0].len(), nodes, "the meta shard is everywhere");
            assert!(orders[1..].iter().all(|order| order.len() == 3));
            for order in &orders {
                assert!(order.iter().enumerate().all(|(at, node)| !order[..at].contains(node)));
            }
            let has = |node| orders.iter().filter(|order| order.contains(&node)).count();
            let has: Vec<usize> = (0..nodes).map(has).collect();
            assert!(spread(&has) <= nodes - 2, "{nodes} nodes, {shards} shards: {has:?}");
        }
    }
}

#[test]
fn three_nodes_take_turns() {
    let nodes = [NodeId(1), NodeId(2), NodeId(3)];
    let placed = place(&nodes, 6, 3);
    let orders: Vec<Vec<u32>> = placed
        .iter()
        .map(|record| record.replicas.iter().map(|replica| replica.node().0).collect())
        .collect();
    assert_eq!(
        orders,
        [[1, 2, 3], [2, 3, 1], [3, 2, 1], [1, 3, 2], [2, 3, 1], [3, 1, 2], [1, 2, 3]]
    );
    assert!(placed.iter().all(|record| record.epoch == FIRST_EPOCH));
}

#[test]
fn every_slot_has_one_shard() {
    for shards in [1, 3, 6, 7, limits::SHARDS_MAX] {
        let ranges = split_slots(shards);
        assert_eq!(ranges.len(), shards as usize);
        let slots = ranges.iter().flat_map(|it| it.start().number()..=it.end().number());
        assert!(slots.eq(0..Slot::COUNT), "{shards} shards");
        let lengths: Vec<usize> =
            ranges.iter().map(|it| (it.start().number()..=it.end().number()).len()).collect();
        assert!(spread(&lengths) <= 1, "{shards} shards: {lengths:?}");
    }
}

/// A cluster that is nothing but its map, and who is up.
struct Cluster {
    map: Meta,
    up: ClusterState,
}

impl Cluster {
    fn new(nodes: u32, shards: u32) -> Self {
        let nodes: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
        let mut records = place(&nodes, shards, nodes.len().min(3));
        records.iter_mut().for_each(|record| record.phase = Phase::Active);
        let first = Bootstrap {
            cluster: ClusterId(7),
            nodes: nodes.iter().map(|node| (*node, address(node.0))).collect(),
            shards: records,
        };
        let map = Meta::default().after(&MetaCommand::Bootstrap(first)).expect("an empty map");
        let reachable = nodes.into_iter().collect();
        Self { map, up: ClusterState { reachable, ..ClusterState::default() } }
    }

    fn tell(&mut self, command: &MetaCommand) -> bool {
        let after = self.map.after(command);
        let changed = after.is_some();
        self.map = after.unwrap_or_else(|| self.map.clone());
        changed
    }

    fn decide(&mut self, decision: Decision) -> bool {
        let (at, decision) = (self.map.version(), Box::new(decision));
        self.tell(&MetaCommand::Decide { at, decision })
    }

    /// Begins what the plan allows, and says what the plan was.
    fn ask(&mut self, request: Request) -> Option<Plan> {
        let plan = plan::plan(&self.map, &request, &self.up)?;
        if plan.blocked.is_empty() {
            let begun = self.decide(Decision::Begin { request, by: "test".into(), history_max: 9 });
            assert!(begun, "what can be planned can begin");
        }
        Some(plan)
    }

    fn add(&mut self, zone: &str) -> NodeId {
        let next = self.map.last_node().0 + 1;
        let request = Request::Add { addresses: address(next), zone: zone.into() };
        assert_eq!(self.ask(request).expect("it is new").blocked, []);
        self.join()
    }

    fn join(&mut self) -> NodeId {
        let node = self.map.last_node();
        assert!(self.tell(&MetaCommand::Joined { node }));
        self.up.reachable.insert(node);
        node
    }

    /// Lets the policy decide until it rests, and holds it to its rules at each step.
    fn rest(&mut self) {
        for _ in 0..limits::PLAN_STEPS_MAX {
            self.forget_those_who_left();
            let Some(decision) = policy::next(&self.map, &self.up).decision else { return };
            let before = self.map.clone();
            assert!(self.decide(decision.clone()), "{decision:?} is void");
            assert!(self.map.changes().len() <= limits::MEMBERSHIP_CHANGES_MAX + 1);
            while let Some((shard, change)) = self.map.changes().first_key_value() {
                let (shard, number) = (*shard, change.number);
                assert!(self.tell(&MetaCommand::Changed { shard, number, made: true }));
            }
            self.check(&before);
        }
        panic!("the policy does not come to rest");
    }

    fn forget_those_who_left(&mut self) {
        for node in self.map.nodes().keys().copied().collect::<Vec<_>>() {
            self.decide(Decision::Forget { node });
        }
    }

    fn check(&self, before: &Meta) {
        for (shard, record) in self.map.shards() {
            let nodes: BTreeSet<_> = record.replicas.iter().map(|replica| replica.node()).collect();
            assert_eq!(nodes.len(), record.replicas.len(), "{shard} has two replicas on a node");
            let least = before.shards()[shard].replicas.len().min(3);
            assert!(least <= nodes.len(), "{shard} has {} replicas", nodes.len());
        }
    }

    /// Returns how many shards each active node leads by preference, and how many replicas it has.
    fn loads(&self) -> (Vec<usize>, Vec<usize>) {
        let active = |it: &&NodeId| self.map.nodes()[it].phase == NodePhase::Active;
        let count = |node: &NodeId| {
            let records = self.map.shards().values();
            let leads = records.clone().filter(|it| it.replicas[0].node() == *node).count();
            let has = |it: &&ShardRecord| {
                it.group.shard != ShardId::META && it.replicas.iter().any(|it| it.node() == *node)
            };
            (leads, records.filter(has).count())
        };
        self.map.nodes().keys().filter(active).map(count).unzip()
    }

    #[track_caller]
    fn check_even(&self) {
        let (leads, has) = self.loads();
        assert!(spread(&leads) <= 1, "leaders {leads:?}, replicas {has:?}");
        assert!(spread(&has) <= 1, "leaders {leads:?}, replicas {has:?}");
    }
}

fn address(node: u32) -> Addresses {
    Addresses { peer: format!("node-{node}:7401"), http: String::new() }
}

#[test]
fn a_new_cluster_is_at_rest() {
    for (nodes, shards) in [(3, 1), (3, 6), (3, 64), (5, 6), (5, 40), (7, 12), (9, 30)] {
        let mut cluster = Cluster::new(nodes, shards);
        cluster.rest();
        cluster.check_even();
        let meta = &cluster.map.shards()[&ShardId::META];
        assert_eq!(meta.replicas.len(), if nodes < 5 { 3 } else { 5 });
    }
}

#[test]
fn a_cluster_grows_and_shrinks_and_stays_even() {
    for shards in [1, 6, 20] {
        let mut cluster = Cluster::new(3, shards);
        for count in 4..=7 {
            cluster.add("");
            cluster.rest();
            cluster.check_even();
            let voters = cluster.map.shards()[&ShardId::META].replicas.len();
            assert_eq!(voters, if count < 5 { 3 } else { 5 });
        }
        for node in [2, 5, 1, 7] {
            let plan = cluster.ask(Request::Remove { node: NodeId(node) }).expect("it is there");
            assert_eq!(plan.blocked, [], "n{node}");
            cluster.rest();
            cluster.check_even();
            assert!(!cluster.map.nodes().contains_key(&NodeId(node)));
        }
        assert_eq!(cluster.map.shards()[&ShardId::META].replicas.len(), 3);
    }
}

#[test]
fn one_node_keeps_everything_until_there_are_three() {
    for shards in [1, 6, 20] {
        let mut cluster = Cluster::new(1, shards);
        cluster.rest();
        let plan = cluster.ask(Request::Remove { node: NodeId(1) }).expect("it is there");
        assert_eq!(plan.blocked[0].why, "it needs a node, and 0 would be left");
        cluster.add("");
        cluster.rest();
        assert_eq!(cluster.loads().1, [shards as usize, 0], "half on each would be lost sooner");
        assert_eq!(policy::held_up(&cluster.map, &cluster.up, NodeId(2)), None);
        assert_eq!(
            cluster.ask(Request::Remove { node: NodeId(1) }).expect("it is there").blocked,
            []
        );
        cluster.rest();
        assert_eq!(cluster.loads().1, [shards as usize], "all went to the other one");
        cluster.add("");
        let third = cluster.add("");
        cluster.up.reachable.remove(&third);
        cluster.rest();
        assert_eq!(cluster.loads().1, [shards as usize, 0, 0], "the third is not there yet");
        cluster.up.reachable.insert(third);
        cluster.rest();
        cluster.check_even();
        assert!(cluster.map.shards().values().all(|record| record.replicas.len() == 3));
    }
}

#[test]
fn what_would_leave_a_shard_short_is_refused_and_says_why() {
    let mut cluster = Cluster::new(3, 6);
    let plan = cluster.ask(Request::Remove { node: NodeId(3) }).expect("it is there");
    assert_eq!(plan.blocked.len(), 7, "each shard is named: {:?}", plan.blocked);
    assert_eq!(plan.blocked[0].why, "it needs 3 nodes, and 2 would be left");
    assert!(plan.blocked[1].why.contains("add a node first"), "{:?}", plan.blocked[1]);
    assert!(cluster.map.operations().is_empty(), "nothing has begun");

    // With a fourth node it could go; but not while two of three voters would be down.
    cluster.add("");
    cluster.rest();
    cluster.up.reachable.remove(&NodeId(1));
    cluster.up.reachable.remove(&NodeId(2));
    let plan = cluster.ask(Request::Remove { node: NodeId(3) }).expect("it is there");
    let why = &plan.blocked[0].why;
    assert!(
        why.contains("no majority of") && why.contains("start the nodes that are down first"),
        "{why}"
    );
}

#[test]
fn a_dead_node_is_replaced_by_its_heir_alone() {
    let mut cluster = Cluster::new(5, 20);
    cluster.rest();
    cluster.up.reachable.remove(&NodeId(2));
    let before = cluster.map.shards().clone();
    let (node, addresses) = (NodeId(2), address(2));
    let replace = Request::Replace { node, addresses, zone: String::new() };
    assert_eq!(cluster.ask(replace).expect("it is there").blocked, []);
    let heir = cluster.join();
    cluster.rest();
    for (shard, record) in cluster.map.shards() {
        let expected = before[shard].replicas.iter().map(|replica| match replica.node() {
            NodeId(2) => heir,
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
fn replicas_are_spread_over_zones() {
    let mut cluster = Cluster::new(3, 12);
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        assert!(cluster.tell(&MetaCommand::Zone { node: NodeId(node), zone: zone.into() }));
    }
    cluster.add("c");
    cluster.rest();
    for (shard, record) in cluster.map.shards() {
        let zone = |node: NodeId| cluster.map.nodes()[&node].zone.clone();
        let zones: BTreeSet<_> = record.replicas.iter().map(|it| zone(it.node())).collect();
        assert_eq!(zones.len(), 3, "{shard} is in {zones:?}");
    }
}

#[test]
fn a_drained_node_keeps_what_it_has_and_gets_nothing() {
    let mut cluster = Cluster::new(4, 8);
    cluster.rest();
    assert!(cluster.ask(Request::Drain { node: NodeId(4) }).is_some());
    assert!(cluster.ask(Request::Drain { node: NodeId(4) }).is_none(), "it is drained already");
    let has = |cluster: &Cluster| {
        let replicas = cluster.map.shards().values().flat_map(|it| it.replicas.clone());
        replicas.filter(|it| it.node() == NodeId(4)).collect::<BTreeSet<_>>()
    };
    let before = has(&cluster);
    cluster.add("");
    cluster.rest();
    assert!(has(&cluster).is_subset(&before));
}

#[test]
fn a_drain_that_would_leave_nobody_to_lead_is_refused() {
    let mut cluster = Cluster::new(3, 2);
    for node in [1, 2] {
        let plan = cluster.ask(Request::Drain { node: NodeId(node) }).expect("it is active");
        assert_eq!(plan.blocked, []);
    }
    let plan = cluster.ask(Request::Drain { node: NodeId(3) }).expect("it is active");
    assert_eq!(plan.blocked.len(), 3, "{plan:?}");
}

#[test]
fn a_drain_warns_of_who_is_missing_already() {
    let mut cluster = Cluster::new(5, 6);
    let drain = |cluster: &Cluster, node| {
        let plan = plan::plan(&cluster.map, &Request::Drain { node: NodeId(node) }, &cluster.up);
        plan.expect("it is active").warnings
    };
    assert_eq!(drain(&cluster, 1), [] as [&str; 0]);
    cluster.up.reachable.remove(&NodeId(1));
    assert_eq!(drain(&cluster, 1), [] as [&str; 0], "it may be down itself");
    // Of five voters of the meta shard two may be missing.
    let both = |replicas: &[ReplicaId]| {
        [1, 2].iter().all(|it| replicas.iter().any(|r| r.node() == NodeId(*it)))
    };
    let lost = cluster.map.shards().values().skip(1).filter(|it| both(&it.replicas)).count();
    assert!((1..6).contains(&lost), "{lost}");
    let expected =
        format!("n1 cannot be reached; if n2 stops as well, {lost} of 7 shards are unavailable");
    assert_eq!(drain(&cluster, 2), [expected]);
    let mut cluster = Cluster::new(3, 6);
    cluster.up.reachable.remove(&NodeId(1));
    let expected = "n1 cannot be reached; if n2 stops as well, no shard is available";
    assert_eq!(drain(&cluster, 2), [expected]);
    let mut cluster = Cluster::new(3, 6);
    assert!(cluster.ask(Request::Drain { node: NodeId(1) }).is_some());
    let expected = "n1 is drained, too: stop one at a time, or no shard is available";
    assert_eq!(drain(&cluster, 2), [expected]);
}

#[test]
fn a_disk_without_room_gets_nothing() {
    let mut cluster = Cluster::new(3, 6);
    cluster.up.bytes = (1..=6).map(|shard| (ShardId(shard), 1_000)).collect();
    cluster.up.free_bytes.insert(NodeId(4), 2_999);
    cluster.add("");
    cluster.rest();
    let has = |cluster: &Cluster| cluster.loads().1[3];
    assert_eq!(has(&cluster), 0);
    let plan = cluster.ask(Request::Remove { node: NodeId(1) }).expect("it is there");
    assert!(plan.blocked[0].why.contains("has no room on its disk"), "{:?}", plan.blocked);
    cluster.up.free_bytes.insert(NodeId(4), 3_000);
    cluster.rest();
    assert!(0 < has(&cluster));
}

#[test]
fn a_pause_stops_everything_until_it_is_taken_back() {
    let mut cluster = Cluster::new(3, 6);
    assert!(cluster.ask(Request::Pause).is_some());
    let plan = cluster.ask(Request::Remove { node: NodeId(1) }).expect("it is there");
    assert!(!plan.blocked.is_empty(), "what is not safe is not safer for waiting");
    assert!(plan.warnings[0].contains("placement is paused"), "{:?}", plan.warnings);
    cluster.add("");
    assert_eq!(policy::next(&cluster.map, &cluster.up).decision, None);
    assert!(cluster.ask(Request::Resume).is_some());
    cluster.rest();
    cluster.check_even();
}

#[test]
fn what_moves_nothing_is_allowed_whatever_stands_still() {
    let mut cluster = Cluster::new(4, 6);
    cluster.rest();
    assert_eq!(cluster.ask(Request::Remove { node: NodeId(4) }).expect("it is there").blocked, []);
    assert!(cluster.ask(Request::Pause).is_some());
    for node in [1, 2] {
        cluster.up.reachable.remove(&NodeId(node));
    }
    let resumed = cluster.ask(Request::Resume).expect("it is paused");
    assert_eq!(resumed.blocked, [], "nobody could ever resume it");
    let drained = cluster.ask(Request::Drain { node: NodeId(3) }).expect("it is active");
    assert_ne!(drained.blocked, [], "the rest could not take what n4 has");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Whatever is asked for, in whatever order, with whoever down: the policy comes to rest, and
    /// no shard is ever short of replicas.
    #[test]
    fn any_life_keeps_every_shard_whole(
        nodes in proptest::sample::select(&[1_u32, 3][..]),
        shards in 1..24_u32,
        steps in proptest::collection::vec((0..5_u8, 1..12_u32), 1..24),
    ) {
        let mut cluster = Cluster::new(nodes, shards);
        for (step, node) in steps {
            let node = NodeId(node);
            match step {
                0 | 1 if cluster.map.nodes().len() < 10 => drop(cluster.add("")),
                2 => drop(cluster.ask(Request::Remove { node })),
                3 if cluster.map.nodes().contains_key(&node) => {
                    if !cluster.up.reachable.remove(&node) {
                        cluster.up.reachable.insert(node);
                    }
                }
                _ => drop(cluster.ask(Request::Drain { node })),
            }
            cluster.rest();
        }
    }
}
