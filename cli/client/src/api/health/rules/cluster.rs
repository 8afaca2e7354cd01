//! Rules about how the nodes reach each other, how they differ, and where the data is.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::cluster::Warning;
use crate::api::diagnostics::Diagnostics;
use crate::api::health::facts::{HealthFacts, NodeFacts};
use crate::api::health::report::{ShardSummary, UNREACHABLE_MS_MIN, format_shards};
use crate::api::health::rule::{Check, Evidence, Rule, Scope, Severity, format_nodes, per_node};
use crate::api::units::{format_micros, format_size, format_utc};

const CLOCK_WARNING_MS: u64 = 1_000;
const CLOCK_SERIOUS_MS: u64 = 60_000;
/// A daily backup may be an hour late.
const BACKUP_AGE_MS_MAX: u64 = 25 * 3_600_000;
/// A shard is skewed if it has this many times the mean of the others, and so much that chance cannot explain it.
const SKEW_FACTOR: u64 = 2;
const SKEW_KEYS_MIN: u64 = 1_000;
const SKEW_BYTES_MIN: u64 = 64 << 20;
/// Automatic shards are merged up to these sizes.
const MERGED_KEYS_MAX: u64 = 12_500_000;
const MERGED_BYTES_MAX: u64 = 4 << 30;

/// The settings that make a request or an election depend on the node, if they differ.
const SHARED_SETTINGS: [&str; 17] = [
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
    "script_timeout_ms",
    "tls_client_certs",
];

const BACKUP_FIX: &str = "schedule `steadfast backup --to backups --keep 2d`, as steadfast-backup.timer does";

pub(super) const REACHABILITY: Check = Check {
    name: "reachability",
    measure: |facts| {
        let peers =
            facts.nodes.iter().flat_map(|node| node.view.nodes.iter().filter(|it| Some(it.id) != node.view.node));
        let working = peers.filter(|peer| peer.unreachable.is_none() && peer.is_heard()).count();
        let (responding, all) = (facts.nodes.len(), facts.status.nodes.len());
        let links = responding * all.checked_sub(1)?;
        // The links of a node that is down cannot be judged, and must not pass as fine.
        let is_judged = facts.status.nodes.iter().all(|node| node.up);
        is_judged.then(|| format!("{responding}/{all} nodes respond, {working}/{links} of their peer links work"))
    },
    rules: &[
        Rule {
            code: "peer-unreachable",
            scope: Scope::Doctor,
            severity: Severity::Serious,
            when: "a node has failed for 5 s to dial one that runs; each direction is checked",
            what: "a running node cannot be reached by another, and each must be able to dial the other",
            fix: "open its peer port in both directions, and check its advertise_peer, its token and its certificate",
            examine: |facts| facts.nodes.iter().flat_map(|node| broken_links(facts, node)).collect(),
        },
        Rule {
            code: "endpoint-unreachable",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "a node that runs does not respond at its `advertise_http`, or its certificate is refused there",
            what: "a running node does not respond where it sends clients",
            fix: "check its advertise_http, its firewall and the names in its certificate; behind NAT, give doctor an \
                  `--endpoint HOST:PORT` for each node",
            examine: |facts| {
                let misadvertised = facts.status.nodes.iter().filter(|node| node.up).filter_map(|node| {
                    let (id, address, asked) = (node.id, node.http.as_ref()?, responded(facts, node.id));
                    let why = match facts.status.silent.iter().find(|silent| silent.endpoint == *address) {
                        Some(silent) => &*silent.why,
                        None if asked.is_none_or(|it| it.endpoint != *address) => {
                            "another node responds there, or none"
                        }
                        None => return None,
                    };
                    let unchecked = if asked.is_none() { "; the node was not checked" } else { "" };
                    Some(Evidence::new(format!("n{id} at {address}: {why}{unchecked}")).about([id]))
                });
                misadvertised.collect()
            },
        },
        Rule {
            code: "no-diagnostics",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "a node's request failed",
            what: "a node gave no diagnostics, so its disk, memory, clock and settings were not checked",
            fix: "check its disk, or retry with `--timeout 30s`",
            examine: |facts| {
                let failure = |node: &NodeFacts| Some(Evidence::new(node.diagnostics.as_ref().err()?).at(node));
                facts.nodes.iter().filter_map(failure).collect()
            },
        },
    ],
};

