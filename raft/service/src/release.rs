//! What the cluster may do, given the oldest release among its nodes (decision 7).

use steadfast_codec::Feature;
use steadfast_codec::types::ReleaseVersion;
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::Instant;

use super::Node;

impl Node {
    /// Returns the release that all nodes run, as far as this node knows. It is at least the previous one.
    pub fn cluster_release(&self) -> ReleaseVersion {
        self.inner.ctx.with_cluster_map(ClusterMap::release)
    }

    /// Whether all nodes have a feature, as far as this node knows.
    pub fn cluster_has(&self, feature: Feature) -> bool {
        self.cluster_release().has(feature)
    }

    /// Fails unless all nodes have a feature.
    pub fn require(&self, feature: Feature) -> Result<(), RequestError> {
        if self.cluster_has(feature) { Ok(()) } else { Err(RequestError::NotApplied(RequestRefusal::OldRelease)) }
    }

    /// Waits until this node's map has recorded a supported release. The router does that for each request, but whoever
    /// divides a request by the map must do it first.
    pub(crate) async fn wait_for_supported_release(&self, deadline: Instant) -> Result<(), RequestError> {
        if self.inner.ctx.with_cluster_map(ClusterMap::has_supported_release) {
            return Ok(());
        }
        self.inner.router.wait_for_supported_release(deadline).await
    }
}
