//! Provokes each finding by changing the facts of a sound cluster.

use std::collections::BTreeSet;

use serde_json::{Value, from_value, json};

use super::facts::{ClusterFacts, MissingDiagnostics, NodeFacts};
use super::run_checks;
use crate::api::cluster::{ClusterView, NodeDetails, Role, Unreachable, Warning};
use crate::api::diagnostics::{Diagnostics, MountFacts, PeerRoundTrip, SyncLatency, TimerSettings};
use crate::output::doctor::Severity::{self, Note, Serious, Warning as Warn};
use crate::output::report::{ClusterReport, EndpointStatusResult};

const GIB: u64 = 1 << 30;
const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// Three nodes on their own machines, which node 1 leads.
fn sound_cluster() -> ClusterFacts {
    let nodes: Vec<_> = (1..=3).map(sound_node).collect();
    let member = |it: &crate::api::cluster::NodeView| {
        let mut member = json!(it);
        member["zone"] = json!(format!("z{}", it.id));
        from_value::<NodeDetails>(member).unwrap()
    };
    ClusterFacts { status: merge_views(&nodes), members: nodes[0].view.nodes.iter().map(member).collect(), nodes }
}

fn sound_node(id: u32) -> NodeFacts {
    let peer = |id| json!({"id": id, "peer": format!("db{id}:7401"), "http": format!("https://db{id}:7301"), "heard_ms_ago": 9});
    let shard = |shard| {
        let role = if id == 1 { Role::Leader } else { Role::Follower };
        json!({"id": shard, "role": role, "term": "1.1", "voters": [1, 2, 3], "keys": 5_000, "bytes": GIB / 4, "confirmed_ms_ago": 9})
    };
    let (nodes, shards): (Value, Value) = ((1..=3).map(peer).collect(), (0..=3).map(shard).collect());
    let view = json!({
        "cluster": "c1", "node": id, "version": "0.3.0", "stopping": false, "certificate_days": 30, "age_ms": 0,
        "nodes": nodes, "shards": shards,
    });
    let diagnostics = json!({
        "now_ms": NOW_MS, "unoptimised": false, "holds_upgrade": false, "unauthenticated": false,
        "last_backup_ms": NOW_MS - 24 * HOUR_MS,
        "machine": {"boot_id": format!("b{id}"), "architecture": "x86_64", "memory_bytes": 8 * GIB},
        "syncs": {"count": 512, "p50_us": 900, "p99_us": 40_000},
        "mount": {"path": "/", "file_system": "ext4", "options": ["data=ordered"]},
        "disk": {"free_bytes": 2 * GIB, "total_bytes": 99 * GIB, "free_inodes": 1_000, "full": false, "damage_found": 0},
        "files": {"open": 60, "limit": 40_000, "wanted": 40_000},
        "memory": {
            "resident_bytes": GIB, "swapped_bytes": 0, "limit_bytes": 4 * GIB, "data_bytes": GIB,
            "data_bytes_max": 2 * GIB, "evicts": false,
        },
        "round_trips": [{"node": id % 3 + 1, "round_trip_us": 400}],
        "settings": {"http": "0.0.0.0:7301", "election_ms_min": "400", "threads": id.to_string(), "tls_optional": "false"},
    });
    let (view, diagnostics) = (from_value(view).unwrap(), Ok(from_value(diagnostics).unwrap()));
    NodeFacts { endpoint: format!("https://db{id}:7301"), view, diagnostics, asked_ms: 0..=5 }
}

fn merge_views(nodes: &[NodeFacts]) -> ClusterReport {
    let result = |it: &NodeFacts| EndpointStatusResult { endpoint: it.endpoint.clone(), view: Ok(it.view.clone()) };
    ClusterReport::from_endpoint_reports(nodes.iter().map(result).collect())
}

fn node_2(facts: &mut ClusterFacts) -> &mut Diagnostics {
    facts.nodes[1].diagnostics.as_mut().unwrap()
}

fn change_diagnostics(facts: &mut ClusterFacts, change: impl Fn(&mut Diagnostics)) {
    facts.nodes.iter_mut().for_each(|node| change(node.diagnostics.as_mut().unwrap()));
}