fn responded(facts: &HealthFacts, id: u32) -> Option<&NodeFacts> {
    facts.nodes.iter().find(|node| node.view.node == Some(id))
}

/// Describes each running peer that `node` has failed to dial for a while.
fn broken_links(facts: &HealthFacts, node: &NodeFacts) -> Vec<Evidence> {
    let is_up = |id: u32| facts.status.nodes.iter().any(|node| node.id == id && node.up);
    let peers = node.view.nodes.iter().filter(|peer| Some(peer.id) != node.view.node && is_up(peer.id));
    let broken = peers.filter_map(|peer| {
        let failure = peer.unreachable.as_ref().filter(|it| UNREACHABLE_MS_MIN <= it.for_ms)?;
        let seen_back = responded(facts, peer.id).into_iter().flat_map(|it| &it.view.nodes);
        let works_back = seen_back.filter(|it| Some(it.id) == node.view.node).any(|it| it.unreachable.is_none());
        let one_way = if works_back { "; the other way works" } else { "" };
        let (name, id, seconds) = (node.name(), peer.id, failure.for_ms / 1_000);
        let text = format!("{name} has not reached n{id} for {seconds} s at {}{one_way}", failure.why);
        Some(Evidence::new(text).about(node.view.node.into_iter().chain([id])))
    });
    broken.collect()
}

pub(super) const CLOCKS: Check = Check {
    name: "clocks",
    measure: |facts| {
        let clocks = clock_bounds(facts);
        let (first, last) = (clocks.first()?.0, clocks.get(1..)?.last()?.0);
        Some(format!("within {} of each other", format_micros((last[1] - first[0]).saturating_mul(1_000))))
    },
    rules: &[Rule {
        code: "clock-skew",
        scope: Scope::Doctor,
        severity: Severity::Warning,
        when: "a clock is 1 s from the median, beyond the error of the measurement; serious from 1 min",
        what: "clocks disagree; keys may expire at the wrong time after a restart of all nodes, or an export",
        fix: "run NTP on every machine: `timedatectl set-ntp true`",
        examine: |facts| {
            let clocks = clock_bounds(facts);
            let skewed = clocks.iter().filter_map(|([from, to], node)| {
                let ([earliest, latest], median) = clocks[(clocks.len() - 1) / 2];
                // Only the difference that a slow response cannot explain counts.
                let (ahead_ms, behind_ms) = (from.saturating_sub(latest), earliest.saturating_sub(*to));
                let (ms, side) = if 0 < ahead_ms { (ahead_ms, "ahead of") } else { (behind_ms, "behind") };
                let text = format!("{} {side} {}", format_micros(ms.saturating_mul(1_000)), median.name());
                (CLOCK_WARNING_MS <= ms).then(|| Evidence::new(text).serious_if(CLOCK_SERIOUS_MS <= ms).at(node))
            });
            skewed.collect()
        },
    }],
};

/// Returns the earliest and latest that each node's clock may have shown when the gathering of `facts` began,
/// ascending.
fn clock_bounds(facts: &HealthFacts) -> Vec<([u64; 2], &NodeFacts)> {
    let bounds = |node: &NodeFacts, it: &Diagnostics| {
        [node.asked_ms.end(), node.asked_ms.start()].map(|ms| it.now_ms.saturating_sub(*ms))
    };
    let mut clocks: Vec<_> = facts.diagnosed().map(|(node, it)| (bounds(node, it), node)).collect();
    clocks.sort_by_key(|(bounds, _)| *bounds);
    clocks
}

