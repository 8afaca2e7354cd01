//! What is printed about nodes and shards.

use steadfast_client::api::cluster::{
    ClusterView, NodeDetails, NodeState, NodeView, NodesView, Position, Role, ShardView, Unreachable,
};
use steadfast_client::api::health::survey_until_settled;
use steadfast_client::api::health::{ClusterHealthVerdict, EndpointStatusResult};

use super::*;

/// What node `node` of three says: shard s is led by node s mod 3 + 1.
fn cluster_view(node: u32, shards: u32) -> ClusterView {
    let position = Some(Position { index: 9, term: "5.1".to_owned() });
    let shard = |id: u32| {
        let leads = id % 3 + 1 == node;
        ShardView {
            id,
            role: if leads { Role::Leader } else { Role::Follower },
            leader: Some(id % 3 + 1),
            term: format!("5.{}", id % 3 + 1),
            voters: vec![1, 2, 3],
            last: position.clone(),
            applied: position.clone(),
            keys: 1_000,
            bytes: 123_456_789,
            confirmed_ms_ago: leads.then_some(30),
        }
    };
    let seen = |id: u32| NodeView {
        id,
        state: NodeState::Active,
        peer: format!("127.0.0.1:740{id}"),
        http: Some(format!("http://127.0.0.1:730{id}")),
        heard_ms_ago: Some(if id == 3 { 4_200 } else { 0 }),
        unreachable: None,
        unready: None,
    };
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
        nodes: (1..=3).map(seen).collect(),
        shards: (0..shards).map(shard).collect(),
    }
}

/// What these nodes of three say together.
fn cluster_report(nodes: &[u32], shards: u32) -> ClusterReport {
    let witness = |node: u32| EndpointStatusResult {
        endpoint: format!("http://127.0.0.1:730{node}"),
        view: match nodes.contains(&node) {
            true => Ok(cluster_view(node, shards)),
            false => Err("connection refused".to_owned()),
        },
    };
    ClusterReport::from_endpoint_reports((1..=3).map(witness).collect())
}

fn render_to_string(output: &CliCommandResult, style: TerminalStyle) -> String {
    String::from_utf8(render_to_bytes(output, OutputFormat::Table, style)).expect("text")
}

#[track_caller]
fn assert_rendered(output: &CliCommandResult, width: usize, expected: &str) {
    let text = render_to_string(output, TerminalStyle { width: Some(width), ..PIPE });
    assert_eq!(text, expected, "\n{text}");
    assert!(text.lines().all(|line| line.len() <= width), "{text}");
}

#[tokio::test(start_paused = true)]
async fn status_waits_briefly_for_a_change_of_leader_whichever_node_sees_it() {
    use ClusterHealthVerdict::{Degraded, Healthy, Unavailable};
    let with_candidate = |candidate: u32| {
        let witness = |node: u32| {
            let mut view = cluster_view(node, 1);
            if node == candidate {
                view.unready = Some("shard s0 has no leader".to_owned());
                (view.shards[0].role, view.shards[0].leader) = (Role::Candidate, None);
            }
            EndpointStatusResult { endpoint: format!("http://127.0.0.1:730{node}"), view: Ok(view) }
        };
        ClusterReport::from_endpoint_reports((1..=3).map(witness).collect())
    };
    // Each report is seen so many times, and a healthy one after that.
    for (report, times, expected) in [
        (with_candidate(1), 2, Healthy),
        (with_candidate(2), 2, Healthy),
        (with_candidate(1), 10, Unavailable),
        (with_candidate(2), 10, Degraded),
        (cluster_report(&[1, 2], 1), 1, Degraded),
    ] {
        let mut reports = std::iter::repeat_n(report.clone(), times).chain([cluster_report(&[1, 2, 3], 1)]);
        let settled = survey_until_settled(|| std::future::ready(reports.next().ok_or("asked once too often"))).await;
        assert_eq!(settled.map(|it| it.verdict), Ok(expected), "{times} times {report:?}");
    }
    // On busy nodes, one survey can take longer than the whole wait.
    let mut reports = [with_candidate(1), cluster_report(&[1, 2, 3], 1)].into_iter();
    let settled = survey_until_settled(|| {
        let report = reports.next().ok_or("asked once too often");
        async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            report
        }
    });
    assert_eq!(settled.await.map(|it| it.verdict), Ok(Healthy));
}

