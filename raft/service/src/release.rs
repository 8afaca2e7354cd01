//! What the cluster may do, given the oldest release among its nodes (decision 7).

use futures_util::future::BoxFuture;
use steadfast_codec::types::{Database, ReleaseVersion};
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::Instant;

use super::Node;

impl Node {
    /// Returns the release that all nodes run, as far as this node knows.
    pub fn cluster_release(&self) -> ReleaseVersion {
        self.inner.ctx.with_cluster_map(ClusterMap::release)
    }

    /// Fails until all nodes run release 0.3 or later. Guards what 0.2 lacks, such as long keys, databases and requests
    /// across shards (decision 7).
    pub fn check_release_0_3(&self, deadline: Instant) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.inner.router.wait_for_redis_capable_release(deadline).await.map_err(RequestError::NotApplied)?;
            if self.cluster_release() < ReleaseVersion::V0_3 {
                return Err(RequestError::NotApplied(RequestRefusal::OldRelease));
            }
            Ok(())
        })
    }

    pub(super) fn has_release_0_4(&self) -> bool {
        ReleaseVersion::V0_4 <= self.cluster_release()
    }

    pub(super) async fn check_db_supported(&self, db: Database, deadline: Instant) -> Result<(), RequestError> {
        if db == Database::ZERO { Ok(()) } else { self.check_release_0_3(deadline).await }
    }

    /// Returns the databases that may have keys.
    pub(super) fn databases(&self) -> impl Iterator<Item = Database> + use<> {
        let has_all = ReleaseVersion::V0_3 <= self.cluster_release();
        Database::all().filter(move |db| has_all || *db == Database::ZERO)
    }
}
