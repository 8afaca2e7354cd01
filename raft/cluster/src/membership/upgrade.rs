//! Raises the release that the cluster map records (decision 7).
//!
//! ```text
//!   0.6 0.6 0.7   all talk and write as 0.6 does, and each may go back
//!   0.7 0.7 0.7   PinRelease{0.7} --> each notes, durably, that its data needs 0.7
//!                 then Release{0.7} --> the map: entries and snapshots may hold what came with 0.7
//! ```
//!
//! The note is in the [identity](steadfast_raft::node::directory::identity), which every build reads before it changes
//! anything. It stays where the map is never told, for a leader that ended in between: then the next one does both again.
//! While any node announces that it holds the upgrade, only an operator's request takes these steps.
//!
//! # Old data
//!
//! This build writes by no rules before those of the previous release. While its map records an earlier one, a node
//! therefore sends no request and opens no replica of a data shard. It only takes part in shard 0, which changes nothing
//! that its old program could not read. A majority of shard 0 takes the two steps to the previous release without waiting
//! for the other nodes, since none of those can return with an earlier one. They make their note when they learn of it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::types::{GroupId, NodeId, ReleaseVersion, ShardId};
use steadfast_codec::{CollectMap, limits};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::node::HELD_UPGRADE_SUFFIX;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::disk::is_disk_full_or_out_of_fds;
use tokio::time::{Instant, sleep, timeout};

use super::LocalMembershipReconciler;
use super::changes::MembershipChangeError;

pub const PIN_RELEASE: PeerCall<ReleaseVersion, ()> =
    PeerCall::new(PeerRequestKind::PinRelease).timeout(limits::BOOTSTRAP_TIMEOUT);

/// How often a node that waits for a supported release looks for a reason to log.
const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// This node and the members that are connected to it, each with the release that it runs.
type RunningReleases = BTreeMap<NodeId, ReleaseVersion>;

impl LocalMembershipReconciler {
    /// Records a later release in the cluster map, if the nodes allow one and no operator has to ask for it.
    pub(crate) async fn raise_release_if_due(&self, deadline: Instant) {
        let table = self.ctx.routing_table();
        let (map, running) = (table.cluster_map(), self.running_releases(table.cluster_map()));
        let of_all = lowest_release_of_all(map, &running).filter(|_| !self.is_upgrade_held(map));
        let raised = match of_all.filter(|release| map.recorded_release() < *release) {
            Some(release) => self.raise_release(release, &running, |nodes| nodes == &running, deadline).await,
            None if self.may_leave_old_release(map, &running) => {
                self.raise_release(ReleaseVersion::PREVIOUS, &running, |it| self.is_meta_majority(it), deadline).await
            }
            None => Ok(()),
        };
        if let Err(why) = raised {
            tracing::info!(why, "the cluster's release is not raised yet");
        }
    }

