//! Checks of the cluster as a whole, and of how its nodes differ.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{ClusterFacts, MissingDiagnostics, NodeFacts};
use super::findings::{CheckFindings, Evidence, FindingKind, severity_of};
use crate::api::cluster::Warning;
use crate::api::diagnostics::Diagnostics;
use crate::output::doctor::Severity::{Note, Serious, Warning as Warn};
use crate::output::report::{ClusterHealthVerdict, ClusterWaitGoal, ShardSummary, UNREACHABLE_MS_MIN};
use crate::output::units::{format_micros, format_size, format_utc};

/// The warnings of `cluster status` that mean refused or lost writes.
const SERIOUS_WARNINGS: [&str; 2] = [Warning::MEMORY_FULL, "probe-violation"];
const CLOCK_WARNING_MS: u64 = 1_000;
const CLOCK_SERIOUS_MS: u64 = 60_000;
/// A daily backup may be an hour late.
const BACKUP_AGE_MS_MAX: u64 = 25 * 3_600_000;
/// A shard is skewed if it has this many times the mean of the others, and so much that chance cannot explain it.
const SKEW_FACTOR: u64 = 2;
const SKEW_KEYS_MIN: u64 = 1_000;
const SKEW_BYTES_MIN: u64 = 64 << 20;

/// The settings that make a request or an election depend on the node, if they differ.
const SHARED_SETTINGS: [&str; 16] = [
    "heartbeat_ms",
    "election_ms_min",
    "election_ms_max",
    "sentinel_name",
    "redis_timeout_ms",
    "redis_close_on_timeout",
    "redis_split_multi_key",
    "redis_lease_reads",
    "order_per_shard",
    "idempotency_ttl_ms",
    "key_bytes_max",
    "value_bytes_max",
    "request_bytes_max",
    "command_args_max",
    "transaction_commands_max",
    "tls_client_certs",
];

pub(super) fn check_health(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    let status = &facts.status;
    let (what, fix) = match status.verdict {
        ClusterHealthVerdict::Healthy | ClusterHealthVerdict::Degraded => (
            "the cluster tolerates fewer failures than it should",
            "start the nodes that are down, and wait for those that catch up; `steadfast node replace` replaces one",
        ),
        ClusterHealthVerdict::Unavailable => (
            "shards have no leader, and serve no keys",
            "start the nodes that are down; if their data is lost for good, see `steadfast cluster recover --help`",
        ),
        ClusterHealthVerdict::NotFounded => {
            ("the nodes belong to no cluster yet", "`steadfast cluster init --node PEER_HOST:PORT ...`")
        }
        ClusterHealthVerdict::Mixed => {
            ("the endpoints belong to different clusters", "choose one cluster with `--endpoint`")
        }
        ClusterHealthVerdict::Unreachable => {
            ("no node responded", "start the nodes, or name one with `--endpoint HOST:PORT`; TLS needs `--ca FILE`")
        }
    };
    if status.verdict != ClusterHealthVerdict::Healthy {
        found.add(FindingKind { code: "cluster-unhealthy", what, fix }, describe_ill_health(facts));
    }
    for warning in &status.warnings {
        let severity = if SERIOUS_WARNINGS.contains(&&*warning.code) { Serious } else { Warn };
        let evidence = Evidence::new(severity, "a warning of `steadfast cluster status`".to_owned());
        let kind = FindingKind { code: &warning.code, what: &warning.what, fix: &warning.next };
        found.add(kind, [evidence.about(warning.nodes.iter().copied())]);
    }
    for notice in &status.notices {
        let fix = &format!("{} it with `{}`", if notice.undoes { "undo" } else { "follow" }, notice.next);
        let kind = FindingKind { code: "operation-in-effect", what: "an operation is running or in effect", fix };
        found.add(kind, [Evidence::new(Note, notice.what.clone())]);
    }
    Some(status.headline())
}

