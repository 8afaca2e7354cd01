//! What nodes report of themselves: zone and build in the handshake, disk and replicas in the
//! exchange of each second. The last report is kept, with its age.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use parking_lot::Mutex;
use steadfast_codec::types::{BootNumber, GroupId, NodeId, ReplicaId, ReplicaRole, ShardId, SlotMapEpoch};
use steadfast_codec::{CollectMap, layout, limits};
use steadfast_io::transport::exchange::{
    ClientPorts, NodeHazards, NodeHealthReport, NodeLoad, NodeWork, PeerStatusMessage, ReplicaReport,
};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_io::transport::refusal::ConnectionRefusal;
use steadfast_raft::node::api::{NodeReachability, NodeReport, RedisNode, ShardReport};
use steadfast_raft::node::{BUILD_VERSION, HELD_UPGRADE_SUFFIX, elapsed_ms, is_age_within};
use steadfast_raft::replica::Shard;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::entry::node_groups::NodeGroups;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::runtime::watch;
use tokio::time::Instant;

use super::StatusMonitor;
use crate::placement::facts::PlacementFacts;
use crate::placement::{node_groups, policy};

/// What a node can borrow is judged in so many steps, so that its limit does not change with each write.
const LOAN_STEPS: u64 = 16;

#[derive(Default)]
pub struct PeerReports {
    latest: Mutex<BTreeMap<NodeId, ReceivedPeerReport>>,
    /// The peer that has last reported a newer cluster map than this node's, and the version of that map.
    newer_map: watch::LatestValueSender<(NodeId, SlotMapEpoch)>,
}

#[derive(Clone, Debug)]
struct ReceivedPeerReport {
    received_at: Instant,
    disk_free_bytes: u64,
    disk_total_bytes: u64,
    replicas: Vec<ReplicaReport>,
    health: NodeHealthReport,
    hazards: NodeHazards,
    load: NodeLoad,
    /// The peer's Redis address, from its last report that had one.
    redis_address: Option<String>,
    /// The offset of the peer's Sentinel port, from its last report that had one.
    sentinel_offset: Option<u16>,
    /// The peer's ports, from its last report that had them.
    ports: Option<ClientPorts>,
    /// What a cache on the peer may borrow beyond its `memory_max`.
    lendable_bytes: u64,
    /// The peer's data that the eviction policy must keep.
    unevictable_bytes: u64,
    map_version: SlotMapEpoch,
}

/// The parts of which a node's limit on data is made under any eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeMemoryParts {
    pub node: NodeId,
    /// Its `memory_max`.
    pub own_bytes: u64,
    /// The most that a cache may borrow beyond that.
    pub lendable_bytes: u64,
    /// The data that the present policy must keep. The node takes writes only while that fits into `own_bytes`.
    pub unevictable_bytes: u64,
}

layout!(struct NodeMemoryParts { node, own_bytes, lendable_bytes, unevictable_bytes });

/// What decides how much the nodes may borrow. They learn of a new policy at different moments, so their limits
/// can be compared only if the same terms hold for all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoanTerms {
    pub(crate) is_borrowing: bool,
    /// The data of all nodes that the eviction policy may evict, and the rest.
    evictable_bytes: u64,
    unevictable_bytes: u64,
}

impl LoanTerms {
    /// Returns the most data that a node can hold, of the kinds that the cluster has now. What its policy must keep has to
    /// fit into `memory_max`.
    pub(crate) fn ceiling_bytes(self, memory_bytes_max: Option<u64>, lendable_bytes: u64) -> Option<u64> {
        let own_bytes = memory_bytes_max?;
        let can_give_back = |bytes: &u64| {
            u128::from(*bytes) * u128::from(self.unevictable_bytes)
                <= u128::from(own_bytes) * u128::from(self.evictable_bytes)
        };
        let loan_bytes = (1..=LOAN_STEPS).map(|step| lendable_bytes * step / LOAN_STEPS).rfind(can_give_back);
        Some(own_bytes.saturating_add(loan_bytes.filter(|_| self.is_borrowing).unwrap_or(0)))
    }
}

impl ReceivedPeerReport {
    fn ceiling_bytes(&self, terms: LoanTerms) -> Option<u64> {
        terms.ceiling_bytes(self.health.memory_bytes_max, self.lendable_bytes)
    }
}