#[test]
fn topology_has_a_row_for_each_node_and_a_column_for_each_shard() {
    assert_rendered(
        &CliCommandResult::Topology(cluster_report(&[1, 2, 3], 7)),
        80,
        "\
healthy: 3/3 nodes, 7/7 shards led, can lose 1 more node

    s0 s1 s2 s3 s4 s5 s6
 n1 *  o  o  *  o  o  *  now
 n2 o  *  o  o  *  o  o  now
 n3 o  o  *  o  o  *  o  now

 * leader  o follower
",
    );
}

#[test]
fn topology_shows_known_state_and_its_age_without_majority() {
    let mut lonely = cluster_view(1, 4);
    lonely.shards[0].confirmed_ms_ago = Some(9_000);
    lonely.shards[1].role = Role::Candidate;
    lonely.shards[2].role = Role::Halted;
    lonely.shards[3].role = Role::Learner;
    let witness = EndpointStatusResult { endpoint: "http://a:1".to_owned(), view: Ok(lonely) };
    assert_rendered(
        &CliCommandResult::Topology(ClusterReport::from_endpoint_reports(vec![witness])),
        80,
        "\
unavailable: 2/3 nodes, 0/4 shards led; a shard without a leader serves no keys

    s0 s1 s2 s3
 n1 !  c  x  l  now
 n2 ~  ~  ~  ~  now
 n3 ?  ?  ?  ?  4 s ago

 l learner  c candidate  ! leads, unconfirmed  x halted  ? down
 ~ did not respond
",
    );
}

#[test]
fn topology_wraps_at_the_terminal_width() {
    let output = CliCommandResult::Topology(cluster_report(&[1, 2], 33));
    let text = render_to_string(&output, TerminalStyle { width: Some(60), ..PIPE });
    let rows: Vec<_> = text.lines().filter(|line| line.starts_with(" n")).collect();
    assert_eq!(rows.len(), 3 * 3, "33 shards, 11 beside one another\n{text}");
    // The headline is one line, whatever the width: scripts read it.
    assert!(text.lines().skip(1).all(|line| line.len() <= 60), "{text}");
    assert!(text.contains("s32"), "{text}");
}

#[test]
fn topology_uses_unicode_where_supported() {
    let output = CliCommandResult::Topology(cluster_report(&[1, 2], 2));
    let text = render_to_string(&output, TerminalStyle { unicode: true, colour: true, ..PIPE });
    assert!(text.contains("\u{1b}[1m\u{25cf}\u{1b}[0m") && text.contains('\u{25cb}'), "{text}");
}

#[test]
fn status_shows_notices_and_how_to_undo_them() {
    let mut view = cluster_view(1, 1);
    view.paused = true;
    view.nodes[1].state = NodeState::Draining;
    view.nodes[2].state = NodeState::Leaving;
    let witness = EndpointStatusResult { endpoint: "http://a:1".to_owned(), view: Ok(view) };
    let mut report = ClusterReport::from_endpoint_reports(vec![witness]);
    let head = |report: &ClusterReport, width| {
        let text =
            render_to_string(&CliCommandResult::Status(report.clone()), TerminalStyle { width: Some(width), ..PIPE });
        text.split("\n\n").nth(1).map(str::to_owned).expect("it is between the verdict and the nodes")
    };
    let unexplained = " n2 is drained        undo:   steadfast node undrain 2
 n3 is leaving        follow: steadfast cluster history
 placement is paused  undo:   steadfast placement resume";
    assert_eq!(head(&report, 80), unexplained);

    let operation = |id: u64, kind: &str, node: Option<u32>, state: &str, reason: Option<&str>| {
        let json = json!({
            "id": id, "kind": kind, "node": node, "by": "::1", "reason": reason, "begun_ms": 1,
            "state": state, "changes_made": 1, "changes_left": 2, "bytes_left": 5 << 20, "bytes": 0, "warnings": [],
        });
        serde_json::from_value(json).expect("an operation")
    };
    report.add_operation_notices(&[
        operation(38, "drain", Some(2), "done", Some("old kernel")),
        operation(39, "drain", Some(2), "done", Some("new kernel")),
        operation(40, "pause", None, "done", None),
        operation(41, "remove", Some(3), "running", None),
    ]);
    let explained = " n3 is leaving, 2 changes and 5.0MiB to go  follow: steadfast cluster history 41 --wait
 n2 is drained (new kernel)                 undo:   steadfast node undrain 2
 placement is paused                        undo:   steadfast placement resume";
    assert_eq!(head(&report, 100), explained);
    let narrow = head(&report, 80);
    assert!(narrow.lines().all(|line| line.len() <= 80), "{narrow}");
    assert!(narrow.contains("to go\n   follow: steadfast cluster history 41 --wait\n"), "{narrow}");
    let nodes = render_to_string(&CliCommandResult::Status(report), PIPE);
    assert!(nodes.contains("drained; ") && nodes.contains("leaving; "), "{nodes}");
}