fn change_views(facts: &mut ClusterFacts, change: impl Fn(&mut ClusterView)) {
    facts.nodes.iter_mut().for_each(|node| change(&mut node.view));
    facts.status = merge_views(&facts.nodes);
}

fn mount(facts: &mut ClusterFacts, file_system: &str, option: &str) {
    let (path, file_system) = ("/data".to_owned(), file_system.to_owned());
    node_2(facts).mount = Some(MountFacts { path, file_system, options: vec![option.to_owned()] });
}

fn set(facts: &mut ClusterFacts, name: &str, value: &str) {
    node_2(facts).settings.insert(name.to_owned(), value.to_owned());
}

fn sync_in(facts: &mut ClusterFacts, count: u64, p50_us: u64, p99_us: u64) {
    node_2(facts).syncs = Some(SyncLatency { count, p50_us, p99_us });
}

fn round_trip(facts: &mut ClusterFacts, ms: u64) {
    let timers = TimerSettings { heartbeat_ms: ms, election_ms_min: 5 * ms, election_ms_max: 8 * ms };
    node_2(facts).round_trips = vec![PeerRoundTrip { node: 1, round_trip_us: ms * 1_000, timers_wanted: Some(timers) }];
}

fn fail_to_dial_node_2(facts: &mut ClusterFacts, for_ms: u64) {
    facts.nodes[0].view.nodes[1].unreachable = Some(Unreachable { for_ms, why: "db2:7401: refused".to_owned() });
}

fn warn_in_status(facts: &mut ClusterFacts, code: &str) {
    let [code, what, next] = [code, "what", "next"].map(str::to_owned);
    facts.status.warnings.push(Warning { code, nodes: vec![2], what, next });
}

/// The only finding's code and severity, part of its evidence, and what causes it.
type Provocation = (&'static str, Severity, &'static str, fn(&mut ClusterFacts));

