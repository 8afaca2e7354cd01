//! Why a node that was started in a cluster of an old release cannot serve (decision 7).

use steadfast_codec::types::ReleaseVersion;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_state::machine::meta::ClusterMap;

use super::NodeContext;

impl NodeContext {
    /// Says which peers keep the cluster map from recording a supported release, and what an operator can do.
    pub fn release_conflict(&self) -> Option<String> {
        if self.with_cluster_map(ClusterMap::has_supported_release) {
            return None;
        }
        let peers = self.transport().peers();
        let unfinished_upgrade = || {
            let (previous, latest) = (ReleaseVersion::PREVIOUS, ReleaseVersion::LATEST);
            format!(
                "the cluster has not finished its upgrade to {previous}; finish that first, with `steadfast cluster \
                 finish-upgrade` once no node runs an earlier release, or stop all nodes and start them with {latest}"
            )
        };
        // Without a map, this node has yet to learn how far the cluster is.
        let is_held_back = || {
            self.routing_table().has_cluster_map()
                && peers.iter().any(|peer| peer.is_connected() && peer.release() < Some(ReleaseVersion::LATEST))
        };
        peers.iter().find_map(PeerHandle::release_refusal).or_else(|| is_held_back().then(unfinished_upgrade))
    }
}
