//! The policy case by case and under random faults, the memory of transfers, and the wire format.

use bytes::Bytes;
use steadfast_codec::types::ReplicaId;

use self::transfer::{Refusal, Verdict};
use super::*;

mod cluster;
mod faults;

/// A moment long enough for anything to be stable.
const LONG: Duration = Duration::from_secs(3_600);

fn nodes(ids: &[u32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

const SHARD: ShardId = ShardId(4);

fn ready() -> NodeView {
    NodeView { standing: Eligibility::Ready, connected_for: LONG }
}

/// Node 1 leads a shard that node 2 should lead, and then node 3.
fn view() -> View {
    let led =
        Led { since: LONG, joint: false, followers: [(NodeId(2), true), (NodeId(3), true)].into() };
    let shard = ShardView {
        shard: SHARD,
        preferred: nodes(&[2, 3, 1]),
        leader: Some(NodeId(1)),
        led: Some(led),
        transfers: 0,
        chosen: false,
    };
    View {
        me: NodeId(1),
        standing: Eligibility::Ready,
        nodes: [(NodeId(2), ready()), (NodeId(3), ready())].into(),
        shards: vec![shard],
    }
}

fn led(view: &mut View) -> &mut Led {
    view.shards[0].led.as_mut().expect("it is led here")
}

fn node(view: &mut View, id: u32) -> &mut NodeView {
    view.nodes.get_mut(&NodeId(id)).expect("it is connected")
}

#[track_caller]
fn check(change: impl FnOnce(&mut View), expected: Option<u32>) {
    let mut view = view();
    change(&mut view);
    let to = policy::next(&view).map(|transfer| {
        assert_eq!(transfer.shard, SHARD);
        transfer.to
    });
    assert_eq!(to, expected.map(NodeId), "{view:?}");
}

#[test]
fn leader_moves_to_the_preferred_node_once_it_caught_up() {
    check(|_| {}, Some(2));
    let almost = limits::LEADER_STABLE_MIN - Duration::from_millis(1);
    check(|view| node(view, 2).connected_for = almost, None);
    check(|view| node(view, 2).connected_for = limits::LEADER_STABLE_MIN, Some(2));
    check(|view| node(view, 2).standing = Eligibility::Draining, Some(3));
    let draining_and_fresh = |view: &mut View| {
        *node(view, 2) = NodeView { standing: Eligibility::Draining, connected_for: almost };
    };
    check(draining_and_fresh, Some(3));
    check(|view| node(view, 2).standing = Eligibility::DiskFull, Some(3));
    check(
        |view| {
            view.nodes.remove(&NodeId(2));
        },
        Some(3),
    );
    check(
        |view| {
            led(view).followers.insert(NodeId(2), false);
        },
        None,
    );
    check(
        |view| {
            led(view).followers.remove(&NodeId(2));
        },
        Some(3),
    );
    check(|view| view.nodes.clear(), None);
}

#[test]
fn a_leader_that_comes_first_keeps_its_shard() {
    check(|view| view.shards[0].preferred = nodes(&[1, 2, 3]), None);
    let without_2 = |view: &mut View| {
        view.shards[0].preferred = nodes(&[2, 1, 3]);
        view.nodes.remove(&NodeId(2));
    };
    check(without_2, None);
}

#[test]
fn a_shard_stays_while_something_speaks_against_it() {
    check(|view| view.standing = Eligibility::Draining, None);
    check(|view| view.standing = Eligibility::DiskFull, None);
    check(|view| view.shards[0].led = None, None);
    check(|view| view.shards[0].chosen = true, None);
    check(|view| led(view).joint = true, None);
    check(|view| led(view).since = limits::LEADER_STABLE_MIN / 2, None);
    check(|view| view.shards[0].transfers = limits::TRANSFERS_MAX - 1, Some(2));
    check(|view| view.shards[0].transfers = limits::TRANSFERS_MAX, None);
}

/// Returns who is given the shard when node 1 goes, after `change`.
fn given(change: impl FnOnce(&mut View)) -> Option<u32> {
    let mut view = view();
    change(&mut view);
    policy::successor(&view, &view.shards[0], &BTreeMap::new()).map(|node| node.0)
}

/// Adds a shard that `leader` leads.
fn add_led_by(view: &mut View, leader: u32) {
    let shard = ShardView {
        shard: ShardId(5),
        leader: Some(NodeId(leader)),
        led: None,
        ..view.shards[0].clone()
    };
    view.shards.push(shard);
}

#[test]
fn who_leads_fewest_is_given_what_a_leader_gives_away() {
    assert_eq!(given(|_| {}), Some(2), "both lead none: the preferred one");
    assert_eq!(given(|view| add_led_by(view, 2)), Some(3));
    let lagging = |view: &mut View| {
        add_led_by(view, 2);
        led(view).followers.insert(NodeId(3), false);
    };
    assert_eq!(given(lagging), Some(2), "one that lags is the last resort");
    let fresh = |view: &mut View| {
        add_led_by(view, 2);
        node(view, 3).connected_for = Duration::from_secs(1);
    };
    assert_eq!(given(fresh), Some(2), "and so is one that has only just come");
    assert_eq!(given(|view| node(view, 2).standing = Eligibility::Draining), Some(3));
    assert_eq!(
        given(|view| {
            led(view).followers.remove(&NodeId(2));
        }),
        Some(3)
    );
    assert_eq!(given(|view| led(view).followers.clear()), None);
    assert_eq!(given(|view| led(view).joint = true), None);
    // What was given away a moment ago counts.
    let view = view();
    let given = [(ShardId(4), NodeId(9)), (ShardId(5), NodeId(2))].into();
    let mut both = view.clone();
    add_led_by(&mut both, 1);
    assert_eq!(policy::successor(&both, &both.shards[0], &given), Some(NodeId(3)));
}

const GROUP: GroupId = GroupId::first(ShardId(2));
const TO: NodeId = NodeId(3);

fn term(number: u64) -> Term {
    Term { number, leader: ReplicaId::new(TO, 1) }
}

#[test]
fn transfers_count_for_a_minute_wherever_they_were_asked_for() {
    let start = Instant::now();
    let (mut here, mut there) = (RecentTransfers::default(), RecentTransfers::default());
    here.note((GROUP, TO), term(5), TransferCause::Preference, start);
    let later = start + Duration::from_secs(20);
    there.hear(&here.tell(later), later);
    there.note((GROUP, NodeId(1)), term(6), TransferCause::Preference, later);
    here.hear(&there.tell(later), later);
    for moves in [&here, &there] {
        assert_eq!(moves.count(GROUP, later), 2, "each counts once");
        assert_eq!(moves.count(GroupId::first(ShardId(3)), later), 0);
        assert_eq!(moves.count(GROUP, start + limits::TRANSFERS_WINDOW), 1, "ages travel along");
        assert_eq!(moves.count(GROUP, later + limits::TRANSFERS_WINDOW), 0);
    }
    assert_eq!(here.tell(later)[0].age_ms, 20_000);
    let end = later + limits::OPERATOR_CHOICE_STANDS;
    assert!(here.tell(end).is_empty(), "it is forgotten in the end");
}

#[test]
fn what_an_operator_chose_stands_until_that_leader_goes() {
    let now = Instant::now();
    let mut moves = RecentTransfers::default();
    moves.note((GROUP, TO), term(5), TransferCause::Operator, now);
    let chosen =
        |leader, number, after| moves.is_chosen((GROUP, NodeId(leader)), term(number), now + after);
    let almost = limits::OPERATOR_CHOICE_STANDS - Duration::from_millis(1);
    assert!(chosen(3, 6, Duration::ZERO));
    assert!(chosen(3, 6, almost));
    assert!(!chosen(3, 6, limits::OPERATOR_CHOICE_STANDS), "not for ever");
    assert!(!chosen(1, 6, Duration::ZERO), "another leads");
    assert!(!chosen(3, 7, Duration::ZERO), "it went, and came back by itself");
    let mut preferred = RecentTransfers::default();
    preferred.note((GROUP, TO), term(5), TransferCause::Preference, now);
    assert!(!preferred.is_chosen((GROUP, TO), term(6), now));
}

#[test]
fn memory_is_bounded() {
    let now = Instant::now();
    let mut moves = RecentTransfers::default();
    for number in 0..100 {
        moves.note((GROUP, TO), term(number), TransferCause::Operator, now);
    }
    let told = moves.tell(now);
    let terms: Vec<u64> = told.iter().map(|it| it.term).collect();
    assert_eq!(terms, [96, 97, 98, 99], "the newest of a shard stay");
    for shard in 0..2_000 {
        let group = GroupId::first(ShardId(shard));
        moves.note((group, TO), term(1), TransferCause::Operator, now);
    }
    assert_eq!(moves.tell(now).len(), limits::MOVES_KEPT_MAX);
}

#[test]
fn a_verdict_comes_back_as_it_was_given() {
    let refusals = [
        Refusal::Joint,
        Refusal::NotVoter { voters: nodes(&[1, 2, 3]) },
        Refusal::NotVoter { voters: Vec::new() },
        Refusal::Unreachable,
        Refusal::Lags { entries: 1 << 40 },
        Refusal::Draining,
        Refusal::DiskFull,
        Refusal::JustStarted,
    ];
    let others = [
        Verdict::Done,
        Verdict::NotHere,
        Verdict::TimedOut(None),
        Verdict::TimedOut(Some(NodeId(2))),
    ];
    for verdict in refusals.into_iter().map(Verdict::Refused).chain(others) {
        let bytes = verdict.encode();
        assert_eq!(Verdict::decode(bytes.clone()), Ok(verdict));
        for end in 0..bytes.len() {
            assert!(Verdict::decode(bytes.slice(..end)).is_err(), "cut at {end}");
        }
    }
    assert!(Verdict::decode(Bytes::from_static(&[1, 0, 0])).is_err(), "a byte too many");
    assert!(Verdict::decode(Bytes::from_static(&[2, 0])).is_err(), "another version");
    assert_eq!(&Verdict::Refused(Refusal::Draining).encode()[..], [1, 6, 1]);
}