impl PeerReports {
    pub fn record_report(&self, node: NodeId, exchange: &PeerStatusMessage) {
        let PeerStatusMessage { disk_free_bytes, disk_total_bytes, lendable_bytes, unevictable_bytes, .. } = *exchange;
        let received_at = Instant::now();
        let replicas = exchange.replicas.clone();
        let health = exchange.health.clone();
        let mut latest = self.latest.lock();
        let ports = health.ports.or_else(|| latest.get(&node)?.ports);
        let sentinel_offset = exchange.sentinel_offset.or_else(|| latest.get(&node)?.sentinel_offset);
        let redis_address = health.redis_address.clone().or_else(|| latest.remove(&node)?.redis_address);
        let report = ReceivedPeerReport {
            received_at,
            disk_free_bytes,
            disk_total_bytes,
            replicas,
            health,
            hazards: exchange.hazards.clone(),
            load: exchange.load.clone(),
            redis_address,
            sentinel_offset,
            ports,
            lendable_bytes,
            unevictable_bytes,
            map_version: exchange.map_version,
        };
        latest.insert(node, report);
        // Nodes that have left the cluster are silent: they go first.
        while limits::NODES_MAX < latest.len() {
            let oldest = latest.iter().min_by_key(|(_, report)| report.received_at).map(|(node, _)| *node);
            latest.remove(&oldest.expect("there are some"));
        }
    }

    /// Returns the health of the peers that have reported it lately, with the memory limits that `terms` give them.
    pub(super) fn recent_health(&self, terms: LoanTerms) -> BTreeMap<NodeId, NodeHealthReport> {
        let latest = self.latest.lock();
        let fresh = latest.iter().filter(|(_, it)| it.received_at.elapsed() < limits::PEER_SILENCE_MAX);
        let health = |report: &ReceivedPeerReport| NodeHealthReport {
            memory_bytes_max: report.ceiling_bytes(terms),
            ..report.health.clone()
        };
        fresh.map(|(node, report)| (*node, health(report))).collect_map()
    }

    /// Returns the hazards, such as no disk space for snapshots, that a peer last reported.
    pub(super) fn hazards_of(&self, node: NodeId) -> NodeHazards {
        self.latest.lock().get(&node).map(|report| report.hazards.clone()).unwrap_or_default()
    }

    /// Returns the version of the cluster map that a peer last reported.
    pub fn map_version_of(&self, node: NodeId) -> Option<SlotMapEpoch> {
        self.latest.lock().get(&node).map(|report| report.map_version)
    }

    pub(crate) fn watch_newer_map(&self) -> watch::LatestValueReceiver<(NodeId, SlotMapEpoch)> {
        self.newer_map.subscribe()
    }

    /// Returns the peer that has most recently reported leading a group.
    pub fn latest_leader(&self, group: GroupId) -> Option<NodeId> {
        let latest = self.latest.lock();
        let leads =
            |report: &ReceivedPeerReport| report.replicas.iter().any(|it| it.group == group && it.is_confirmed_leader);
        latest.iter().filter(|(_, it)| leads(it)).max_by_key(|(_, it)| it.received_at).map(|(node, _)| *node)
    }

    #[cfg(feature = "test-hooks")]
    pub fn has_report_from(&self, node: NodeId) -> bool {
        self.latest.lock().contains_key(&node)
    }
}

impl fmt::Debug for PeerReports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerReports").finish_non_exhaustive()
    }
}

impl StatusMonitor {
    /// Makes this node's status report for a peer.
    pub fn build_status_exchange(&self) -> PeerStatusMessage {
        let space = self.ctx.directory.disk_space();
        PeerStatusMessage {
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            replicas: self.replica_reports(),
            eligibility: self.leaders.own_eligibility(),
            transfers: self.leaders.transfers_to_report(),
            health: self.own_health(),
            hazards: self.own_hazards(),
            load: self.replicas.threads.report(),
            arrivals: self.leaders.own_arrivals(),
            work: NodeWork { reports: self.ctx.work.own_reports() },
            lendable_bytes: self.ctx.config.settings.lendable_bytes,
            unevictable_bytes: self.replicas.unevictable_bytes(),
            map_version: self.ctx.routing_table().version(),
            sentinel_offset: self.sentinel_offset.get().copied(),
            ..self.ctx.directory.build_status_exchange()
        }
    }

