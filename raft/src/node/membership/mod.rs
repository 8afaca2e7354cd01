//! A node follows the map: it has the replicas that the map gives it, and no others.
//!
//! ```text
//!   replica of shard 0 -- applied --> map --+--> table          routing, see `routing_table`
//!                                           +--> peers          whom the transport dials
//!                                           +--> keep(group)    open, repair, found, change members
//!                                           +--> close(group)   what the map no longer has here
//!   own addresses differ ------------------ Announce --> leader of shard 0
//! ```
//!
//! All of it is one task, which belongs to the replica of the meta shard and ends with it. A node
//! that starts knows the map from its own snapshot and log, so it serves the shards of that map
//! also while the meta shard has no majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::routing::RoutingTable;
use super::{Inner, founding, members};
use crate::command::meta::{Addresses, MetaCommand, ShardRecord};
use crate::limits;
use crate::net::Address;
use crate::shard::Shard;
use crate::transport::bootstrap::Claim;
use crate::transport::refusal::Refusal;
use crate::types::{GroupId, NodeId, ReplicaId, ShardId};

/// Time until what is left of former replicas is looked at again.
const ERASE_INTERVAL: Duration = Duration::from_secs(5);

/// A replica that this node should have.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) group: GroupId,
    /// This node's replica.
    pub(super) me: ReplicaId,
    /// All replicas of the group.
    pub(super) replicas: Vec<ReplicaId>,
}

impl Place {
    /// Returns this node's place in the meta shard of the cluster that it was claimed for.
    pub(super) fn in_meta(claim: &Claim) -> Self {
        Self {
            group: GroupId::first(ShardId::META),
            me: ReplicaId::in_meta(claim.node),
            replicas: claim.nodes.iter().map(|(node, _)| ReplicaId::in_meta(*node)).collect(),
        }
    }
}

/// Follows the map that `meta` applies, for ever.
pub(super) async fn run(inner: Arc<Inner>, meta: Shard) {
    let mut progress = meta.progress();
    // One keeper for each group: two of its replicas share a log, and the first must be closed before
    // the next one opens.
    let mut kept = BTreeSet::new();
    let mut keepers: FuturesUnordered<BoxFuture<'static, GroupId>> = FuturesUnordered::new();
    let mut announcing = std::pin::pin!(announce(&inner));
    let mut erasing = std::pin::pin!(erase_leftovers(&inner));
    loop {
        progress.borrow_and_update();
        let map = Arc::clone(meta.content().state.meta());
        if inner.table().version() != map.version() {
            tracing::info!(version = %map.version(), "the map has changed");
            inner.publish(RoutingTable::of(map));
        }
        if inner.table().meta().has_left(inner.me()) {
            inner.fail(Refusal::left(inner.me()).text);
        }
        inner.know_peers(&meta);
        inner.close_unlisted().await;
        for place in inner.places() {
            if kept.insert(place.group) {
                keepers.push(Box::pin(keep(Arc::clone(&inner), place)));
            }
        }
        tokio::select! {
            biased;
            changed = progress.changed() => if changed.is_err() { return },
            Some(group) = keepers.next() => {
                kept.remove(&group);
            }
            () = &mut announcing => {}
            () = &mut erasing => {}
        }
    }
}