pub(super) const VERSIONS: Check = Check {
    name: "versions",
    measure: |facts| {
        let versions: BTreeSet<_> = facts.nodes.iter().map(|node| &*node.view.version).collect();
        (!versions.is_empty()).then(|| Vec::from_iter(versions).join(", "))
    },
    rules: &[
        Rule {
            code: "versions-differ",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "nodes run different versions",
            what: "the nodes run different versions; features and fixes of a release wait for the last node",
            fix: "upgrade the others one at a time, with `steadfast cluster wait --for healthy` after each",
            examine: |facts| {
                let versions = facts.nodes.iter().map(|node| (node, &node.view.version));
                Vec::from_iter(describe_differences(versions).map(Evidence::new))
            },
        },
        Rule {
            code: "upgrade-held",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a node [holds an upgrade open](operate/upgrade.md#hold-an-upgrade-open)",
            what: "an upgrade is held open by {nodes}, so the features of the new release are off",
            fix: "once all nodes run it and you will not go back: `steadfast cluster finish-upgrade`",
            examine: |facts| {
                let reported = facts.reports.iter().filter(|(_, node)| node.holds_upgrade).map(|(id, _)| *id);
                Vec::from_iter(Evidence::against(reported))
            },
        },
        Rule {
            code: "unoptimised-build",
            scope: Scope::Production,
            severity: Severity::Warning,
            when: "a node runs a debug build",
            what: "an unoptimised build is many times slower",
            fix: "install a package, or build with `cargo build --release`",
            examine: |facts| per_node(facts, |it| it.unoptimised.then(|| Evidence::new("a debug build"))),
        },
    ],
};

pub(super) const SETTINGS: Check = Check {
    name: "settings",
    measure: |facts| {
        let count = facts.diagnosed().count();
        (1 < count).then(|| format!("{} compared on {count} nodes", SHARED_SETTINGS.len()))
    },
    rules: &[Rule {
        code: "settings-differ",
        scope: Scope::Doctor,
        severity: Severity::Warning,
        when: "nodes differ in timers, request limits, Redis behaviour, `sentinel_name`, `idempotency_ttl_ms` or \
               `tls_client_certs`",
        what: "settings differ, so elections and requests depend on the node",
        fix: "use the same values everywhere, and restart one node at a time; unset request limits follow memory_limit",
        examine: |facts| {
            let differences = SHARED_SETTINGS.iter().filter_map(|name| {
                let values = facts.diagnosed().filter_map(|(node, it)| Some((node, it.settings.get(*name)?)));
                Some(Evidence::new(format!("{name} = {}", describe_differences(values)?)))
            });
            differences.collect()
        },
    }],
};

/// Returns `a on n1, n2; b on n3`, or `None` if all nodes have the same value.
fn describe_differences<'a>(values: impl Iterator<Item = (&'a NodeFacts, &'a String)>) -> Option<String> {
    let mut nodes: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    values.for_each(|(node, value)| nodes.entry(value).or_default().push(node.name()));
    let groups: Vec<_> = nodes.iter().map(|(value, names)| format!("{value} on {}", names.join(", "))).collect();
    (1 < groups.len()).then(|| groups.join("; "))
}

pub(super) const ZONES: Check = Check {
    name: "zones",
    measure: |facts| {
        facts.members.first()?;
        let names = Vec::from_iter(zone_names(facts)).join(", ");
        Some(if names.is_empty() { "none set".to_owned() } else { format!("nodes are in {names}") })
    },
    rules: &[
        Rule {
            code: "single-copy",
            scope: Scope::Production,
            severity: Severity::Warning,
            when: "a shard has one replica",
            what: "the data has only one copy",
            fix: "grow the cluster to three nodes: `steadfast node add PEER_HOST:PORT`",
            examine: |facts| {
                let single: Vec<_> = facts.status.shards.iter().filter(|shard| shard.voters.len() == 1).collect();
                let evidence = Evidence::new(format!("one replica of {}", format_shards(&single)));
                Vec::from_iter(single.first().map(|shard| evidence.about(shard.voters.clone())))
            },
        },
        Rule {
            code: "shared-machine",
            scope: Scope::Production,
            severity: Severity::Warning,
            when: "a shard's majority runs on one kernel",
            what: "the loss of one machine would leave shards without a majority",
            fix: "move nodes to machines of their own, as with `steadfast node replace {node} --with PEER_HOST:PORT`, \
                  or give each machine a zone",
            examine: |facts| {
                let machines =
                    facts.diagnosed().filter_map(|(node, it)| Some((node.view.node?, &**it.machine.boot_id.as_ref()?)));
                let shared = critical_domains(facts, machines).map(|CriticalDomain { nodes, text, .. }| {
                    Evidence::new(format!("one machine has {text}")).with("node", nodes[1]).about(nodes)
                });
                shared.collect()
            },
        },
        Rule {
            code: "zone-majority",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "a shard's majority is in one zone; a note if no other zone is set",
            what: "the loss of one zone would leave shards without a majority",
            fix: "spread the nodes over three zones or more; replicas follow unless placement is paused",
            examine: |facts| {
                let zones = facts.members.iter().filter_map(|it| Some((it.view.id, it.zone.as_deref()?)));
                // A cluster within one zone is a choice.
                let is_chosen = zone_names(facts).len() == 1;
                let critical = critical_domains(facts, zones).map(|CriticalDomain { name, nodes, text }| {
                    Evidence::new(format!("{name} has {text}")).note_if(is_chosen).about(nodes)
                });
                critical.collect()
            },
        },
        Rule {
            code: "zone-missing",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "only some nodes have a zone",
            what: "only some nodes have a zone, so replicas may share one unnoticed",
            fix: "restart the others with `--zone NAME`",
            examine: |facts| {
                let without = facts.members.iter().filter(|it| it.zone.is_none() && !zone_names(facts).is_empty());
                without.map(|it| Evidence::new(format!("n{} has no zone", it.view.id)).about([it.view.id])).collect()
            },
        },
    ],
};

