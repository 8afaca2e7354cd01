//! Rules about whether the cluster serves: its nodes, its leaders, and what makes it refuse or lose writes.

use crate::api::cluster::{NodeState, Warning};
use crate::api::health::facts::{FollowedSource, HealthFacts, NodeHealth, PortFacts, TableUsage};
use crate::api::health::report::ClusterHealthVerdict::{self, Degraded, Mixed, NotFounded, Unavailable, Unreachable};
use crate::api::health::report::{NodeSummary, format_shards};
use crate::api::health::rule::{Check, Evidence, Rule, Scope, Severity, is_nearly_used_up, per_warning};
use crate::api::health::verdict::{ClusterWaitGoal, LOST_QUORUM_ADVICE};
use crate::api::units::{format_size, format_time_ago};

/// A cluster that follows another store is current while it is at most this far behind.
const FOLLOW_LAG_MS_MAX: u64 = 60_000;

pub(super) const HEALTH: Check = Check {
    name: "health",
    measure: |facts| Some(facts.status.headline()),
    rules: &[
        Rule {
            code: "not-founded",
            scope: Scope::Problem,
            severity: Severity::Serious,
            when: "the node belongs to no cluster",
            what: "this node belongs to no cluster yet",
            fix: "bootstrap one, with a --node for each node: steadfast cluster init --node PEER_HOST:PORT",
            examine: |facts| {
                Vec::from_iter((facts.status.verdict == NotFounded && !is_forming(facts)).then(Evidence::default))
            },
        },
        LEADERLESS,
        Rule { fix: LOST_QUORUM_ADVICE, examine: |facts| leaderless(facts, Quorum::Lost), ..LEADERLESS },
        NODE_UNWELL,
        Rule { fix: "start it again", examine: |facts| unwell(facts, Quorum::Lost, |node| !node.up), ..NODE_UNWELL },
        // Without a quorum no node is ready, which says nothing new.
        Rule {
            fix: "steadfast cluster wait; if it lasts: steadfast doctor",
            examine: |facts| unwell(facts, Quorum::Kept, |node| node.up),
            ..NODE_UNWELL
        },
        Rule {
            code: "replica-halted",
            scope: Scope::Problem,
            severity: Severity::Serious,
            when: "a replica has stopped",
            what: "the replica of shard s{shard} on n{node} has halted",
            fix: "the log of n{node} says why; steadfast shard show {shard}",
            examine: |facts| {
                let evidence = |(shard, node)| Evidence::default().with("shard", shard).with("node", node);
                facts.status.halted_replicas().map(evidence).collect()
            },
        },
        Rule {
            code: Warning::REPLICA_STUCK,
            scope: Scope::Warning,
            severity: Severity::Serious,
            when: "a node is [unfit](operate/troubleshooting.md#a-slow-or-stalled-node), because a replica does not \
                   apply its committed entries",
            what: "a replica on {nodes} has stopped applying entries, so the node's leaders and clients have moved",
            fix: "keep the output of `steadfast doctor --bundle FILE`, and restart {nodes}",
            examine: |facts| per_warning(facts, Warning::REPLICA_STUCK),
        },
        UNHEALTHY,
        Rule {
            fix: "wait for the nodes with `steadfast cluster wait`; if that lasts, see the other findings and their logs",
            examine: |facts| if first_node_down(facts).is_none() { ill_health(facts, Degraded) } else { Vec::new() },
            ..UNHEALTHY
        },
        Rule {
            what: "shards have no leader, and serve no keys",
            fix: "start the nodes that are down; if their data is lost for good, see \
                  `steadfast cluster recover --help`",
            examine: |facts| ill_health(facts, Unavailable),
            ..UNHEALTHY
        },
        Rule {
            what: "the nodes belong to no cluster yet",
            fix: "`steadfast cluster init --node PEER_HOST:PORT`, with a --node for each node",
            examine: |facts| if is_forming(facts) { Vec::new() } else { ill_health(facts, NotFounded) },
            ..UNHEALTHY
        },
        Rule {
            code: Warning::FORMATION_WAITS,
            scope: Scope::Warning,
            severity: Severity::Serious,
            when: "a node with the setting `cluster_size` is in no cluster yet",
            what: "a node waits to form or join a cluster",
            fix: Warning::FORMATION_ADVICE,
            examine: |facts| {
                let waits = facts.status.warnings.iter().filter(|it| it.code == Warning::FORMATION_WAITS);
                waits.map(|it| Evidence::new(&it.what)).collect()
            },
        },
        Rule {
            what: "the endpoints belong to different clusters",
            fix: "choose one cluster with `--endpoint HOST:PORT`",
            examine: |facts| ill_health(facts, Mixed),
            ..UNHEALTHY
        },
        Rule {
            what: "no node responded",
            fix: "start the nodes, or name one with `--endpoint HOST:PORT`; TLS needs `--ca FILE`",
            examine: |facts| ill_health(facts, Unreachable),
            ..UNHEALTHY
        },
        Rule {
            code: "probe-violation",
            scope: Scope::Warning,
            severity: Severity::Serious,
            when: "the [correctness probe](operate/monitoring.md#correctness-probe) saw a stale read or a lost write",
            what: "the probe of {nodes} saw a stale read or a lost write: {violation}",
            fix: "check that the disks honour fsync with `steadfast doctor`, and report it with `--bundle`",
            examine: |facts| {
                let evidence =
                    |(node, violation): (&u32, _)| Evidence::default().about([*node]).with("violation", violation);
                facts.probe_violations.iter().map(evidence).collect()
            },
        },
        Rule {
            code: "restore-unfinished",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a [restore](operate/backup.md#an-unfinished-restore) is running, or was interrupted",
            what: "a restore has not finished, so keys, users and settings may be missing",
            fix: "if it was interrupted, repeat `steadfast restore FILE`, or give it up with \
                  `steadfast restore --abandon`",
            examine: |facts| Vec::from_iter(facts.is_restoring.then(Evidence::default)),
        },
        Rule {
            code: "following",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "the cluster is a [standby](operate/standby.md), or \
                   [follows a Redis](migrate/redis.md#follow-and-cut-over)",
            what: "the cluster follows {source}, and takes no writes; {lag}",
            fix: "if it falls behind, check that its stream or replicator runs. That command with --cut-over opens this \
                  cluster without a loss; if the source is gone, `steadfast cluster promote` does",
            examine: |facts| {
                let evidence = |source: &FollowedSource| {
                    let lag = |ms| format!("it has all changes until {}", format_time_ago(Some(ms)));
                    let lag = source.lag_ms.map_or_else(|| "it has no whole copy yet".to_owned(), lag);
                    let is_current = source.lag_ms.is_some_and(|ms| ms <= FOLLOW_LAG_MS_MAX);
                    Evidence::default().with("source", &source.name).with("lag", lag).note_if(is_current)
                };
                facts.following.iter().map(evidence).collect()
            },
        },
        MEMORY_FULL,
        Rule {
            what: "memory is full on {nodes} ({limit}): shards led there refuse more data, because {policy} cannot \
                   evict enough",
            fix: "raise --memory-limit or --memory-max, or delete keys: `steadfast keys --big` lists the largest",
            examine: |facts| while_evicting(facts, low_on_memory(facts, |_, node| node.is_memory_full)),
            ..MEMORY_FULL
        },
        Rule {
            code: "sessions-full",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "[sessions](use/locks.md) and the queues of locks take 90 % of their limit, at which new \
                   ones are refused",
            what: "the table of sessions has {used} of {limit}; when it is full, new sessions and locks are refused",
            fix: "end the sessions that clients leave open, or give them a shorter ttl: `steadfast session list` \
                  shows them",
            examine: |facts| Vec::from_iter(fullest_table(&facts.session_tables)),
        },
        Rule {
            code: "idempotency-full",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a shard's [idempotency records](use/idempotency.md#memory) take 90 % of their limit, at which \
                   new keys are refused",
            what: "the idempotency records of s{shard} take {used} of {limit}; when that is full, writes with new \
                   idempotency keys are refused",
            fix: "lower idempotency_ttl_ms or raise memory_max, and restart one node at a time; or let clients reuse \
                  their keys with sequence numbers",
            examine: |facts| Vec::from_iter(fullest_table(&facts.idempotency_tables)),
        },
        Rule {
            code: Warning::IMPORT_EVICTED,
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "keys were evicted during an import in the last 10 minutes; `steadfast import` prints this too",
            what: "at least {keys} keys were evicted during a recent import, so imported keys may be missing",
            fix: "see `steadfast cache status`; raise --memory-limit, --memory-max or the namespace's quota, and \
                  import again",
            examine: |facts| {
                let keys = facts.reports.values().map(|node| node.import_evicted_keys).max().unwrap_or_default();
                let evicting = Evidence::against(reporting(facts, |_, node| 0 < node.import_evicted_keys));
                Vec::from_iter(evicting.map(|it| it.with("keys", keys)))
            },
        },
        Rule {
            code: Warning::UNEVEN_MEMORY,
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "with eviction on, a node is half full and has under 3/4 of another's `memory_max`; all replicas \
                   evict what it cannot hold",
            what: "memory is lower on {nodes} ({limit}) than on other nodes: all replicas evict what does not fit \
                   there",
            fix: "restart {nodes} with the --memory-limit or --memory-max of the others",
            examine: |facts| {
                let is_small = |id, node: &NodeHealth| {
                    let Some(own) = node.memory_bytes_max else { return false };
                    let is_much_more = |other: Option<u64>| other.is_none_or(|other| own < other - other / 4);
                    // From half full, which is before the first key is evicted.
                    own / 2 < node.memory_bytes && memory_limits_beside(facts, id).any(is_much_more)
                };
                while_evicting(facts, low_on_memory(facts, is_small))
            },
        },
        Rule {
            code: Warning::NO_MEMORY_LIMIT,
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "an eviction policy is set, but nodes have no [memory limit](operate/memory.md), so nothing is evicted",
            what: "no memory limit is set on {nodes}: {policy} evicts nothing, and the data grows until memory \
                   runs out",
            fix: "restart one node at a time with a limit, such as `--memory-limit 4GiB`",
            examine: |facts| {
                let is_unlimited = |id, node: &NodeHealth| {
                    node.memory_bytes_max.is_none() && memory_limits_beside(facts, id).all(|it| it.is_none())
                };
                while_evicting(facts, Evidence::against(reporting(facts, is_unlimited)))
            },
        },
        Rule {
            code: "redis-cluster-port",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a node lacks `redis_cluster`, which others have",
            what: "the Redis Cluster port is not open on {nodes}, so its clients cannot fail over there",
            fix: "restart {flags}",
            examine: |facts| Vec::from_iter(closed_redis_cluster_ports(facts)),
        },
        Rule {
            code: "operation-in-effect",
            scope: Scope::Doctor,
            severity: Severity::Note,
            when: "a change is running, a node is drained, or placement is paused",
            what: "an operation is running or in effect",
            fix: "{verb} it with `{command}`",
            examine: |facts| {
                let notices = facts.status.notices.iter().map(|it| {
                    let verb = if it.undoes { "undo" } else { "follow" };
                    Evidence::new(&it.what).with("verb", verb).with("command", &it.next)
                });
                notices.collect()
            },
        },
    ],
};

const LEADERLESS: Rule = Rule {
    code: "leaderless",
    scope: Scope::Problem,
    severity: Severity::Serious,
    when: "a shard has no leader that a majority confirms",
    what: "{leaderless}",
    fix: "steadfast cluster wait --for leader",
    examine: |facts| leaderless(facts, Quorum::Kept),
};

const NODE_UNWELL: Rule = Rule {
    code: "node-unwell",
    scope: Scope::Problem,
    severity: Severity::Serious,
    when: "a node is down, not ready, or out of a peer's reach",
    what: "node n{node} is {state}",
    fix: "start it again; if its data is lost, start a new node, then: steadfast node replace {node} --with \
          PEER_HOST:PORT",
    examine: |facts| unwell(facts, Quorum::Kept, |node| !node.up),
};

const UNHEALTHY: Rule = Rule {
    code: "cluster-unhealthy",
    scope: Scope::Doctor,
    severity: Severity::Serious,
    when: "`cluster status` does not say `healthy`",
    what: "the cluster tolerates fewer failures than it should",
    fix: "start the nodes that are down; if the data of n{node} is lost, start a new node, then run \
          `steadfast node replace {node} --with PEER_HOST:PORT`",
    examine: |facts| {
        let Some(node) = first_node_down(facts) else { return Vec::new() };
        ill_health(facts, Degraded).into_iter().map(|it| it.with("node", node)).collect()
    },
};

const MEMORY_FULL: Rule = Rule {
    code: Warning::MEMORY_FULL,
    scope: Scope::Warning,
    severity: Severity::Serious,
    when: "a node has refused a write for lack of memory in the last minute, or is within 1/64 of `memory_max` and can \
           evict nothing",
    what: "memory is full on {nodes} ({limit}): shards led there refuse more data",
    fix: "delete keys, raise --memory-limit or --memory-max, or evict: `steadfast cluster eviction s3-fifo`",
    examine: |facts| {
        Vec::from_iter(low_on_memory(facts, |_, node| node.is_memory_full && facts.eviction_policy.is_none()))
    },
};

/// Whether every shard has a majority of its voters up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quorum {
    Kept,
    Lost,
}