fn describe_ill_health(facts: &ClusterFacts) -> Vec<Evidence> {
    let status = &facts.status;
    let mut lines = status.unmet_conditions(ClusterWaitGoal::Healthy);
    let leaderless: Vec<_> = status.shards.iter().filter(|shard| shard.leader.is_none()).collect();
    if 1 < leaderless.len() {
        lines.retain(|line| !line.ends_with("has no leader") || !line.starts_with("shard"));
        lines.insert(0, format!("{} have no leader", format_shards(&leaderless)));
    }
    if status.verdict == ClusterHealthVerdict::Unreachable {
        lines = status.silent.iter().map(|silent| format!("{}: {}", silent.endpoint, silent.why)).collect();
    }
    if lines.is_empty() {
        lines.push(status.headline());
    }
    let unwell = status.nodes.iter().filter(|node| !node.well).map(|node| node.id);
    lines.into_iter().map(|line| Evidence::new(Serious, line).about(unwell.clone())).collect()
}

pub(super) fn check_reachability(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const PEER: FindingKind<'_> = FindingKind {
        code: "peer-unreachable",
        what: "a running node cannot be reached by another, and each must be able to dial the other",
        fix: "open its peer port in both directions, and check its advertise_peer, its token and its certificate",
    };
    const ENDPOINT: FindingKind<'_> = FindingKind {
        code: "endpoint-unreachable",
        what: "a running node does not respond where it sends clients",
        fix: "check its advertise_http, its firewall and the names in its certificate; behind NAT, give doctor an \
              `--endpoint` for each node",
    };
    let is_up = |id: u32| facts.status.nodes.iter().any(|node| node.id == id && node.up);
    let responded = |id: u32| facts.nodes.iter().find(|node| node.view.node == Some(id));
    let (mut broken, mut working) = (Vec::new(), 0);
    for node in &facts.nodes {
        for peer in node.view.nodes.iter().filter(|peer| Some(peer.id) != node.view.node) {
            working += usize::from(peer.unreachable.is_none() && peer.is_heard());
            let lasting = peer.unreachable.as_ref().filter(|it| UNREACHABLE_MS_MIN <= it.for_ms && is_up(peer.id));
            let Some(failure) = lasting else { continue };
            let back = responded(peer.id).and_then(|it| it.view.nodes.iter().find(|it| Some(it.id) == node.view.node));
            let one_way = if back.is_some_and(|it| it.unreachable.is_none()) { "; the other way works" } else { "" };
            let (name, id, seconds) = (node.name(), peer.id, failure.for_ms / 1_000);
            let text = format!("{name} has not reached n{id} for {seconds} s at {}{one_way}", failure.why);
            broken.push(Evidence::new(Serious, text).about(node.view.node.into_iter().chain([id])));
        }
    }
    found.add(PEER, broken);
    let misadvertised = facts.status.nodes.iter().filter(|node| node.up).filter_map(|node| {
        let (id, address) = (node.id, node.http.as_ref()?);
        let why = match facts.status.silent.iter().find(|silent| silent.endpoint == *address) {
            Some(silent) => &*silent.why,
            None if responded(id).is_none_or(|it| it.endpoint != *address) => "another node responds there, or none",
            None => return None,
        };
        let unchecked = if responded(id).is_none() { "; the node was not checked" } else { "" };
        Some(Evidence::new(Warn, format!("n{id} at {address}: {why}{unchecked}")).about([id]))
    });
    found.add(ENDPOINT, misadvertised);
    report_missing_diagnostics(facts, found);
    let (responding, all) = (facts.nodes.len(), facts.status.nodes.len());
    let links = responding * all.checked_sub(1)?;
    // The links of a node that is down cannot be judged, and must not pass as fine.
    let is_judged = facts.status.nodes.iter().all(|node| node.up);
    is_judged.then(|| format!("{responding}/{all} nodes respond, {working}/{links} of their peer links work"))
}

