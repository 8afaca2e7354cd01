//! Rules about each node by itself: its disk, its limits and its links.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::cluster::Warning;
use crate::api::diagnostics::{Diagnostics, MountFacts, PeerRoundTrip, SyncLatency};
use crate::api::health::facts::{HealthFacts, NodeFacts};
use crate::api::health::rule::{Check, Evidence, Rule, Scope, Severity, is_nearly_used_up, per_node, per_warning};
use crate::api::units::{format_micros, format_size};

/// Fewer syncs than this say little, and fewer than `SYNCS_FOR_P99_MIN` nothing about their 99th percentile.
const SYNCS_MIN: u64 = 5;
const SYNCS_FOR_P99_MIN: u64 = 100;
/// A busy spinning disk is about this slow.
const SYNC_P50_WARNING_US: u64 = 25_000;
const SYNC_P50_SERIOUS_US: u64 = 250_000;
const SYNC_P99_WARNING_US: u64 = 100_000;
/// The log is written through the page cache, so a real sync waits for a device. None answers this fast.
const SYNC_P50_REAL_US_MIN: u64 = 10;

const MEMORY_FILE_SYSTEMS: [&str; 3] = ["tmpfs", "ramfs", "devtmpfs"];
/// File systems that count as remote, besides each whose type starts with `fuse`.
const REMOTE_FILE_SYSTEMS: [&str; 9] = ["nfs", "nfs4", "cifs", "smb3", "9p", "virtiofs", "vboxsf", "ceph", "lustre"];
const UNSAFE_MOUNT_OPTIONS: [&str; 6] =
    ["nobarrier", "barrier=0", "volatile", "fsync=volatile", "fsync_mode=nobarrier", "nostrictsync"];

const DISK_FREE_BYTES_MIN: u64 = 1 << 30;
/// Less free disk space than this is serious: a log segment of the default size.
const DISK_FREE_BYTES_SERIOUS: u64 = 64 << 20;
const FREE_INODES_MIN: u64 = 1_000;
/// Below this, a few client pools use up the connections.
const FILE_LIMIT_MIN: u64 = 4_096;
const SWAPPED_BYTES_MIN: u64 = 64 << 20;

const FREE_SPACE: &str = "grow the disk, or free space on it; do not delete files of the data directory";

pub(super) const ROUND_TRIPS: Check = Check {
    name: "round-trips",
    measure: |facts| {
        Some(format!("at most {}", format_micros(round_trips(facts).map(|(_, _, trip)| trip.round_trip_us).max()?)))
    },
    rules: &[
        Rule {
            code: Warning::LINK_SLOW,
            scope: Scope::Warning,
            severity: Severity::Serious,
            when: "a node is [unfit](operate/troubleshooting.md#a-slow-or-stalled-node), because its round trips to a \
               majority are far longer than those of the others",
            what: "the link of {nodes} to the other nodes is slow or loses packets, so its leaders and clients have moved",
            fix: "check the network of {nodes} with `ping` or `mtr`, and that the process gets CPU time; it returns by itself",
            examine: |facts| per_warning(facts, Warning::LINK_SLOW),
        },
        Rule {
            code: "timers-too-short",
            scope: Scope::Log,
            severity: Severity::Warning,
            when: "a round trip to a majority takes over 0.3 of `election_ms_min`; serious from 0.5",
            what: "round trips are too long for the election timers, so leaders may be lost",
            fix: "move the nodes closer, or set `heartbeat_ms = {heartbeat}`, `election_ms_min = {min}` and \
              `election_ms_max = {max}` on all of them",
            examine: |facts| {
                let too_long = round_trips(facts).filter(|(_, _, trip)| trip.timers_wanted.is_some());
                let Some(wanted) = too_long.clone().filter_map(|(_, _, trip)| trip.timers_wanted).max() else {
                    return Vec::new();
                };
                let evidence = too_long.map(|(node, it, trip)| {
                    let election_ms: u64 =
                        it.settings.get("election_ms_min").and_then(|it| it.parse().ok()).unwrap_or(0);
                    let took = format_micros(trip.round_trip_us);
                    Evidence::new(format!("{took} to n{}, with election_ms_min = {election_ms}", trip.node))
                        // A heartbeat must be answered within half of that.
                        .serious_if(election_ms / 2 <= trip.round_trip_us / 1_000)
                        .with("heartbeat", wanted.heartbeat_ms)
                        .with("min", wanted.election_ms_min)
                        .with("max", wanted.election_ms_max)
                        .at(node)
                });
                evidence.collect()
            },
        },
    ],
};