impl Quorum {
    fn of(facts: &HealthFacts) -> Self {
        if facts.status.lacks_quorum() { Self::Lost } else { Self::Kept }
    }
}

fn leaderless(facts: &HealthFacts, quorum: Quorum) -> Vec<Evidence> {
    let names: Vec<_> = facts.status.leaderless_shards().map(|shard| format!("s{}", shard.id)).collect();
    let what = match &names[..] {
        _ if names.is_empty() || Quorum::of(facts) != quorum => return Vec::new(),
        all if all.len() == facts.status.shards.len() => "no shard has a leader, so only stale reads are served".into(),
        [one] => format!("shard {one} has no leader"),
        some => format!("shards {} have no leader", some.join(", ")),
    };
    vec![Evidence::default().with("leaderless", what)]
}

fn unwell(facts: &HealthFacts, quorum: Quorum, matches: fn(&NodeSummary) -> bool) -> Vec<Evidence> {
    let unwell = facts.status.nodes.iter().filter(|node| !node.well && node.phase != NodeState::Joining);
    let unwell = unwell.filter(|node| matches(node) && Quorum::of(facts) == quorum);
    unwell.map(|node| Evidence::default().with("node", node.id).with("state", &node.state)).collect()
}

fn is_forming(facts: &HealthFacts) -> bool {
    facts.status.has_warning(Warning::FORMATION_WAITS)
}