    pub(crate) fn loan_terms(&self, map: &ClusterMap) -> LoanTerms {
        let (mut bytes, mut unevictable_bytes) = (self.replicas.state_bytes(), self.replicas.unevictable_bytes());
        let latest = self.peer_reports.latest.lock();
        for report in map.nodes().keys().filter_map(|node| latest.get(node)) {
            bytes += report.health.memory_bytes;
            unevictable_bytes += report.unevictable_bytes;
        }
        // A standby borrows whatever its keys are.
        let unevictable_bytes = if map.restore_cordon().is_following() { 0 } else { unevictable_bytes };
        LoanTerms {
            is_borrowing: map.eviction_policy() != EvictionPolicy::NoEviction,
            evictable_bytes: bytes.saturating_sub(unevictable_bytes),
            unevictable_bytes,
        }
    }

    /// Returns the memory of the members that have a limit, as they last reported it.
    pub fn memory_parts_of_nodes(&self) -> Vec<NodeMemoryParts> {
        let (table, settings) = (self.ctx.routing_table(), &self.ctx.config.settings);
        let own = (settings.memory_bytes_max, settings.lendable_bytes, self.replicas.unevictable_bytes());
        let latest = self.peer_reports.latest.lock();
        let parts_of = |&node: &NodeId| {
            let reported =
                || latest.get(&node).map(|it| (it.health.memory_bytes_max, it.lendable_bytes, it.unevictable_bytes));
            let (own_bytes, lendable_bytes, unevictable_bytes) =
                if node == self.ctx.node_id() { own } else { reported()? };
            Some(NodeMemoryParts { node, own_bytes: own_bytes?, lendable_bytes, unevictable_bytes })
        };
        table.cluster_map().nodes().keys().filter_map(parts_of).collect()
    }

    pub(super) fn own_ceiling_bytes(&self, terms: LoanTerms) -> Option<u64> {
        let settings = &self.ctx.config.settings;
        terms.ceiling_bytes(settings.memory_bytes_max, settings.lendable_bytes)
    }

    /// Takes in a peer's status report, or says why the peer must stop.
    pub fn receive_status_exchange(&self, node: NodeId, exchange: &PeerStatusMessage) -> Result<(), ConnectionRefusal> {
        self.ctx.directory.verify_and_record_peer_status(node, exchange)?;
        let times: BTreeMap<_, _> =
            exchange.replicas.iter().filter_map(|it| Some((it.group, it.log_time?))).collect_map();
        for shard in self.replicas.all() {
            shard.time().observe_peer(node, exchange.wall_ms, times.get(&shard.group()).copied());
        }
        self.peer_reports.record_report(node, exchange);
        // A node gets its first map from its own replica, which also shows that it has joined.
        let table = self.ctx.routing_table();
        if table.has_cluster_map() && table.version() < exchange.map_version {
            self.peer_reports.newer_map.send_replace((node, exchange.map_version));
        }
        self.ctx.work.record_peer_reports(node, &exchange.work.reports);
        self.leaders.record_peer_status(node, exchange.eligibility, &exchange.transfers);
        self.leaders.record_peer_replicas(node, &exchange.replicas);
        self.leaders.record_peer_links(node, exchange.hazards.connected_peers.iter().copied().collect());
        self.leaders.record_arrivals(node, exchange.arrivals.clone());
        Ok(())
    }

    /// Returns why a connected peer is not ready.
    pub(crate) fn why_peer_unready(&self, peer: &PeerHandle) -> Option<String> {
        // A report from before the connection may be that of an earlier process.
        let age_max = peer.connected_for()?.min(limits::PEER_SILENCE_MAX);
        match self.peer_reports.latest.lock().get(&peer.node_id()) {
            Some(report) if report.received_at.elapsed() <= age_max => report.health.unready.clone(),
            Some(_) | None => Some("it has not reported its state yet".into()),
        }
    }

    /// Whether a node is ready, and has applied the meta shard's entry at `meta_index`. With an earlier cluster map,
    /// the node may not count its new replicas yet.
    pub(crate) fn is_ready_as_of(&self, node: NodeId, meta_index: u64) -> bool {
        if node == self.ctx.node_id() {
            return self.why_not_ready().is_none();
        }
        self.peer_reports.latest.lock().get(&node).is_some_and(|report| {
            report.replicas.iter().any(|it| it.group.shard == ShardId::META && Some(meta_index) <= it.applied)
                && report.health.unready.is_none()
        })
    }

