//! Status, readiness, metrics and alerts. [`Monitor`] owns the peers' latest [`reports`]. All
//! answers come from local knowledge, so they need no quorum and may be stale.

use std::sync::{Arc, Mutex, OnceLock};

use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ReplicaId, Role, ShardId, Term};
use steadfast_state::entry::membership::Addresses;
use steadfast_state::entry::meta::{Phase, ShardRecord};

use self::health::Imports;
use self::reports::PeerReports;
use crate::node::api::{NodeStatus, ShardRoute, ShardStatus};
use crate::node::context::Context;
use crate::node::leaders::Leaders;
use crate::node::replicas::Replicas;
use crate::node::within;
use crate::replica::Shard;
use crate::sys::net::Address;
use crate::transport::exchange::Ports;
use crate::transport::peer::Peer;

pub(crate) mod alerts;
pub mod cache;
pub mod health;
pub(crate) mod metrics;
pub(crate) mod reports;
pub mod warnings;

/// Why a node with a full disk should not be sent requests.
const DISK_FULL: &str = "its disk is full, so it takes no writes; free some space on the disk of its data \
                         directory";

/// Reports the state of this node and of the cluster.
pub(crate) struct Monitor {
    pub(crate) ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    peer_reports: PeerReports,
    pub(crate) ports: OnceLock<Ports>,
    imports: Mutex<Imports>,
}

impl Monitor {
    pub(crate) fn new(ctx: Arc<Context>, replicas: Arc<Replicas>, leaders: Arc<Leaders>) -> Self {
        let (peer_reports, ports, imports) = Default::default();
        Self { ctx, replicas, leaders, peer_reports, ports, imports }
    }

    pub(crate) fn unready(&self) -> Option<String> {
        if self.ctx.tasks.is_stopping() {
            return Some("the node is stopping".into());
        }
        let (me, table) = (self.ctx.me(), self.ctx.table());
        if self.replicas.get(ShardId::META).is_none() {
            return Some(self.replicas.no_replica().to_string());
        }
        if !table.is_known() {
            return Some("it has not received the cluster map yet".into());
        }
        // Not the replicas that are being moved here: no quorum depends on them yet.
        let needed = table.meta().shards().values().filter(|record| {
            record.phase == Phase::Active && record.replicas.iter().any(|it| it.node() == me)
        });
        let unserved = needed.clone().find_map(|record| self.why_unserved(record));
        let is_full = self.ctx.directory.wal().is_disk_full();
        unserved.or_else(|| is_full.then(|| DISK_FULL.into())).or_else(|| self.why_behind(needed))
    }