fn first_node_down(facts: &HealthFacts) -> Option<u32> {
    facts.status.nodes.iter().find(|node| !node.up && node.phase != NodeState::Joining).map(|node| node.id)
}

/// Says why the cluster has this verdict, if it has.
fn ill_health(facts: &HealthFacts, verdict: ClusterHealthVerdict) -> Vec<Evidence> {
    let status = &facts.status;
    let leaderless: Vec<_> = status.leaderless_shards().collect();
    let mut lines = match verdict {
        _ if status.verdict != verdict => return Vec::new(),
        Unreachable => status.silent.iter().map(|silent| format!("{}: {}", silent.endpoint, silent.why)).collect(),
        Unavailable if 1 < leaderless.len() => {
            let others = status.unmet_conditions_besides_leaders(ClusterWaitGoal::Healthy);
            [format!("{} have no leader", format_shards(&leaderless))].into_iter().chain(others).collect()
        }
        ClusterHealthVerdict::Healthy | Degraded | Unavailable | NotFounded | Mixed => {
            status.unmet_conditions(ClusterWaitGoal::Healthy)
        }
    };
    if lines.is_empty() {
        lines.push(status.headline());
    }
    let unwell = status.nodes.iter().filter(|node| !node.well).map(|node| node.id);
    lines.into_iter().map(|line| Evidence::new(line).about(unwell.clone())).collect()
}