const PROVOCATIONS: &[Provocation] = &[
    ("cluster-unhealthy", Serious, "n1 is not ready: why", |it| change_views(it, |it| it.unready = Some("why".into()))),
    ("cluster-unhealthy", Serious, "s0 s1 s2 s3 have no leader", |it| {
        change_views(it, |view| view.shards.iter_mut().for_each(|shard| shard.role = Role::Candidate));
    }),
    ("operation-in-effect", Note, "placement is paused", |it| change_views(it, |view| view.paused = true)),
    ("memory-full", Serious, "cluster status", |it| {
        node_2(it).memory.data_bytes_max = Some(GIB);
        warn_in_status(it, Warning::MEMORY_FULL);
    }),
    ("probe-violation", Serious, "cluster status", |it| warn_in_status(it, "probe-violation")),
    ("peer-unreachable", Serious, "n1 has not reached n2 for 9 s at db2:7401: refused; the other way works", |it| {
        fail_to_dial_node_2(it, 9_000);
    }),
    ("endpoint-unreachable", Warn, "n2 at https://db2:7301", |it| drop(it.nodes.remove(1))),
    ("no-diagnostics", Note, "n2: version", |it| it.nodes[1].diagnostics = Err(MissingDiagnostics::OldRelease)),
    ("no-diagnostics", Warn, "n2: late", |it| it.nodes[1].diagnostics = Err(MissingDiagnostics::Failed("late".into()))),
    ("timers-too-short", Warn, "n2: 150 ms to n1, with election_ms_min = 400", |it| round_trip(it, 150)),
    ("timers-too-short", Serious, "200 ms", |it| round_trip(it, 200)),
    ("clock-skew", Warn, "n2: 2.0 s ahead of", |it| node_2(it).now_ms += 2_005),
    ("clock-skew", Serious, "n2: 3599 s behind", |it| node_2(it).now_ms -= HOUR_MS),
    ("sync-slow", Warn, "n2: median 30.0 ms", |it| sync_in(it, 9, 30_000, 30_000)),
    ("sync-slow", Warn, "99th percentile 100 ms", |it| sync_in(it, 100, 900, 100_000)),
    ("sync-slow", Serious, "median 250 ms", |it| sync_in(it, 9, 250_000, 250_000)),
    ("sync-ignored", Warn, "median 1 us", |it| sync_in(it, 9, 1, 9)),
    ("file-system-volatile", Serious, "on tmpfs", |it| {
        sync_in(it, 9, 1, 9);
        mount(it, "tmpfs", "sync");
    }),
    ("file-system-volatile", Serious, "on ext4 (nobarrier)", |it| mount(it, "ext4", "nobarrier")),
    ("file-system-volatile", Serious, "on overlay", |it| mount(it, "overlay", "fsync=volatile")),
    ("file-system-unsuitable", Warn, "on nfs4", |it| mount(it, "nfs4", "sync")),
    ("file-system-unsuitable", Warn, "on fuse.sshfs", |it| mount(it, "fuse.sshfs", "sync")),
    ("disk-full", Serious, "n2: 0B of 99.0GiB free", |it| {
        (node_2(it).disk.full, node_2(it).disk.free_bytes) = (true, 0)
    }),
    ("disk-low", Warn, "1.9GiB of 99.0GiB free, 2.0GiB wanted", |it| node_2(it).disk.free_bytes -= 1),
    ("disk-low", Serious, "1.0MiB of", |it| node_2(it).disk.free_bytes = 1 << 20),
    ("disk-low", Warn, "999 inodes", |it| node_2(it).disk.free_inodes = Some(999)),
    ("damage-found", Warn, "started: 2", |it| node_2(it).disk.damage_found = 2),
    ("file-limit-low", Warn, "a limit of 20000, 60 open, 40000 wanted", |it| node_2(it).files.limit = Some(20_000)),
    ("file-limit-low", Serious, "a limit of 64", |it| node_2(it).files.limit = Some(64)),
    ("memory-overcommitted", Warn, "n2: why", |it| node_2(it).memory.overcommit = Some("why".into())),
    ("memory-overcommitted", Warn, "n2: 9.0GiB allowed", |it| node_2(it).memory.limit_bytes = Some(9 * GIB)),
    ("memory-unlimited", Warn, "n2", |it| {
        (node_2(it).memory.limit_bytes, node_2(it).memory.data_bytes_max) = (None, None)
    }),
    ("memory-near-limit", Warn, "n2: 3.9GiB of 4.0GiB", |it| node_2(it).memory.resident_bytes = 4 * GIB - 1),
    ("data-near-max", Warn, "n2: 1.0GiB of 1.0GiB", |it| node_2(it).memory.data_bytes_max = Some(GIB + 1)),
    ("memory-swapped", Warn, "1.0GiB in swap", |it| node_2(it).memory.swapped_bytes = GIB),
    ("certificate-expiring", Warn, "left: 29", |it| it.nodes[1].view.certificate_days = Some(29)),
    ("certificate-expiring", Serious, "left: 6", |it| it.nodes[1].view.certificate_days = Some(6)),
    ("tls-optional", Note, "n2", |it| set(it, "tls_optional", "true")),
    ("unauthenticated", Warn, "n2", |it| node_2(it).unauthenticated = true),
    ("versions-differ", Warn, "0.2.0 on n2; 0.3.0 on n1, n3", |it| it.nodes[1].view.version = "0.2.0".into()),
    ("upgrade-held", Note, "n2", |it| node_2(it).holds_upgrade = true),
    ("unoptimised-build", Warn, "n2", |it| node_2(it).unoptimised = true),
    ("settings-differ", Warn, "election_ms_min = 400 on n1, n3; 900 on n2", |it| set(it, "election_ms_min", "900")),
    ("single-copy", Warn, "one replica of s1", |it| it.status.shards[1].voters = vec![1]),
    ("shared-machine", Warn, "n1, n2, and with them", |it| node_2(it).machine.boot_id = Some("b1".into())),
    ("zone-majority", Warn, "z1 has n1, n2", |it| it.members[1].zone = Some("z1".into())),
    ("zone-majority", Note, "z has n1, n2, n3", |it| it.members.iter_mut().for_each(|it| it.zone = Some("z".into()))),
    ("zone-missing", Warn, "n2 has no zone", |it| it.members[1].zone = None),
    ("no-backup", Warn, "15000", |it| change_diagnostics(it, |it| it.last_backup_ms = None)),
    ("backup-old", Warn, "26 h ago", |it| change_diagnostics(it, |it| it.now_ms += 2 * HOUR_MS)),
    ("shard-skewed", Warn, "s2 has 10001 keys, the others 5000 keys", |it| it.status.shards[2].keys = 10_001),
    ("shard-skewed", Warn, "s3 has 1.0GiB, the others 256MiB", |it| it.status.shards[3].bytes = GIB),
];