fn report_missing_diagnostics(facts: &ClusterFacts, found: &mut CheckFindings) {
    const KIND: FindingKind<'_> = FindingKind {
        code: "no-diagnostics",
        what: "a node gave no diagnostics, so its disk, memory, clock and settings were not checked",
        fix: "upgrade it if it is older than 0.3; otherwise check its disk, or retry with a longer `--timeout`",
    };
    let missing = facts.nodes.iter().filter_map(|node| {
        let evidence = match node.diagnostics.as_ref().err()? {
            MissingDiagnostics::OldRelease => Evidence::new(Note, format!("version {} has none", node.view.version)),
            MissingDiagnostics::Failed(why) => Evidence::new(Warn, why.clone()),
        };
        Some(evidence.at(node))
    });
    found.add(KIND, missing);
}

pub(super) fn check_clocks(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const KIND: FindingKind<'_> = FindingKind {
        code: "clock-skew",
        what: "clocks disagree; keys may expire at the wrong time after a restart of all nodes, or an export",
        fix: "run NTP on every machine: `timedatectl set-ntp true`",
    };
    // The earliest and latest that each clock may have shown when the collection began.
    let bounds = |(node, it): (&NodeFacts, &Diagnostics)| {
        [node.asked_ms.end(), node.asked_ms.start()].map(|ms| it.now_ms.saturating_sub(*ms))
    };
    let mut clocks: Vec<_> = facts.diagnosed().map(|it| (bounds(it), it.0)).collect();
    clocks.sort_by_key(|(bounds, _)| *bounds);
    let (first, last) = (clocks.first()?.0, clocks.get(1..)?.last()?.0);
    let ([earliest, latest], median) = clocks[(clocks.len() - 1) / 2];
    let skewed = clocks.iter().filter_map(|([from, to], node)| {
        // Only the difference that a slow response cannot explain.
        let (ahead_ms, behind_ms) = (from.saturating_sub(latest), earliest.saturating_sub(*to));
        let (ms, side) = if 0 < ahead_ms { (ahead_ms, "ahead of") } else { (behind_ms, "behind") };
        let text = format!("{} {side} {}", format_micros(ms.saturating_mul(1_000)), median.name());
        Some(Evidence::new(severity_of(ms, CLOCK_WARNING_MS, CLOCK_SERIOUS_MS)?, text).at(node))
    });
    found.add(KIND, skewed);
    Some(format!("within {} of each other", format_micros((last[1] - first[0]).saturating_mul(1_000))))
}

/// Returns `a on n1, n2; b on n3`, or `None` if all nodes have the same value.
fn describe_differences<'a>(values: impl Iterator<Item = (&'a NodeFacts, &'a String)>) -> Option<String> {
    let mut nodes: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    values.for_each(|(node, value)| nodes.entry(value).or_default().push(node.name()));
    let groups: Vec<_> = nodes.iter().map(|(value, names)| format!("{value} on {}", names.join(", "))).collect();
    (1 < groups.len()).then(|| groups.join("; "))
}

pub(super) fn check_versions(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const DIFFER: FindingKind<'_> = FindingKind {
        code: "versions-differ",
        what: "the nodes run different versions; features and fixes of a release wait for the last node",
        fix: "upgrade the others one at a time, with `steadfast cluster wait --for healthy` after each",
    };
    const HELD: FindingKind<'_> = FindingKind {
        code: "upgrade-held",
        what: "an upgrade is held open, so the features of the new release are off",
        fix: "once all nodes run it and you will not go back: `steadfast cluster finish-upgrade`",
    };
    const UNOPTIMISED: FindingKind<'_> = FindingKind {
        code: "unoptimised-build",
        what: "an unoptimised build is many times slower",
        fix: "install a package, or build with `cargo build --release`",
    };
    let differences = describe_differences(facts.nodes.iter().map(|node| (node, &node.view.version)));
    found.add(DIFFER, differences.map(|text| Evidence::new(Warn, text)));
    found.add_per_node(HELD, facts, |it| {
        it.holds_upgrade.then(|| Evidence::new(Note, "started with hold_upgrade".to_owned()))
    });
    found.add_per_node(UNOPTIMISED, facts, |it| {
        it.unoptimised.then(|| Evidence::in_production("a debug build".to_owned()))
    });
    let versions: BTreeSet<_> = facts.nodes.iter().map(|node| &*node.view.version).collect();
    (!versions.is_empty()).then(|| Vec::from_iter(versions).join(", "))
}

