use steadfast_client::api::cluster::{
    ClusterView, NodeState, NodeView, Position, ReplicaDetails, Role, ShardDetails, ShardView, ShardsView, Unreachable,
    Warning,
};
use steadfast_client::api::health::{ClusterHealthVerdict, ClusterReport, EndpointStatusResult};
use steadfast_client::exit::Exit;

use crate::output::CliCommandResult;

/// The view of `node` in a cluster of three, of which it hears those in `hears`.
fn cluster_view(node: u32, role: Role, hears: &[u32]) -> ClusterView {
    let heard = |id: u32| match id {
        _ if id == node => Some(0),
        _ if hears.contains(&id) => Some(700),
        _ => Some(60_000),
    };
    let position = |index| Some(Position { index, term: "5.1".to_owned() });
    ClusterView {
        cluster: Some("c1".to_owned()),
        node: Some(node),
        version: "0.1.0".to_owned(),
        stopping: false,
        unready: None,
        certificate_days: None,
        age_ms: 0,
        map_version: 41,
        paused: false,
        auto_shards: false,
        slots: Vec::new(),
        warnings: Vec::new(),
        nodes: (1..=3)
            .map(|id| NodeView {
                id,
                state: NodeState::Active,
                peer: format!("n{id}:7401"),
                http: Some(format!("http://n{id}:7301")),
                heard_ms_ago: heard(id),
                unreachable: None,
                unready: None,
            })
            .collect(),
        shards: vec![ShardView {
            id: 1,
            role,
            leader: Some(1),
            term: "5.1".to_owned(),
            voters: vec![1, 2, 3],
            last: position(9),
            applied: position(9),
            keys: 4,
            bytes: 100,
            confirmed_ms_ago: (role == Role::Leader).then_some(30),
        }],
    }
}

fn report_from_views(views: Vec<Result<ClusterView, &str>>) -> ClusterReport {
    let witness = |(n, view): (usize, Result<ClusterView, &str>)| EndpointStatusResult {
        endpoint: format!("http://e{n}:7301"),
        view: view.map_err(str::to_owned),
    };
    ClusterReport::from_endpoint_reports(views.into_iter().enumerate().map(witness).collect())
}

#[track_caller]
fn assert_verdict(report: &ClusterReport, verdict: ClusterHealthVerdict, headline: &str) {
    assert_eq!(report.verdict, verdict);
    assert_eq!(report.headline(), headline);
    let exit = CliCommandResult::Status(report.clone()).exit_code();
    let expected = if verdict == ClusterHealthVerdict::Healthy { Exit::Done } else { Exit::Unhealthy };
    assert_eq!(exit, expected);
}

#[test]
fn status_verdict_is_healthy_with_three_nodes_and_a_leader() {
    let views = vec![
        Ok(cluster_view(1, Role::Leader, &[2, 3])),
        Ok(cluster_view(2, Role::Follower, &[1, 3])),
        Ok(cluster_view(3, Role::Follower, &[1, 2])),
    ];
    let headline = "healthy: 3/3 nodes, 1/1 shards led, can lose 1 more node";
    assert_verdict(&report_from_views(views), ClusterHealthVerdict::Healthy, headline);
}

#[test]
fn ready_nodes_whose_disks_have_all_stalled_are_not_well() {
    let (code, what, next) = (Warning::DISK_STALLED.to_owned(), String::new(), String::new());
    let warnings = vec![Warning { code, nodes: vec![1, 2, 3], what, next }];
    let view = |node, role| Ok(ClusterView { warnings: warnings.clone(), ..cluster_view(node, role, &[1, 2, 3]) });
    let report = report_from_views(vec![view(1, Role::Leader), view(2, Role::Follower), view(3, Role::Follower)]);
    assert_eq!((report.verdict, report.can_lose), (ClusterHealthVerdict::Degraded, 0));
    assert_eq!(report.nodes[0].state, "up; its disk has stalled");
    assert!(report.why_may_not_stop(1, &[]).is_some());
}

