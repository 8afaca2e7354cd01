//! The one record of facts that the rules judge.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::report::ClusterReport;
use crate::api::cluster::{ClusterView, NodeDetails};
use crate::api::diagnostics::Diagnostics;

/// What is known of a cluster. The default is to know nothing.
#[derive(Clone, Debug, Default)]
pub struct HealthFacts {
    /// The merged views of all nodes.
    pub status: ClusterReport,
    /// All nodes, as one node knows them.
    pub members: Vec<NodeDetails>,
    /// The nodes that responded, by id.
    pub nodes: Vec<NodeFacts>,
    /// What the nodes have lately told their peers, by id.
    pub reports: BTreeMap<u32, NodeHealth>,
    /// The sets of nodes that host a data shard together.
    pub hosts: BTreeSet<Vec<u32>>,
    /// The eviction policy, unless the cluster evicts nothing.
    pub eviction_policy: Option<String>,
    /// Whether a restore has begun and not finished.
    pub is_restoring: bool,
    /// The store that the cluster follows, if it does.
    pub following: Option<FollowedSource>,
    /// The last stale read or lost write that each node's probe saw.
    pub probe_violations: BTreeMap<u32, String>,
    /// The tables of sessions.
    pub session_tables: Vec<TableUsage>,
    /// The tables of idempotency records.
    pub idempotency_tables: Vec<TableUsage>,
    /// The tokens of the enabled users.
    pub tokens: TokenLifetimes,
    /// Whether findings may name users. Those in a view or a bundle may not: others than administrators read them.
    pub may_name_users: bool,
    /// Whether to include findings that would be noise on a developer's machine.
    pub is_production: bool,
}

/// A Redis that a cluster follows, or the cluster whose standby it is.
#[derive(Clone, Debug)]
pub struct FollowedSource {
    /// The source, as the operator knows it.
    pub name: String,
    /// How far the cluster is behind. `None`: it has no whole copy.
    pub lag_ms: Option<u64>,
}

/// What one node answered.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    /// Where the node was asked.
    pub endpoint: String,
    /// The node's view of the cluster.
    pub view: ClusterView,
    /// The node's facts about itself and its machine, or why the request for them failed.
    pub diagnostics: Result<Diagnostics, String>,
    /// When the node read its clock: between these milliseconds since the collection began.
    pub asked_ms: RangeInclusive<u64>,
}

/// What a node tells its peers each second.
#[derive(Clone, Debug, Default)]
pub struct NodeHealth {
    /// The size of the node's data.
    pub memory_bytes: u64,
    /// The node's `memory_max`, if any.
    pub memory_bytes_max: Option<u64>,
    /// Whether the node refuses writes that add data.
    pub is_memory_full: bool,
    /// Keys that the node has recently evicted while it served an import.
    pub import_evicted_keys: u64,
    /// Where the node serves clients, once it does.
    pub ports: Option<PortFacts>,
    /// Whether the node holds an upgrade open.
    pub holds_upgrade: bool,
    /// Whether a snapshot has lately failed for lack of disk space.
    pub lacks_snapshot_space: bool,
    /// Fingerprints of the cluster tokens that the node accepts, first the one that it uses. Empty if it does not say.
    pub token_fingerprints: Vec<u64>,
}

/// The ports that clients are redirected to.
#[derive(Clone, Copy, Debug)]
pub struct PortFacts {
    /// The port for HTTP clients.
    pub http: u16,
    /// The port for Redis Cluster clients, if open.
    pub redis_cluster: Option<u16>,
}

/// The size of one shard's table of sessions, or of its table of idempotency records.
#[derive(Clone, Copy, Debug)]
pub struct TableUsage {
    /// The shard.
    pub shard: u32,
    /// The table's size.
    pub bytes: u64,
    /// The size from which the table refuses new items.
    pub bytes_max: u64,
}

/// The milliseconds that users' tokens have left, by user and name. A token that was rotated counts as its successor.
#[derive(Clone, Debug, Default)]
pub struct TokenLifetimes {
    by_name: BTreeMap<(String, String), u64>,
    /// False also if the users could not be read.
    pub(super) is_without_users: bool,
}

impl TokenLifetimes {
    /// Returns the tokens of a cluster that is known to have no enabled user.
    pub fn without_users() -> Self {
        Self { is_without_users: true, ..Self::default() }
    }

    /// Adds a token. `left_ms` is 0 if the token has expired, and `None` if it is valid until revoked.
    pub fn add(&mut self, user: &str, name: &str, left_ms: Option<u64>) {
        let longest_ms = self.by_name.entry((user.to_owned(), name.to_owned())).or_default();
        *longest_ms = left_ms.unwrap_or(u64::MAX).max(*longest_ms);
    }

    /// Returns the user, name and milliseconds left of each valid token that will expire.
    pub fn ending(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        let ending = self.by_name.iter().filter(|(_, left_ms)| (1..u64::MAX).contains(*left_ms));
        ending.map(|((user, name), left_ms)| (&**user, &**name, *left_ms))
    }
}

impl NodeFacts {
    /// Returns `n1`, or the endpoint of a node that belongs to no cluster yet.
    pub(super) fn name(&self) -> String {
        self.view.node.map_or_else(|| self.endpoint.clone(), |id| format!("n{id}"))
    }
}

impl HealthFacts {
    /// Returns the nodes that gave their diagnostics.
    pub(super) fn diagnosed(&self) -> impl Iterator<Item = (&NodeFacts, &Diagnostics)> + Clone {
        self.nodes.iter().filter_map(|node| Some((node, node.diagnostics.as_ref().ok()?)))
    }

    /// Whether only this machine can reach the cluster, as with `steadfast dev`.
    pub fn is_on_loopback(&self) -> bool {
        let mut advertised = self.status.nodes.iter().flat_map(|node| node.http.iter().chain([&node.peer]));
        let settings = self.diagnosed().map(|(_, it)| &it.settings);
        let listening = settings.flat_map(|it| {
            ["http", "peer", "redis", "redis_cluster", "memcached", "sentinel"].map(|name| it.get(name))
        });
        advertised.all(|it| is_loopback(it)) && listening.flatten().all(|it| it.is_empty() || is_loopback(it))
    }
}

/// `address` is `host:port`, with or without a scheme.
fn is_loopback(address: &str) -> bool {
    let authority = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}