pub(super) fn check_settings(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const KIND: FindingKind<'_> = FindingKind {
        code: "settings-differ",
        what: "settings differ, so elections and requests depend on the node",
        fix: "use the same values everywhere, and restart one node at a time; unset request limits follow memory_limit",
    };
    let differences = SHARED_SETTINGS.iter().filter_map(|name| {
        let values = facts.diagnosed().filter_map(|(node, it)| Some((node, it.settings.get(*name)?)));
        Some(Evidence::new(Warn, format!("{name} = {}", describe_differences(values)?)))
    });
    found.add(KIND, differences);
    let count = facts.diagnosed().count();
    (1 < count).then(|| format!("{} compared on {count} nodes", SHARED_SETTINGS.len()))
}

pub(super) fn check_zones(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const SINGLE: FindingKind<'_> = FindingKind {
        code: "single-copy",
        what: "the data has only one copy",
        fix: "grow the cluster to three nodes: `steadfast node add PEER_HOST:PORT`",
    };
    const MACHINE: FindingKind<'_> = FindingKind {
        code: "shared-machine",
        what: "the loss of one machine would leave shards without a majority",
        fix: "move nodes to machines of their own with `steadfast node replace`, or give each machine a zone",
    };
    const ZONE: FindingKind<'_> = FindingKind {
        code: "zone-majority",
        what: "the loss of one zone would leave shards without a majority",
        fix: "spread the nodes over three zones or more; replicas follow unless placement is paused",
    };
    const MISSING: FindingKind<'_> = FindingKind {
        code: "zone-missing",
        what: "only some nodes have a zone, so replicas may share one unnoticed",
        fix: "restart the others with `--zone NAME`",
    };
    let single: Vec<_> = facts.status.shards.iter().filter(|shard| shard.voters.len() == 1).collect();
    let text = format!("one replica of {}", format_shards(&single));
    found.add(SINGLE, single.first().map(|shard| Evidence::in_production(text).about(shard.voters.clone())));
    let machines = facts.diagnosed().filter_map(|(node, it)| Some((node.view.node?, &**it.machine.boot_id.as_ref()?)));
    let shared = find_critical_domains(facts, &machines.collect()).into_iter();
    found.add(
        MACHINE,
        shared.map(|(_, nodes, text)| Evidence::in_production(format!("one machine has {text}")).about(nodes)),
    );
    let zones: BTreeMap<_, _> = facts.members.iter().filter_map(|it| Some((it.view.id, it.zone.as_deref()?))).collect();
    let names: BTreeSet<_> = zones.values().copied().collect();
    // A cluster within one zone is a choice.
    let severity = if names.len() == 1 { Note } else { Warn };
    let critical = find_critical_domains(facts, &zones).into_iter();
    found.add(
        ZONE,
        critical.map(|(zone, nodes, text)| Evidence::new(severity, format!("{zone} has {text}")).about(nodes)),
    );
    let without = facts.members.iter().filter(|it| it.zone.is_none() && !names.is_empty()).map(|it| it.view.id);
    found.add(MISSING, without.map(|id| Evidence::new(Warn, format!("n{id} has no zone")).about([id])));
    facts.members.first()?;
    Some(if names.is_empty() {
        "none set".to_owned()
    } else {
        format!("nodes are in {}", Vec::from_iter(names).join(", "))
    })
}