#[test]
fn status_drops_columns_before_it_breaks_lines() {
    let output = CliCommandResult::Status(cluster_report(&[1, 2, 3], 7));
    let wide = render_to_string(&output, PIPE);
    let header = wide.lines().find(|line| line.contains("SHARD")).expect("a header");
    let words: Vec<_> = header.split("  ").map(str::trim).filter(|it| !it.is_empty()).collect();
    let all = ["SHARD", "LEADER", "VOTERS UP", "KEYS", "BYTES", "LAST", "TERM", "BEHIND"];
    assert_eq!(words, all);
    for width in [40, 60, 72] {
        let narrow = render_to_string(&output, TerminalStyle { width: Some(width), ..PIPE });
        let lines: Vec<_> = narrow.lines().skip(1).collect();
        assert!(lines.iter().all(|line| line.len() <= width), "{narrow}");
        assert_eq!(lines.len(), wide.lines().count() - 1, "no line is broken\n{narrow}");
        assert!(narrow.contains("STATE") && narrow.contains("BEHIND"), "{narrow}");
    }
}

#[test]
fn node_table_shows_how_many_shards_each_leads() {
    let report = cluster_report(&[1, 2, 3], 7);
    let leads: Vec<_> = report.nodes.iter().map(|node| node.leads).collect();
    assert_eq!(leads, [3, 2, 2]);
}

#[test]
fn cli_shard_view_shows_what_each_replica_reports_of_itself() {
    let shard = cluster_report(&[1, 2], 2).shards.swap_remove(1);
    let text = render_to_string(&CliCommandResult::Shard(shard), PIPE);
    assert!(text.starts_with("shard s1: led by n2, term 5.2, 2/3 voters up\n"), "{text}");
    let row = |node: &str| text.lines().find(|line| line.trim_start().starts_with(node));
    assert!(row("n1").is_some_and(|row| row.contains("follower") && row.ends_with("follows n2")));
    let word = "a majority confirmed it 30 ms ago";
    assert!(row("n2").is_some_and(|row| row.contains("leader") && row.ends_with(word)), "{text}");
    assert!(row("n3").is_some_and(|row| row.contains("down")), "{text}");
}

#[test]
fn cli_shard_view_calls_no_replica_leader_while_the_shard_has_none() {
    let mut shard = cluster_report(&[1, 2], 2).shards.swap_remove(1);
    shard.leader = None;
    let text = render_to_string(&CliCommandResult::Shard(shard), PIPE);
    let row = text.lines().find(|line| line.trim_start().starts_with("n2")).expect("a row");
    assert_eq!(row.split_whitespace().nth(1), Some("unconfirmed"), "{text}");
}