#[test]
fn status_verdict_is_healthy_from_the_leaders_view_alone() {
    let views = vec![Ok(cluster_view(1, Role::Leader, &[2, 3])), Err("refused"), Err("refused")];
    let report = report_from_views(views);
    assert_eq!(report.silent.len(), 2);
    let state = "up, seen by peers 700 ms ago; unreachable from here";
    assert_eq!(report.nodes[1].state, state);
    let headline = "healthy: 3/3 nodes, 1/1 shards led, can lose 1 more node";
    assert_verdict(&report, ClusterHealthVerdict::Healthy, headline);
}

/// Shard `id`, which `leader` leads, as a node has heard of it.
fn peer_reported_shard(id: u32, leader: Option<u32>, told_ms_ago: u64) -> ShardDetails {
    let replica = |node: u32| ReplicaDetails {
        node,
        told_ms_ago: Some(told_ms_ago),
        role: Some(if leader == Some(node) { Role::Leader } else { Role::Follower }),
        last_index: Some(9),
        applied_index: Some(9),
        keys: Some(4),
        bytes: Some(100),
    };
    ShardDetails { id, leader, replicas: (1..=3).map(replica).collect() }
}

/// As behind a router that lets one of the nodes be reached.
#[test]
fn status_uses_peer_reports_for_unresponsive_nodes() {
    let witnesses = |hears| {
        let mut follower = cluster_view(2, Role::Follower, hears);
        follower.shards[0].leader = Some(3);
        follower.shards[0].term = "6.3".to_owned();
        vec![
            EndpointStatusResult { endpoint: "http://a:1".to_owned(), view: Ok(follower) },
            EndpointStatusResult { endpoint: "http://b:1".to_owned(), view: Err("no route".to_owned()) },
        ]
    };
    // Shard 7 has no replica at the node that answers.
    let told = |leader| ShardsView {
        shards: vec![peer_reported_shard(1, leader, 600), peer_reported_shard(7, leader, 600)],
        ..ShardsView::default()
    };
    let all = ClusterReport::from_status_and_peer_reports(witnesses(&[1, 3]), &[told(Some(3))]);
    let headline = "healthy: 3/3 nodes, 2/2 shards led, can lose 1 more node";
    assert_verdict(&all, ClusterHealthVerdict::Healthy, headline);
    assert_eq!(all.nodes[2].leads, 2);
    assert_eq!((all.shards[0].leader, all.shards[0].term.as_str()), (Some(3), "6.3"));
    assert_eq!(all.shards[0].replicas[&3].role, Role::Leader);
    // A dead node's last report does not count.
    let alone = ClusterReport::from_status_and_peer_reports(witnesses(&[]), &[told(None)]);
    let headline = "unavailable: 1/3 nodes, 0/2 shards led; a shard without a leader serves no keys";
    assert_verdict(&alone, ClusterHealthVerdict::Unavailable, headline);
    assert_eq!(alone.shards[0].replicas.len(), 1);
    assert_eq!((alone.shards[1].voters.len(), alone.shards[1].voters_up.len()), (3, 1));
}

#[test]
fn status_verdict_is_degraded_with_a_dead_follower() {
    let views = vec![
        Ok(cluster_view(1, Role::Leader, &[2])),
        Ok(cluster_view(2, Role::Follower, &[1])),
        Err("connection refused"),
    ];
    let report = report_from_views(views);
    let headline = "degraded: 2/3 nodes, 1/1 shards led, can lose no more nodes";
    assert_verdict(&report, ClusterHealthVerdict::Degraded, headline);
    assert_eq!(report.nodes[2].state, "down: last seen 60 s ago");
    assert_eq!(report.shards[0].voters_up, [1, 2]);
}

/// Peers notice a failed connection in milliseconds, but its last heartbeat stays recent for seconds.
#[test]
fn status_counts_a_voter_as_down_after_a_failed_connection() {
    let mut views = [cluster_view(1, Role::Leader, &[2, 3]), cluster_view(2, Role::Follower, &[1, 3])];
    let up = |views: &[ClusterView; 2]| {
        let [one, two] = views.clone();
        report_from_views(vec![Ok(one), Ok(two), Err("refused")]).shards[0].voters_up.clone()
    };
    assert_eq!(up(&views), [1, 2, 3], "its peers are in touch with it, though it did not answer");
    let why = "n3:7401: connection refused".to_owned();
    let refused = Some(Unreachable { for_ms: 5, why });
    views[0].nodes[2].unreachable = refused.clone();
    assert_eq!(up(&views), [1, 2, 3], "node 2 still is");
    views[1].nodes[2].unreachable = refused;
    assert_eq!(up(&views), [1, 2]);
}