    /// Says which replicas are still catching up. Until they have, writes would wait for them if another node stopped.
    fn why_behind<'a>(&self, needed: impl Iterator<Item = &'a ShardRecord>) -> Option<String> {
        let replicas = needed.filter_map(|record| self.replicas.of_group(record.group));
        let mut behind = replicas.filter(|shard| !shard.leads() && !shard.is_caught_up());
        let first = behind.next()?.group().shard;
        Some(match behind.count() {
            0 => format!("shard {first} is catching up with its leader"),
            more => format!("shard {first} and {more} more are catching up with their leaders"),
        })
    }

    /// Returns why an active shard with a replica here cannot be served.
    fn why_unserved(&self, record: &ShardRecord) -> Option<String> {
        let id = record.group.shard;
        let Some(shard) = self.replicas.of_group(record.group) else {
            let why = self.replicas.why_absent(id);
            return Some(format!("shard {id} {}", why.as_deref().unwrap_or("is being opened")));
        };
        if let Some(why) = shard.halted() {
            return Some(format!("shard {id} has halted: {why}"));
        }
        if let Some(why) = self.why_leaderless(&shard) {
            return Some(format!("shard {id} {why}"));
        }
        let owns = id == ShardId::META || record.epoch <= shard.content().state.epoch();
        (!owns).then(|| format!("shard {id} is still bootstrapping"))
    }

    /// Returns why the shard has no working leader. Raft does not say: a leader without a quorum
    /// stays one, and its followers believe in it until they hear of another.
    fn why_leaderless(&self, shard: &Shard) -> Option<String> {
        let Some(leader) = shard.leadership().leader else { return Some("has no leader".into()) };
        if leader == shard.me() {
            let confirmed = self.replicas.is_confirmed(shard);
            return (!confirmed).then(|| "is led here, but no majority confirms it".into());
        }
        let node = leader.node();
        let heard = self.ctx.transport().peer(node).and_then(|peer| peer.heard_ms_ago());
        let silent = !within(heard, limits::PEER_SILENCE_MAX);
        silent.then(|| format!("is led by {node}, which is not responding"))
    }

    /// Returns the addresses and reachability of all nodes, by id.
    pub(crate) fn node_statuses(&self) -> Vec<NodeStatus> {
        let Some(claim) = self.ctx.directory.claimed() else { return Vec::new() };
        let table = self.ctx.table();
        let recorded = table.meta().nodes().iter();
        let mut listed: Vec<(NodeId, Addresses)> =
            recorded.map(|(node, record)| (*node, record.addresses.clone())).collect();
        if !table.is_known() {
            let addresses = |it: &Address| Addresses { peer: it.0.clone(), http: String::new() };
            listed = claim.nodes.iter().map(|(node, it)| (*node, addresses(it))).collect();
        }
        listed.into_iter().map(|(node, it)| self.node_status(claim.node, node, it)).collect()
    }

    /// Prefers the addresses that a node announced to those that are `listed`.
    fn node_status(&self, me: NodeId, node: NodeId, listed: Addresses) -> NodeStatus {
        let peer = self.ctx.transport().peer(node);
        let told = peer.as_ref().and_then(Peer::announced);
        let told = told.map(|told| Addresses { peer: told.peer.0, http: told.http });
        let newest = if node == me { self.ctx.own_addresses() } else { told.unwrap_or(listed) };
        let phase = self.ctx.table().meta().nodes().get(&node).map(|record| record.phase);
        NodeStatus {
            node,
            phase: phase.unwrap_or_default(),
            peer: Address(newest.peer),
            http: Some(newest.http).filter(|http| !http.is_empty()),
            heard_ms_ago: match &peer {
                _ if node == me => Some(0),
                Some(peer) => peer.heard_ms_ago(),
                None => None,
            },
            unreachable: peer.and_then(|peer| peer.unreachable()),
        }
    }

    /// Describes the local replicas, including those that cannot be opened.
    pub(crate) fn shard_statuses(&self) -> Vec<ShardStatus> {
        let mut statuses: Vec<_> = self.replicas.all().iter().map(shard_status).collect();
        let table = self.ctx.table();
        let absent = self.replicas.absent_shards();
        statuses.extend(absent.iter().map(|shard| {
            let record = table.record(*shard);
            let replicas = record.map(|record| &record.replicas[..]).unwrap_or_default();
            let voters = replicas.iter().map(|replica| replica.node()).collect();
            absent_status(*shard, voters)
        }));
        statuses.sort_by_key(|status| status.shard);
        statuses
    }

    pub(crate) fn route_to(&self, record: &ShardRecord) -> ShardRoute {
        let shard = record.group.shard;
        let led = self.leader_and_age(shard);
        ShardRoute {
            shard,
            slots: record.slots.clone(),
            replicas: record.replicas.iter().map(|replica| replica.node()).collect(),
            leader: led.map(|(leader, _)| leader),
            age_ms: led.and_then(|(_, age_ms)| age_ms),
        }
    }

    /// Returns a shard's leader as the local replica knows it, and when it was last heard of.
    pub(crate) fn leader_and_age(&self, shard: ShardId) -> Option<(NodeId, Option<u64>)> {
        let replica = self.replicas.get(shard)?;
        let leader = replica.leadership().leader?;
        let node = ReplicaId::node(leader);
        let age_ms = if leader == replica.me() {
            replica.confirmed_ms_ago()
        } else {
            self.ctx.transport().peer(node).and_then(|peer| peer.heard_ms_ago())
        };
        Some((node, age_ms))
    }
}

fn absent_status(shard: ShardId, voters: Vec<NodeId>) -> ShardStatus {
    ShardStatus {
        shard,
        role: Role::Halted,
        leader: None,
        term: Term::default(),
        voters,
        last: None,
        applied: None,
        keys: 0,
        bytes: 0,
        confirmed_ms_ago: None,
    }
}

fn shard_status(shard: &Shard) -> ShardStatus {
    let leadership = shard.leadership();
    let content = shard.content();
    ShardStatus {
        shard: shard.group().shard,
        role: shard.role(),
        leader: leadership.leader.map(ReplicaId::node),
        term: leadership.term,
        voters: shard.voters().concat(),
        last: shard.log().state().last,
        applied: content.position,
        keys: content.state.keys(),
        bytes: content.state.bytes(),
        confirmed_ms_ago: shard.confirmed_ms_ago(),
    }
}