/// Returns the nodes whose reported health satisfies `matches`.
fn reporting(facts: &HealthFacts, matches: impl Fn(u32, &NodeHealth) -> bool) -> Vec<u32> {
    facts.reports.iter().filter(|(id, node)| matches(**id, node)).map(|(id, _)| *id).collect()
}

/// Returns evidence against the nodes that satisfy `matches`, with the lowest of their memory limits.
fn low_on_memory(facts: &HealthFacts, matches: impl Fn(u32, &NodeHealth) -> bool) -> Option<Evidence> {
    let nodes = reporting(facts, matches);
    let bytes = nodes.iter().filter_map(|id| facts.reports[id].memory_bytes_max).min()?;
    let limit = format!("memory_max = {}.{}MiB", bytes >> 20, (bytes % (1 << 20) * 10) >> 20);
    Some(Evidence::against(nodes)?.with("limit", limit))
}

/// Keeps evidence only if the cluster has an eviction policy, and adds that policy.
fn while_evicting(facts: &HealthFacts, evidence: Option<Evidence>) -> Vec<Evidence> {
    Vec::from_iter(evidence.zip(facts.eviction_policy.as_ref()).map(|(it, policy)| it.with("policy", policy)))
}

/// Returns the memory limits of the nodes that host a data shard of node `id`, its own included. Replicas are
/// identical, so the lowest decides what all of them keep.
fn memory_limits_beside(facts: &HealthFacts, id: u32) -> impl Iterator<Item = Option<u64>> {
    let hosts = facts.hosts.iter().filter(move |hosts| hosts.contains(&id)).flatten();
    hosts.filter_map(|host| facts.reports.get(host)).map(|node| node.memory_bytes_max)
}