#[test]
fn cluster_wait_timeout_output_says_what_is_missing() {
    let waited = |goal, nodes: &[u32]| CliCommandResult::Waited {
        goal,
        waited: Duration::from_millis(2_345),
        report: cluster_report(nodes, 3),
    };
    let met = waited(ClusterWaitGoal::Healthy, &[1, 2, 3]);
    assert_eq!((met.exit_code(), met.stderr_message().as_deref()), (Exit::Done, Some("waited 2300ms")));
    let missed = waited(ClusterWaitGoal::Leader, &[1, 2]);
    assert_eq!(missed.exit_code(), Exit::WaitDeadline);
    let talk = missed.stderr_message().expect("it says why");
    assert_eq!(talk, "error: timed out after 2300ms: shard s2 has no leader");
    let talk = waited(ClusterWaitGoal::Healthy, &[1, 2]).stderr_message().expect("it says why");
    let node = "node n3 is down: last seen 4 s ago";
    assert_eq!(talk, format!("error: timed out after 2300ms: shard s2 has no leader; {node}"));
    let json: Value = serde_json::from_slice(&render_to_bytes(&missed, OutputFormat::Json, PIPE)).expect("JSON");
    assert_eq!((&json["met"], &json["goal"]), (&json!(false), &json!("leader")));
    assert_eq!(json["missing"], json!(["shard s2 has no leader"]));
}

#[test]
fn unreachable_cluster_has_its_own_exit_codes() {
    assert_eq!(CliCommandResult::Topology(cluster_report(&[], 0)).exit_code(), Exit::Unavailable);
    let waited = CliCommandResult::Waited {
        goal: ClusterWaitGoal::Leader,
        waited: Duration::from_secs(1),
        report: cluster_report(&[], 0),
    };
    assert_eq!(waited.exit_code(), Exit::WaitDeadline);
    assert!(waited.stderr_message().is_some_and(|talk| talk.contains("no endpoint responded")));
}

/// A node that was heard of just now, one that is gone, and one that never said anything.
fn nodes_view() -> NodesView {
    let node = |id: u32, heard_ms_ago: Option<u64>, unreachable: Option<&str>| NodeDetails {
        view: NodeView {
            id,
            state: NodeState::Active,
            peer: format!("127.0.0.1:740{id}"),
            http: Some(format!("http://127.0.0.1:730{id}")),
            heard_ms_ago,
            unreachable: unreachable
                .map(|why| Unreachable { for_ms: 12_000, why: format!("127.0.0.1:740{id}: {why}") }),
            unready: None,
        },
        zone: Some("east".to_owned()),
        version: Some("0.1.0".to_owned()),
        told_ms_ago: heard_ms_ago,
        replicas: Some(7),
        leads: Some(3),
        lag_entries: Some(0),
        data_bytes: Some(123_456_789),
        disk_free_bytes: Some(80 << 30),
        disk_total_bytes: Some(252 << 30),
    };
    let gone = NodeDetails { leads: None, lag_entries: Some(41), ..node(2, Some(12_300), Some("connection refused")) };
    let never = NodeDetails {
        zone: None,
        version: None,
        replicas: None,
        leads: None,
        lag_entries: None,
        data_bytes: None,
        disk_free_bytes: None,
        disk_total_bytes: None,
        ..node(3, None, None)
    };
    let nodes = vec![node(1, Some(0), None), gone, never];
    NodesView { cluster: Some("c1".to_owned()), node: Some(1), age_ms: 0, nodes }
}

#[test]
fn node_list_shows_live_dead_and_unknown_nodes() {
    let output = CliCommandResult::Nodes(nodes_view());
    assert_rendered(
        &output,
        200,
        "
 NODE  STATE   ZONE  REPLICAS  LEADS  LAG    DATA          DISK FREE  VERSION  HTTP                   PEER            HEARD
 n1    active  east         7      3    0  117MiB  80.0GiB of 252GiB  0.1.0    http://127.0.0.1:7301  127.0.0.1:7401  now
 n2    down    east         7      -   41  117MiB  80.0GiB of 252GiB  0.1.0    http://127.0.0.1:7302  127.0.0.1:7402  12 s ago; cannot be reached at 127.0.0.1:7402: connection refused
 n3    down    -            -      -    -       -                  -  -        http://127.0.0.1:7303  127.0.0.1:7403  never
"
        .trim_start_matches('\n'),
    );
    assert_eq!(output.stderr_message().as_deref(), Some("as seen by n1"));
    assert_eq!(render_to_bytes(&output, OutputFormat::Raw, PIPE), b"1 2 3");
}
