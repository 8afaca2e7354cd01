//! Provokes each rule of health by changing the facts of a sound cluster, and tries its advice on the real command line.

use std::collections::BTreeSet;

use serde_json::{Value, from_value, json};
use steadfast_client::api::cluster::{ClusterView, NodeDetails, NodeState, NodeView, Role, Unreachable, Warning};
use steadfast_client::api::diagnostics::{Diagnostics, MountFacts, PeerRoundTrip, SyncLatency, TimerSettings};
use steadfast_client::api::health::Severity::{self, Note, Serious, Warning as Warn};
use steadfast_client::api::health::{
    CHECKS, ClusterReport, EndpointStatusResult, Finding, FollowedSource, HealthFacts, NodeFacts, NodeHealth,
    PortFacts, Scope, TableUsage, TokenLifetimes,
};
use steadfast_client::api::jobs::JobsView;

use crate::build_cli;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// Three nodes on their own machines, which node 1 leads.
fn sound_cluster() -> HealthFacts {
    let nodes: Vec<_> = (1..=3).map(sound_node).collect();
    let member = |it: &NodeView| {
        let mut member = json!(it);
        member["zone"] = json!(format!("z{}", it.id));
        from_value::<NodeDetails>(member).unwrap()
    };
    let report = |id: u16| {
        let ports = Some(PortFacts { http: 7300 + id, redis_cluster: Some(7600 + id) });
        (id.into(), NodeHealth { ports, token_fingerprints: vec![1], ..NodeHealth::default() })
    };
    HealthFacts {
        status: merge_views(&nodes),
        members: nodes[0].view.nodes.iter().map(member).collect(),
        nodes,
        reports: (1..=3).map(report).collect(),
        hosts: [vec![1, 2, 3]].into(),
        is_production: true,
        ..HealthFacts::default()
    }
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
        "nodes": nodes, "shards": shards, "auto_shards": true,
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

fn node_2(facts: &mut HealthFacts) -> &mut Diagnostics {
    facts.nodes[1].diagnostics.as_mut().unwrap()
}

fn change_diagnostics(facts: &mut HealthFacts, change: impl Fn(&mut Diagnostics)) {
    facts.nodes.iter_mut().for_each(|node| change(node.diagnostics.as_mut().unwrap()));
}

fn warn_of_node_2(facts: &mut HealthFacts, code: &str) {
    let warning = Warning { code: code.to_owned(), nodes: vec![2], what: String::new(), next: String::new() };
    change_views(facts, |view| view.warnings = vec![warning.clone()]);
}

fn change_views(facts: &mut HealthFacts, change: impl Fn(&mut ClusterView)) {
    facts.nodes.iter_mut().for_each(|node| change(&mut node.view));
    facts.status = merge_views(&facts.nodes);
}

fn mount(facts: &mut HealthFacts, file_system: &str, option: &str) {
    let (path, file_system) = ("/data".to_owned(), file_system.to_owned());
    node_2(facts).mount = Some(MountFacts { path, file_system, options: vec![option.to_owned()] });
}

fn set(facts: &mut HealthFacts, name: &str, value: &str) {
    node_2(facts).settings.insert(name.to_owned(), value.to_owned());
}

fn sync_in(facts: &mut HealthFacts, count: u64, p50_us: u64, p99_us: u64) {
    node_2(facts).syncs = Some(SyncLatency { count, p50_us, p99_us });
}

fn round_trip(facts: &mut HealthFacts, ms: u64) {
    let timers = TimerSettings { heartbeat_ms: ms, election_ms_min: 5 * ms, election_ms_max: 8 * ms };
    node_2(facts).round_trips = vec![PeerRoundTrip { node: 1, round_trip_us: ms * 1_000, timers_wanted: Some(timers) }];
}

fn fail_to_dial_node_2(facts: &mut HealthFacts, for_ms: u64) {
    facts.nodes[0].view.nodes[1].unreachable = Some(Unreachable { for_ms, why: "db2:7401: refused".to_owned() });
}

fn warn_in_status(facts: &mut HealthFacts, code: &str) {
    let [code, what, next] = [code, "what", "next"].map(str::to_owned);
    facts.status.warnings.push(Warning { code, nodes: vec![2], what, next });
}

fn report(facts: &mut HealthFacts, id: u32) -> &mut NodeHealth {
    facts.reports.get_mut(&id).unwrap()
}

fn limit_memory(facts: &mut HealthFacts, policy: Option<&str>, used_mib: u64, limits_mib: [Option<u64>; 3]) {
    facts.eviction_policy = policy.map(str::to_owned);
    for (node, limit) in facts.reports.values_mut().zip(limits_mib) {
        (node.memory_bytes, node.memory_bytes_max) = (used_mib * MIB, limit.map(|limit| limit * MIB));
    }
}

fn fill_memory(facts: &mut HealthFacts, policy: Option<&str>) {
    limit_memory(facts, policy, 2, [Some(2); 3]);
    report(facts, 2).is_memory_full = true;
}

fn set_redis_cluster_ports(facts: &mut HealthFacts, ports: [Option<u16>; 3]) {
    facts.reports.values_mut().zip(ports).for_each(|(node, port)| node.ports.as_mut().unwrap().redis_cluster = port);
}

fn set_tokens(facts: &mut HealthFacts, tokens: [&[u64]; 3]) {
    facts.reports.values_mut().zip(tokens).for_each(|(node, tokens)| node.token_fingerprints = tokens.to_vec());
}

fn table(percent: u64) -> Vec<TableUsage> {
    vec![TableUsage { shard: 2, bytes: percent * MIB, bytes_max: 100 * MIB }]
}

/// Only the first `count` nodes run. One alone leads nothing.
fn keep_nodes(facts: &mut HealthFacts, count: u32) {
    facts.nodes.retain(|node| node.view.node <= Some(count));
    change_views(facts, |view| {
        view.nodes.iter_mut().filter(|node| count < node.id).for_each(|node| node.heard_ms_ago = Some(60_000));
        view.shards.iter_mut().filter(|_| count == 1).for_each(|shard| shard.confirmed_ms_ago = None);
    });
}

/// The code and severity of doctor's only finding, part of its texts, and what causes it.
type Provocation = (&'static str, Severity, &'static str, fn(&mut HealthFacts));

const PROVOCATIONS: &[Provocation] = &[
    ("cluster-unhealthy", Serious, "n1 is not ready: why", |it| change_views(it, |it| it.unready = Some("why".into()))),
    ("cluster-unhealthy", Serious, "s0 s1 s2 s3 have no leader", |it| {
        change_views(it, |view| view.shards.iter_mut().for_each(|shard| shard.role = Role::Candidate));
    }),
    ("cluster-unhealthy", Serious, "node replace 3 --with", |it| keep_nodes(it, 2)),
    ("cluster-unhealthy", Serious, "cluster recover", |it| keep_nodes(it, 1)),
    ("cluster-unhealthy", Serious, "shard s1 on n2 halted", |it| {
        change_views(it, |view| {
            view.shards[1].role = if view.node == Some(2) { Role::Halted } else { view.shards[1].role }
        });
    }),
    ("cluster-unhealthy", Serious, "not founded", |it| change_views(it, |view| view.cluster = None)),
    ("formation-waits", Serious, "db9 is silent", |it| {
        change_views(it, |view| {
            (view.cluster, view.warnings) = (None, vec![Warning::of_waiting_node("db9 is silent".to_owned())]);
        });
    }),
    ("cluster-unhealthy", Serious, "mixed", |it| {
        change_views(it, |view| view.cluster = view.node.map(|id| id.to_string()))
    }),
    ("cluster-unhealthy", Serious, "no node responded", |it| keep_nodes(it, 0)),
    ("disk-stalled", Serious, "the disk of n2 has stalled", |it| warn_of_node_2(it, Warning::DISK_STALLED)),
    ("link-slow", Serious, "the link of n2", |it| warn_of_node_2(it, Warning::LINK_SLOW)),
    ("replica-stuck", Serious, "a replica on n2", |it| warn_of_node_2(it, Warning::REPLICA_STUCK)),
    ("probe-violation", Serious, "the probe of n2 saw", |it| it.probe_violations = [(2, "why".into())].into()),
    ("restore-unfinished", Warn, "a restore", |it| it.is_restoring = true),
    ("following", Warn, "follows there, and takes no writes; it has no whole copy", |it| {
        it.following = Some(FollowedSource { name: "there".into(), lag_ms: None });
    }),
    ("memory-full", Serious, "on n2 (memory_max = 2.0MiB)", |it| fill_memory(it, None)),
    ("memory-full", Serious, "because lru cannot evict", |it| fill_memory(it, Some("lru"))),
    ("sessions-full", Warn, "90.0MiB of 100MiB", |it| it.session_tables = table(90)),
    ("idempotency-full", Warn, "of s2 take 100MiB of 100MiB", |it| it.idempotency_tables = table(100)),
    ("import-evicted", Warn, "at least 7 keys", |it| report(it, 2).import_evicted_keys = 7),
    ("uneven-memory", Warn, "lower on n3 (", |it| limit_memory(it, Some("lru"), 9, [Some(100), Some(100), Some(10)])),
    ("uneven-memory", Warn, "lower on n2 (", |it| limit_memory(it, Some("lru"), 9, [None, Some(10), None])),
    ("no-memory-limit", Warn, "on n1, n2, n3: lru", |it| limit_memory(it, Some("lru"), 9, [None; 3])),
    // A limit protects only the nodes that share a shard.
    ("no-memory-limit", Warn, "on n3: lru", |it| {
        limit_memory(it, Some("lru"), 0, [Some(1), None, None]);
        it.hosts = [vec![1, 2], vec![3]].into();
    }),
    ("redis-cluster-port", Warn, "restart n3 with `--redis-cluster HOST:7603`", |it| {
        set_redis_cluster_ports(it, [Some(7601), Some(7602), None]);
    }),
    ("redis-cluster-port", Warn, "n1 with `--redis-cluster HOST:7601`, n3 with `--redis-cluster HOST:7603`", |it| {
        set_redis_cluster_ports(it, [None, Some(7602), None]);
    }),
    ("snapshot-no-room", Warn, "the disk of n2,", |it| report(it, 2).lacks_snapshot_space = true),
    ("tokens-differ", Warn, "that of n3,", |it| set_tokens(it, [&[1], &[1], &[2]])),
    ("tokens-differ", Warn, "that of n1,", |it| set_tokens(it, [&[2, 1], &[1, 2], &[1]])),
    ("token-rotation-unfinished", Warn, "on n1, n2", |it| set_tokens(it, [&[1, 2], &[1, 2], &[1]])),
    ("token-expiring", Warn, "a user's token expires in 6 days", |it| {
        it.tokens.add("web", "prod", Some(167 * HOUR_MS))
    }),
    ("token-expiring", Warn, "steadfast token create web prod --ttl", |it| {
        it.tokens.add("web", "prod", Some(10_000));
        it.may_name_users = true;
        warn_in_status(it, "token-expiring");
    }),
    ("upgrade-held", Warn, "held open by n3,", |it| report(it, 3).holds_upgrade = true),
    ("code-of-a-later-release", Warn, "cluster status", |it| warn_in_status(it, "code-of-a-later-release")),
    ("operation-in-effect", Note, "undrain 2", |it| change_views(it, |view| view.nodes[1].state = NodeState::Draining)),
    ("operation-in-effect", Note, "n2 is leaving", |it| {
        change_views(it, |view| view.nodes[1].state = NodeState::Leaving)
    }),
    ("operation-in-effect", Note, "history 4 --wait", |it| {
        let operation = json!({
            "id": 4, "kind": "add", "node": 4, "by": "::1", "begun_ms": 1, "state": "running", "changes_made": 1,
            "changes_left": 2, "bytes_left": 0, "bytes": 0, "warnings": [],
        });
        it.status.add_operation_notices(&[from_value(operation).unwrap()]);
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
    ("no-diagnostics", Warn, "n2: late", |it| it.nodes[1].diagnostics = Err("late".into())),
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
    ("certificate-refused", Serious, "TLS files of n2", |it| warn_of_node_2(it, Warning::CERTIFICATE_REFUSED)),
    ("tls-off", Note, "n2", |it| it.nodes[1].view.certificate_days = None),
    ("tls-optional", Note, "n2", |it| set(it, "tls_optional", "true")),
    ("unauthenticated", Warn, "n2", |it| node_2(it).unauthenticated = true),
    ("no-users", Note, "there are no users", |it| it.tokens = TokenLifetimes::without_users()),
    ("versions-differ", Warn, "0.2.0 on n2; 0.3.0 on n1, n3", |it| it.nodes[1].view.version = "0.2.0".into()),
    ("unoptimised-build", Warn, "n2", |it| node_2(it).unoptimised = true),
    ("settings-differ", Warn, "election_ms_min = 400 on n1, n3; 900 on n2", |it| set(it, "election_ms_min", "900")),
    ("single-copy", Warn, "one replica of s1", |it| it.status.shards[1].voters = vec![1]),
    ("shared-machine", Warn, "n1, n2, and with them", |it| node_2(it).machine.boot_id = Some("b1".into())),
    ("zone-majority", Warn, "z1 has n1, n2", |it| it.members[1].zone = Some("z1".into())),
    ("zone-majority", Note, "z has n1, n2, n3", |it| it.members.iter_mut().for_each(|it| it.zone = Some("z".into()))),
    ("zone-missing", Warn, "n2 has no zone", |it| it.members[1].zone = None),
    ("no-backup", Warn, "15000", |it| change_diagnostics(it, |it| it.last_backup_ms = None)),
    ("backup-old", Warn, "26 h ago", |it| change_diagnostics(it, |it| it.now_ms += 2 * HOUR_MS)),
    (
        "job-overdue",
        Warn,
        "job 7, the stream at /b, is overdue, and lacks all writes since 2027-01-15 08:00:00",
        |it| {
            let job = json!({
                "id": 7, "kind": "stream", "place": "/b", "protects_until_ms": NOW_MS, "lag_ms": 0, "runs_ms": [], "overdue": true,
                "archived": false,
            });
            it.status.warnings.extend(JobsView { jobs: vec![from_value(job).unwrap()] }.warning());
        },
    ),
    ("shard-skewed", Warn, "s2 has 10001 keys, the others 5000 keys", |it| it.status.shards[2].keys = 10_001),
    ("shard-skewed", Warn, "s3 has 1.0GiB, the others 256MiB", |it| it.status.shards[3].bytes = GIB),
    ("shards-unneeded", Note, "3 shards have 768MiB", |it| {
        // Only a node knows the hosts, and doctor must do without.
        (it.status.auto_shards, it.hosts) = (false, BTreeSet::new());
    }),
];

fn provoked(provoke: fn(&mut HealthFacts)) -> HealthFacts {
    let mut facts = sound_cluster();
    provoke(&mut facts);
    facts
}

#[test]
fn doctor_expects_more_keys_in_a_shard_with_more_slots() {
    let facts = provoked(|facts| {
        facts.status.shards.iter_mut().for_each(|shard| shard.slots = Some((0, 999)));
        (facts.status.shards[2].slots, facts.status.shards[2].keys) = (Some((0, 2_999)), 15_000);
    });
    assert!(facts.examine().findings.is_empty());
}

#[test]
fn doctor_finds_each_fault_and_nothing_else() {
    for (code, severity, evidence, provoke) in PROVOCATIONS {
        let findings = provoked(*provoke).examine().findings;
        let found: Vec<_> = findings.iter().map(|it| (&*it.code, it.severity)).collect();
        // The cluster cannot count on a node whose disk has stalled.
        let degradation = (*code == Warning::DISK_STALLED).then_some(("cluster-unhealthy", Serious));
        assert_eq!(found, Vec::from_iter(degradation.into_iter().chain([(*code, *severity)])), "{evidence}");
        assert!(format!("{findings:?}").contains(evidence), "{evidence}: {findings:?}");
    }
}

#[test]
fn doctor_finds_nothing_in_a_sound_cluster() {
    let harmless: &[fn(&mut HealthFacts)] = &[
        |_| (),
        |it| limit_memory(it, Some("lru"), 9, [Some(10), Some(10), Some(12)]),
        |it| limit_memory(it, Some("lru"), 4, [Some(100), Some(100), Some(10)]),
        |it| limit_memory(it, None, 9, [Some(100), Some(100), Some(10)]),
        |it| set_redis_cluster_ports(it, [None; 3]),
        // A node of release 0.3 does not tell its token.
        |it| set_tokens(it, [&[1], &[], &[1]]),
        |it| (it.session_tables, it.idempotency_tables) = (table(89), table(89)),
        |it| [Some(0), None].into_iter().for_each(|left_ms| it.tokens.add("web", &format!("{left_ms:?}"), left_ms)),
        |it| [168 * HOUR_MS, HOUR_MS].into_iter().for_each(|left_ms| it.tokens.add("web", "rotated", Some(left_ms))),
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
        let report = provoked(*change).examine();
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
    let report = HealthFacts { is_production: false, ..facts }.examine();
    assert_eq!(report.findings, []);
    let expected = ["file-limit-low", "memory-overcommitted", "unoptimised-build", "shared-machine", "no-backup"];
    assert_eq!(report.production_only, expected);
}

#[test]
fn doctor_passes_no_check_without_facts() {
    let silent = EndpointStatusResult { endpoint: "http://a:1".to_owned(), view: Err("refused".to_owned()) };
    let facts = HealthFacts {
        status: ClusterReport::from_endpoint_reports(vec![silent]),
        is_production: true,
        ..HealthFacts::default()
    };
    let report = facts.examine();
    assert_eq!(report.findings.iter().map(|it| it.evidence.concat()).collect::<Vec<_>>(), ["http://a:1: refused"]);
    assert!(report.checks[1..].iter().all(|check| check.measured.is_none()), "{report:?}");
}

#[test]
fn status_lists_the_problems_before_the_warnings() {
    let problems = |provoke| {
        let mut facts = provoked(provoke);
        warn_in_status(&mut facts, "any");
        facts.status.into_status(None).problems.into_iter().map(|it| it.what).collect::<Vec<_>>()
    };
    let [second, third] = [2, 3].map(|id| format!("node n{id} is down: last seen 60 s ago"));
    assert_eq!(problems(|_| ()), ["what"]);
    assert_eq!(problems(|it| keep_nodes(it, 2)), [&third, "what"]);
    let leaderless = "no shard has a leader, so only stale reads are served";
    assert_eq!(problems(|it| keep_nodes(it, 1)), [leaderless, &second, &third, "what"]);
}

/// Returns the findings of all provocations, in all scopes.
fn all_findings() -> Vec<Finding> {
    let cases = PROVOCATIONS.iter().map(|(.., provoke)| provoked(*provoke));
    cases.flat_map(|facts| [facts.examine().findings, facts.findings(&[Scope::Problem])].concat()).collect()
}

#[test]
fn every_rule_of_health_is_provoked() {
    let has_form = |text: &str, template: &str| template.split(['{', '}']).step_by(2).all(|part| text.contains(part));
    let findings = all_findings();
    for rule in CHECKS.iter().flat_map(|check| check.rules) {
        let is_of_rule =
            |it: &Finding| it.code == rule.code && has_form(&it.what, rule.what) && has_form(&it.fix, rule.fix);
        assert!(findings.iter().any(is_of_rule), "nothing provokes {rule:?}");
    }
}

/// What only the operator knows: a node that has not joined, where a node listens or is reached, a file, a new zone,
/// and a Redis with its login.
const PLACEHOLDERS: [&str; 6] = ["URL", "PEER_HOST:PORT", "HOST:PORT", "--redis-cluster HOST:", "FILE", "--zone NAME"];

/// Says why a command or flag in the text cannot be typed as it is, if one cannot.
fn check_advice(text: &str) -> Result<(), String> {
    // A hash tag is the one thing that is written in braces.
    if text.replace("{tag}", "").contains('{') {
        return Err("a value is not filled in".to_owned());
    }
    // A command ends where the console ends it.
    let typed = |(at, _): (usize, &str)| text[at..].split(['`', ';', ',']).next().unwrap();
    let commands = text.match_indices("steadfast ").map(typed).map(|command| vec![command.to_owned()]);
    let flags = text.match_indices("`--").map(|(at, flag)| typed((at + 1, flag)));
    let flags = flags.map(|flag| ["start", "doctor"].map(|command| format!("steadfast {command} {flag}")).to_vec());
    for readings in commands.chain(flags) {
        let rest = PLACEHOLDERS.iter().fold(readings[0].clone(), |rest, it| rest.replace(it, ""));
        let is_placeholder = |word: &&str| *word == "..." || word.starts_with(char::is_uppercase);
        if let Some(word) = rest.split(' ').find(is_placeholder) {
            return Err(format!("{word} is not filled in"));
        }
        let error =
            |line: &String| build_cli().try_get_matches_from(line.split(' ')).err().filter(clap::Error::use_stderr);
        if let Some(errors) = readings.iter().map(error).collect::<Option<Vec<_>>>() {
            return Err(errors[0].to_string());
        }
    }
    Ok(())
}

#[test]
fn advice_of_every_rule_of_health_runs_as_printed() {
    let mut five = sound_cluster().status;
    five.nodes.extend_from_within(..2);
    let reports = PROVOCATIONS.iter().map(|(.., provoke)| provoked(*provoke).status).chain([five]);
    let of_status = reports.flat_map(|report| [report.headline(), report.hint().unwrap_or_default().to_owned()]);
    let texts: BTreeSet<_> = all_findings().into_iter().flat_map(|it| [it.what, it.fix]).chain(of_status).collect();
    assert!(texts.iter().any(|text| text.contains("cluster replicas 5")));
    for text in texts {
        assert_eq!(check_advice(&text), Ok(()), "{text}");
    }
    for wrong in [
        "if its data is lost: steadfast node replace 3 PEER_HOST:PORT",
        "use `steadfast node replace`",
        "`steadfast token revoke USER prod`",
        "steadfast cluster init --node PEER_HOST:PORT ...",
        "steadfast shard show {shard}",
        "retry with a longer `--timeout`",
    ] {
        check_advice(wrong).expect_err(wrong);
    }
}