#[test]
fn status_does_not_count_an_unjoined_node_as_down() {
    let mut views = [1, 2].map(|node| cluster_view(node, Role::Follower, &[1, 2]));
    views[0] = cluster_view(1, Role::Leader, &[2]);
    for view in &mut views {
        view.nodes[2].state = NodeState::Joining;
        view.shards[0].voters = vec![1, 2];
    }
    let headline = "healthy: 2/2 nodes, 1/1 shards led, can lose no more nodes";
    assert_verdict(&report_from_views(views.map(Ok).into()), ClusterHealthVerdict::Healthy, headline);
}

#[test]
fn status_takes_node_phases_from_the_newest_cluster_map() {
    let (mut old, mut new) = (cluster_view(1, Role::Leader, &[2, 3]), cluster_view(2, Role::Follower, &[1, 3]));
    (old.map_version, old.paused) = (40, true);
    old.nodes[2].state = NodeState::Draining;
    new.nodes[2].state = NodeState::Leaving;
    let report = report_from_views(vec![Ok(old), Ok(new)]);
    assert_eq!((report.nodes[2].phase, report.paused), (NodeState::Leaving, false));
    assert_eq!(report.newest.as_deref(), Some("http://e1:7301"));
}

#[test]
fn status_is_degraded_when_a_node_cannot_reach_another() {
    let refused = |for_ms| Unreachable { for_ms, why: "n2:7401: this is n1, not n2".to_owned() };
    for (for_ms, counts) in [(1_000, false), (10_000, true)] {
        let mut leader = cluster_view(1, Role::Leader, &[2, 3]);
        leader.nodes[1].unreachable = Some(refused(for_ms));
        let views = vec![
            Ok(leader),
            Ok(cluster_view(2, Role::Follower, &[1, 3])),
            Ok(cluster_view(3, Role::Follower, &[1, 2])),
        ];
        let report = report_from_views(views);
        let (verdict, state) = if counts {
            let state = "up; node 1 cannot reach it at n2:7401: this is n1, not n2";
            (ClusterHealthVerdict::Degraded, state)
        } else {
            (ClusterHealthVerdict::Healthy, "up")
        };
        assert_eq!((report.verdict, report.nodes[1].state.as_str()), (verdict, state));
    }
}

#[test]
fn status_ignores_a_leader_known_only_to_followers() {
    let views = vec![
        Err("connection refused"),
        Ok(cluster_view(2, Role::Follower, &[3])),
        Ok(cluster_view(3, Role::Follower, &[2])),
    ];
    let headline = "unavailable: 2/3 nodes, 0/1 shards led; a shard without a leader serves no keys";
    assert_verdict(&report_from_views(views), ClusterHealthVerdict::Unavailable, headline);
}

#[test]
fn status_ignores_a_leader_without_a_quorum() {
    let mut lonely = cluster_view(1, Role::Leader, &[]);
    lonely.shards[0].confirmed_ms_ago = Some(10_000);
    lonely.unready = Some("shard s1 is led here, but no majority confirms it".to_owned());
    let report = report_from_views(vec![Ok(lonely), Err("timeout"), Err("timeout")]);
    assert_eq!((report.verdict, report.can_lose), (ClusterHealthVerdict::Unavailable, 0));
    assert_eq!(report.shards[0].leader, None);
    assert!(report.headline().starts_with("unavailable: 1/3 nodes up, 0 ready, 0/1 shards led"), "{report:?}");
}

#[test]
fn status_picks_the_leader_with_the_higher_term() {
    let mut old = cluster_view(2, Role::Leader, &[1, 3]);
    old.shards[0].term = "4.2".to_owned();
    let report = report_from_views(vec![Ok(old), Ok(cluster_view(1, Role::Leader, &[2, 3]))]);
    assert_eq!((report.shards[0].leader, report.shards[0].term.as_str()), (Some(1), "5.1"));
}

