//! Peer addresses: which nodes to dial, announcing this node's own, and finding peers that moved.
//!
//! A node that moved tells those it reaches, and they tell the rest
//! ([`steadfast_io::transport::exchange`]). If all moved, nobody reaches anybody, so a node that misses a
//! peer asks its configured seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::types::{NodeId, ReplicaId};
use steadfast_codec::{CollectMap, limits};
use steadfast_raft::node::context::RoutingTable;
use steadfast_raft::replica::Shard;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_sys::net::PeerAddress;
use tokio::time::{Instant, sleep};

use super::LocalMembershipReconciler;

/// The shortest time between checks for missing peers. The time doubles while the same peers are missing.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Asks the configured seeds for peers' addresses while any peer is disconnected.
pub fn rediscover_peers(membership: Arc<LocalMembershipReconciler>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if membership.ctx.config.seeds.is_empty() {
            return;
        }
        let (mut pause, mut missed) = (BACKOFF_MIN, BTreeSet::new());
        loop {
            sleep(pause).await;
            let now = membership.disconnected_peers();
            let has_changed = now.is_empty() || now != missed;
            pause = if has_changed { BACKOFF_MIN } else { BACKOFF_MAX.min(2 * pause) };
            missed = now;
            if !missed.is_empty() {
                membership.learn_peer_addrs_from_seeds().await;
            }
        }
    })
}

/// Announces this node's addresses and zone whenever the cluster map records different ones.
pub(super) async fn announce_own_addresses(membership: &LocalMembershipReconciler) {
    let mut tables = membership.ctx.watch_routing_table();
    let mut pause = limits::ANNOUNCE_RETRY_MIN;
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let Some(announcement) = membership.pending_announcement(&table) else {
            pause = limits::ANNOUNCE_RETRY_MIN;
            tables.changed().await.expect("the node keeps the sending end");
            continue;
        };
        if let Some(why) = membership.advertised_address_conflict().await {
            tracing::warn!(why, "the new addresses were not announced");
        } else {
            let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
            match membership.router.change_map(announcement, deadline).await {
                Ok(_) => continue,
                Err(error) => tracing::info!(%error, "this node's changes are not announced yet"),
            }
        }
        sleep(pause).await;
        pause = (2 * pause).min(limits::ANNOUNCE_RETRY_MAX);
    }
}

impl LocalMembershipReconciler {
    fn disconnected_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.ctx.transport().peers().into_iter();
        peers.filter(|peer| !peer.is_connected()).map(|peer| peer.node_id()).collect()
    }

    /// Asks every address of every seed which node it is, and records the addresses of this cluster's nodes.
    async fn learn_peer_addrs_from_seeds(&self) {
        let Some(own) = self.ctx.directory.member() else { return };
        let resolve = |seed| self.ctx.io.net.resolve(seed);
        let found = join_all(self.ctx.config.seeds.iter().map(resolve)).await;
        let places: BTreeSet<PeerAddress> = found.into_iter().flatten().flatten().collect();
        let met = join_all(places.iter().map(|place| self.ctx.transport().fetch_node_info(place))).await;
        for (place, met) in places.iter().zip(met) {
            match met.map(|met| (met.member, met)) {
                Ok((Some(member), met)) if member.cluster == own.cluster => {
                    if member.node != own.node {
                        self.ctx.transport().record_peer_address(member.node, met.current_boot().boot, met.peer);
                    }
                }
                Ok(_) => tracing::debug!(%place, "a seed is not a node of this cluster"),
                Err(error) => tracing::debug!(%error, "a seed does not respond"),
            }
        }
    }

    /// Dials the nodes of the cluster map, and former nodes that are still in the meta shard: its leader must tell them
    /// of their removal. Nodes newer than the map stay too: one may lead the meta shard while this node replays old
    /// maps.
    pub(super) fn sync_transport_peers_with_map(&self, meta: &Shard) {
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        if !table.has_cluster_map() {
            return;
        }
        let nodes = table.cluster_map().nodes().iter();
        let mut peers: BTreeMap<_, _> =
            nodes.map(|(node, record)| (*node, PeerAddress(record.addresses.peer.clone()))).collect_map();
        peers.remove(&me);
        let members: BTreeSet<_> = meta.member_replicas().into_iter().map(ReplicaId::node).collect();
        for peer in self.ctx.transport().peers() {
            let node = peer.node_id();
            let stays = members.contains(&node) || table.cluster_map().last_node_id() < node;
            if stays && peers.len() < limits::NODES_MAX {
                peers.entry(node).or_insert_with(|| peer.listed_address());
            }
        }
        self.ctx
            .directory
            .forget_departed_peers(|node| table.cluster_map().has_left(node) && !peers.contains_key(&node));
        self.ctx.transport().set_peers(&peers);
    }

    /// Whether a node's id is above all those in the local cluster map or, without a map, in this node's bootstrap
    /// claim.
    pub fn is_node_id_beyond_known_map(&self, node: NodeId) -> bool {
        let table = self.ctx.routing_table();
        if node == self.ctx.node_id() {
            return false;
        }
        if table.has_cluster_map() {
            return table.cluster_map().last_node_id() < node;
        }
        let claim = self.ctx.directory.current_claim();
        let last = claim.and_then(|claim| claim.nodes.iter().map(|(node, _)| *node).max());
        last.is_some_and(|last| last < node)
    }

    /// Returns the command that corrects this node's record in the cluster map, if that record is out of date.
    fn pending_announcement(&self, table: &RoutingTable) -> Option<MetaCommand> {
        let (node, addresses) = (self.ctx.node_id(), self.ctx.own_addresses());
        let record = table.cluster_map().nodes().get(&node)?;
        if record.addresses != addresses {
            return Some(MetaCommand::Announce { node, addresses });
        }
        let zone = self.ctx.config.zone.as_ref()?;
        (record.zone != *zone).then(|| MetaCommand::SetZone { node, zone: zone.clone() })
    }

    /// Returns an error if another node answers at this node's advertised address. An address that
    /// this node cannot reach, as behind NAT, is assumed to be right.
    pub fn advertised_address_conflict(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let address = &self.ctx.config.peer_advertise;
            let meeting = self.ctx.transport().fetch_node_info(address);
            let met = tokio::time::timeout(limits::BOOTSTRAP_TIMEOUT, meeting).await.ok()?.ok()?;
            (met.directory != self.ctx.directory.handshake_info().directory).then(|| {
                format!(
                    "this node is advertised to its peers as {address}, but another node responds \
                 there; give each its own address with --advertise-peer"
                )
            })
        })
    }
}
