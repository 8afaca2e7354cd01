//! What nodes report of themselves: zone and build in the handshake, disk and replicas in the
//! exchange of each second. The last report is kept, with its age.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, Role, ShardId};
use steadfast_state::entry::meta::ShardRecord;
use tokio::time::Instant;

use super::Monitor;
use crate::cluster::placement::policy::ClusterState;
use crate::node::api::{NodeFacts, NodeStatus, ShardFacts};
use crate::node::{BUILD, elapsed_ms};
use crate::replica::Shard;
use crate::transport::exchange::{Exchange, Health, ReplicaFacts};
use crate::transport::peer::Peer;
use crate::transport::refusal::Refusal;

/// The latest report of each peer.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    latest: Mutex<BTreeMap<NodeId, PeerReport>>,
}

#[derive(Clone, Debug)]
struct PeerReport {
    at: Instant,
    disk_free_bytes: u64,
    disk_total_bytes: u64,
    replicas: Vec<ReplicaFacts>,
    health: Option<Health>,
}

impl PeerReports {
    pub(crate) fn hear(&self, node: NodeId, exchange: &Exchange) {
        let Exchange { disk_free_bytes, disk_total_bytes, .. } = *exchange;
        let (at, replicas, health) =
            (Instant::now(), exchange.replicas.clone(), exchange.health.clone());
        let mut latest = self.latest();
        latest.insert(node, PeerReport { at, disk_free_bytes, disk_total_bytes, replicas, health });
        // Nodes that have left the cluster are silent: they go first.
        while limits::NODES_MAX < latest.len() {
            let oldest = latest.iter().min_by_key(|(_, report)| report.at).map(|(node, _)| *node);
            latest.remove(&oldest.expect("there are some"));
        }
    }

    /// Returns the health of the peers that have reported it lately.
    pub(super) fn health(&self) -> BTreeMap<NodeId, Health> {
        let latest = self.latest();
        let fresh = latest.iter().filter(|(_, it)| it.at.elapsed() < limits::PEER_SILENCE_MAX);
        fresh.filter_map(|(node, report)| Some((*node, report.health.clone()?))).collect()
    }

