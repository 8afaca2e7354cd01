use bytes::Bytes;
use tokio::time::advance;

use super::*;
use crate::node::NodeTuning;

const SECOND: Duration = Duration::from_secs(1);
/// Both other nodes of three are well, and far better off.
const BETTER_PEERS: Comparison = Comparison { nodes: 3, well: 2, better: 2 };
const DOUBTFUL: Fitness = Fitness::Doubtful(Impairment::Disk);
const UNFIT: Fitness = Fitness::Unfit(Impairment::Disk);

fn limits() -> WaitLimits {
    WaitLimits::new(NodeTuning::default().timers())
}

fn with_disk_wait(ms: u64) -> NodeVitals {
    let wait = Duration::from_millis(ms);
    NodeVitals { latest_disk_wait: wait, lasting_disk_wait: wait, ..NodeVitals::default() }
}

/// Judges a node once a second, and returns its last fitness.
async fn judge_for(judge: &mut FitnessJudge, seconds: u32, disk_wait_ms: u64, peers: Comparison) -> Fitness {
    let own = with_disk_wait(disk_wait_ms);
    for _ in 0..seconds {
        advance(SECOND).await;
        judge.judge(&own, own.complaint(limits()), peers, SECOND);
    }
    judge.fitness()
}

#[tokio::test(start_paused = true)]
async fn hiccup_moves_leaders_but_only_a_lasting_fault_moves_clients() {
    let judge = &mut FitnessJudge::default();
    assert_eq!(judge_for(judge, 60, 999, BETTER_PEERS).await, Fitness::Fit);
    assert_eq!(judge_for(judge, 1, 1_000, BETTER_PEERS).await, DOUBTFUL);
    assert_eq!(judge_for(judge, 4, 0, BETTER_PEERS).await, DOUBTFUL);
    assert_eq!(judge_for(judge, 1, 0, BETTER_PEERS).await, Fitness::Fit);
    assert_eq!(judge_for(judge, 2, 1_000, BETTER_PEERS).await, UNFIT);
}

#[tokio::test(start_paused = true)]
async fn probation_doubles_with_each_relapse_and_is_forgotten() {
    let judge = &mut FitnessJudge::default();
    let mut seconds_until_ready_and_fit = async |calm_seconds| {
        judge_for(judge, calm_seconds, 0, BETTER_PEERS).await;
        let mut fitnesses = vec![judge_for(judge, 3, 2_000, BETTER_PEERS).await];
        while fitnesses.last() != Some(&Fitness::Fit) {
            fitnesses.push(judge_for(judge, 1, 0, BETTER_PEERS).await);
        }
        (fitnesses.iter().filter(|it| **it == UNFIT).count(), fitnesses.len() - 1)
    };
    for expected in [(5, 5), (10, 10), (20, 20), (20, 40), (20, 80), (20, 80)] {
        assert_eq!(seconds_until_ready_and_fit(10).await, expected);
    }
    assert_eq!(seconds_until_ready_and_fit(60).await, (5, 5));
}

#[tokio::test(start_paused = true)]
async fn slow_node_stays_while_the_others_cannot_commit_without_it() {
    let (judge, one_better) = (&mut FitnessJudge::default(), Comparison { nodes: 3, well: 1, better: 1 });
    assert_eq!(judge_for(judge, 60, 9_000, Comparison { nodes: 3, well: 0, better: 0 }).await, Fitness::Fit);
    assert_eq!(judge_for(judge, 60, 4_000, one_better).await, Fitness::Fit);
    assert_eq!(judge_for(judge, 2, 5_000, one_better).await, UNFIT, "a stalled disk helps nobody");
    let is_needed = Comparison { better: 0, ..one_better };
    assert_eq!(judge_for(judge, 1, 0, is_needed).await, Fitness::Fit, "it needs no probation");
}

#[test]
fn peer_is_better_only_than_a_node_that_complained_before_it_asked() {
    let is_better = |theirs_ms, own_ms| {
        with_disk_wait(theirs_ms).is_far_better_than(&with_disk_wait(own_ms), Impairment::Disk, limits())
    };
    assert_eq!([is_better(250, 1_000), is_better(251, 1_000), is_better(1, 999)], [true, false, false]);
    assert_eq!([is_better(1_100, 4_900), is_better(1_100, 5_000)], [false, true], "a slow peer beats only a stall");
}

#[test]
fn slow_disk_is_a_complaint_sooner_while_the_log_is_full() {
    let complaint = |ms, is_log_full| NodeVitals { is_log_full, ..with_disk_wait(ms) }.complaint(limits());
    assert_eq!([complaint(700, false), complaint(5, true), complaint(700, true)], [None, None, Some(Impairment::Disk)]);
}

fn node_ids(numbers: &[u32]) -> Vec<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

fn findings_of_first(answers: &[PingAnswer; 3]) -> LinkFindings<'_> {
    let peers = [(NodeId(2), Some(&answers[1])), (NodeId(3), Some(&answers[2]))].into();
    LinkFindings { me: NodeId(1), own: &answers[0], peers, limits: limits() }
}