/// Opens a replica, sees to it that its group is founded, and has its members be what they should
/// be, until the map no longer has the replica here.
async fn keep(inner: Arc<Inner>, place: Place) -> GroupId {
    // A failure is noted for this shard; the others go on.
    let opened = inner.open_or_repair(&place).await;
    let keeping = async {
        if let Some(shard) = opened {
            founding::found(&inner, &shard).await;
            members::keep(&inner, &shard).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = inner.unlisted(place.group, place.me) => {}
        () = keeping => {}
    }
    place.group
}

/// Erases what is here of replicas that went, once a majority says that they did.
async fn erase_leftovers(inner: &Inner) {
    let mut tables = inner.table.subscribe();
    loop {
        tables.borrow_and_update();
        let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
        if inner.has_leftovers().await {
            let erased = match inner.wait_for_newest_map(deadline).await {
                Ok(()) => inner.erase_unlisted().await.map_err(|error| error.to_string()),
                Err(why) => Err(why),
            };
            if let Err(why) = &erased {
                tracing::info!(why, "what is left of former replicas stays for now");
            }
            // What was being opened just then is closed first.
            if erased.is_err() || inner.has_leftovers().await {
                tokio::time::sleep(ERASE_INTERVAL).await;
                continue;
            }
        }
        tables.changed().await.expect("the node keeps the sending end");
    }
}

/// Tells the meta shard where this node is and in which zone, whenever the map has it elsewhere.
async fn announce(inner: &Arc<Inner>) {
    let mut tables = inner.table.subscribe();
    let mut pause = limits::ANNOUNCE_RETRY_MIN;
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let Some(news) = inner.news(&table) else {
            pause = limits::ANNOUNCE_RETRY_MIN;
            tables.changed().await.expect("the node keeps the sending end");
            continue;
        };
        if let Some(why) = inner.led_astray().await {
            tracing::warn!(why, "the new addresses are not announced");
        } else {
            let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
            match inner.change_map(news, deadline).await {
                Ok(_) => continue,
                Err(error) => tracing::info!(%error, "what is new here is not announced yet"),
            }
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(limits::ANNOUNCE_RETRY_MAX);
    }
}

impl Inner {
    /// Knows the nodes of the map, and those that still have a replica of the meta shard: they hear
    /// from its leader that they were taken off.
    ///
    /// A node that joins, or was down for a while, goes through old maps first. Nodes that came after
    /// such a map stay known: one of them may lead the meta shard, and bring the next map.
    pub(super) fn know_peers(&self, meta: &Shard) {
        let (me, table) = (self.me(), self.table());
        if !table.is_known() {
            return;
        }
        let nodes = table.meta().nodes().iter();
        let mut peers: BTreeMap<_, _> =
            nodes.map(|(node, record)| (*node, Address(record.addresses.peer.clone()))).collect();
        peers.remove(&me);
        let members: BTreeSet<_> = meta.members().into_iter().map(ReplicaId::node).collect();
        for peer in self.transport().peers() {
            let node = peer.node();
            let stays = members.contains(&node) || table.meta().last_node() < node;
            if stays && peers.len() < limits::NODES_MAX {
                peers.entry(node).or_insert_with(|| peer.listed());
            }
        }
        self.directory.forget(|node| table.meta().has_left(node) && !peers.contains_key(&node));
        self.transport().set_peers(&peers);
    }

    /// Whether a node came to the cluster after all that is known of its map here: by the map itself, or
    /// before there is one by the claim, which lists all nodes that there were.
    pub(super) fn is_news(&self, node: NodeId) -> bool {
        let table = self.table();
        if node == self.me() {
            return false;
        }
        if table.is_known() {
            return table.meta().last_node() < node;
        }
        let claim = self.directory.claimed();
        let last = claim.and_then(|claim| claim.nodes.iter().map(|(node, _)| *node).max());
        last.is_some_and(|last| last < node)
    }

    /// Returns the replicas that the map has here, but for that of the meta shard.
    fn places(&self) -> Vec<Place> {
        let (me, table) = (self.me(), self.table());
        let records = table.meta().shards().values();
        let place = |record: &ShardRecord| {
            let replicas = table.meta().replicas(record.group.shard);
            let mine = *replicas.iter().find(|replica| replica.node() == me)?;
            Some(Place { group: record.group, me: mine, replicas })
        };
        records.filter(|record| record.group.shard != ShardId::META).filter_map(place).collect()
    }

    /// Closes the replicas that the map no longer has here. One that is being opened is closed
    /// once it is open.
    async fn close_unlisted(&self) {
        let table = self.table();
        if !table.is_known() {
            return;
        }
        for shard in self.shards() {
            let group = shard.group();
            if group.shard != ShardId::META && !table.lists(group, shard.me()) {
                self.close(&shard).await;
            }
        }
    }

    /// Returns what the map should be told of this node, if it has anything else.
    fn news(&self, table: &RoutingTable) -> Option<MetaCommand> {
        let (node, addresses) = (self.me(), self.own_addresses());
        let record = table.meta().nodes().get(&node)?;
        if record.addresses != addresses {
            return Some(MetaCommand::Announce { node, addresses });
        }
        let zone = self.config.zone.as_ref()?;
        (record.zone != *zone).then(|| MetaCommand::Zone { node, zone: zone.clone() })
    }

    /// Returns where this node is to be reached.
    pub(super) fn own_addresses(&self) -> Addresses {
        Addresses {
            peer: self.config.peer_advertise.0.clone(),
            http: self.config.http_advertise.clone(),
        }
    }

    /// Returns the nodes of a group's other replicas, in order of preference.
    pub(super) fn others(&self, replicas: &[ReplicaId]) -> Vec<NodeId> {
        let me = self.me();
        replicas.iter().map(|replica| replica.node()).filter(|node| *node != me).collect()
    }
}