    #[cfg(test)]
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.latest().contains_key(&node)
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerReport>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitor {
    /// Makes this node's report for a peer.
    pub(crate) fn make_exchange(&self) -> Exchange {
        let space = self.ctx.directory.space();
        Exchange {
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            replicas: self.replica_reports(),
            standing: self.leaders.eligibility(),
            moves: self.leaders.tell(),
            health: Some(self.health()),
            ..self.ctx.directory.exchange()
        }
    }

    /// Takes in a peer's report, or says why the peer must stop.
    pub(crate) fn take_exchange(&self, node: NodeId, exchange: &Exchange) -> Result<(), Refusal> {
        self.ctx.directory.hear(node, exchange)?;
        // Log times first: with a majority of clocks, a shard without log time would take theirs.
        for replica in &exchange.replicas {
            if let (Some(shard), Some(time)) =
                (self.replicas.of_group(replica.group), replica.log_time)
            {
                shard.time().observe_received(time);
            }
        }
        self.peer_reports.hear(node, exchange);
        self.leaders.hear(node, exchange.standing, &exchange.moves);
        self.replicas.observe_clock(node, exchange.wall_ms);
        Ok(())
    }

    /// Returns why a connected peer is not ready, if its release says so.
    pub(crate) fn why_peer_unready(&self, peer: &Peer) -> Option<String> {
        // A report from before the connection may be that of an earlier process.
        let age_max = peer.connected_for().filter(|_| peer.reports_health())?;
        let age_max = age_max.min(limits::PEER_SILENCE_MAX);
        match self.peer_reports.latest().get(&peer.node()) {
            Some(report) if report.at.elapsed() <= age_max => {
                report.health.as_ref()?.unready.clone()
            }
            Some(_) | None => Some("it has not reported its state yet".into()),
        }
    }

    pub(crate) fn node_reports(&self) -> Vec<NodeFacts> {
        let (me, table) = (self.ctx.me(), self.ctx.table());
        let of = |status: NodeStatus| {
            let mut facts = match status.node {
                node if node == me => self.own_report(),
                node => self.peer_report(node, status.heard_ms_ago),
            };
            // A node that names no zone keeps the one in the map.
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

    pub(crate) fn shard_reports(&self) -> Vec<ShardFacts> {
        let (nodes, table) = (self.node_reports(), self.ctx.table());
        let peer = |node| self.ctx.transport().peer(node);
        let in_touch = |node| peer(node).is_none_or(|peer| peer.unreachable().is_none());
        let of = |(shard, record): (&ShardId, &ShardRecord)| {
            let replica = |node: &NodeId| {
                let facts = nodes.iter().find(|facts| facts.node == *node);
                let report =
                    facts.and_then(|it| it.replicas.iter().find(|it| it.group == record.group));
                (*node, facts.and_then(|facts| facts.told_ms_ago), report.cloned())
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

    /// Returns the shards that a node leads according to its report, if that is fresh.
    pub(crate) fn led_by(&self, node: NodeId) -> Vec<ShardId> {
        let facts = self.node_reports().into_iter().find(|it| it.node == node && it.is_fresh());
        let replicas = facts.map(|facts| facts.replicas).unwrap_or_default().into_iter();
        replicas.filter(|replica| replica.leads).map(|replica| replica.group.shard).collect()
    }

    /// Returns the input for placement: reachable nodes, shard sizes, free disk space.
    pub(crate) fn cluster_state(&self) -> ClusterState {
        let peers = self.ctx.transport().peers().into_iter().filter(Peer::is_connected);
        let reachable = peers.map(|peer| peer.node()).chain([self.ctx.me()]).collect();
        let (mut bytes, mut free_bytes) = (BTreeMap::new(), BTreeMap::new());
        let mut ailing = BTreeSet::new();
        for facts in self.node_reports() {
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

    fn own_report(&self) -> NodeFacts {
        let space = self.ctx.directory.space();
        NodeFacts {
            node: self.ctx.me(),
            zone: self.ctx.config.zone.clone().unwrap_or_default(),
            build: BUILD.to_owned(),
            heard_ms_ago: Some(0),
            told_ms_ago: Some(0),
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            replicas: self.replica_reports(),
            lag_entries: None,
        }
    }

    fn peer_report(&self, node: NodeId, heard_ms_ago: Option<u64>) -> NodeFacts {
        let announced = self.ctx.transport().peer(node).as_ref().and_then(Peer::announced);
        let (zone, build) = announced.map(|it| (it.zone, it.build)).unwrap_or_default();
        let report = self.peer_reports.latest().get(&node).cloned();
        NodeFacts {
            node,
            zone,
            build,
            heard_ms_ago,
            told_ms_ago: report.as_ref().map(|report| elapsed_ms(report.at)),
            disk_free_bytes: report.as_ref().map_or(0, |report| report.disk_free_bytes),
            disk_total_bytes: report.as_ref().map_or(0, |report| report.disk_total_bytes),
            replicas: report.map(|report| report.replicas).unwrap_or_default(),
            lag_entries: None,
        }
    }

    /// Reports the local replicas, including those that cannot be opened.
    fn replica_reports(&self) -> Vec<ReplicaFacts> {
        let (me, table) = (self.ctx.me(), self.ctx.table());
        let mut facts: Vec<_> =
            self.replicas.all().iter().map(|it| self.replica_report(it)).collect();
        let absent = self.replicas.absent_shards();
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

    fn replica_report(&self, shard: &Shard) -> ReplicaFacts {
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
            leads: role == Role::Leader && self.replicas.is_confirmed(shard),
            log_time: shard.time().current(),
            last: shard.log().state().last.map(|last| last.index),
            applied: applied.map(|applied| applied.index),
            bytes,
            keys,
            behind: behind.map(|it| (it.replica, it.lag_entries)).collect(),
        }
    }
}

/// Fills in each node's lag from the leaders' reports. Comparing two nodes' log positions would
/// count what was written between their reports.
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