fn round_trips(facts: &HealthFacts) -> impl Iterator<Item = (&NodeFacts, &Diagnostics, &PeerRoundTrip)> + Clone {
    facts.diagnosed().flat_map(|(node, it)| it.round_trips.iter().map(move |trip| (node, it, trip)))
}

pub(super) const SYNC: Check = Check {
    name: "sync",
    measure: |facts| {
        // The median is of the syncs that have ended.
        if facts.status.has_warning(Warning::DISK_STALLED) {
            return Some("a disk has stalled or is very slow".to_owned());
        }
        let slowest_us = facts.diagnosed().filter_map(|(_, it)| Some(enough_syncs(it)?.p50_us)).max()?;
        Some(format!("median {} on the slowest node", format_micros(slowest_us)))
    },
    rules: &[
        Rule {
            code: Warning::DISK_STALLED,
            scope: Scope::Warning,
            severity: Severity::Serious,
            when: "a node is [unfit](operate/troubleshooting.md#a-slow-or-stalled-node), because its disk is far slower \
                   than those of the others; or a call to its disk has taken 5 s",
            what: "the disk of {nodes} has stalled or is very slow, so writes need a majority of the other nodes",
            fix: "check the disk of {nodes} with `iostat -x 1` and `dmesg`, and stop no other node; it returns by itself",
            examine: |facts| per_warning(facts, Warning::DISK_STALLED),
        },
        Rule {
            code: "sync-slow",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "of the log's last 512 syncs, the median is 25 ms or the 99th percentile 100 ms; serious from a \
                   median of 250 ms",
            what: "the disk syncs slowly, and every write waits for a sync on a majority",
            fix: "give the data directory a local SSD of its own, or more IOPS; `iostat -x 1` shows the disk's load",
            examine: |facts| {
                per_node(facts, |it| {
                    let syncs = enough_syncs(it)?;
                    let has_slow_tail = SYNCS_FOR_P99_MIN <= syncs.count && SYNC_P99_WARNING_US <= syncs.p99_us;
                    let is_slow = has_slow_tail || SYNC_P50_WARNING_US <= syncs.p50_us;
                    is_slow.then(|| describe_syncs(syncs).serious_if(SYNC_P50_SERIOUS_US <= syncs.p50_us))
                })
            },
        },
        Rule {
            code: "sync-ignored",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "the median is under 10 \u{b5}s, too fast for a device",
            what: "syncs return too fast to have reached a disk, so a power cut may lose acknowledged writes",
            fix: "remove what ignores fsync, such as eatmydata, ZFS with sync=disabled or a sandbox's file system",
            examine: |facts| {
                per_node(facts, |it| {
                    let is_explained = it.mount.as_ref().is_some_and(is_volatile);
                    enough_syncs(it).filter(|it| it.p50_us < SYNC_P50_REAL_US_MIN && !is_explained).map(describe_syncs)
                })
            },
        },
    ],
};

fn enough_syncs(node: &Diagnostics) -> Option<SyncLatency> {
    node.syncs.filter(|syncs| SYNCS_MIN <= syncs.count)
}

fn describe_syncs(syncs: SyncLatency) -> Evidence {
    let (p50, p99) = (format_micros(syncs.p50_us), format_micros(syncs.p99_us));
    Evidence::new(format!("median {p50}, 99th percentile {p99} in the last {} syncs", syncs.count))
}

