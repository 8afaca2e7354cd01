//! Status, readiness, metrics and outages. [`StatusMonitor`] owns the peers' latest [`reports`]. All
//! answers come from local knowledge, so they need no quorum and may be stale.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, NodeId, ReplicaId, ReplicaRole, ShardId};
use steadfast_io::transport::exchange::ClientPorts;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::node::api::{LocalShardStatus, NodeReachability, ShardRoute};
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::fitness::{Fitness, FitnessMonitor, Impairment};
use steadfast_raft::node::is_age_within;
use steadfast_raft::node::leaders::LeaderBalancer;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::replica::Shard;
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::entry::meta::{GroupCreationPhase, ShardRecord};
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::net::PeerAddress;

use self::health::ImportEvictionTracker;
use self::reports::PeerReports;

pub mod cache;
pub mod health;
pub mod metrics;
pub mod outages;
pub mod reports;
mod succession;
pub mod work;

const DISK_FULL_REASON: &str = "its disk is full, so it takes no writes; free some space on the disk of its data \
                         directory";

pub struct StatusMonitor {
    pub(crate) ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    leaders: Arc<LeaderBalancer>,
    pub fitness: Arc<FitnessMonitor>,
    pub peer_reports: PeerReports,
    pub ports: OnceLock<ClientPorts>,
    pub redis_address: OnceLock<String>,
    pub sentinel_offset: OnceLock<u16>,
    /// Whether the plain Redis port has found that this node has lost its majority.
    pub is_cut_off: AtomicBool,
    imports: Mutex<ImportEvictionTracker>,
    pub outages: Mutex<VecDeque<(tokio::time::Instant, outages::OutageEvent)>>,
    /// What a node that forms or joins its cluster by itself last waited for.
    pub formation_wait: Mutex<Option<String>>,
    /// Set if this process began outside any cluster, or once a quorum has confirmed to it that it is a member. Only a
    /// node that forms its cluster by itself asks.
    pub was_not_removed_at_start: AtomicBool,
}

impl StatusMonitor {
    pub fn new(
        ctx: Arc<NodeContext>,
        replicas: Arc<LocalReplicas>,
        leaders: Arc<LeaderBalancer>,
        fitness: Arc<FitnessMonitor>,
    ) -> Self {
        let (peer_reports, ports, redis_address, is_cut_off, imports, outages, formation_wait) = Default::default();
        Self {
            was_not_removed_at_start: ctx.directory.current_claim().is_none().into(),
            ctx,
            replicas,
            leaders,
            fitness,
            peer_reports,
            ports,
            redis_address,
            sentinel_offset: OnceLock::new(),
            is_cut_off,
            imports,
            outages,
            formation_wait,
        }
    }

    /// Says what a node of no cluster waits for, if it forms or joins one by itself.
    pub fn why_outside_cluster(&self) -> Option<String> {
        let is_outside = self.ctx.config.formation.is_some() && self.ctx.directory.member().is_none();
        is_outside
            .then(|| self.formation_wait.lock().clone().unwrap_or_else(|| "this node is asking its seeds".to_owned()))
    }

    pub fn why_not_ready(&self) -> Option<String> {
        if self.ctx.tasks.is_stopping() {
            return Some("the node is stopping".into());
        }
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        if self.replicas.get(ShardId::META).is_none() {
            return Some(self.why_outside_cluster().unwrap_or_else(|| self.replicas.no_map_refusal().to_string()));
        }
        if let Some(why) = self.ctx.release_conflict() {
            return Some(why);
        }
        if !table.has_cluster_map() {
            return Some("it has not received the cluster map yet".into());
        }
        if !table.cluster_map().has_supported_release() {
            return Some("it waits for a majority of shard 0 to record the cluster's release".into());
        }
        if let Some(why) = self.why_unfit() {
            return Some(why);
        }
        // An orchestrator that saw it ready would stop the next node, while the shards still lack a replica.
        if let Some(why) = self.why_not_yet_taken_over(table.cluster_map()) {
            return Some(why);
        }
        // Not the replicas that are being moved here: no quorum depends on them yet.
        let records = table.cluster_map().shards().values();
        let needed = records.filter(|record| record.replicas.iter().any(|it| it.node() == me));
        let unserved = needed.clone().find_map(|record| self.why_shard_unavailable(record));
        let is_full = self.ctx.directory.wal().is_disk_full();
        unserved
            .or_else(|| is_full.then(|| DISK_FULL_REASON.into()))
            .or_else(|| self.why_catching_up(needed))
            .or_else(|| self.why_cut_off(table.cluster_map()))
            .or_else(|| self.why_unconfirmed())
    }