    /// Returns the nodes of the cluster map, by id, each with the Redis address that it last reported.
    pub fn redis_nodes(&self) -> Vec<RedisNode> {
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        let has_cluster_port = |ports: ClientPorts| ports.redis_cluster.is_some();
        let of = |&node: &NodeId| {
            if node == me {
                let (address, ports) = (self.redis_address.get().cloned(), self.ports.get().copied());
                return RedisNode {
                    node,
                    is_local: true,
                    is_up: !self.ctx.tasks.is_stopping(),
                    is_serving: address.is_some() && self.wants_redis_clients(),
                    address,
                    sentinel_offset: self.sentinel_offset.get().copied(),
                    ports,
                    serves_cluster_clients: ports.is_some_and(has_cluster_port) && self.wants_redis_clients(),
                    heard_ms_ago: Some(0),
                };
            }
            let peer = self.ctx.transport().peer(node).filter(PeerHandle::is_connected);
            let is_up = is_age_within(peer.and_then(|it| it.heard_ms_ago()), RedisNode::UP_SILENCE_MAX);
            let reports = self.peer_reports.latest.lock();
            let report = reports.get(&node);
            let is_serving = is_up && report.and_then(|it| it.health.redis_address.as_ref()).is_some();
            RedisNode {
                node,
                is_local: false,
                address: report.and_then(|it| it.redis_address.clone()),
                sentinel_offset: report.and_then(|it| it.sentinel_offset),
                is_up,
                is_serving,
                ports: report.and_then(|it| it.ports),
                serves_cluster_clients: is_up && report.and_then(|it| it.health.ports).is_some_and(has_cluster_port),
                heard_ms_ago: self.ctx.transport().peer(node).and_then(|it| it.heard_ms_ago()),
            }
        };
        table.cluster_map().nodes().keys().map(of).collect()
    }

    /// Returns the node groups that should replace those of `map`, if any should.
    pub fn next_node_groups(&self, map: &ClusterMap) -> Option<NodeGroups> {
        let nodes = self.redis_nodes();
        let serving = nodes.iter().filter(|it| it.serves_cluster_clients).map(|it| it.node).collect();
        let has_port = nodes.iter().filter_map(|it| Some((it.node, it.ports?.redis_cluster.is_some()))).collect_map();
        let is_at_rest = || {
            // A zone that is yet to be recorded would move replicas.
            let has_its_zone =
                |report: &NodeReport| map.nodes().get(&report.node).is_some_and(|it| it.zone == report.zone);
            policy::is_at_rest(map, &self.placement_observations()) && self.node_reports().iter().all(has_its_zone)
        };
        // An upgrade restarts each node, or replaces it.
        let is_new =
            self.ctx.directory.current_boot() == BootNumber(1) && map.operations().values().all(|it| it.node.is_none());
        node_groups::next_node_groups(map, &serving, &has_port, is_new, is_at_rest)
    }

    pub fn node_reports(&self) -> Vec<NodeReport> {
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        let of = |status: NodeReachability| {
            let mut facts = match status.node {
                node if node == me => self.own_report(),
                node => self.peer_report(node, status.heard_ms_ago),
            };
            // A node that names no zone keeps the one in the map.
            let record = table.cluster_map().nodes().get(&status.node).filter(|_| facts.zone.is_empty());
            if let Some(record) = record {
                facts.zone.clone_from(&record.zone);
            }
            facts
        };
        let mut nodes: Vec<_> = self.node_statuses().into_iter().map(of).collect();
        fill_in_lags(&mut nodes);
        nodes
    }