fn fullest_table(tables: &[TableUsage]) -> Option<Evidence> {
    let full = tables.iter().filter(|table| is_nearly_used_up(table.bytes, table.bytes_max));
    let TableUsage { shard, bytes, bytes_max } = *full.max_by_key(|table| table.bytes)?;
    Some(
        Evidence::default().with("shard", shard).with("used", format_size(bytes)).with("limit", format_size(bytes_max)),
    )
}

/// Returns evidence against nodes whose Redis Cluster port is closed, and suggests ports like those of the others.
fn closed_redis_cluster_ports(facts: &HealthFacts) -> Option<Evidence> {
    let offset = |ports: PortFacts| Some(i32::from(ports.redis_cluster?) - i32::from(ports.http));
    let offsets: Vec<i32> = facts.reports.values().filter_map(|node| offset(node.ports?)).collect();
    let count = |offset: &&i32| offsets.iter().filter(|other| other == offset).count();
    // Of equally common offsets, that of the first node counts.
    let usual = *offsets.iter().rev().max_by_key(count)?;
    let nodes = reporting(facts, |_, node| node.ports.is_some_and(|ports| ports.redis_cluster.is_none()));
    let flag = |id: &u32| {
        let port = i32::from(facts.reports[id].ports?.http) + usual;
        Some(format!("n{id} with `--redis-cluster HOST:{port}`"))
    };
    let flags = nodes.iter().filter_map(flag).collect::<Vec<_>>().join(", ");
    Some(Evidence::against(nodes)?.with("flags", flags))
}
