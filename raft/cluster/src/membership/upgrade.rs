//! Rolling upgrades.
//!
//! ```text
//!   0.1 0.1 0.2   all talk and write as 0.1 does, and each may go back
//!   0.2 0.2 0.2   PinRelease{0.2} --> each notes, durably, that its data needs 0.2
//!                 then Release{0.2} --> the map: entries and snapshots may hold what came with 0.2
//! ```
//!
//! The note is in the [identity](steadfast_raft::node::directory::identity), which every build reads before it changes anything.
//! It comes before the first byte that an earlier release cannot read; and it stays where the map is never told, for a
//! leader that ended in between: then the next one does both again.
//!
//! While any node announces that it holds the upgrade, only an operator's request takes these steps.

use std::io;

use futures_util::future::{BoxFuture, try_join_all};
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ReleaseVersion};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_io::transport::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use steadfast_raft::node::{HELD_UPGRADE_SUFFIX, build_release};
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::disk::is_disk_full_or_out_of_fds;
use tokio::time::{Instant, timeout_at};

use super::LocalMembershipReconciler;

pub const PIN_RELEASE: PeerCall<ReleaseVersion, ()> =
    PeerCall::new(PeerRequestKind::PinRelease).timeout(limits::BOOTSTRAP_TIMEOUT);

impl LocalMembershipReconciler {
    /// Returns the nodes that keep the cluster from using a release that they run.
    pub(crate) fn nodes_holding_upgrade(&self, map: &ClusterMap) -> Vec<NodeId> {
        let holds = |node: &NodeId| {
            if *node == self.ctx.node_id() {
                return self.ctx.directory.is_holding_upgrade();
            }
            let announced = self.ctx.transport().peer(*node).and_then(|peer| peer.announcement());
            announced.is_some_and(|it| it.build.ends_with(HELD_UPGRADE_SUFFIX))
        };
        map.nodes().keys().copied().filter(holds).collect()
    }

    /// Waits a moment while the cluster is about to record the release that its nodes run, as after its bootstrap.
    pub(super) async fn wait_for_due_release(&self, deadline: Instant) {
        let is_due = |map: &ClusterMap| {
            let may_rise = self.lowest_running_release(map).is_none_or(|lowest| map.release() < lowest);
            map.release() < build_release() && may_rise && self.nodes_holding_upgrade(map).is_empty()
        };
        let mut tables = self.ctx.watch_routing_table();
        let until = deadline.min(Instant::now() + limits::BOOTSTRAP_TIMEOUT);
        // The caller finds out whether it has.
        drop(timeout_at(until, tables.wait_for(|table| !is_due(table.cluster_map()))).await);
    }

    /// Has every node record a newer release that all of them run. Returns that release, to raise the cluster map to.
    pub(super) async fn pin_next_release_on_all_nodes(&self, map: &ClusterMap) -> Option<ReleaseVersion> {
        let release = self.lowest_running_release(map).filter(|release| map.release() < *release)?;
        let noting = map.nodes().keys().map(|node| self.ask_node_to_pin_min_release(*node, release));
        match try_join_all(noting).await {
            Ok(_) => Some(release),
            Err(why) => {
                tracing::info!(%release, why, "not every node supports this release yet");
                None
            }
        }
    }

    /// Returns the lowest release that a node of `map` runs, if all of them are connected.
    pub(super) fn lowest_running_release(&self, map: &ClusterMap) -> Option<ReleaseVersion> {
        let release = |node: &NodeId| {
            if *node == self.ctx.node_id() {
                return Some(build_release());
            }
            let peer = self.ctx.transport().peer(*node).filter(PeerHandle::is_connected)?;
            ReleaseVersion::parse(&peer.announcement()?.build)
        };
        let releases: Option<Vec<_>> = map.nodes().keys().map(release).collect();
        releases?.into_iter().min()
    }

    async fn ask_node_to_pin_min_release(&self, node: NodeId, release: ReleaseVersion) -> Result<(), String> {
        if node == self.ctx.node_id() {
            return self.persist_min_release(release).await.map_err(|error| error.to_string());
        }
        let peer = self.ctx.transport().peer(node).ok_or_else(|| format!("{node} is not a peer"))?;
        peer.call(PIN_RELEASE, GroupId::default(), &release).await.map_err(|error| format!("{node}: {error}"))
    }

    /// Records that this node's data directory requires `release`, at the meta leader's request.
    pub fn handle_pin_release(&self, release: ReleaseVersion) -> BoxFuture<'_, Result<(), PeerRequestRefusal>> {
        Box::pin(async move {
            let noted = self.persist_min_release(release).await;
            noted.map_err(|error| PeerRequestRefusal::new(PeerRefusalReason::NotNow, error.to_string()))
        })
    }

    async fn persist_min_release(&self, release: ReleaseVersion) -> io::Result<()> {
        let noted = self.ctx.directory.persist_min_required_release(release).await;
        if let Err(error) = &noted
            && !is_disk_full_or_out_of_fds(error)
        {
            self.ctx.tasks.signal_fatal_node_error(format!("the identity cannot be written: {error}"));
        }
        noted
    }
}

/// Rejects a node whose release is too old to read the cluster's Raft logs.
pub fn check_release(map: &ClusterMap, build: &str) -> Result<(), ConnectionRefusal> {
    let needed = map.release();
    if needed <= ReleaseVersion::parse(build).unwrap_or_default() {
        return Ok(());
    }
    let text = format!("this cluster needs release {needed}, but that node runs {build}: upgrade it");
    Err(ConnectionRefusal::new(ConnectionRefusalCode::Version, text))
}