pub(super) const FILE_SYSTEM: Check = Check {
    name: "file-system",
    measure: |facts| {
        let mounts = facts.diagnosed().filter_map(|(_, it)| it.mount.as_ref());
        let kinds: BTreeSet<_> = mounts.map(|mount| &*mount.file_system).collect();
        (!kinds.is_empty()).then(|| Vec::from_iter(kinds).join(", "))
    },
    rules: &[
        Rule {
            code: "file-system-volatile",
            scope: Scope::Doctor,
            severity: Severity::Serious,
            when: "the log is on tmpfs or ramfs, or mounted with `nobarrier`, `volatile` or `nostrictsync`; on \
                   loopback a note",
            what: "the file system fakes syncs, so a power cut loses acknowledged writes",
            fix: "stop one node at a time, and move its data directory to ext4 or xfs with default mount options",
            // Many developers' /tmp is in memory.
            examine: |facts| per_node(facts, |it| Some(mount_if(it, is_volatile)?.note_if(!facts.is_production))),
        },
        Rule {
            code: "file-system-unsuitable",
            scope: Scope::Production,
            severity: Severity::Warning,
            when: "the log is on a network file system, FUSE or overlayfs",
            what: "the data is on a share or in a container's own layer, which may ignore syncs or vanish",
            fix: "stop one node at a time, and move its data directory to a volume with ext4 or xfs",
            examine: |facts| per_node(facts, |it| mount_if(it, |mount| is_unsuitable(mount) && !is_volatile(mount))),
        },
    ],
};

fn is_volatile(mount: &MountFacts) -> bool {
    MEMORY_FILE_SYSTEMS.contains(&&*mount.file_system)
        || mount.options.iter().any(|option| UNSAFE_MOUNT_OPTIONS.contains(&&**option))
}

fn is_unsuitable(mount: &MountFacts) -> bool {
    let kind = &*mount.file_system;
    kind == "overlay" || kind.starts_with("fuse") || REMOTE_FILE_SYSTEMS.contains(&kind)
}

/// Describes the mount of a node's log, if that matches.
fn mount_if(node: &Diagnostics, matches: fn(&MountFacts) -> bool) -> Option<Evidence> {
    let mount = node.mount.as_ref().filter(|mount| matches(mount))?;
    let data = node.settings.get("data").map_or("the data", |path| path);
    let options = if mount.options.is_empty() { String::new() } else { format!(" ({})", mount.options.join(",")) };
    Some(Evidence::new(format!("{data} is on {}{options}, mounted at {}", mount.file_system, mount.path)))
}

pub(super) const DISK: Check = Check {
    name: "disk",
    measure: |facts| {
        Some(format!("at least {} free", format_size(facts.diagnosed().map(|(_, it)| it.disk.free_bytes).min()?)))
    },
    rules: &[
        Rule {
            code: "disk-full",
            scope: Scope::Log,
            severity: Severity::Serious,
            when: "the node refuses writes for lack of space",
            what: "the disk is full, so the node takes no writes",
            fix: FREE_SPACE,
            examine: |facts| per_node(facts, |it| it.disk.full.then(|| describe_disk(it))),
        },
        Rule {
            code: "snapshot-no-room",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a replica's last snapshot has failed for lack of [disk space](operate/troubleshooting.md#full-disk), in the \
                   last 10 minutes",
            what: "a snapshot does not fit on the disk of {nodes}, so the log grows until writes are refused",
            fix: FREE_SPACE,
            examine: |facts| {
                let failing = facts.reports.iter().filter(|(_, node)| node.lacks_snapshot_space);
                Vec::from_iter(Evidence::against(failing.map(|(id, _)| *id)))
            },
        },
        Rule {
            code: "disk-low",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "less is free than 1 GiB, twice the node's data, or 1,000 inodes; serious under 64 MiB",
            what: "the disk has too little room for the log and the next snapshots",
            fix: FREE_SPACE,
            examine: |facts| {
                per_node(facts, |it| {
                    let has_less_than = |bytes| 0 < it.disk.total_bytes && it.disk.free_bytes < bytes;
                    let is_low = has_less_than(disk_bytes_wanted(it)) || few_inodes(it).is_some();
                    let evidence = describe_disk(it).serious_if(has_less_than(DISK_FREE_BYTES_SERIOUS));
                    (is_low && !it.disk.full).then_some(evidence)
                })
            },
        },
        Rule {
            code: "damage-found",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "[scrubbing](operate/monitoring.md#scrubbing) has found damage since the node started",
            what: "scrubbing has found damaged data: a disk or memory is failing, or there is a bug",
            fix: "read the node's log and `dmesg`; if it recurs, start a new node, then run \
                  `steadfast node replace {node} --with PEER_HOST:PORT`",
            examine: |facts| {
                let damaged = facts.diagnosed().filter(|(_, it)| 0 < it.disk.damage_found).filter_map(|(node, it)| {
                    let text = format!("damaged files or replicas since it started: {}", it.disk.damage_found);
                    Some(Evidence::new(text).with("node", node.view.node?).at(node))
                });
                damaged.collect()
            },
        },
    ],
};

