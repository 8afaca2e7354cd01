//! Checks of each node by itself: its disk, its limits and its links.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{ClusterFacts, NodeFacts};
use super::findings::{CheckFindings, Evidence, FindingKind, severity_of};
use crate::api::cluster::Warning;
use crate::api::diagnostics::{Diagnostics, MountFacts, SyncLatency, TimerSettings};
use crate::output::doctor::Severity::{Note, Serious, Warning as Warn};
use crate::output::units::{format_micros, format_size};

/// Fewer syncs than this say little, and fewer than the second number nothing about their 99th percentile.
const SYNCS_MIN: u64 = 5;
const SYNCS_FOR_P99_MIN: u64 = 100;
/// A busy spinning disk is about this slow.
const SYNC_P50_WARNING_US: u64 = 25_000;
const SYNC_P50_SERIOUS_US: u64 = 250_000;
const SYNC_P99_WARNING_US: u64 = 100_000;
/// The log is written through the page cache, so a real sync waits for a device. None answers this fast.
const SYNC_P50_REAL_US_MIN: u64 = 10;

const MEMORY_FILE_SYSTEMS: [&str; 3] = ["tmpfs", "ramfs", "devtmpfs"];
/// Also each whose type starts with `fuse`.
const REMOTE_FILE_SYSTEMS: [&str; 9] = ["nfs", "nfs4", "cifs", "smb3", "9p", "virtiofs", "vboxsf", "ceph", "lustre"];
const UNSAFE_MOUNT_OPTIONS: [&str; 6] =
    ["nobarrier", "barrier=0", "volatile", "fsync=volatile", "fsync_mode=nobarrier", "nostrictsync"];

const DISK_FREE_BYTES_MIN: u64 = 1 << 30;
/// A log segment of the default size.
const DISK_FREE_BYTES_SERIOUS: u64 = 64 << 20;
const FREE_INODES_MIN: u64 = 1_000;
/// Below this, a few client pools use up the connections.
const FILE_LIMIT_MIN: u64 = 4_096;
const SWAPPED_BYTES_MIN: u64 = 64 << 20;
const CERTIFICATE_WARNING_DAYS: u64 = 30;
const CERTIFICATE_SERIOUS_DAYS: u64 = 7;

fn is_nearly_used_up(used: u64, limit: u64) -> bool {
    limit - limit / 10 <= used
}

pub(super) fn check_round_trips(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    let trips = facts.diagnosed().flat_map(|(node, it)| it.round_trips.iter().map(move |trip| (node, it, trip)));
    let wanted = trips.clone().filter_map(|(_, _, trip)| trip.timers_wanted).max();
    if let Some(TimerSettings { heartbeat_ms, election_ms_min, election_ms_max }) = wanted {
        let fix = &format!(
            "move the nodes closer, or set `heartbeat_ms = {heartbeat_ms}`, `election_ms_min = {election_ms_min}` and \
             `election_ms_max = {election_ms_max}` on all of them"
        );
        let what = "round trips are too long for the election timers, so leaders may be lost";
        let evidence = trips.clone().filter(|(_, _, trip)| trip.timers_wanted.is_some()).map(|(node, it, trip)| {
            let election_ms: u64 = it.settings.get("election_ms_min").and_then(|it| it.parse().ok()).unwrap_or(0);
            // A heartbeat must be answered within half of that.
            let severity = if election_ms / 2 <= trip.round_trip_us / 1_000 { Serious } else { Warn };
            let took = format_micros(trip.round_trip_us);
            Evidence::new(severity, format!("{took} to n{}, with election_ms_min = {election_ms}", trip.node)).at(node)
        });
        found.add(FindingKind { code: "timers-too-short", what, fix }, evidence);
    }
    Some(format!("at most {}", format_micros(trips.map(|(_, _, trip)| trip.round_trip_us).max()?)))
}

