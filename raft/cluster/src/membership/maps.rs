//! Where the routing table comes from: the local replica of shard 0 or, while that lags, a peer.
//!
//! A replica whose disk is stalled or full applies nothing, but its node still forwards requests, and checks their
//! rights by the map. Every node's map is a committed state of shard 0, so the one of the highest version is the best,
//! whoever has it. A fetched map is not stored.
//!
//! ```text
//!   request    empty
//!   response   version of a snapshot's content u8 | the map, as in such a snapshot
//! ```

use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::types::{GroupId, NodeId};
use steadfast_io::transport::call::{PeerCall, RawBody};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_io::transport::refusal::ConnectionRefusal;
use steadfast_raft::node::context::RoutingTable;
use steadfast_raft::replica::Shard;
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::Instant;

use super::LocalMembershipReconciler;

pub const FETCH_MAP: PeerCall<(), RawBody> = PeerCall::new(PeerRequestKind::FetchMap);

/// How long the local replica may take to apply a change that a peer has. A healthy one needs far less.
const REPLICA_DELAY_MAX: Duration = Duration::from_millis(200);
/// After this time, the peer that has reported last is asked instead.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

impl LocalMembershipReconciler {
    pub fn handle_fetch_map(&self) -> RawBody {
        RawBody(self.ctx.routing_table().cluster_map().to_message())
    }

    /// Goes by `map` from now on, unless this node has a newer one. Never waits for the disk.
    pub(super) fn adopt_map(&self, map: Arc<ClusterMap>, meta: &Shard) {
        if self.ctx.routing_table().version() < map.version() {
            tracing::info!(version = %map.version(), "the map has changed");
            self.replicas.set_eviction_rules(&map);
            self.ctx.set_routing_table(RoutingTable::from_map(map));
            self.replicas.divide_watch_history();
        }
        let me = self.ctx.node_id();
        if self.ctx.routing_table().cluster_map().has_left(me) {
            self.ctx.tasks.signal_removed_from_cluster(ConnectionRefusal::node_removed(me).text);
        }
        self.sync_transport_peers_with_map(meta);
    }

    /// Fetches each newer map that a peer reports, and that `meta` does not apply in time.
    pub(super) async fn fetch_newer_maps(&self, meta: &Shard) {
        let mut offers = self.monitor.peer_reports.watch_newer_map();
        while offers.changed().await.is_ok() {
            let (node, version) = *offers.borrow_and_update();
            if self.router.wait_for_map(version, Instant::now() + REPLICA_DELAY_MAX).await {
                continue;
            }
            match self.fetch_map(node).await {
                Ok(map) => {
                    self.adopt_map(Arc::new(map), meta);
                    // Whoever has changed a setting waits to hear that this node has it.
                    self.ctx.transport().trigger_status_exchange();
                }
                Err(why) => tracing::debug!(%node, why, "a newer map could not be fetched"),
            }
        }
    }

    async fn fetch_map(&self, node: NodeId) -> Result<ClusterMap, String> {
        let peer = self.ctx.transport().peer(node).ok_or("it is no peer")?;
        let call = FETCH_MAP.timeout(self.ctx.allow_for_round_trips(FETCH_TIMEOUT));
        let RawBody(body) = peer.call(call, GroupId::default(), &()).await.map_err(|error| error.to_string())?;
        ClusterMap::from_message(&body).map_err(|error| error.to_string())
    }
}
