//! Warnings: conditions that cost writes or data although every node is ready. They are a pure
//! function of the nodes' reports, and status and log show the same ones.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::types::NodeId;
use steadfast_state::entry::eviction::Policy;

use crate::node::join_ids;
use crate::transport::exchange::{Health, Ports};

/// Something that an operator should fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// Its kind, for scripts. A node reports at most one warning of each.
    pub code: &'static str,
    /// The nodes that cause it, ascending.
    pub nodes: Vec<NodeId>,
    /// What is wrong, and its effect.
    pub what: String,
    /// What to do.
    pub next: String,
}

/// The input of [`find`].
#[derive(Clone, Debug)]
pub(super) struct Observed {
    pub(super) policy: Policy,
    /// The nodes that have reported lately.
    pub(super) nodes: BTreeMap<NodeId, Health>,
    /// The sets of nodes that host a data shard together.
    pub(super) hosts: BTreeSet<Vec<NodeId>>,
}

/// Returns all warnings, the most urgent first.
pub(super) fn find(observed: &Observed) -> Vec<Warning> {
    let checks = [memory_full, import_evicted, uneven_memory, no_memory_limit, redis_cluster_port];
    checks.into_iter().filter_map(|check| check(observed)).collect()
}

impl Observed {
    /// Returns the nodes that match, if any do.
    fn matching(&self, matches: impl Fn(NodeId, &Health) -> bool) -> Option<Vec<NodeId>> {
        let nodes = self.nodes.iter().filter(|(node, health)| matches(**node, health));
        Some(nodes.map(|(node, _)| *node).collect::<Vec<_>>()).filter(|nodes| !nodes.is_empty())
    }

    /// Returns the memory limits of the nodes that host a data shard of `node`, its own included.
    fn limits_beside(&self, node: NodeId) -> impl Iterator<Item = Option<u64>> {
        let hosts = self.hosts.iter().filter(move |hosts| hosts.contains(&node)).flatten();
        hosts.filter_map(|host| self.nodes.get(host)).map(|health| health.memory_bytes_max)
    }

    /// Returns the lowest memory limit of these nodes, as text.
    fn lowest_limit(&self, nodes: &[NodeId]) -> Option<String> {
        let bytes = nodes.iter().filter_map(|node| self.nodes.get(node)?.memory_bytes_max).min()?;
        Some(format!("memory_max = {}.{}MiB", bytes >> 20, (bytes % (1 << 20) * 10) >> 20))
    }

    fn evicts(&self) -> bool {
        self.policy != Policy::NoEviction
    }
}

fn memory_full(observed: &Observed) -> Option<Warning> {
    let nodes = observed.matching(|_, health| health.is_memory_full)?;
    let (names, limit) = (join_ids(&nodes), observed.lowest_limit(&nodes)?);
    let mut what =
        format!("memory is full on {names} ({limit}): shards led there refuse more data");
    let next = if observed.evicts() {
        what += &format!(", because {} cannot evict enough", observed.policy);
        "raise --memory-limit or --memory-max, or delete keys: `steadfast keys --big` lists the \
         largest"
    } else {
        "delete keys, raise --memory-limit or --memory-max, or evict: `steadfast cluster eviction \
         s3-fifo`"
    };
    Some(Warning { code: "memory-full", nodes, what, next: next.to_owned() })
}

fn import_evicted(observed: &Observed) -> Option<Warning> {
    let nodes = observed.matching(|_, health| 0 < health.import_evicted_keys)?;
    let keys = observed.nodes.values().map(|health| health.import_evicted_keys).max()?;
    let what = format!(
        "at least {keys} keys were evicted during a recent import, so imported keys may be missing"
    );
    let next = "see `steadfast cache status`; raise --memory-limit, --memory-max or the \
                namespace's quota, and import again";
    Some(Warning { code: "import-evicted", nodes, what, next: next.to_owned() })
}

/// Replicas are identical, so the node with the least memory decides what all of them keep.
fn uneven_memory(observed: &Observed) -> Option<Warning> {
    let is_small = |node, health: &Health| {
        let Some(own) = health.memory_bytes_max else { return false };
        let is_much_more = |other: Option<u64>| other.is_none_or(|other| own < other - other / 4);
        // From half full, which is before the first key is evicted.
        own / 2 < health.memory_bytes && observed.limits_beside(node).any(is_much_more)
    };
    let nodes = observed.matching(is_small).filter(|_| observed.evicts())?;
    let (names, limit) = (join_ids(&nodes), observed.lowest_limit(&nodes)?);
    let what = format!(
        "memory is lower on {names} ({limit}) than on other nodes: all replicas evict what does \
         not fit there"
    );
    let next = format!("restart {names} with the --memory-limit or --memory-max of the others");
    Some(Warning { code: "uneven-memory", nodes, what, next })
}

