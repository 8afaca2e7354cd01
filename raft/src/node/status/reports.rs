//! What the nodes of the cluster tell of themselves: enough for any node to say how each of them
//! does, without asking anyone, also where nobody leads.
//!
//! Zone and build come with the handshake, disk and replicas with the exchange of each second. What
//! a node said last stays until it says something else, and its age with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::api::{NodeFacts, NodeStatus, ShardFacts};
use super::placement::policy::ClusterState;
use super::{Inner, Node};
use crate::command::meta::ShardRecord;
use crate::limits;
use crate::shard::Shard;
use crate::transport::exchange::{Exchange, ReplicaFacts};
use crate::transport::peer::Peer;
use crate::types::{GroupId, NodeId, Release, ReplicaId, Role, ShardId};

/// The version of this program.
pub(super) const BUILD: &str = env!("CARGO_PKG_VERSION");

/// Returns the release that this program is of.
pub(super) fn release() -> Release {
    Release::of(BUILD).expect("a version has numbers")
}

/// What the peers told last.
#[derive(Debug, Default)]
pub(super) struct PeerReports {
    told: Mutex<BTreeMap<NodeId, PeerReport>>,
}

#[derive(Clone, Debug)]
struct PeerReport {
    at: Instant,
    disk_free_bytes: u64,
    disk_total_bytes: u64,
    replicas: Vec<ReplicaFacts>,
}

impl PeerReports {
    /// Takes what a peer tells.
    pub(super) fn hear(&self, node: NodeId, exchange: &Exchange) {
        let mut told = self.told();
        told.insert(
            node,
            PeerReport {
                at: Instant::now(),
                disk_free_bytes: exchange.disk_free_bytes,
                disk_total_bytes: exchange.disk_total_bytes,
                replicas: exchange.replicas.clone(),
            },
        );
        // Nodes that have left the cluster are silent: they go first.
        while limits::NODES_MAX < told.len() {
            let oldest = told.iter().min_by_key(|(_, told)| told.at).map(|(node, _)| *node);
            told.remove(&oldest.expect("there are some"));
        }
    }

    #[cfg(test)]
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.told().contains_key(&node)
    }

    fn told(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerReport>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// Returns what is known here of every node of the cluster, by id, without asking anyone.
    pub fn facts(&self) -> Vec<NodeFacts> {
        self.inner.node_facts()
    }

    /// Returns what is known here of every shard of the cluster, by id, without asking anyone.
    pub fn shards(&self) -> Vec<ShardFacts> {
        self.inner.shard_facts()
    }
}

impl Inner {
    /// Returns what is known here of every node of the cluster, this one included, by id.
    pub(super) fn node_facts(&self) -> Vec<NodeFacts> {
        let (me, table) = (self.me(), self.table());
        let of = |status: NodeStatus| {
            let mut facts = match status.node {
                node if node == me => self.own_facts(),
                node => self.peer_facts(node, status.heard_ms_ago),
            };
            // One that has not said is where it was.
            let record = table.meta().nodes().get(&status.node).filter(|_| facts.zone.is_empty());
            if let Some(record) = record {
                facts.zone.clone_from(&record.zone);
            }
            facts
        };
        let mut nodes: Vec<_> = self.node_statuses().into_iter().map(of).collect();
        find_lags(&mut nodes);
        nodes
    }

    fn shard_facts(&self) -> Vec<ShardFacts> {
        let (nodes, table) = (self.node_facts(), self.table());
        let peer = |node| self.transport().peer(node);
        let in_touch = |node| peer(node).is_none_or(|peer| peer.unreachable().is_none());
        let of = |(shard, record): (&ShardId, &ShardRecord)| {
            let replica = |node: &NodeId| {
                let facts = nodes.iter().find(|facts| facts.node == *node);
                let told =
                    facts.and_then(|it| it.replicas.iter().find(|it| it.group == record.group));
                (*node, facts.and_then(|facts| facts.told_ms_ago), told.cloned())
            };
            let keepers: Vec<NodeId> =
                table.meta().replicas(*shard).into_iter().map(ReplicaId::node).collect();
            let leads = |node: &&NodeId| {
                let fresh = nodes.iter().find(|it| it.node == **node && it.is_fresh());
                let replicas = fresh.map(|facts| &facts.replicas[..]).unwrap_or_default();
                replicas.iter().any(|it| it.group == record.group && it.leads) && in_touch(**node)
            };
            let leader = keepers.iter().find(leads).copied();
            ShardFacts { shard: *shard, leader, replicas: keepers.iter().map(replica).collect() }
        };
        table.meta().shards().iter().map(of).collect()
    }

    /// Returns the shards that a node leads by its own word, if it has said anything lately.
    pub(super) fn led_by(&self, node: NodeId) -> Vec<ShardId> {
        let facts = self.node_facts().into_iter().find(|it| it.node == node && it.is_fresh());
        let replicas = facts.map(|facts| facts.replicas).unwrap_or_default().into_iter();
        replicas.filter(|replica| replica.leads).map(|replica| replica.group.shard).collect()
    }