/// Returns the free disk space that a node should have. A new snapshot is written before an old one is deleted, and a
/// starting node copies its snapshot.
fn disk_bytes_wanted(node: &Diagnostics) -> u64 {
    DISK_FREE_BYTES_MIN.max(node.memory.data_bytes.saturating_mul(2))
}

fn few_inodes(node: &Diagnostics) -> Option<u64> {
    node.disk.free_inodes.filter(|free| *free < FREE_INODES_MIN)
}

fn describe_disk(node: &Diagnostics) -> Evidence {
    let [free, total, wanted] = [node.disk.free_bytes, node.disk.total_bytes, disk_bytes_wanted(node)].map(format_size);
    let inodes = few_inodes(node).map(|free| format!("; {free} inodes free, {FREE_INODES_MIN} wanted"));
    Evidence::new(format!("{free} of {total} free, {wanted} wanted{}", inodes.unwrap_or_default()))
}

pub(super) const OPEN_FILES: Check = Check {
    name: "open-files",
    measure: |facts| {
        facts.diagnosed().next()?;
        let lowest = facts.diagnosed().filter_map(|(_, it)| it.files.limit).min();
        Some(lowest.map_or_else(|| "no limit".to_owned(), |limit| format!("a limit of at least {limit}")))
    },
    rules: &[Rule {
        code: "file-limit-low",
        scope: Scope::Doctor,
        severity: Severity::Warning,
        when: "the limit is below what the node's ports can use; from 4,096, only in production; serious if \
               90 % is used",
        what: "the limit on open files restricts client connections",
        fix: "restart the node with `LimitNOFILE={wanted}` in its service, or after `ulimit -n {wanted}`",
        examine: |facts| {
            let wanted = facts.diagnosed().map(|(_, it)| it.files.wanted).max().unwrap_or_default();
            per_node(facts, |it| {
                let limit = it.files.limit.filter(|limit| *limit < it.files.wanted)?;
                let open = it.files.open.map(|open| format!(", {open} open")).unwrap_or_default();
                let is_used_up = it.files.open.is_some_and(|open| is_nearly_used_up(open, limit));
                let evidence = Evidence::new(format!("a limit of {limit}{open}, {} wanted", it.files.wanted));
                let evidence =
                    evidence.serious_if(is_used_up).production_only_if(!is_used_up && FILE_LIMIT_MIN <= limit);
                Some(evidence.with("wanted", wanted))
            })
        },
    }],
};