#[test]
fn doctor_finds_each_fault_and_nothing_else() {
    for (code, severity, evidence, provoke) in PROVOCATIONS {
        let mut facts = sound_cluster();
        provoke(&mut facts);
        let findings = run_checks(&facts, true).findings;
        let found: Vec<_> = findings.iter().map(|it| (&*it.code, it.severity)).collect();
        assert_eq!(found, [(*code, *severity)], "{evidence}");
        assert!(findings[0].evidence[0].contains(evidence), "{evidence}: {findings:?}");
    }
}

#[test]
fn doctor_finds_nothing_in_a_sound_cluster() {
    let harmless: [fn(&mut ClusterFacts); 8] = [
        |_| (),
        |it| fail_to_dial_node_2(it, 1_000),
        |it| sync_in(it, 20, 900, 300_000),
        |it| it.members.iter_mut().for_each(|member| member.zone = None),
        |it| (node_2(it).memory.evicts, node_2(it).memory.data_bytes_max) = (true, Some(GIB)),
        // A slow response is no wrong clock.
        |it| (node_2(it).now_ms, it.nodes[1].asked_ms) = (NOW_MS + 1_900, 0..=2_000),
        |it| it.status.shards.iter_mut().for_each(|shard| shard.keys = if shard.id == 1 { 999 } else { 0 }),
        |it| it.status.shards.truncate(2),
    ];
    for change in harmless {
        let mut facts = sound_cluster();
        change(&mut facts);
        let report = run_checks(&facts, true);
        assert_eq!(report.findings, []);
        assert!(report.checks.iter().all(|check| check.measured.is_some()), "{report:?}");
    }
}

#[test]
fn doctor_leaves_out_production_advice_on_loopback() {
    let mut facts = sound_cluster();
    change_diagnostics(&mut facts, |it| {
        (it.unoptimised, it.last_backup_ms, it.machine.boot_id, it.files.limit) =
            (true, None, Some("b".into()), Some(9_000));
    });
    for (node, asked) in facts.status.nodes.iter_mut().zip(&mut facts.nodes) {
        asked.endpoint = format!("http://[::1]:730{}", node.id);
        (node.peer, node.http) = ("localhost:7401".to_owned(), Some(asked.endpoint.clone()));
    }
    assert!(!facts.is_on_loopback(), "it listens on all addresses");
    change_diagnostics(&mut facts, |it| drop(it.settings.insert("http".to_owned(), "127.0.0.1:7301".to_owned())));
    assert!(facts.is_on_loopback());
    let report = run_checks(&facts, false);
    assert_eq!(report.findings, []);
    let expected = ["file-limit-low", "memory-overcommitted", "unoptimised-build", "shared-machine", "no-backup"];
    assert_eq!(report.production_only, expected);
}

#[test]
fn doctor_passes_no_check_without_facts() {
    let silent = EndpointStatusResult { endpoint: "http://a:1".to_owned(), view: Err("refused".to_owned()) };
    let facts =
        ClusterFacts { status: ClusterReport::from_endpoint_reports(vec![silent]), members: vec![], nodes: vec![] };
    let report = run_checks(&facts, true);
    assert_eq!(report.findings.iter().map(|it| it.evidence.concat()).collect::<Vec<_>>(), ["http://a:1: refused"]);
    assert!(report.checks[1..].iter().all(|check| check.measured.is_none()), "{report:?}");
}

#[test]
fn doctor_findings_in_the_code_are_those_provoked_and_documented() {
    let checks = [include_str!("cluster_checks.rs"), include_str!("node_checks.rs")].concat();
    let declared: BTreeSet<_> = checks.split("code: \"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    let provoked = PROVOCATIONS.iter().filter(|it| it.2 != "cluster status").map(|it| it.0);
    assert_eq!(provoked.collect::<BTreeSet<_>>(), declared);
    let page = include_str!("../../../../docs/reference/doctor.md");
    let table = page.split("\n## ").find(|section| section.starts_with("Findings")).unwrap();
    let documented = table.lines().filter_map(|row| row.split('|').nth(2)?.split('`').nth(1));
    assert_eq!(documented.collect::<BTreeSet<_>>(), declared);
}