#[test]
fn third_node_is_better_placed_only_if_it_is_well_and_quick_to_both_ends() {
    // What node 1 makes of the nodes that each of three finds slow and quick, and of the disk of node 2.
    let better = |slow: [&[u32]; 3], quick: [&[u32]; 3], disk_wait_ms| {
        let mut answers = [0, 1, 2].map(|it| PingAnswer {
            slow_nodes: node_ids(slow[it]),
            quick_nodes: node_ids(quick[it]),
            ..PingAnswer::default()
        });
        answers[1].vitals = with_disk_wait(disk_wait_ms);
        findings_of_first(&answers).better_placed_peer()
    };
    assert_eq!(better([&[3], &[], &[]], [&[2], &[1, 3], &[2]], 0), Some(NodeId(2)));
    assert_eq!(better([&[], &[], &[1]], [&[2, 3], &[1, 3], &[2]], 0), Some(NodeId(2)), "one connection is congested");
    assert_eq!(better([&[3], &[], &[]], [&[2], &[1], &[]], 0), None, "all links of node 3 are bad");
    assert_eq!(better([&[3], &[], &[]], [&[], &[3], &[2]], 0), None, "all links of node 1 are bad");
    assert_eq!(better([&[3], &[], &[]], [&[2], &[1, 3], &[2]], 9_000), None, "node 2 cannot lead");
}

#[tokio::test(start_paused = true)]
async fn only_a_link_that_stays_slow_moves_leaders() {
    let answers = |slow: &[u32]| {
        [(slow, &[2][..]), (&[], &[1, 3]), (&[], &[2])].map(|(slow, quick)| PingAnswer {
            slow_nodes: node_ids(slow),
            quick_nodes: node_ids(quick),
            ..PingAnswer::default()
        })
    };
    let mut judge = SlowLinkJudge::default();
    let mut has_slow_link_after = async |tenths: u32, slow: &[u32]| {
        let mut has_slow_link = false;
        for _ in 0..tenths {
            advance(JUDGEMENT_INTERVAL).await;
            has_slow_link = judge.judge(&findings_of_first(&answers(slow)), JUDGEMENT_INTERVAL);
        }
        has_slow_link
    };
    for _pause in 0..3 {
        assert!(!has_slow_link_after(12, &[3]).await, "one late ping counts for so long");
        assert!(!has_slow_link_after(1, &[]).await);
    }
    assert!(has_slow_link_after(15, &[3]).await);
    assert!(has_slow_link_after(199, &[]).await);
    assert!(!has_slow_link_after(1, &[]).await);
}

#[test]
fn witnesses_of_a_late_node_are_well_and_in_touch() {
    // What node 1 makes of the nodes that each of three finds late, and of the disk of node 2.
    let witnesses = |late: [&[u32]; 3], disk_wait_ms| {
        let mut answers = late.map(|it| PingAnswer { late_nodes: node_ids(it), ..PingAnswer::default() });
        answers[1].vitals = with_disk_wait(disk_wait_ms);
        let mut found = findings_of_first(&answers).witnesses_of_late_nodes();
        found.remove(&NodeId(3)).unwrap_or_default().len()
    };
    assert_eq!(witnesses([&[3], &[3], &[]], 0), 2);
    assert_eq!(witnesses([&[], &[], &[1, 2]], 0), 2, "only the connections of node 3 are congested");
    assert_eq!(witnesses([&[3], &[], &[1]], 0), 1, "one link is slow");
    assert_eq!(witnesses([&[2, 3], &[1, 3], &[1, 2]], 0), 1, "all links are slow");
    assert_eq!(witnesses([&[3], &[3], &[]], 9_000), 1, "node 2 could store no vote");
}

#[test]
fn ping_matches_golden_bytes() {
    let ms = Duration::from_millis;
    let vitals = NodeVitals {
        fitness: Fitness::Unfit(Impairment::Link),
        latest_disk_wait: ms(1),
        lasting_disk_wait: ms(2),
        apply_wait: ms(3),
        round_trip: ms(4),
        lateness: ms(5),
        is_log_full: true,
    };
    let answer = PingAnswer { vitals, late_nodes: node_ids(&[6]), slow_nodes: Vec::new(), quick_nodes: node_ids(&[7]) };
    let times = [0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5];
    let bytes = Bytes::from([&[1, 2, 2][..], &times, &[1, 0, 1, 0, 0, 0, 6, 0, 0, 0, 1, 0, 0, 0, 7]].concat());
    assert_eq!((PING.encode_request(&()), PING.encode_response(&answer)), (Bytes::from_static(&[1]), bytes.clone()));
    assert_eq!(PING.decode_response(bytes.clone()), Ok(answer));
    for len in 0..bytes.len() {
        assert!(PING.decode_response(bytes.slice(..len)).is_err(), "cut at {len}");
    }
}