pub(super) const MEMORY: Check = Check {
    name: "memory",
    measure: |facts| {
        let most = facts.diagnosed().map(|(_, it)| &it.memory).max_by_key(|memory| memory.resident_bytes)?;
        let limit = most.limit_bytes.map_or_else(|| "no limit".into(), |it| format!("a limit of {}", format_size(it)));
        Some(format!("at most {} resident, with {limit}", format_size(most.resident_bytes)))
    },
    rules: &[
        Rule {
            code: "memory-overcommitted",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "`memory_max` does not fit `memory_limit`, or the limits of a machine's nodes exceed its memory; for \
                   several nodes, only in production",
            what: "the settings allow more memory than there is, so a node may be killed as it fills",
            fix: "set memory_limit to what the machine can spare for the node, and leave memory_max unset",
            examine: |facts| {
                let beyond_limit = per_node(facts, |it| it.memory.overcommit.as_ref().map(Evidence::new));
                [overcommitted_machines(facts), beyond_limit].concat()
            },
        },
        Rule {
            code: "memory-unlimited",
            scope: Scope::Production,
            severity: Severity::Warning,
            when: "neither limit is set",
            what: "no memory limit is set, so the data can grow until the kernel kills the node",
            fix: "restart one node at a time with a limit, such as `--memory-limit 4GiB`",
            examine: |facts| {
                per_node(facts, |it| {
                    let data = format_size(it.memory.data_bytes);
                    (allowed_bytes(it).is_none() && !facts.status.has_warning(Warning::NO_MEMORY_LIMIT))
                        .then(|| Evidence::new(format!("{data} of data, and no memory_limit or memory_max")))
                })
            },
        },
        Rule {
            code: "memory-near-limit",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "the process has 90 % of `memory_limit`, or of the machine",
            what: "the process is near the end of its memory, where the kernel may kill it",
            fix: "add memory and raise memory_limit, or lower memory_max; `steadfast_memory_bytes` shows what takes it",
            examine: |facts| {
                per_node(facts, |it| {
                    let limit = it.memory.limit_bytes.into_iter().chain(it.machine.memory_bytes).min();
                    near_limit(it.memory.resident_bytes, limit?)
                })
            },
        },
        Rule {
            code: "data-near-max",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "the data is at 90 % of `memory_max`, without an eviction policy",
            what: "the data is near memory_max, where writes are refused",
            fix: "delete keys, raise memory_limit or memory_max, or evict: `steadfast cluster eviction s3-fifo`",
            examine: |facts| {
                per_node(facts, |it| {
                    let evidence = near_limit(it.memory.data_bytes, it.memory.data_bytes_max?);
                    evidence.filter(|_| !it.memory.evicts && !facts.status.is_memory_full())
                })
            },
        },
        Rule {
            code: "memory-swapped",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "64 MiB of the process is in swap",
            what: "part of the process is swapped out, which stalls requests and causes elections",
            fix: "free memory on the machine, and restart the node with `MemorySwapMax=0` in its service",
            examine: |facts| {
                per_node(facts, |it| {
                    let bytes = it.memory.swapped_bytes;
                    (SWAPPED_BYTES_MIN <= bytes).then(|| Evidence::new(format!("{} in swap", format_size(bytes))))
                })
            },
        },
    ],
};

fn allowed_bytes(node: &Diagnostics) -> Option<u64> {
    node.memory.limit_bytes.or(node.memory.data_bytes_max)
}

fn near_limit(used: u64, limit: u64) -> Option<Evidence> {
    is_nearly_used_up(used, limit).then(|| Evidence::new(format!("{} of {}", format_size(used), format_size(limit))))
}

fn overcommitted_machines(facts: &HealthFacts) -> Vec<Evidence> {
    let mut by_machine: BTreeMap<String, Vec<(&NodeFacts, &Diagnostics)>> = BTreeMap::new();
    for (node, it) in facts.diagnosed().filter(|(_, it)| allowed_bytes(it).is_some()) {
        by_machine.entry(it.machine.boot_id.clone().unwrap_or_else(|| node.name())).or_default().push((node, it));
    }
    let overcommitted = by_machine.values().filter_map(|nodes| {
        let allowed = nodes.iter().filter_map(|(_, it)| allowed_bytes(it)).fold(0, u64::saturating_add);
        let physical = nodes[0].1.machine.memory_bytes.filter(|bytes| *bytes < allowed)?;
        let names = nodes.iter().map(|(node, _)| node.name()).collect::<Vec<_>>().join(", ");
        let text = format!("{names}: {} allowed on a machine with {}", format_size(allowed), format_size(physical));
        // The nodes of `dev` each take the limit of the container that they share.
        let evidence = Evidence::new(text).production_only_if(1 < nodes.len());
        Some(evidence.about(nodes.iter().filter_map(|(node, _)| node.view.node)))
    });
    overcommitted.collect()
}
