//! Plans that take nodes out of clusters with data.

use super::*;

const NODE_BYTES: u64 = 1 << 30;

/// Returns a cluster whose nodes have so many times [`NODE_BYTES`].
fn filled(sizes: &[u64], shards: u32, data_bytes: u64) -> PlacementTestCluster {
    let mut cluster = PlacementTestCluster::new(sizes.len().try_into().unwrap(), shards);
    assert!(cluster.apply_command(&MetaCommand::Release(ReleaseVersion::LATEST)));
    cluster.up.memory_bytes_max = (1..).zip(sizes).map(|(node, size)| (NodeId(node), size * NODE_BYTES)).collect();
    cluster.up.shard_bytes = (1..=shards).map(|shard| (ShardId(shard), data_bytes / u64::from(shards))).collect();
    cluster.run_until_stable();
    cluster
}

fn plan_removal(cluster: &PlacementTestCluster, nodes: impl IntoIterator<Item = u32>) -> PlacementPlan {
    let requests: Vec<_> = nodes.into_iter().map(|node| MembershipRequest::Remove { node: NodeId(node) }).collect();
    plan::plan_requests(&cluster.map, &requests, &cluster.up).expect("they are members")
}

proptest! {
    #[test]
    fn nodes_can_leave_whenever_the_data_fits_the_others(
        sizes in prop::collection::vec(2..=4_u64, 4..=9),
        shards in 1..=8_u32,
        leaving in 1..=6_usize,
        percent in 50..=94_u64,
        is_one_dead: bool,
    ) {
        let leaving = leaving.min(sizes.len() - 3);
        let offered = |bytes: u64| sizes[leaving..].iter().map(|size| bytes.min(size * NODE_BYTES * percent / 100)).sum();
        let data_bytes = (1..2_000).map(|it| it * NODE_BYTES / 100).rfind(|it| 3 * it <= offered(*it)).unwrap();
        let mut cluster = filled(&sizes, shards, data_bytes);
        cluster.up.reachable.retain(|node| !is_one_dead || *node != NodeId(1));
        let plan = plan_removal(&cluster, (1..).take(leaving));
        prop_assert_eq!(plan.blocked, []);
        prop_assert!(plan.memory[..leaving].iter().all(|it| it.bytes_after == 0), "{:?}", plan.memory);
        prop_assert!(plan.warnings.len() <= 4 * sizes.len(), "{} splits", plan.warnings.len());
    }
}

#[test]
fn data_in_one_slot_is_not_planned_to_be_split() {
    let mut cluster = filled(&[1; 6], 2, NODE_BYTES * 11 / 10);
    assert!(
        matches!(plan_removal(&cluster, [6]), PlacementPlan { makes_room: true, blocked, .. } if blocked.is_empty())
    );
    for record in cluster.map.shards().values().skip(1) {
        cluster.up.slot_samples.insert(record.id(), vec![*record.slots[0].start(); 1_000]);
    }
    let plan = plan_removal(&cluster, [6]);
    assert!(!plan.makes_room && plan.blocked[0].lacks_memory, "{plan:?}");
}

#[test]
fn no_node_is_overfilled_while_another_restarts() {
    let mut cluster = filled(&[1; 6], 2, NODE_BYTES * 3 / 2);
    cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(6) });
    let has_sixth = |it: &&ShardRecord| it.replicas.iter().any(|it| it.node() == NodeId(6));
    let other = cluster.map.shards().values().skip(1).find(|it| !has_sixth(it)).expect("each node has one shard");
    cluster.up.degraded.extend(other.replicas.iter().skip(1).map(|it| it.node()));
    let (moves, blocked) = plan::remaining_changes(&cluster.map, &cluster.up);
    assert!(moves.iter().all(|it| it.shard == ShardId::META) && blocked[0].why.contains("is down"), "{moves:?}");
}

#[test]
fn no_node_is_overfilled_while_another_is_drained() {
    let mut cluster = filled(&[1; 6], 2, NODE_BYTES * 156 / 100);
    cluster.plan_and_begin(MembershipRequest::Remove { node: NodeId(6) });
    let drained = plan::begin(&cluster.map, MembershipRequest::Drain { node: NodeId(4) }).expect("it is a member");
    let (moves, blocked) = plan::remaining_changes(&drained, &cluster.up);
    assert!(moves.iter().all(|it| it.shard == ShardId::META) && blocked[0].why.contains("n4"), "{moves:?}");
}

#[test]
fn removal_beside_a_drained_node_lacks_only_memory_which_an_operator_may_accept() {
    let mut cluster = filled(&[1; 6], 2, NODE_BYTES * 156 / 100);
    cluster.map = plan::begin(&cluster.map, MembershipRequest::Drain { node: NodeId(4) }).expect("it is a member");
    let blocked = plan_removal(&cluster, [6]).blocked;
    assert!(!blocked.is_empty() && blocked.iter().all(|it| it.lacks_memory), "{blocked:?}");
}

#[test]
fn successor_needs_the_disk_for_its_largest_replica() {
    let cluster = filled(&[1; 3], 2, NODE_BYTES / 2);
    let addresses = NodeAddresses { peer: "new:1".to_owned(), http: String::new() };
    let request = MembershipRequest::Replace { node: NodeId(3), addresses, zone: String::new() };
    let plan = plan::plan_requests(&cluster.map, &[request], &cluster.up).expect("it is a member");
    let why = |mebibytes: u64| plan::why_new_disk_is_too_small(&cluster.map, &plan, &cluster.up, mebibytes << 20);
    assert!(why(767).is_some_and(|why| why.contains("needs 768")) && why(768).is_none(), "{:?}", why(767));
}