pub(super) fn check_sync(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const SLOW: FindingKind<'_> = FindingKind {
        code: "sync-slow",
        what: "the disk syncs slowly, and every write waits for a sync on a majority",
        fix: "give the data directory a local SSD of its own, or more IOPS; `iostat -x 1` shows the disk's load",
    };
    const IGNORED: FindingKind<'_> = FindingKind {
        code: "sync-ignored",
        what: "syncs return too fast to have reached a disk, so a power cut may lose acknowledged writes",
        fix: "remove what ignores fsync, such as eatmydata, ZFS with sync=disabled or a sandbox's file system",
    };
    let syncs = |it: &Diagnostics| it.syncs.filter(|syncs| SYNCS_MIN <= syncs.count);
    let describe = |it: SyncLatency| {
        let (p50, p99) = (format_micros(it.p50_us), format_micros(it.p99_us));
        format!("median {p50}, 99th percentile {p99} in the last {} syncs", it.count)
    };
    found.add_per_node(SLOW, facts, |it| {
        let syncs = syncs(it)?;
        let has_slow_tail = SYNCS_FOR_P99_MIN <= syncs.count && SYNC_P99_WARNING_US <= syncs.p99_us;
        let severity = severity_of(syncs.p50_us, SYNC_P50_WARNING_US, SYNC_P50_SERIOUS_US);
        Some(Evidence::new(severity.or(has_slow_tail.then_some(Warn))?, describe(syncs)))
    });
    found.add_per_node(IGNORED, facts, |it| {
        let is_explained = it.mount.as_ref().is_some_and(|mount| is_in_memory(mount) || has_unsafe_option(mount));
        let syncs = syncs(it).filter(|syncs| syncs.p50_us < SYNC_P50_REAL_US_MIN && !is_explained)?;
        Some(Evidence::new(Warn, describe(syncs)))
    });
    let slowest = facts.diagnosed().filter_map(|(_, it)| syncs(it)).max_by_key(|syncs| syncs.p50_us)?;
    Some(format!("median {} on the slowest node", format_micros(slowest.p50_us)))
}

fn is_in_memory(mount: &MountFacts) -> bool {
    MEMORY_FILE_SYSTEMS.contains(&&*mount.file_system)
}

fn has_unsafe_option(mount: &MountFacts) -> bool {
    mount.options.iter().any(|option| UNSAFE_MOUNT_OPTIONS.contains(&&**option))
}

pub(super) fn check_file_system(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const VOLATILE: FindingKind<'_> = FindingKind {
        code: "file-system-volatile",
        what: "the file system fakes syncs, so a power cut loses acknowledged writes",
        fix: "stop one node at a time, and move its data directory to ext4 or xfs with default mount options",
    };
    const UNSUITABLE: FindingKind<'_> = FindingKind {
        code: "file-system-unsuitable",
        what: "the data is on a share or in a container's own layer, which may ignore syncs or vanish",
        fix: "stop one node at a time, and move its data directory to a volume with ext4 or xfs",
    };
    let describe = |it: &Diagnostics, mount: &MountFacts| {
        let data = it.settings.get("data").map_or("the data", |path| path);
        let options = if mount.options.is_empty() { String::new() } else { format!(" ({})", mount.options.join(",")) };
        format!("{data} is on {}{options}, mounted at {}", mount.file_system, mount.path)
    };
    let is_volatile = |mount: &&MountFacts| is_in_memory(mount) || has_unsafe_option(mount);
    // Many developers' /tmp is in memory.
    let severity = if found.is_production { Serious } else { Note };
    found.add_per_node(VOLATILE, facts, |it| {
        Some(Evidence::new(severity, describe(it, it.mount.as_ref().filter(is_volatile)?)))
    });
    found.add_per_node(UNSUITABLE, facts, |it| {
        let mount = it.mount.as_ref().filter(|mount| !is_volatile(mount))?;
        let kind = &*mount.file_system;
        let is_unsuitable = kind == "overlay" || kind.starts_with("fuse") || REMOTE_FILE_SYSTEMS.contains(&kind);
        is_unsuitable.then(|| Evidence::in_production(describe(it, mount)))
    });
    let kinds: BTreeSet<_> = facts.diagnosed().filter_map(|(_, it)| Some(&*it.mount.as_ref()?.file_system)).collect();
    (!kinds.is_empty()).then(|| Vec::from_iter(kinds).join(", "))
}