    fn why_unfit(&self) -> Option<String> {
        let vitals = self.fitness.own_vitals();
        let Fitness::Unfit(part) = vitals.fitness else { return None };
        let (what, wait) = match part {
            _ if !self.fitness.has_complaint() => {
                return Some(format!("its {part} was slow a moment ago, and must stay well for a while"));
            }
            Impairment::Disk => ("its disk is stalled or slow: a call to it takes", vitals.lasting_disk_wait),
            Impairment::Link => {
                return Some("its link to the other nodes is slow or loses packets, or it lacks CPU time".into());
            }
            Impairment::Replica => ("one of its replicas is stuck: it has applied nothing for", vitals.apply_wait),
        };
        Some(format!("{what} {:.1} s", wait.as_secs_f64()))
    }

    /// A node without data forwards every request. One shard's outage must not take all such nodes out of service.
    fn why_cut_off(&self, map: &ClusterMap) -> Option<String> {
        let is_heard = |replica: &&ReplicaId| {
            let peer = self.ctx.transport().peer(replica.node()).filter(PeerHandle::is_connected);
            is_age_within(peer.and_then(|peer| peer.heard_ms_ago()), limits::PEER_SILENCE_MAX)
        };
        let is_within_reach = |ShardRecord { replicas, .. }: &ShardRecord| {
            replicas.iter().any(|it| it.node() == self.ctx.node_id())
                || replicas.len() / 2 < replicas.iter().filter(is_heard).count()
        };
        let serves = map.shards().values().filter(|record| record.id() != ShardId::META).any(is_within_reach);
        (!serves).then(|| "it has no data of its own, and reaches the majority of no shard".into())
    }

    /// A node that was removed now would believe that this happened while it was away, and would join again.
    fn why_unconfirmed(&self) -> Option<String> {
        let is_unsure = self.ctx.config.formation.is_some() && !self.was_not_removed_at_start.load(Ordering::Relaxed);
        is_unsure.then(|| "it waits for a majority to confirm that it is still a member".into())
    }