    pub fn shard_reports(&self) -> Vec<ShardReport> {
        let (nodes, table) = (self.node_reports(), self.ctx.routing_table());
        let peer = |node| self.ctx.transport().peer(node);
        let in_touch = |node| peer(node).is_none_or(|peer| peer.unreachable_reason().is_none());
        let of = |(shard, record): (&ShardId, &ShardRecord)| {
            let replica = |node: &NodeId| {
                let facts = nodes.iter().find(|facts| facts.node == *node);
                let report = facts.and_then(|it| it.replicas.iter().find(|it| it.group == record.group));
                (*node, facts.and_then(|facts| facts.report_age_ms), report.cloned())
            };
            let keepers: Vec<NodeId> =
                table.cluster_map().current_and_pending_replicas(*shard).into_iter().map(ReplicaId::node).collect();
            let leads = |node: &&NodeId| {
                let fresh = nodes.iter().find(|it| it.node == **node && it.is_recently_received());
                let replicas = fresh.map(|facts| &facts.replicas[..]).unwrap_or_default();
                replicas.iter().any(|it| it.group == record.group && it.is_confirmed_leader) && in_touch(**node)
            };
            let leader = keepers.iter().find(leads).copied();
            ShardReport { shard: *shard, leader, replicas: keepers.iter().map(replica).collect() }
        };
        table.cluster_map().shards().iter().map(of).collect()
    }

    /// Returns the shards that a node leads according to its status report, if that report is fresh.
    pub fn shards_led_by(&self, node: NodeId) -> Vec<ShardId> {
        let facts = self.node_reports().into_iter().find(|it| it.node == node && it.is_recently_received());
        let replicas = facts.map(|facts| facts.replicas).unwrap_or_default().into_iter();
        replicas.filter(|replica| replica.is_confirmed_leader).map(|replica| replica.group.shard).collect()
    }

    /// Returns this node, its connected peers, and theirs.
    pub fn nodes_known_to_live(&self) -> BTreeSet<NodeId> {
        let peers = self.leaders.connected_peers();
        let theirs = peers.iter().flat_map(|peer| self.peer_reports.hazards_of(*peer).connected_peers);
        theirs.chain(peers.iter().copied()).chain([self.ctx.node_id()]).collect()
    }

    /// Returns the input for placing replicas: reachable nodes, shard sizes, free disk space, load.
    pub fn placement_observations(&self) -> PlacementFacts {
        let peers = self.ctx.transport().peers().into_iter().filter(PeerHandle::is_connected);
        let reachable: BTreeSet<_> = peers.map(|peer| peer.node_id()).chain([self.ctx.node_id()]).collect();
        let mut shard_bytes = BTreeMap::new();
        let mut shard_keys = BTreeMap::new();
        let mut free_bytes = BTreeMap::new();
        let mut degraded = BTreeSet::new();
        for facts in self.node_reports() {
            if 0 < facts.disk_total_bytes {
                free_bytes.insert(facts.node, facts.disk_free_bytes);
            }
            let halted = facts.replicas.iter().any(|it| it.role == ReplicaRole::Halted);
            if facts.is_recently_received() && halted || self.leaders.is_peer_disk_full(facts.node) {
                degraded.insert(facts.node);
            }
            for replica in &facts.replicas {
                let most: &mut u64 = shard_bytes.entry(replica.group.shard).or_default();
                *most = replica.bytes.max(*most);
                let most: &mut u64 = shard_keys.entry(replica.group.shard).or_default();
                *most = replica.keys.max(*most);
            }
        }
        let (table, own) = (self.ctx.routing_table(), self.ctx.node_id());
        let terms = self.loan_terms(table.cluster_map());
        let latest = self.peer_reports.latest.lock();
        // Of whatever age: a node that seemed to have no limit for a moment would get replicas, and lose them again.
        let limits = latest.iter().map(|(node, report)| (*node, report.ceiling_bytes(terms)));
        let limits = limits.chain([(own, self.own_ceiling_bytes(terms))]);
        let limits = limits.filter(|(node, _)| table.cluster_map().nodes().contains_key(node));
        let memory_bytes_max = limits.filter_map(|(node, bytes)| Some((node, bytes?))).collect_map();
        let unreported = reachable.iter().copied().filter(|node| *node != own && !latest.contains_key(node)).collect();
        let loads = reachable.iter().filter_map(|node| Some((*node, latest.get(node)?.load.clone())));
        let loads = loads.chain([(own, self.replicas.threads.report())]).collect_map();
        PlacementFacts {
            now: self.replicas.get(ShardId::META).and_then(|meta| meta.time().estimate()),
            reachable,
            shard_bytes,
            shard_keys,
            degraded,
            free_bytes,
            memory_bytes_max,
            is_borrowing: terms.is_borrowing,
            unreported,
            loads,
            slot_samples: BTreeMap::new(),
        }
    }