    /// Has the cluster use this build's release, even if nodes are set to keep a downgrade possible. Idempotent.
    pub fn finish_upgrade(&self, deadline: Instant) -> BoxFuture<'_, Result<ReleaseVersion, MembershipChangeError>> {
        Box::pin(async move {
            self.router.wait_for_newest_map(deadline).await.map_err(MembershipChangeError::Unavailable)?;
            let table = self.ctx.routing_table();
            let (map, running) = (table.cluster_map(), self.running_releases(table.cluster_map()));
            // A cluster that lags by more than one release first finishes its upgrade to the previous one.
            let wanted = if map.has_supported_release() { ReleaseVersion::LATEST } else { ReleaseVersion::PREVIOUS };
            if map.recorded_release() < wanted {
                if lowest_release_of_all(map, &running) < Some(wanted) {
                    let why =
                        format!("not every node is reachable and runs release {wanted}; see `steadfast node list`");
                    return Err(MembershipChangeError::Conflict(why));
                }
                let raised = self.raise_release(wanted, &running, |nodes| nodes == &running, deadline).await;
                raised.map_err(MembershipChangeError::Unknown)?;
            }
            Ok(wanted)
        })
    }

    /// Has the `running` nodes pin a release, and records it in the cluster map if those that did are enough.
    async fn raise_release(
        &self,
        release: ReleaseVersion,
        running: &RunningReleases,
        are_enough: impl Fn(&RunningReleases) -> bool,
        deadline: Instant,
    ) -> Result<(), String> {
        let answers = join_all(running.keys().map(|node| self.ask_node_to_pin(*node, release))).await;
        let pinned = running.iter().zip(&answers).filter(|(_, answer)| answer.is_ok());
        if !are_enough(&pinned.map(|((node, runs), _)| (*node, *runs)).collect_map()) {
            let failures: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
            return Err(format!("too few nodes confirmed the upgrade to {release}: {}", failures.join("; ")));
        }
        self.router.change_map(MetaCommand::Release(release), deadline).await.map_err(|error| error.to_string())?;
        tracing::info!(%release, "the cluster now uses the features of this release");
        Ok(())
    }

    /// Whether an old release's cluster has been started with this build. A node of the previous release may still be
    /// connected to older ones, which this node does not see. And while an older one runs, the operator may want to go back.
    fn may_leave_old_release(&self, map: &ClusterMap, running: &RunningReleases) -> bool {
        !map.has_supported_release()
            && running.values().all(|release| ReleaseVersion::PREVIOUS < *release)
            && self.ctx.transport().peers().iter().all(|peer| peer.release_refusal().is_none())
            && self.is_meta_majority(running)
    }

    fn is_meta_majority(&self, nodes: &RunningReleases) -> bool {
        let has_majority = |set: &Vec<NodeId>| set.len() / 2 < set.iter().filter(|it| nodes.contains_key(it)).count();
        let sets = self.replicas.get(ShardId::META).map(|meta| meta.voter_sets()).unwrap_or_default();
        !sets.is_empty() && sets.iter().all(has_majority)
    }

    /// Whether a node keeps the cluster from using a release that it runs.
    fn is_upgrade_held(&self, map: &ClusterMap) -> bool {
        let announcements = map.nodes().keys().filter_map(|node| self.ctx.transport().peer(*node)?.announcement());
        self.ctx.directory.is_holding_upgrade()
            || announcements.into_iter().any(|it| it.build.ends_with(HELD_UPGRADE_SUFFIX))
    }

    fn running_releases(&self, map: &ClusterMap) -> RunningReleases {
        let release_of = |node: NodeId| {
            if node == self.ctx.node_id() {
                return Some(ReleaseVersion::LATEST);
            }
            self.ctx.transport().peer(node).filter(PeerHandle::is_connected)?.release()
        };
        map.nodes().keys().filter_map(|node| Some((*node, release_of(*node)?))).collect_map()
    }

    async fn ask_node_to_pin(&self, node: NodeId, release: ReleaseVersion) -> Result<(), String> {
        if node == self.ctx.node_id() {
            return self.pin_release(release).await.map_err(|error| format!("{node}: {error}"));
        }
        let peer = self.ctx.transport().peer(node).ok_or_else(|| format!("{node} is not a peer"))?;
        peer.call(PIN_RELEASE, GroupId::default(), &release).await.map_err(|error| format!("{node}: {error}"))
    }

    /// Records that this node's data directory requires `release`, at the request of the node that raises it.
    pub fn handle_pin_release(&self, release: ReleaseVersion) -> BoxFuture<'_, Result<(), PeerRequestRefusal>> {
        Box::pin(async move {
            let noted = self.pin_release(release).await;
            noted.map_err(|error| PeerRequestRefusal::new(PeerRefusalReason::NotNow, error.to_string()))
        })
    }

    /// Whether this node may open replicas of data shards, whose leaders write by the rules of a supported release.
    pub(super) fn has_left_old_release(&self) -> bool {
        self.ctx.with_cluster_map(ClusterMap::has_supported_release)
            && ReleaseVersion::PREVIOUS <= self.ctx.directory.required_release()
    }

    /// Waits until [`Self::has_left_old_release`]. A node that was away when the others left it pins the release now.
    pub(super) async fn leave_old_release(&self) {
        let (mut tables, mut logged) = (self.ctx.watch_routing_table(), None);
        while timeout(CONFLICT_CHECK_INTERVAL, tables.wait_for(|it| it.cluster_map().has_supported_release()))
            .await
            .is_err()
        {
            let conflict = self.ctx.release_conflict();
            if let Some(why) = conflict.as_ref().filter(|_| conflict != logged) {
                tracing::warn!("this node does not serve: {why}");
            }
            logged = conflict;
        }
        while !self.has_left_old_release()
            && let Err(error) = self.pin_release(ReleaseVersion::PREVIOUS).await
        {
            tracing::warn!(%error, "this node opens no shard until it can write its identity; free some disk space");
            sleep(limits::BOOTSTRAP_TIMEOUT).await;
        }
    }

    async fn pin_release(&self, release: ReleaseVersion) -> io::Result<()> {
        let noted = self.ctx.directory.persist_min_required_release(release).await;
        if let Err(error) = &noted
            && !is_disk_full_or_out_of_fds(error)
        {
            self.ctx.tasks.signal_fatal_node_error(format!("the identity cannot be written: {error}"));
        }
        noted
    }
}

/// Returns the lowest release that a node of `map` runs, if all of them are connected.
fn lowest_release_of_all(map: &ClusterMap, running: &RunningReleases) -> Option<ReleaseVersion> {
    running.values().copied().min().filter(|_| running.len() == map.nodes().len())
}