    /// Says which replicas are still catching up. Until they have, writes would wait for them if another node stopped.
    fn why_catching_up<'a>(&self, needed: impl Iterator<Item = &'a ShardRecord>) -> Option<String> {
        let replicas = needed.filter_map(|record| self.replicas.get_by_group(record.group));
        let mut behind = replicas.filter(|shard| !shard.is_leader() && !shard.is_caught_up());
        let first = behind.next()?.group().shard;
        let why = match behind.count() {
            0 => format!("shard {first} is catching up with its leader"),
            more => format!("shard {first} and {more} more are catching up with their leaders"),
        };
        Some(self.with_own_work(why, first))
    }

    /// Returns why a shard with a replica on this node cannot be served.
    fn why_shard_unavailable(&self, record: &ShardRecord) -> Option<String> {
        let id = record.group.shard;
        // Or a node whose map is a little late would be ready before it had caught up with that shard.
        if record.phase == GroupCreationPhase::Creating {
            return Some(format!("shard {id} is still bootstrapping"));
        }
        let Some(shard) = self.replicas.get_by_group(record.group) else {
            let why = self.replicas.why_unopened(id);
            return Some(self.with_own_work(format!("shard {id} {}", why.as_deref().unwrap_or("is being opened")), id));
        };
        if let Some(why) = shard.halt_reason() {
            return Some(format!("shard {id} has halted: {why}"));
        }
        if let Some(why) = self.why_leaderless(&shard) {
            return Some(format!("shard {id} {why}"));
        }
        let owns = id == ShardId::META || record.epoch <= shard.read_applied_state().state.epoch();
        (!owns).then(|| format!("shard {id} is still bootstrapping"))
    }

    /// Returns why the shard has no working leader. Raft does not say: a leader without a quorum stays leader, and its
    /// followers keep it until they learn of another.
    fn why_leaderless(&self, shard: &Shard) -> Option<String> {
        let Some(leader) = shard.leadership().leader else { return Some("has no leader".into()) };
        if leader == shard.replica_id() {
            let confirmed = self.replicas.is_confirmed_leader(shard);
            return (!confirmed).then(|| "is led here, but no majority confirms it".into());
        }
        let node = leader.node();
        let heard = self.ctx.transport().peer(node).and_then(|peer| peer.heard_ms_ago());
        let silent = !is_age_within(heard, limits::PEER_SILENCE_MAX);
        silent.then(|| format!("is led by {node}, which is not responding"))
    }

    /// Returns the addresses and reachability of all nodes, by id.
    pub fn node_statuses(&self) -> Vec<NodeReachability> {
        let Some(claim) = self.ctx.directory.current_claim() else { return Vec::new() };
        let table = self.ctx.routing_table();
        let recorded = table.cluster_map().nodes().iter();
        let mut listed: Vec<(NodeId, NodeAddresses)> =
            recorded.map(|(node, record)| (*node, record.addresses.clone())).collect();
        if !table.has_cluster_map() {
            let addresses = |it: &PeerAddress| NodeAddresses { peer: it.0.clone(), http: String::new() };
            listed = claim.nodes.iter().map(|(node, it)| (*node, addresses(it))).collect();
        }
        listed.into_iter().map(|(node, it)| self.node_status(claim.node, node, it)).collect()
    }

    /// Returns a node's reachability, with the addresses that it announced, or else those that are `listed`.
    fn node_status(&self, me: NodeId, node: NodeId, listed: NodeAddresses) -> NodeReachability {
        let peer = self.ctx.transport().peer(node);
        let told = peer.as_ref().and_then(PeerHandle::announcement);
        let told = told.map(|told| NodeAddresses { peer: told.peer.0, http: told.http });
        let newest = if node == me { self.ctx.own_addresses() } else { told.unwrap_or(listed) };
        let phase = self.ctx.routing_table().cluster_map().nodes().get(&node).map(|record| record.phase);
        NodeReachability {
            node,
            phase: phase.unwrap_or_default(),
            peer: PeerAddress(newest.peer),
            http: Some(newest.http).filter(|http| !http.is_empty()),
            heard_ms_ago: match &peer {
                _ if node == me => Some(0),
                Some(peer) => peer.heard_ms_ago(),
                None => None,
            },
            unreachable: peer.and_then(|peer| peer.unreachable_reason()),
        }
    }

    /// Describes the local replicas, including those that cannot be opened.
    pub fn shard_statuses(&self) -> Vec<LocalShardStatus> {
        let mut statuses: Vec<_> = self.replicas.serving().iter().map(|it| self.shard_status(it)).collect();
        let table = self.ctx.routing_table();
        let absent = self.replicas.unopened_shards();
        statuses.extend(absent.iter().map(|shard| {
            let record = table.shard_record(*shard);
            let replicas = record.map(|record| &record.replicas[..]).unwrap_or_default();
            let voters = replicas.iter().map(|replica| replica.node()).collect();
            unopened_replica_status(*shard, voters)
        }));
        statuses.sort_by_key(|status| status.shard);
        statuses
    }

    pub fn shard_route(&self, record: &ShardRecord) -> ShardRoute {
        let shard = record.group.shard;
        let led = self.leader_and_ms_since_contact(shard);
        ShardRoute {
            shard,
            slots: record.slots.clone(),
            replicas: record.replicas.iter().map(|replica| replica.node()).collect(),
            leader: led.map(|(leader, _)| leader),
            age_ms: led.and_then(|(_, age_ms)| age_ms),
        }
    }

    /// Returns a shard's leader as the local replica knows it, and the time since last contact.
    pub fn leader_and_ms_since_contact(&self, shard: ShardId) -> Option<(NodeId, Option<u64>)> {
        let replica = self.replicas.get(shard)?;
        let node = self.credible_leader(&replica)?;
        let age_ms = if node == self.ctx.node_id() {
            replica.ms_since_quorum_ack()
        } else {
            self.ctx.transport().peer(node).and_then(|peer| peer.heard_ms_ago())
        };
        Some((node, age_ms))
    }

    /// Returns a shard's leader as the local replica knows it, but this node only while a majority confirms that it
    /// leads: in Raft, a leader without a quorum stays leader.
    fn credible_leader(&self, shard: &Shard) -> Option<NodeId> {
        let is_credible =
            |leader: &ReplicaId| *leader != shard.replica_id() || self.replicas.is_confirmed_leader(shard);
        shard.leadership().leader.filter(is_credible).map(ReplicaId::node)
    }

    fn shard_status(&self, shard: &Shard) -> LocalShardStatus {
        let (leader, term) = (self.credible_leader(shard), shard.leadership().term);
        let content = shard.read_applied_state();
        LocalShardStatus {
            shard: shard.group().shard,
            role: shard.role(),
            leader,
            term,
            voters: shard.voter_sets().concat(),
            last: shard.log().state().last,
            applied: content.position,
            keys: content.state.key_count(),
            bytes: content.state.bytes(),
            confirmed_ms_ago: shard.ms_since_quorum_ack(),
        }
    }
}

fn unopened_replica_status(shard: ShardId, voters: Vec<NodeId>) -> LocalShardStatus {
    LocalShardStatus {
        shard,
        role: ReplicaRole::Halted,
        leader: None,
        term: LeaderTerm::default(),
        voters,
        last: None,
        applied: None,
        keys: 0,
        bytes: 0,
        confirmed_ms_ago: None,
    }
}

impl fmt::Debug for StatusMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatusMonitor").finish_non_exhaustive()
    }
}
