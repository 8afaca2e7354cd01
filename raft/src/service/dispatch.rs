//! Hands each frame from a peer to the part that serves it.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::GroupId;

use super::NodeInner;
use super::keys::cursors::handle_cursor_lookup;
use super::status::inspect::InspectionTopic;
use crate::cluster::membership::upgrade::check_release;
use crate::replica::{Shard, network};
use crate::transport::exchange::{LeaderEligibility, PeerStatusMessage};
use crate::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use crate::transport::{IncomingPeerRequest, TransportCallbacks};

/// Returns the transport's callbacks. They hold the node weakly, because it owns the transport.
pub(crate) fn transport_callbacks(inner: &Arc<NodeInner>) -> TransportCallbacks {
    let directory = || Arc::clone(&inner.ctx.directory);
    let (present, accept, exchange) = (directory(), directory(), directory());
    let [tell, take, lost, handle, map, old, newest] = std::array::from_fn(|_| Arc::downgrade(inner));
    TransportCallbacks {
        handshake_info: Arc::new(move || present.handshake_info()),
        has_left: Arc::new(move |node| {
            map.upgrade().is_some_and(|inner| inner.ctx.routing_table().cluster_map().has_left(node))
        }),
        is_newer_than_map: Arc::new(move |node| {
            old.upgrade().is_some_and(|inner| inner.membership.is_node_id_beyond_known_map(node))
        }),
        accept: Arc::new(move |presented| {
            if let Some(inner) = newest.upgrade() {
                check_release(inner.ctx.routing_table().cluster_map(), &presented.build)?;
            }
            accept.accept_handshake(presented)
        }),
        make_exchange: Arc::new(move || match tell.upgrade() {
            Some(inner) => inner.monitor.build_status_exchange(),
            None => PeerStatusMessage { eligibility: LeaderEligibility::Draining, ..exchange.build_status_exchange() },
        }),
        on_exchange: Arc::new(move |node, exchange| match take.upgrade() {
            Some(inner) => inner.monitor.receive_status_exchange(node, exchange),
            None => Ok(()),
        }),
        on_peer_lost: Arc::new(move |node| {
            if let Some(inner) = lost.upgrade() {
                inner.leaders.notify_shards_of_lost_leader(node);
            }
        }),
        handle: Arc::new(move |incoming| {
            let Some(inner) = handle.upgrade() else {
                return Box::pin(ready(Err(PeerRequestRefusal::new(
                    PeerRefusalReason::NotNow,
                    "this node is stopping",
                ))));
            };
            inner.handle_peer_frame(incoming)
        }),
    }
}

impl NodeInner {
    /// Boxes a future per kind: a common one would be as large as the largest, for every frame.
    fn handle_peer_frame(
        self: Arc<Self>,
        incoming: IncomingPeerRequest,
    ) -> BoxFuture<'static, Result<Bytes, PeerRequestRefusal>> {
        let IncomingPeerRequest { from, kind, group, body, offloader } = incoming;
        match kind {
            PeerRequestKind::Append => Box::pin(async move { self.handle_append(group, body).await }),
            PeerRequestKind::Vote | PeerRequestKind::PreVote | PeerRequestKind::TransferLeader => {
                Box::pin(async move {
                    let shard = self.replica_or_refuse(group)?;
                    shard.check_restart_guard()?;
                    if kind == PeerRequestKind::TransferLeader {
                        self.note_transfer(group, from);
                    }
                    network::handle_election_rpc(shard.raft(), kind, body).await
                })
            }
            PeerRequestKind::SnapshotBegin | PeerRequestKind::SnapshotChunk | PeerRequestKind::SnapshotFinish => {
                Box::pin(async move { self.replica_or_refuse(group)?.handle_snapshot_message(kind, body).await })
            }
            PeerRequestKind::SnapshotManifest | PeerRequestKind::SnapshotPull => {
                Box::pin(async move { self.replica_or_refuse(group)?.handle_snapshot_fetch(kind, body).await })
            }
            PeerRequestKind::ReadIndex => {
                Box::pin(async move { self.replica_or_refuse(group)?.handle_read_index(from, body).await })
            }
            PeerRequestKind::Forward => {
                Box::pin(async move { self.router.handle_forward(group, body, &offloader).await })
            }
            PeerRequestKind::Transfer => Box::pin(async move { self.leaders.handle_transfer(group, body).await }),
            PeerRequestKind::Claim => Box::pin(async move { Ok(self.bootstrap.handle_claim(body).await?.encode()) }),
            PeerRequestKind::Release => {
                Box::pin(async move { Ok(self.bootstrap.handle_unclaim_request(body).await?.encode()) })
            }
            PeerRequestKind::InitializeGroup => {
                Box::pin(async move { Ok(self.bootstrap.handle_init_meta_shard(body).await?.encode()) })
            }
            PeerRequestKind::Confirm => Box::pin(async move { Ok(self.router.handle_leadership_confirm_rpc(body)?) }),
            PeerRequestKind::Need => Box::pin(async move { self.membership.handle_pin_min_release(body).await }),
            PeerRequestKind::Publish => Box::pin(ready(self.channels.deliver_relayed_messages(from, body))),
            PeerRequestKind::Listeners => Box::pin(ready(self.channels.handle_pubsub_query(body))),
            PeerRequestKind::History => {
                Box::pin(
                    async move { self.feed.serve_shard_events_request(self.replica_or_refuse(group)?, body).await },
                )
            }
            PeerRequestKind::NotifyFlags => Box::pin(async move { self.channels.adopt_peer_notify_flags(body).await }),
            PeerRequestKind::Room => Box::pin(ready(self.replicas.handle_memory_budget(from, group, body))),
            PeerRequestKind::Script => Box::pin(ready(self.scripts.handle_peer_request(body))),
            PeerRequestKind::Cursor => Box::pin(ready(handle_cursor_lookup(&self.replicas.cursors, body))),
            PeerRequestKind::View => Box::pin(async move { self.views.handle_view_request(group, body).await }),
            PeerRequestKind::StateHash => {
                Box::pin(ready(self.replica_or_refuse(group).and_then(|it| it.handle_hash_request(body))))
            }
            PeerRequestKind::ProbeHistory => Box::pin(ready(self.probe.handle_history_request(body))),
            PeerRequestKind::Inspect => Box::pin(self.handle_inspection(InspectionTopic::Http, body)),
            PeerRequestKind::RedisClients => Box::pin(self.handle_inspection(InspectionTopic::RedisClients, body)),
            PeerRequestKind::Exchange | PeerRequestKind::Sightings => {
                let text = format!("{kind:?} is not served here");
                Box::pin(ready(Err(PeerRequestRefusal::new(PeerRefusalReason::UnknownKind, text))))
            }
        }
    }

    /// Appends a leader's entries, if there is space for them. Heartbeats always pass.
    async fn handle_append(&self, group: GroupId, body: Bytes) -> Result<Bytes, PeerRequestRefusal> {
        let wal = self.ctx.directory.wal();
        let admit = |bytes| {
            let full =
                |full| PeerRequestRefusal::new(PeerRefusalReason::NotNow, format!("no room for entries: {full}"));
            wal.reserve_for_follower_append(bytes).map_err(full)
        };
        network::handle_append_entries(self.replica_or_refuse(group)?.raft(), body, admit).await
    }

    fn replica_or_refuse(&self, group: GroupId) -> Result<Shard, PeerRequestRefusal> {
        self.replicas.get_by_group(group).ok_or_else(|| {
            PeerRequestRefusal::new(PeerRefusalReason::NoReplica, format!("there is no replica of {group} here"))
        })
    }
}
