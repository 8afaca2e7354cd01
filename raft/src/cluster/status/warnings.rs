//! Warnings: conditions that cost writes or data although every node is ready. They are a pure
//! function of the nodes' reports, and status and log show the same ones.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::types::NodeId;
use steadfast_state::entry::eviction::EvictionPolicy;

use crate::node::format_node_ids;
use crate::transport::exchange::{ClientPorts, NodeHealthReport};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterWarning {
    /// Its kind, for scripts. A node reports at most one warning of each.
    pub code: &'static str,
    /// The nodes that cause it, ascending.
    pub nodes: Vec<NodeId>,
    /// What is wrong, and its effect.
    pub message: String,
    pub advice: String,
}

#[derive(Clone, Debug)]
pub(super) struct ClusterWarningInputs {
    pub(super) policy: EvictionPolicy,
    /// The nodes that have reported lately.
    pub(super) nodes: BTreeMap<NodeId, NodeHealthReport>,
    /// The sets of nodes that host a data shard together.
    pub(super) hosts: BTreeSet<Vec<NodeId>>,
    pub(super) is_restoring: bool,
}

/// Returns all warnings, the most urgent first.
pub(super) fn find_warnings(observed: &ClusterWarningInputs) -> Vec<ClusterWarning> {
    let checks = [
        warn_restore_unfinished,
        warn_memory_full,
        warn_import_evicted,
        warn_uneven_memory_limits,
        warn_no_memory_limit,
        warn_redis_cluster_port,
    ];
    checks.into_iter().filter_map(|check| check(observed)).collect()
}

impl ClusterWarningInputs {
    fn nodes_matching(&self, matches: impl Fn(NodeId, &NodeHealthReport) -> bool) -> Option<Vec<NodeId>> {
        let nodes = self.nodes.iter().filter(|(node, health)| matches(**node, health));
        Some(nodes.map(|(node, _)| *node).collect::<Vec<_>>()).filter(|nodes| !nodes.is_empty())
    }

    /// Returns the memory limits of the nodes that host a data shard of `node`, its own included.
    fn memory_limits_of_shard_peers(&self, node: NodeId) -> impl Iterator<Item = Option<u64>> {
        let hosts = self.hosts.iter().filter(move |hosts| hosts.contains(&node)).flatten();
        hosts.filter_map(|host| self.nodes.get(host)).map(|health| health.memory_bytes_max)
    }

    fn format_lowest_limit(&self, nodes: &[NodeId]) -> Option<String> {
        let bytes = nodes.iter().filter_map(|node| self.nodes.get(node)?.memory_bytes_max).min()?;
        Some(format!("memory_max = {}.{}MiB", bytes >> 20, (bytes % (1 << 20) * 10) >> 20))
    }

    fn is_eviction_enabled(&self) -> bool {
        self.policy != EvictionPolicy::NoEviction
    }
}

fn warn_restore_unfinished(observed: &ClusterWarningInputs) -> Option<ClusterWarning> {
    observed.is_restoring.then(|| ClusterWarning {
        code: "restore-unfinished",
        nodes: Vec::new(),
        message: "a restore has not finished, so keys, users and settings may be missing".to_owned(),
        advice:
            "if it was interrupted, repeat `steadfast restore FILE`, or give it up with `steadfast restore --abandon`"
                .to_owned(),
    })
}

fn warn_memory_full(observed: &ClusterWarningInputs) -> Option<ClusterWarning> {
    let nodes = observed.nodes_matching(|_, health| health.is_memory_full)?;
    let (names, limit) = (format_node_ids(&nodes), observed.format_lowest_limit(&nodes)?);
    let mut message = format!("memory is full on {names} ({limit}): shards led there refuse more data");
    let next = if observed.is_eviction_enabled() {
        message += &format!(", because {} cannot evict enough", observed.policy);
        "raise --memory-limit or --memory-max, or delete keys: `steadfast keys --big` lists the \
         largest"
    } else {
        "delete keys, raise --memory-limit or --memory-max, or evict: `steadfast cluster eviction \
         s3-fifo`"
    };
    Some(ClusterWarning { code: "memory-full", nodes, message, advice: next.to_owned() })
}

fn warn_import_evicted(observed: &ClusterWarningInputs) -> Option<ClusterWarning> {
    let nodes = observed.nodes_matching(|_, health| 0 < health.import_evicted_keys)?;
    let keys = observed.nodes.values().map(|health| health.import_evicted_keys).max()?;
    let message = format!("at least {keys} keys were evicted during a recent import, so imported keys may be missing");
    let next = "see `steadfast cache status`; raise --memory-limit, --memory-max or the \
                namespace's quota, and import again";
    Some(ClusterWarning { code: "import-evicted", nodes, message, advice: next.to_owned() })
}

/// Replicas are identical, so the node with the least memory decides what all of them keep.
fn warn_uneven_memory_limits(observed: &ClusterWarningInputs) -> Option<ClusterWarning> {
    let is_small = |node, health: &NodeHealthReport| {
        let Some(own) = health.memory_bytes_max else { return false };
        let is_much_more = |other: Option<u64>| other.is_none_or(|other| own < other - other / 4);
        // From half full, which is before the first key is evicted.
        own / 2 < health.memory_bytes && observed.memory_limits_of_shard_peers(node).any(is_much_more)
    };
    let nodes = observed.nodes_matching(is_small).filter(|_| observed.is_eviction_enabled())?;
    let (names, limit) = (format_node_ids(&nodes), observed.format_lowest_limit(&nodes)?);
    let message = format!(
        "memory is lower on {names} ({limit}) than on other nodes: all replicas evict what does \
         not fit there"
    );
    let advice = format!("restart {names} with the --memory-limit or --memory-max of the others");
    Some(ClusterWarning { code: "uneven-memory", nodes, message, advice })
}