fn no_memory_limit(observed: &Observed) -> Option<Warning> {
    let is_unlimited = |node, health: &Health| {
        health.memory_bytes_max.is_none() && observed.limits_beside(node).all(|it| it.is_none())
    };
    let nodes = observed.matching(is_unlimited).filter(|_| observed.evicts())?;
    let what = format!(
        "no memory limit is set on {}: {} evicts nothing, and the data grows until memory runs out",
        join_ids(&nodes),
        observed.policy
    );
    let next = "restart one node at a time with a limit, such as `--memory-limit 4GiB`";
    Some(Warning { code: "no-memory-limit", nodes, what, next: next.to_owned() })
}

/// A node derives its peers' Redis Cluster ports from their HTTP ports, by its own offset.
fn redis_cluster_port(observed: &Observed) -> Option<Warning> {
    let offset = |ports: Ports| Some(i32::from(ports.redis_cluster?) - i32::from(ports.http));
    let offsets: Vec<i32> = observed.nodes.values().filter_map(|it| offset(it.ports?)).collect();
    let count = |offset: &&i32| offsets.iter().filter(|other| other == offset).count();
    // Of equally common ones, that of the first node.
    let usual = *offsets.iter().rev().max_by_key(count)?;
    let differs = |ports: Ports| offset(ports) != Some(usual);
    let nodes = observed.matching(|_, health| health.ports.is_some_and(differs))?;
    let what = format!(
        "Redis Cluster clients are redirected to a port that is not open on {}, so some of their \
         commands fail",
        join_ids(&nodes)
    );
    let fix = |node: &NodeId| {
        let port = i32::from(observed.nodes.get(node)?.ports?.http) + usual;
        Some(format!("{node} with `--redis-cluster HOST:{port}`"))
    };
    let next = format!("restart {}", nodes.iter().filter_map(fix).collect::<Vec<_>>().join(", "));
    Some(Warning { code: "redis-cluster-port", nodes, what, next })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Nodes 1 to 3, which host all shards.
    fn observed(policy: Policy, nodes: [Health; 3]) -> Observed {
        let ids = [1, 2, 3].map(NodeId);
        Observed { policy, nodes: ids.into_iter().zip(nodes).collect(), hosts: [ids.into()].into() }
    }

    fn found(observed: &Observed) -> Vec<String> {
        find(observed).iter().map(|it| format!("{} {}", it.code, join_ids(&it.nodes))).collect()
    }

    #[test]
    fn memory_warnings_follow_the_policy_and_the_limits() {
        let (lru, none) = (Policy::AllKeysLru, Policy::NoEviction);
        for (policy, used, limits, expected) in [
            (none, 9, [None, None, None], None),
            (lru, 9, [None, None, None], Some("no-memory-limit n1, n2, n3")),
            (lru, 9, [Some(10), Some(10), Some(12)], None),
            (lru, 9, [Some(100), Some(100), Some(10)], Some("uneven-memory n3")),
            (lru, 9, [None, Some(10), None], Some("uneven-memory n2")),
            (lru, 4, [Some(100), Some(100), Some(10)], None),
            (none, 9, [Some(100), Some(100), Some(10)], None),
        ] {
            let health = |limit: Option<u64>| Health {
                memory_bytes: used * MIB,
                memory_bytes_max: limit.map(|limit| limit * MIB),
                ..Health::default()
            };
            let found = found(&observed(policy, limits.map(health)));
            assert_eq!(found, Vec::from_iter(expected), "{policy} {used} {limits:?}");
        }
    }

    #[test]
    fn a_limit_protects_only_nodes_that_share_a_shard() {
        let limited = Health { memory_bytes_max: Some(MIB), ..Health::default() };
        let nodes = [limited, Health::default(), Health::default()];
        let mut observed = observed(Policy::AllKeysLru, nodes);
        observed.hosts = [vec![NodeId(1), NodeId(2)], vec![NodeId(3)]].into();
        assert_eq!(found(&observed), ["no-memory-limit n3"]);
    }

    #[test]
    fn a_missing_or_shifted_port_is_named_with_the_right_one() {
        let next = |redis: [Option<u16>; 3]| {
            let nodes = [0, 1, 2].map(|at: u16| {
                let ports = Ports { http: 7301 + at, redis_cluster: redis[usize::from(at)] };
                Health { ports: Some(ports), ..Health::default() }
            });
            find(&observed(Policy::NoEviction, nodes)).pop().map(|warning| warning.next)
        };
        assert_eq!(next([None, None, None]), None);
        assert_eq!(next([Some(7601), Some(7602), Some(7603)]), None);
        let restart = |text: &str| Some(format!("restart {text}"));
        let (first, third) =
            ("n1 with `--redis-cluster HOST:7601`", "n3 with `--redis-cluster HOST:7603`");
        assert_eq!(next([Some(7601), Some(7602), None]), restart(third));
        assert_eq!(next([Some(6379), Some(7602), Some(7603)]), restart(first));
        assert_eq!(next([None, Some(7602), None]), restart(&format!("{first}, {third}")));
    }
}