pub(super) fn check_disk(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const FREE_SPACE: &str = "grow the disk, or free space on it; do not delete files of the data directory";
    const FULL: FindingKind<'_> =
        FindingKind { code: "disk-full", what: "the disk is full, so the node takes no writes", fix: FREE_SPACE };
    const LOW: FindingKind<'_> = FindingKind {
        code: "disk-low",
        what: "the disk has too little room for the log and the next snapshots",
        fix: FREE_SPACE,
    };
    const DAMAGED: FindingKind<'_> = FindingKind {
        code: "damage-found",
        what: "scrubbing has found damaged data: a disk or memory is failing, or there is a bug",
        fix: "read the node's log and `dmesg`; if it recurs, use `steadfast node replace`",
    };
    // A new snapshot is written before an old one is deleted, and a start copies it.
    let wanted_bytes = |it: &Diagnostics| DISK_FREE_BYTES_MIN.max(it.memory.data_bytes.saturating_mul(2));
    let few_inodes = |it: &Diagnostics| it.disk.free_inodes.filter(|free| *free < FREE_INODES_MIN);
    let describe = |it: &Diagnostics| {
        let [free, total, wanted] = [it.disk.free_bytes, it.disk.total_bytes, wanted_bytes(it)].map(format_size);
        let inodes = few_inodes(it).map(|free| format!("; {free} inodes free, {FREE_INODES_MIN} wanted"));
        format!("{free} of {total} free, {wanted} wanted{}", inodes.unwrap_or_default())
    };
    found.add_per_node(FULL, facts, |it| it.disk.full.then(|| Evidence::new(Serious, describe(it))));
    found.add_per_node(LOW, facts, |it| {
        let has_less_than = |bytes| 0 < it.disk.total_bytes && it.disk.free_bytes < bytes;
        let is_low = has_less_than(wanted_bytes(it)) || few_inodes(it).is_some();
        let severity = if has_less_than(DISK_FREE_BYTES_SERIOUS) { Serious } else { Warn };
        (is_low && !it.disk.full).then(|| Evidence::new(severity, describe(it)))
    });
    found.add_per_node(DAMAGED, facts, |it| {
        let count = it.disk.damage_found;
        (0 < count).then(|| Evidence::new(Warn, format!("damaged files or replicas since it started: {count}")))
    });
    Some(format!("at least {} free", format_size(facts.diagnosed().map(|(_, it)| it.disk.free_bytes).min()?)))
}

pub(super) fn check_open_files(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    let wanted = facts.diagnosed().map(|(_, it)| it.files.wanted).max()?;
    let what = "the limit on open files restricts client connections";
    let fix = &format!("restart the node with `LimitNOFILE={wanted}` in its service, or after `ulimit -n {wanted}`");
    found.add_per_node(FindingKind { code: "file-limit-low", what, fix }, facts, |it| {
        let limit = it.files.limit.filter(|limit| *limit < it.files.wanted)?;
        let open = it.files.open.map(|open| format!(", {open} open")).unwrap_or_default();
        let text = format!("a limit of {limit}{open}, {} wanted", it.files.wanted);
        Some(match it.files.open {
            Some(open) if is_nearly_used_up(open, limit) => Evidence::new(Serious, text),
            _ if limit < FILE_LIMIT_MIN => Evidence::new(Warn, text),
            _ => Evidence::in_production(text),
        })
    });
    let lowest = facts.diagnosed().filter_map(|(_, it)| it.files.limit).min();
    Some(lowest.map_or_else(|| "no limit".to_owned(), |limit| format!("a limit of at least {limit}")))
}

pub(super) fn check_memory(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    check_memory_settings(facts, found);
    const NEAR_LIMIT: FindingKind<'_> = FindingKind {
        code: "memory-near-limit",
        what: "the process is near the end of its memory, where the kernel may kill it",
        fix: "add memory and raise memory_limit, or lower memory_max; `steadfast_memory_bytes` shows what takes it",
    };
    const DATA_NEAR_MAX: FindingKind<'_> = FindingKind {
        code: "data-near-max",
        what: "the data is near memory_max, where writes are refused",
        fix: "delete keys, raise memory_limit or memory_max, or evict: `steadfast cluster eviction s3-fifo`",
    };
    const SWAPPED: FindingKind<'_> = FindingKind {
        code: "memory-swapped",
        what: "part of the process is swapped out, which stalls requests and causes elections",
        fix: "free memory on the machine, and restart the node with `MemorySwapMax=0` in its service",
    };
    let nearly_used_up = |used: u64, limit: Option<u64>| {
        let limit = limit.filter(|limit| is_nearly_used_up(used, *limit))?;
        Some(Evidence::new(Warn, format!("{} of {}", format_size(used), format_size(limit))))
    };
    found.add_per_node(NEAR_LIMIT, facts, |it| {
        nearly_used_up(it.memory.resident_bytes, it.memory.limit_bytes.into_iter().chain(it.machine.memory_bytes).min())
    });
    if !has_status_warning(facts, Warning::MEMORY_FULL) {
        found.add_per_node(DATA_NEAR_MAX, facts, |it| {
            nearly_used_up(it.memory.data_bytes, it.memory.data_bytes_max.filter(|_| !it.memory.evicts))
        });
    }
    found.add_per_node(SWAPPED, facts, |it| {
        let bytes = it.memory.swapped_bytes;
        (SWAPPED_BYTES_MIN <= bytes).then(|| Evidence::new(Warn, format!("{} in swap", format_size(bytes))))
    });
    let most = facts.diagnosed().map(|(_, it)| &it.memory).max_by_key(|memory| memory.resident_bytes)?;
    let limit = most.limit_bytes.map_or_else(|| "no limit".to_owned(), |it| format!("a limit of {}", format_size(it)));
    Some(format!("at most {} resident, with {limit}", format_size(most.resident_bytes)))
}