fn warn_no_memory_limit(observed: &ClusterWarningInputs) -> Option<ClusterWarning> {
    let is_unlimited = |node, health: &NodeHealthReport| {
        health.memory_bytes_max.is_none() && observed.memory_limits_of_shard_peers(node).all(|it| it.is_none())
    };
    let nodes = observed.nodes_matching(is_unlimited).filter(|_| observed.is_eviction_enabled())?;
    let message = format!(
        "no memory limit is set on {}: {} evicts nothing, and the data grows until memory runs out",
        format_node_ids(&nodes),
        observed.policy
    );
    let next = "restart one node at a time with a limit, such as `--memory-limit 4GiB`";
    Some(ClusterWarning { code: "no-memory-limit", nodes, message, advice: next.to_owned() })
}

/// A node derives its peers' Redis Cluster ports from their HTTP ports, by its own offset.
fn warn_redis_cluster_port(observed: &ClusterWarningInputs) -> Option<ClusterWarning> {
    let offset = |ports: ClientPorts| Some(i32::from(ports.redis_cluster?) - i32::from(ports.http));
    let offsets: Vec<i32> = observed.nodes.values().filter_map(|it| offset(it.ports?)).collect();
    let count = |offset: &&i32| offsets.iter().filter(|other| other == offset).count();
    // Of equally common ones, that of the first node.
    let usual = *offsets.iter().rev().max_by_key(count)?;
    let differs = |ports: ClientPorts| offset(ports) != Some(usual);
    let nodes = observed.nodes_matching(|_, health| health.ports.is_some_and(differs))?;
    let message = format!(
        "Redis Cluster clients are redirected to a port that is not open on {}, so some of their \
         commands fail",
        format_node_ids(&nodes)
    );
    let fix = |node: &NodeId| {
        let port = i32::from(observed.nodes.get(node)?.ports?.http) + usual;
        Some(format!("{node} with `--redis-cluster HOST:{port}`"))
    };
    let advice = format!("restart {}", nodes.iter().filter_map(fix).collect::<Vec<_>>().join(", "));
    Some(ClusterWarning { code: "redis-cluster-port", nodes, message, advice })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Nodes 1 to 3, which host all shards.
    fn three_node_inputs(policy: EvictionPolicy, nodes: [NodeHealthReport; 3]) -> ClusterWarningInputs {
        let ids = [1, 2, 3].map(NodeId);
        ClusterWarningInputs {
            policy,
            nodes: ids.into_iter().zip(nodes).collect(),
            hosts: [ids.into()].into(),
            is_restoring: false,
        }
    }

    fn warning_texts(observed: &ClusterWarningInputs) -> Vec<String> {
        find_warnings(observed).iter().map(|it| format!("{} {}", it.code, format_node_ids(&it.nodes))).collect()
    }

    #[test]
    fn memory_warnings_follow_the_policy_and_the_limits() {
        let (lru, none) = (EvictionPolicy::AllKeysLru, EvictionPolicy::NoEviction);
        for (policy, used, limits, expected) in [
            (none, 9, [None, None, None], None),
            (lru, 9, [None, None, None], Some("no-memory-limit n1, n2, n3")),
            (lru, 9, [Some(10), Some(10), Some(12)], None),
            (lru, 9, [Some(100), Some(100), Some(10)], Some("uneven-memory n3")),
            (lru, 9, [None, Some(10), None], Some("uneven-memory n2")),
            (lru, 4, [Some(100), Some(100), Some(10)], None),
            (none, 9, [Some(100), Some(100), Some(10)], None),
        ] {
            let health = |limit: Option<u64>| NodeHealthReport {
                memory_bytes: used * MIB,
                memory_bytes_max: limit.map(|limit| limit * MIB),
                ..NodeHealthReport::default()
            };
            let found = warning_texts(&three_node_inputs(policy, limits.map(health)));
            assert_eq!(found, Vec::from_iter(expected), "{policy} {used} {limits:?}");
        }
    }

    #[test]
    fn memory_limit_protects_only_nodes_that_share_a_shard() {
        let limited = NodeHealthReport { memory_bytes_max: Some(MIB), ..NodeHealthReport::default() };
        let nodes = [limited, NodeHealthReport::default(), NodeHealthReport::default()];
        let mut observed = three_node_inputs(EvictionPolicy::AllKeysLru, nodes);
        observed.hosts = [vec![NodeId(1), NodeId(2)], vec![NodeId(3)]].into();
        assert_eq!(warning_texts(&observed), ["no-memory-limit n3"]);
    }

    #[test]
    fn wrong_redis_cluster_port_warning_names_the_right_port() {
        let next = |redis: [Option<u16>; 3]| {
            let nodes = [0, 1, 2].map(|at: u16| {
                let ports = ClientPorts { http: 7301 + at, redis_cluster: redis[usize::from(at)] };
                NodeHealthReport { ports: Some(ports), ..NodeHealthReport::default() }
            });
            find_warnings(&three_node_inputs(EvictionPolicy::NoEviction, nodes)).pop().map(|warning| warning.advice)
        };
        assert_eq!(next([None, None, None]), None);
        assert_eq!(next([Some(7601), Some(7602), Some(7603)]), None);
        let restart = |text: &str| Some(format!("restart {text}"));
        let (first, third) = ("n1 with `--redis-cluster HOST:7601`", "n3 with `--redis-cluster HOST:7603`");
        assert_eq!(next([Some(7601), Some(7602), None]), restart(third));
        assert_eq!(next([Some(6379), Some(7602), Some(7603)]), restart(first));
        assert_eq!(next([None, Some(7602), None]), restart(&format!("{first}, {third}")));
    }
}