/// Returns each failure domain without which a replicated shard has no majority, with its nodes and a description.
fn find_critical_domains<'a>(
    facts: &ClusterFacts,
    domain_of_node: &BTreeMap<u32, &'a str>,
) -> Vec<(&'a str, Vec<u32>, String)> {
    let mut domains: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    domain_of_node.iter().for_each(|(node, domain)| domains.entry(domain).or_default().push(*node));
    let critical = domains.into_iter().filter_map(|(domain, nodes)| {
        let depends_on_it = |shard: &&ShardSummary| {
            let inside = shard.voters.iter().filter(|voter| nodes.contains(voter)).count();
            1 < inside && shard.voters.len() <= 2 * inside
        };
        let shards: Vec<_> = facts.status.shards.iter().filter(depends_on_it).collect();
        let names: Vec<_> = nodes.iter().map(|id| format!("n{id}")).collect();
        let text = format!("{}, and with them the majority of {}", names.join(", "), format_shards(&shards));
        (!shards.is_empty()).then_some((domain, nodes, text))
    });
    critical.collect()
}

fn format_shards(shards: &[&ShardSummary]) -> String {
    const NAMED_MAX: usize = 8;
    if NAMED_MAX < shards.len() {
        return format!("{} shards", shards.len());
    }
    shards.iter().map(|shard| format!("s{}", shard.id)).collect::<Vec<_>>().join(" ")
}

fn data_shards(facts: &ClusterFacts) -> impl Iterator<Item = &ShardSummary> + Clone {
    facts.status.shards.iter().filter(|shard| shard.id != 0)
}

pub(super) fn check_backup(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const FIX: &str = "run `steadfast backup -f FILE` on a schedule, as steadfast-backup.timer does";
    const NEVER: FindingKind<'_> =
        FindingKind { code: "no-backup", what: "there is no backup; replicas do not undo a deletion", fix: FIX };
    const OLD: FindingKind<'_> =
        FindingKind { code: "backup-old", what: "the last backup is over a day old", fix: FIX };
    let mut clocks_ms: Vec<_> = facts.diagnosed().map(|(_, it)| it.now_ms).collect();
    clocks_ms.sort_unstable();
    let now_ms = clocks_ms[clocks_ms.len().checked_sub(1)? / 2];
    let Some(taken_ms) = facts.diagnosed().filter_map(|(_, it)| it.last_backup_ms).max() else {
        let keys: u64 = data_shards(facts).map(|shard| shard.keys).sum();
        found.add(NEVER, (0 < keys).then(|| Evidence::in_production(format!("keys stored: {keys}"))));
        return Some("none recorded".to_owned());
    };
    let age_ms = now_ms.saturating_sub(taken_ms);
    let text = format!("taken {} UTC, {} h ago", format_utc(taken_ms), age_ms / 3_600_000);
    found.add(OLD, (BACKUP_AGE_MS_MAX < age_ms).then(|| Evidence::new(Warn, text.clone())));
    Some(text)
}

pub(super) fn check_skew(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const KIND: FindingKind<'_> = FindingKind {
        code: "shard-skewed",
        what: "one shard has far more than its share, and its leader's one thread does all of its writes",
        fix: "use more than one {tag} in key names, and split large keys: `steadfast keys --big` lists them",
    };
    let shards = data_shards(facts);
    let others = (shards.clone().count() as u64).checked_sub(1)?;
    let examine = |size: fn(&ShardSummary) -> u64, size_min: u64, format: fn(u64) -> String| {
        let top = shards.clone().max_by_key(|shard| size(shard))?;
        let mean = (shards.clone().map(size).sum::<u64>() - size(top)).checked_div(others)?;
        let text = format!("s{} has {}, the others {} on average", top.id, format(size(top)), format(mean));
        (size_min <= size(top) && SKEW_FACTOR * mean < size(top)).then(|| Evidence::new(Warn, text))
    };
    let by_keys = examine(|shard| shard.keys, SKEW_KEYS_MIN, |keys| format!("{keys} keys"));
    found.add(KIND, by_keys.into_iter().chain(examine(|shard| shard.bytes, SKEW_BYTES_MIN, format_size)));
    let keys = shards.map(|shard| shard.keys);
    Some(format!("{} to {} keys per shard", keys.clone().min()?, keys.max()?))
}
