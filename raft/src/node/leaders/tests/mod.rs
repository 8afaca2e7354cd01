//! The policy case by case and under random faults, the memory of transfers, and the wire format.

use bytes::Bytes;
use steadfast_codec::types::ReplicaId;

use self::transfer::{LeaderTransferRefusal, LeaderTransferResponse, OPERATOR_TRANSFER};
use super::*;

mod faults;

/// A moment long enough for anything to be stable.
const LONG: Duration = Duration::from_secs(3_600);

fn node_ids(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

const SHARD: ShardId = ShardId(4);

fn ready_node() -> LeaderBalancerNodeInput {
    LeaderBalancerNodeInput { eligibility: LeaderEligibility::Ready, connected_for: LONG }
}

/// Node 1 leads a shard that node 2 should lead, and then node 3.
fn default_view() -> LeaderBalancerInput {
    let led = Leadership {
        leading_for: LONG,
        joint: false,
        commit_time: Duration::ZERO,
        followers: [(NodeId(2), true), (NodeId(3), true)].into(),
    };
    let shard = LeaderBalancerShardInput {
        shard: SHARD,
        preferred: node_ids(&[2, 3, 1]),
        leader: Some(NodeId(1)),
        leader_view: Some(led),
        transfers: 0,
        is_operator_choice: false,
    };
    LeaderBalancerInput {
        me: NodeId(1),
        eligibility: LeaderEligibility::Ready,
        nodes: [(NodeId(2), ready_node()), (NodeId(3), ready_node())].into(),
        shards: vec![shard],
    }
}

fn leader_view_mut(view: &mut LeaderBalancerInput) -> &mut Leadership {
    view.shards[0].leader_view.as_mut().expect("it is led here")
}

fn node_view_mut(view: &mut LeaderBalancerInput, id: u32) -> &mut LeaderBalancerNodeInput {
    view.nodes.get_mut(&NodeId(id)).expect("it is connected")
}

#[track_caller]
fn assert_transfer_target(change: impl FnOnce(&mut LeaderBalancerInput), expected: Option<u32>) {
    let mut view = default_view();
    change(&mut view);
    let to = policy::next_leader_transfer(&view).map(|transfer| {
        assert_eq!(transfer.shard, SHARD);
        transfer.to
    });
    assert_eq!(to, expected.map(NodeId), "{view:?}");
}

#[test]
fn leader_moves_to_the_preferred_node_once_it_caught_up() {
    assert_transfer_target(|_| {}, Some(2));
    let almost = limits::LEADER_STABLE_MIN - Duration::from_millis(1);
    assert_transfer_target(|view| node_view_mut(view, 2).connected_for = almost, None);
    assert_transfer_target(|view| node_view_mut(view, 2).connected_for = limits::LEADER_STABLE_MIN, Some(2));
    assert_transfer_target(|view| node_view_mut(view, 2).eligibility = LeaderEligibility::Draining, Some(3));
    let draining_and_fresh = |view: &mut LeaderBalancerInput| {
        *node_view_mut(view, 2) =
            LeaderBalancerNodeInput { eligibility: LeaderEligibility::Draining, connected_for: almost };
    };
    assert_transfer_target(draining_and_fresh, Some(3));
    assert_transfer_target(|view| node_view_mut(view, 2).eligibility = LeaderEligibility::DiskFull, Some(3));
    assert_transfer_target(
        |view| {
            view.nodes.remove(&NodeId(2));
        },
        Some(3),
    );
    assert_transfer_target(
        |view| {
            leader_view_mut(view).followers.insert(NodeId(2), false);
        },
        None,
    );
    assert_transfer_target(
        |view| {
            leader_view_mut(view).followers.remove(&NodeId(2));
        },
        Some(3),
    );
    assert_transfer_target(|view| view.nodes.clear(), None);
}

#[test]
fn leader_keeps_its_shard_if_it_is_the_most_preferred_available() {
    assert_transfer_target(|view| view.shards[0].preferred = node_ids(&[1, 2, 3]), None);
    let without_2 = |view: &mut LeaderBalancerInput| {
        view.shards[0].preferred = node_ids(&[2, 1, 3]);
        view.nodes.remove(&NodeId(2));
    };
    assert_transfer_target(without_2, None);
}

#[test]
fn balancer_moves_no_leader_while_any_precondition_fails() {
    assert_transfer_target(|view| view.eligibility = LeaderEligibility::Draining, None);
    assert_transfer_target(|view| view.eligibility = LeaderEligibility::DiskFull, None);
    assert_transfer_target(|view| view.shards[0].leader_view = None, None);
    assert_transfer_target(|view| view.shards[0].is_operator_choice = true, None);
    assert_transfer_target(|view| leader_view_mut(view).joint = true, None);
    assert_transfer_target(|view| leader_view_mut(view).leading_for = limits::LEADER_STABLE_MIN / 2, None);
    assert_transfer_target(|view| view.shards[0].transfers = limits::TRANSFERS_MAX - 1, Some(2));
    assert_transfer_target(|view| view.shards[0].transfers = limits::TRANSFERS_MAX, None);
}

/// Returns who is given the shard when node 1 goes, after `change`.
fn successor_after(change: impl FnOnce(&mut LeaderBalancerInput)) -> Option<u32> {
    let mut view = default_view();
    change(&mut view);
    policy::pick_successor(&view, &view.shards[0], &BTreeMap::new()).map(|node| node.0)
}

fn add_shard_led_by(view: &mut LeaderBalancerInput, leader: u32) {
    let shard = LeaderBalancerShardInput {
        shard: ShardId(5),
        leader: Some(NodeId(leader)),
        leader_view: None,
        ..view.shards[0].clone()
    };
    view.shards.push(shard);
}

#[test]
fn handover_picks_the_node_that_leads_fewest_shards() {
    assert_eq!(successor_after(|_| {}), Some(2), "both lead none: the preferred one");
    assert_eq!(successor_after(|view| add_shard_led_by(view, 2)), Some(3));
    let lagging = |view: &mut LeaderBalancerInput| {
        add_shard_led_by(view, 2);
        leader_view_mut(view).followers.insert(NodeId(3), false);
    };
    assert_eq!(successor_after(lagging), Some(2), "one that lags is the last resort");
    let fresh = |view: &mut LeaderBalancerInput| {
        add_shard_led_by(view, 2);
        node_view_mut(view, 3).connected_for = Duration::from_secs(1);
    };
    assert_eq!(successor_after(fresh), Some(2), "and so is one that has only just come");
    assert_eq!(successor_after(|view| node_view_mut(view, 2).eligibility = LeaderEligibility::Draining), Some(3));
    assert_eq!(
        successor_after(|view| {
            leader_view_mut(view).followers.remove(&NodeId(2));
        }),
        Some(3)
    );
    assert_eq!(successor_after(|view| leader_view_mut(view).followers.clear()), None);
    assert_eq!(successor_after(|view| leader_view_mut(view).joint = true), None);
    // What was given away a moment ago counts.
    let view = default_view();
    let given = [(ShardId(4), NodeId(9)), (ShardId(5), NodeId(2))].into();
    let mut both = view.clone();
    add_shard_led_by(&mut both, 1);
    assert_eq!(policy::pick_successor(&both, &both.shards[0], &given), Some(NodeId(3)));
}

const GROUP: GroupId = GroupId::first_attempt(ShardId(2));
const TO: NodeId = NodeId(3);

fn term(number: u64) -> LeaderTerm {
    LeaderTerm { number, leader: ReplicaId::new(TO, 1) }
}

#[test]
fn gossiped_leader_transfers_count_as_recent_for_a_minute() {
    let start = Instant::now();
    let (mut here, mut there) = (RecentLeaderTransfers::default(), RecentLeaderTransfers::default());
    here.record((GROUP, TO), term(5), LeaderTransferCause::Preference, start);
    let later = start + Duration::from_secs(20);
    there.merge_from_peer(&here.prune_and_report(later), later);
    there.record((GROUP, NodeId(1)), term(6), LeaderTransferCause::Preference, later);
    here.merge_from_peer(&there.prune_and_report(later), later);
    for moves in [&here, &there] {
        assert_eq!(moves.recent_count(GROUP, later), 2, "each counts once");
        assert_eq!(moves.recent_count(GroupId::first_attempt(ShardId(3)), later), 0);
        assert_eq!(moves.recent_count(GROUP, start + limits::TRANSFERS_WINDOW), 1, "ages travel along");
        assert_eq!(moves.recent_count(GROUP, later + limits::TRANSFERS_WINDOW), 0);
    }
    assert_eq!(here.prune_and_report(later)[0].age_ms, 20_000);
    let end = later + limits::MANUAL_LEADER_HOLD;
    assert!(here.prune_and_report(end).is_empty(), "it is forgotten in the end");
}

#[test]
fn operator_chosen_leader_is_kept_until_its_term_ends() {
    let now = Instant::now();
    let mut moves = RecentLeaderTransfers::default();
    moves.record((GROUP, TO), term(5), LeaderTransferCause::Operator, now);
    let chosen = |leader, number, after| moves.is_operator_choice((GROUP, NodeId(leader)), term(number), now + after);
    let almost = limits::MANUAL_LEADER_HOLD - Duration::from_millis(1);
    assert!(chosen(3, 6, Duration::ZERO));
    assert!(chosen(3, 6, almost));
    assert!(!chosen(3, 6, limits::MANUAL_LEADER_HOLD), "not for ever");
    assert!(!chosen(1, 6, Duration::ZERO), "another leads");
    assert!(!chosen(3, 7, Duration::ZERO), "it went, and came back by itself");
    let mut preferred = RecentLeaderTransfers::default();
    preferred.record((GROUP, TO), term(5), LeaderTransferCause::Preference, now);
    assert!(!preferred.is_operator_choice((GROUP, TO), term(6), now));
    let told = preferred.prune_and_report(now);
    preferred.confirm((GROUP, TO), term(6), now);
    preferred.merge_from_peer(&told, now);
    assert!(preferred.is_operator_choice((GROUP, TO), term(6), now), "an operator chose it later");
    assert_eq!(preferred.recent_count(GROUP, now), 1);
}

#[test]
fn recent_leader_transfer_list_is_limited_in_size() {
    let now = Instant::now();
    let mut moves = RecentLeaderTransfers::default();
    for number in 0..100 {
        moves.record((GROUP, TO), term(number), LeaderTransferCause::Operator, now);
    }
    let told = moves.prune_and_report(now);
    let terms: Vec<u64> = told.iter().map(|it| it.term).collect();
    assert_eq!(terms, [96, 97, 98, 99], "the newest of a shard stay");
    for shard in 0..2_000 {
        let group = GroupId::first_attempt(ShardId(shard));
        moves.record((group, TO), term(1), LeaderTransferCause::Operator, now);
    }
    assert_eq!(moves.prune_and_report(now).len(), limits::TRANSFERS_KEPT_MAX);
}

#[test]
fn leader_transfer_response_round_trips() {
    let refusals = [
        LeaderTransferRefusal::JointConsensus,
        LeaderTransferRefusal::NotVoter { voters: node_ids(&[1, 2, 3]) },
        LeaderTransferRefusal::NotVoter { voters: Vec::new() },
        LeaderTransferRefusal::Unreachable,
        LeaderTransferRefusal::Lagging { entries: 1 << 40 },
        LeaderTransferRefusal::Draining,
        LeaderTransferRefusal::DiskFull,
        LeaderTransferRefusal::JustStarted,
    ];
    let others = [
        LeaderTransferResponse::Done,
        LeaderTransferResponse::NotHere,
        LeaderTransferResponse::TimedOut(None),
        LeaderTransferResponse::TimedOut(Some(NodeId(2))),
    ];
    for verdict in refusals.into_iter().map(LeaderTransferResponse::Refused).chain(others) {
        let bytes = OPERATOR_TRANSFER.encode_response(&verdict);
        assert_eq!(OPERATOR_TRANSFER.decode_response(bytes.clone()), Ok(verdict));
        for end in 0..bytes.len() {
            assert!(OPERATOR_TRANSFER.decode_response(bytes.slice(..end)).is_err(), "cut at {end}");
        }
    }
    assert!(OPERATOR_TRANSFER.decode_response(Bytes::from_static(&[1, 0, 0])).is_err(), "a byte too many");
    assert!(OPERATOR_TRANSFER.decode_response(Bytes::from_static(&[2, 0])).is_err(), "another version");
    let draining = LeaderTransferResponse::Refused(LeaderTransferRefusal::Draining);
    assert_eq!(&OPERATOR_TRANSFER.encode_response(&draining)[..], [1, 6, 1]);
}