fn zone_names(facts: &HealthFacts) -> BTreeSet<&str> {
    facts.members.iter().filter_map(|member| member.zone.as_deref()).collect()
}

/// A zone or machine without which a replicated shard has no majority.
struct CriticalDomain<'a> {
    name: &'a str,
    /// At least two.
    nodes: Vec<u32>,
    /// Names the nodes and the shards.
    text: String,
}

fn critical_domains<'a>(
    facts: &HealthFacts,
    domain_of_node: impl Iterator<Item = (u32, &'a str)>,
) -> impl Iterator<Item = CriticalDomain<'a>> {
    let mut domains: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    domain_of_node.for_each(|(node, domain)| domains.entry(domain).or_default().push(node));
    domains.into_iter().filter_map(|(name, nodes)| {
        let depends_on_it = |shard: &&ShardSummary| {
            let inside = shard.voters.iter().filter(|voter| nodes.contains(voter)).count();
            1 < inside && shard.voters.len() <= 2 * inside
        };
        let shards: Vec<_> = facts.status.shards.iter().filter(depends_on_it).collect();
        let text = format!("{}, and with them the majority of {}", format_nodes(nodes.clone()), format_shards(&shards));
        (!shards.is_empty()).then_some(CriticalDomain { name, nodes, text })
    })
}