    fn own_report(&self) -> NodeReport {
        let space = self.ctx.directory.disk_space();
        NodeReport {
            node: self.ctx.node_id(),
            zone: self.ctx.config.zone.clone().unwrap_or_default(),
            build: BUILD_VERSION.to_owned(),
            heard_ms_ago: Some(0),
            report_age_ms: Some(0),
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            replicas: self.replica_reports(),
            lag_entries: None,
        }
    }

    fn peer_report(&self, node: NodeId, heard_ms_ago: Option<u64>) -> NodeReport {
        let announced = self.ctx.transport().peer(node).as_ref().and_then(PeerHandle::announcement);
        let (zone, build) = announced.map(|it| (it.zone, it.build)).unwrap_or_default();
        let report = self.peer_reports.latest.lock().get(&node).cloned();
        NodeReport {
            node,
            zone,
            // The suffix dates from the handshake, so it outlasts the upgrade.
            build: build.trim_end_matches(HELD_UPGRADE_SUFFIX).to_owned(),
            heard_ms_ago,
            report_age_ms: report.as_ref().map(|report| elapsed_ms(report.received_at)),
            disk_free_bytes: report.as_ref().map_or(0, |report| report.disk_free_bytes),
            disk_total_bytes: report.as_ref().map_or(0, |report| report.disk_total_bytes),
            replicas: report.map(|report| report.replicas).unwrap_or_default(),
            lag_entries: None,
        }
    }

    /// Reports the local replicas, including those that cannot be opened.
    fn replica_reports(&self) -> Vec<ReplicaReport> {
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        let mut facts: Vec<_> = self.replicas.serving().iter().map(|it| self.replica_report(it)).collect();
        let absent = self.replicas.unopened_shards();
        facts.extend(absent.into_iter().filter_map(|shard| {
            let replicas = table.cluster_map().current_and_pending_replicas(shard);
            Some(ReplicaReport {
                group: table.shard_record(shard)?.group,
                replica: replicas.into_iter().find(|replica| replica.node() == me)?,
                role: ReplicaRole::Halted,
                is_confirmed_leader: false,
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

    fn replica_report(&self, shard: &Shard) -> ReplicaReport {
        let role = shard.role();
        let followers = shard.followers().unwrap_or_default().into_iter();
        let behind = followers.filter(|it| 0 < it.lag_entries).take(limits::NODES_MAX);
        let (applied, bytes, keys) = {
            let content = shard.read_applied_state();
            (content.position, content.state.bytes(), content.state.key_count())
        };
        ReplicaReport {
            group: shard.group(),
            replica: shard.replica_id(),
            role,
            is_confirmed_leader: role == ReplicaRole::Leader && self.replicas.is_confirmed_leader(shard),
            log_time: shard.time().current_log_time(),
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
fn fill_in_lags(nodes: &mut [NodeReport]) {
    let fresh = nodes.iter().filter(|node| node.is_recently_received());
    let leaders = fresh.flat_map(|node| &node.replicas).filter(|replica| replica.is_confirmed_leader);
    let behind: BTreeMap<GroupId, BTreeMap<ReplicaId, u64>> =
        leaders.map(|leader| (leader.group, leader.behind.iter().copied().collect_map())).collect_map();
    for node in nodes {
        let lag =
            |it: &ReplicaReport| behind.get(&it.group).map(|behind| behind.get(&it.replica).copied().unwrap_or(0));
        node.lag_entries = node.replicas.iter().filter_map(lag).max();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_counts_as_borrowing_only_what_it_could_give_back() {
        let ceiling_bytes = |is_borrowing, evictable_bytes, unevictable_bytes| {
            LoanTerms { is_borrowing, evictable_bytes, unevictable_bytes }.ceiling_bytes(Some(400), 160)
        };
        assert_eq!([ceiling_bytes(false, 9, 0), ceiling_bytes(true, 0, 9)], [Some(400); 2]);
        assert_eq!([ceiling_bytes(true, 0, 0), ceiling_bytes(true, 9, 9)], [Some(560); 2]);
        assert_eq!([ceiling_bytes(true, 100, 900), ceiling_bytes(true, 101, 900)], [Some(440); 2]);
    }
}