#[test]
fn status_shows_a_nodes_own_report() {
    let mut late = cluster_view(3, Role::Follower, &[1, 2]);
    late.unready = Some("catching up".to_owned());
    late.shards[0].applied = None;
    let mut halted = cluster_view(2, Role::Halted, &[1, 3]);
    halted.stopping = true;
    let report = report_from_views(vec![Ok(cluster_view(1, Role::Leader, &[2, 3])), Ok(halted), Ok(late)]);
    let headline = "degraded: 3/3 nodes up, 1 ready, 1/1 shards led, 1 replica halted, can lose no more nodes";
    assert_verdict(&report, ClusterHealthVerdict::Degraded, headline);
    assert_eq!(report.nodes[1].state, "stopping");
    assert_eq!(report.nodes[2].state, "not ready: catching up");
    assert_eq!(report.shards[0].behind[&3], 10);
}

#[test]
fn status_counts_an_endpoint_named_twice_once() {
    let views = vec![Ok(cluster_view(1, Role::Leader, &[2, 3])), Ok(cluster_view(1, Role::Leader, &[2, 3]))];
    assert_eq!(report_from_views(views).nodes.len(), 3);
}

#[test]
fn status_distinguishes_no_cluster_two_clusters_and_no_response() {
    let stranger =
        ClusterView { cluster: None, node: None, nodes: vec![], shards: vec![], ..cluster_view(1, Role::Learner, &[]) };
    let not_founded = report_from_views(vec![Ok(stranger), Err("refused")]);
    assert_eq!(not_founded.verdict, ClusterHealthVerdict::NotFounded);
    assert!(not_founded.headline().contains("steadfast cluster init"));
    let mut foreign = cluster_view(1, Role::Leader, &[2, 3]);
    foreign.cluster = Some("c2".to_owned());
    let mixed = report_from_views(vec![Ok(foreign), Ok(cluster_view(1, Role::Leader, &[2, 3]))]);
    assert_eq!(mixed.verdict, ClusterHealthVerdict::Mixed);
    assert_eq!(report_from_views(vec![Err("refused")]).verdict, ClusterHealthVerdict::Unreachable);
}

#[test]
fn status_does_not_count_a_node_that_peers_report_as_catching_up() {
    let mut leader = cluster_view(1, Role::Leader, &[2, 3]);
    leader.nodes[2].unready = Some("shard s1 is catching up".to_owned());
    let follower = cluster_view(2, Role::Follower, &[1, 3]);
    let hidden = report_from_views(vec![Ok(leader.clone()), Ok(follower.clone()), Err("no route")]);
    let headline = "degraded: 3/3 nodes up, 2 ready, 1/1 shards led, can lose no more nodes";
    assert_verdict(&hidden, ClusterHealthVerdict::Degraded, headline);
    assert_eq!(hidden.nodes[2].state, "not ready: shard s1 is catching up; unreachable from here");
    let own = cluster_view(3, Role::Follower, &[1, 2]);
    let asked = report_from_views(vec![Ok(leader), Ok(follower), Ok(own)]);
    assert_eq!(asked.verdict, ClusterHealthVerdict::Healthy, "its own word is newer");
}

#[test]
fn status_lists_warnings_once_without_changing_its_verdict() {
    let full = |nodes: &[u32]| Warning {
        code: Warning::MEMORY_FULL.to_owned(),
        nodes: nodes.to_vec(),
        what: String::new(),
        next: String::new(),
    };
    let mut views = [cluster_view(1, Role::Leader, &[2, 3]), cluster_view(2, Role::Follower, &[1, 3])];
    (views[0].warnings, views[1].warnings) = (vec![full(&[1])], vec![full(&[1, 2])]);
    let report = report_from_views(views.map(Ok).into());
    assert_eq!(report.warnings, [full(&[1, 2])]);
    let headline = "healthy: 3/3 nodes, 1/1 shards led, can lose 1 more node; memory is full";
    assert_verdict(&report, ClusterHealthVerdict::Healthy, headline);
}