pub(super) const BACKUP: Check = Check {
    name: "backup",
    measure: |facts| {
        facts.diagnosed().next()?;
        Some(last_backup(facts).map_or_else(|| "none recorded".to_owned(), |(_, text)| text))
    },
    rules: &[
        Rule {
            code: "no-backup",
            scope: Scope::Production,
            severity: Severity::Warning,
            when: "there are keys, and no [backup](operate/backup.md) was recorded",
            what: "there is no backup; replicas do not undo a deletion",
            fix: BACKUP_FIX,
            examine: |facts| {
                let keys: u64 = data_shards(facts).map(|shard| shard.keys).sum();
                let has_none = facts.diagnosed().next().is_some() && last_backup(facts).is_none();
                Vec::from_iter((has_none && 0 < keys).then(|| Evidence::new(format!("keys stored: {keys}"))))
            },
        },
        Rule {
            code: "backup-old",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "the last backup is over 25 hours old",
            what: "the last backup is over a day old",
            fix: BACKUP_FIX,
            examine: |facts| {
                let old = last_backup(facts).filter(|(age_ms, _)| BACKUP_AGE_MS_MAX < *age_ms);
                Vec::from_iter(old.map(|(_, text)| Evidence::new(text)))
            },
        },
        Rule {
            code: Warning::JOB_OVERDUE,
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a [backup, stream or standby](operate/backup.md#watch-the-jobs) has missed two scheduled runs, or a \
                   minute of marks",
            what: "{jobs}",
            fix: "{advice}",
            examine: |facts| {
                let warnings = facts.status.warnings.iter().filter(|it| it.code == Warning::JOB_OVERDUE);
                // A place may have braces, so it is filled in last.
                warnings.map(|it| Evidence::default().with("advice", &it.next).with("jobs", &it.what)).collect()
            },
        },
    ],
};

/// Returns the age of the last backup by the median clock, in milliseconds and in words.
fn last_backup(facts: &HealthFacts) -> Option<(u64, String)> {
    let taken_ms = facts.diagnosed().filter_map(|(_, it)| it.last_backup_ms).max()?;
    let mut clocks_ms: Vec<_> = facts.diagnosed().map(|(_, it)| it.now_ms).collect();
    clocks_ms.sort_unstable();
    let age_ms = clocks_ms[(clocks_ms.len() - 1) / 2].saturating_sub(taken_ms);
    Some((age_ms, format!("taken {} UTC, {} h ago", format_utc(taken_ms), age_ms / 3_600_000)))
}

pub(super) const SKEW: Check = Check {
    name: "skew",
    measure: |facts| {
        let keys = data_shards(facts).map(|shard| shard.keys);
        Some(format!("{} to {} keys per shard", keys.clone().min()?, keys.max()?))
    },
    rules: &[
        Rule {
            code: "shard-skewed",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "a shard has twice as much per slot as the others, and 1,000 keys or 64 MiB",
            what: "one shard has far more than its share, and its leader's one thread does all of its writes",
            fix: "use more than one {tag} in key names, and split large keys: `steadfast keys --big` lists them",
            examine: |facts| {
                let skewed = |size: fn(&ShardSummary) -> u64, size_min: u64, format: fn(u64) -> String| {
                    // Nodes that name no slots have equal shards.
                    let slots = |shard: &ShardSummary| {
                        shard.slots.map_or(1, |(first, last)| (first..=last).len().max(1) as u64)
                    };
                    let large = data_shards(facts).filter(|shard| size_min <= size(shard));
                    let top = large.max_by(|one, other| (size(one) * slots(other)).cmp(&(size(other) * slots(one))))?;
                    let others = data_shards(facts).filter(|shard| shard.id != top.id);
                    let mean =
                        (slots(top) * others.clone().map(size).sum::<u64>()).checked_div(others.map(slots).sum())?;
                    let text =
                        format!("s{} has {}, the others {} in as many slots", top.id, format(size(top)), format(mean));
                    (SKEW_FACTOR * mean < size(top)).then(|| Evidence::new(text))
                };
                let by_keys = skewed(|shard| shard.keys, SKEW_KEYS_MIN, |keys| format!("{keys} keys"));
                by_keys.into_iter().chain(skewed(|shard| shard.bytes, SKEW_BYTES_MIN, format_size)).collect()
            },
        },
        Rule {
            code: "shards-unneeded",
            scope: Scope::Production,
            severity: Severity::Note,
            when: "several fixed shards are all on the same nodes, and have at most 4 GiB and 12.5 million keys together",
            what: "the data would fit into one shard; pipelines and transactions across shards take two to three times as long",
            fix: "let the cluster merge and split shards as it needs: `steadfast cluster shards auto`",
            examine: |facts| {
                let shards = data_shards(facts);
                let (keys, bytes) =
                    (shards.clone().map(|it| it.keys).sum::<u64>(), shards.clone().map(|it| it.bytes).sum());
                let share_nodes = shards.clone().zip(shards.clone().skip(1)).all(|(one, next)| {
                    one.voters.len() == next.voters.len() && one.voters.iter().all(|id| next.voters.contains(id))
                });
                let (count, is_small) = (shards.count(), keys <= MERGED_KEYS_MAX && bytes <= MERGED_BYTES_MAX);
                let are_unneeded = !facts.status.auto_shards && 1 < count && share_nodes && is_small;
                are_unneeded
                    .then(|| Evidence::new(format!("{count} shards have {}", format_size(bytes))))
                    .into_iter()
                    .collect()
            },
        },
    ],
};

fn data_shards(facts: &HealthFacts) -> impl Iterator<Item = &ShardSummary> + Clone {
    facts.status.shards.iter().filter(|shard| shard.id != 0)
}