    /// Returns what placement goes by: who can be reached from here, and how much there is of what.
    pub(super) fn cluster_state(&self) -> ClusterState {
        let peers = self.transport().peers().into_iter().filter(Peer::is_connected);
        let reachable = peers.map(|peer| peer.node()).chain([self.me()]).collect();
        let (mut bytes, mut free_bytes) = (BTreeMap::new(), BTreeMap::new());
        let mut ailing = BTreeSet::new();
        for facts in self.node_facts() {
            if 0 < facts.disk_total_bytes {
                free_bytes.insert(facts.node, facts.disk_free_bytes);
            }
            let halted = facts.replicas.iter().any(|it| it.role == Role::Halted);
            if facts.is_fresh() && halted || self.leaders.is_full(facts.node) {
                ailing.insert(facts.node);
            }
            for replica in &facts.replicas {
                let most: &mut u64 = bytes.entry(replica.group.shard).or_default();
                *most = replica.bytes.max(*most);
            }
        }
        ClusterState { reachable, bytes, ailing, free_bytes }
    }

    fn own_facts(&self) -> NodeFacts {
        let space = self.directory.space();
        NodeFacts {
            node: self.me(),
            zone: self.config.zone.clone().unwrap_or_default(),
            build: BUILD.to_owned(),
            heard_ms_ago: Some(0),
            told_ms_ago: Some(0),
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            replicas: self.replica_facts(),
            lag_entries: None,
        }
    }

    fn peer_facts(&self, node: NodeId, heard_ms_ago: Option<u64>) -> NodeFacts {
        let announced = self.transport().peer(node).as_ref().and_then(Peer::announced);
        let (zone, build) = announced.map(|it| (it.zone, it.build)).unwrap_or_default();
        let told = self.peer_reports.told().get(&node).cloned();
        let age =
            |told: &PeerReport| u64::try_from(told.at.elapsed().as_millis()).unwrap_or(u64::MAX);
        NodeFacts {
            node,
            zone,
            build,
            heard_ms_ago,
            told_ms_ago: told.as_ref().map(age),
            disk_free_bytes: told.as_ref().map_or(0, |told| told.disk_free_bytes),
            disk_total_bytes: told.as_ref().map_or(0, |told| told.disk_total_bytes),
            replicas: told.map(|told| told.replicas).unwrap_or_default(),
            lag_entries: None,
        }
    }

    /// Returns what peers are told of the replicas here, those that cannot be opened included.
    pub(super) fn replica_facts(&self) -> Vec<ReplicaFacts> {
        let (me, table) = (self.me(), self.table());
        let mut facts: Vec<_> = self.shards().iter().map(|it| self.facts_of(it)).collect();
        let absent: Vec<ShardId> = self.absent().keys().copied().collect();
        facts.extend(absent.into_iter().filter_map(|shard| {
            let replicas = table.meta().replicas(shard);
            Some(ReplicaFacts {
                group: table.record(shard)?.group,
                replica: replicas.into_iter().find(|replica| replica.node() == me)?,
                role: Role::Halted,
                leads: false,
                log_time: None,
                last: None,
                applied: None,
                bytes: 0,
                keys: 0,
                behind: Vec::new(),
            })
        }));
        facts.sort_by_key(|facts| facts.group);
        facts
    }

    fn facts_of(&self, shard: &Shard) -> ReplicaFacts {
        let role = shard.role();
        let followers = shard.followers().unwrap_or_default().into_iter();
        let behind = followers.filter(|it| 0 < it.lag_entries).take(limits::NODES_MAX);
        let (applied, bytes, keys) = {
            let content = shard.content();
            (content.position, content.state.bytes(), content.state.keys())
        };
        ReplicaFacts {
            group: shard.group(),
            replica: shard.me(),
            role,
            leads: role == Role::Leader && self.is_confirmed(shard),
            log_time: shard.time().current(),
            last: shard.log().state().last.map(|last| last.index),
            applied: applied.map(|applied| applied.index),
            bytes,
            keys,
            behind: behind.map(|it| (it.replica, it.lag_entries)).collect(),
        }
    }
}

/// Finds how far each node is behind the leaders of its replicas.
///
/// The leaders say so: two positions that two nodes told at different moments would differ by all
/// that was written between them.
fn find_lags(nodes: &mut [NodeFacts]) {
    let fresh = nodes.iter().filter(|node| node.is_fresh());
    let leaders = fresh.flat_map(|node| &node.replicas).filter(|replica| replica.leads);
    let behind: BTreeMap<GroupId, BTreeMap<ReplicaId, u64>> =
        leaders.map(|leader| (leader.group, leader.behind.iter().copied().collect())).collect();
    for node in nodes {
        let lag = |it: &ReplicaFacts| {
            behind.get(&it.group).map(|behind| behind.get(&it.replica).copied().unwrap_or(0))
        };
        node.lag_entries = node.replicas.iter().filter_map(lag).max();
    }
}