fn check_memory_settings(facts: &ClusterFacts, found: &mut CheckFindings) {
    const OVERCOMMITTED: FindingKind<'_> = FindingKind {
        code: "memory-overcommitted",
        what: "the settings allow more memory than there is, so a node may be killed as it fills",
        fix: "set memory_limit to what the machine can spare for the node, and leave memory_max unset",
    };
    const UNLIMITED: FindingKind<'_> = FindingKind {
        code: "memory-unlimited",
        what: "no memory limit is set, so the data can grow until the kernel kills the node",
        fix: "restart one node at a time with a limit, such as `--memory-limit 4GiB`",
    };
    let allowed_bytes = |it: &Diagnostics| it.memory.limit_bytes.or(it.memory.data_bytes_max);
    let mut by_machine: BTreeMap<String, Vec<(&NodeFacts, &Diagnostics)>> = BTreeMap::new();
    for (node, it) in facts.diagnosed().filter(|(_, it)| allowed_bytes(it).is_some()) {
        by_machine.entry(it.machine.boot_id.clone().unwrap_or_else(|| node.name())).or_default().push((node, it));
    }
    let beyond_machine = by_machine.values().filter_map(|nodes| {
        let allowed = nodes.iter().filter_map(|(_, it)| allowed_bytes(it)).fold(0, u64::saturating_add);
        let physical = nodes[0].1.machine.memory_bytes.filter(|bytes| *bytes < allowed)?;
        let names = nodes.iter().map(|(node, _)| node.name()).collect::<Vec<_>>().join(", ");
        let text = format!("{names}: {} allowed on a machine with {}", format_size(allowed), format_size(physical));
        // The nodes of `dev` each take the limit of the container that they share.
        let evidence = if nodes.len() == 1 { Evidence::new(Warn, text) } else { Evidence::in_production(text) };
        Some(evidence.about(nodes.iter().filter_map(|(node, _)| node.view.node)))
    });
    let beyond_limit =
        facts.diagnosed().filter_map(|(node, it)| Some(Evidence::new(Warn, it.memory.overcommit.clone()?).at(node)));
    found.add(OVERCOMMITTED, beyond_machine.chain(beyond_limit));
    if !has_status_warning(facts, Warning::NO_MEMORY_LIMIT) {
        found.add_per_node(UNLIMITED, facts, |it| {
            let text = format!("{} of data, and no memory_limit or memory_max", format_size(it.memory.data_bytes));
            allowed_bytes(it).is_none().then(|| Evidence::in_production(text))
        });
    }
}

fn has_status_warning(facts: &ClusterFacts, code: &str) -> bool {
    facts.status.warnings.iter().any(|warning| warning.code == code)
}

pub(super) fn check_security(facts: &ClusterFacts, found: &mut CheckFindings) -> Option<String> {
    const EXPIRING: FindingKind<'_> = FindingKind {
        code: "certificate-expiring",
        what: "a certificate or its CA expires soon; clients and peers will then refuse the node",
        fix: "renew it, as with `steadfast certs HOST`, and replace the node's files; it reloads them by itself",
    };
    const PLAINTEXT: FindingKind<'_> = FindingKind {
        code: "tls-optional",
        what: "plaintext connections are still accepted",
        fix: "once all clients and nodes use TLS, restart one node at a time without tls_optional",
    };
    const OPEN: FindingKind<'_> = FindingKind {
        code: "unauthenticated",
        what: "anyone who can reach a node has full access",
        fix: "start the nodes with `--token-file FILE` instead of --insecure",
    };
    let certificates = facts.nodes.iter().filter_map(|node| Some((node, node.view.certificate_days?)));
    let expiring = certificates.clone().filter(|(_, days)| *days < CERTIFICATE_WARNING_DAYS).map(|(node, days)| {
        let severity = if days < CERTIFICATE_SERIOUS_DAYS { Serious } else { Warn };
        Evidence::new(severity, format!("whole days left: {days}")).at(node)
    });
    found.add(EXPIRING, expiring);
    found.add_per_node(PLAINTEXT, facts, |it| {
        (it.settings.get("tls_optional")? == "true").then(|| Evidence::new(Note, "tls_optional = true".to_owned()))
    });
    found.add_per_node(OPEN, facts, |it| {
        it.unauthenticated.then(|| Evidence::new(Warn, "it listens beyond loopback without a token".to_owned()))
    });
    facts.nodes.first()?;
    let days = certificates.map(|(_, days)| days).min();
    Some(days.map_or_else(|| "no TLS".to_owned(), |days| format!("days until a certificate expires: {days}")))
}
