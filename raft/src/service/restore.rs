//! The first and last steps of a restore. Between them, its client imports the keys.
//!
//! Settings come last, so that no quota, default TTL or eviction policy changes a key on its way in.

use std::sync::Arc;

use futures_util::future::try_join_all;
use steadfast_codec::types::{Database, LogTime, NodeId, Revision, ShardId};
use steadfast_codec::{Encode, layout, limits};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::access::UserDirectory;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::library::FunctionLibraries;
use steadfast_state::entry::meta::{MetaCommand, RestoreRecord};
use steadfast_state::entry::namespace::NamespaceTable;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::machine::recovery::revision_floor;
use tokio::time::Instant;

use super::Node;
use crate::node::api::{ForwardingMode, RequestError};
use crate::routing::write::ShardAdminCommandRequest;

/// All that a backup's cluster map holds besides its nodes and shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    pub users: Arc<UserDirectory>,
    pub libraries: Arc<FunctionLibraries>,
    pub namespaces: Arc<NamespaceTable>,
    pub eviction: EvictionPolicy,
}

layout!(struct ClusterSettings { users, libraries, namespaces, eviction });

impl ClusterSettings {
    pub fn of(map: &ClusterMap) -> Self {
        Self {
            users: Arc::clone(map.users()),
            libraries: Arc::clone(map.libraries()),
            namespaces: Arc::clone(map.namespaces()),
            eviction: map.eviction_policy(),
        }
    }

    pub fn fits_into_entries(&self) -> bool {
        let sizes = [self.users.encoded_len(), self.libraries.encoded_len(), self.namespaces.encoded_len()];
        sizes.iter().all(|bytes| *bytes <= limits::TRANSACTION_BYTES_MAX)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the cluster is not empty: it has {0}")]
    NotEmpty(String),
    #[error("this backup has already been restored into the cluster")]
    AlreadyRestored,
    #[error("the data would take {} MiB on {node}, whose memory_max is {} MiB", .bytes >> 20, .bytes_max >> 20)]
    TooLarge { node: NodeId, bytes: u64, bytes_max: u64 },
    #[error("no restore of this backup is in progress")]
    NotBegun,
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl Node {
    /// Makes an empty cluster ready for a backup, whose keys take `bytes` and have revisions up to `revision`. Also
    /// succeeds if an earlier restore of it was interrupted.
    pub async fn begin_restore(
        &self,
        backup: u64,
        (bytes, revision): (u64, Revision),
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        self.check_release_0_3(deadline).await?;
        let table = self.routing_table_linearizable(deadline).await?;
        let (map, begun) = (table.cluster_map(), RestoreRecord { backup, is_complete: false });
        if map.restore() != Some(begun)
            && let Some(content) = self.describe_content(map, deadline).await?
        {
            let is_restored = map.restore().is_some_and(|record| record.backup == backup);
            return Err(if is_restored { RestoreError::AlreadyRestored } else { RestoreError::NotEmpty(content) });
        }
        self.check_fits(map, bytes)?;
        let floor = revision_floor(revision, LogTime(self.wall_ms()));
        let raise = async |shard: ShardId| {
            let raise =
                ShardAdminCommandRequest { shard, command: LogCommand::Meta(MetaCommand::RaiseRevision(floor)) };
            self.inner.router.route_and_serve_with_retries(&raise, ForwardingMode::Proxy, deadline).await
        };
        try_join_all(map.shards().keys().copied().filter(|shard| *shard != ShardId::META).map(raise)).await?;
        self.inner.router.change_map(MetaCommand::Restore(begun), deadline).await?;
        Ok(())
    }

    /// Replaces the cluster's settings. Idempotent.
    pub async fn finish_restore(
        &self,
        backup: u64,
        settings: &ClusterSettings,
        deadline: Instant,
    ) -> Result<(), RestoreError> {
        let table = self.routing_table_linearizable(deadline).await?;
        if table.cluster_map().restore().filter(|it| it.backup == backup).ok_or(RestoreError::NotBegun)?.is_complete {
            return Ok(());
        }
        let version = table.cluster_map().libraries().version + 1;
        let libraries = FunctionLibraries { version, ..FunctionLibraries::clone(&settings.libraries) };
        self.commit_meta_command_and_wait(MetaCommand::Libraries(libraries.into()), deadline).await?;
        let replace = |table: &mut NamespaceTable| {
            let version = table.version;
            table.clone_from(&settings.namespaces);
            table.version = version;
            Ok(())
        };
        self.edit_namespaces(replace, deadline).await?.expect("that edit cannot fail");
        self.set_eviction_policy(settings.eviction, deadline).await?;
        loop {
            let version = self.users_linearizable(deadline).await?.version;
            if self
                .compare_and_set_users(UserDirectory { version, ..UserDirectory::clone(&settings.users) }, deadline)
                .await?
            {
                break;
            }
        }
        let complete = MetaCommand::Restore(RestoreRecord { backup, is_complete: true });
        self.commit_meta_command_and_wait(complete, deadline).await?;
        Ok(())
    }

    /// Names some of what a restore would overwrite.
    async fn describe_content(&self, map: &ClusterMap, deadline: Instant) -> Result<Option<String>, RequestError> {
        let keys: u64 = try_join_all(Database::all().map(|db| self.count_keys(db, deadline))).await?.iter().sum();
        let counts = [
            (keys, "key"),
            (map.users().users.len() as u64, "user"),
            (map.users().roles.len() as u64, "role"),
            (map.namespaces().list().len() as u64, "namespace"),
            (map.libraries().by_name.values().map(|it| it.functions.len() as u64).sum(), "function"),
        ];
        let found = counts.into_iter().find(|(count, _)| 0 < *count);
        Ok(found.map(|(count, what)| format!("{count} {what}{}", if count == 1 { "" } else { "s" })))
    }

    /// Assumes that keys spread evenly over the shards.
    fn check_fits(&self, map: &ClusterMap, total_bytes: u64) -> Result<(), RestoreError> {
        let data_shards: Vec<_> = map.shards().values().filter(|record| record.group.shard != ShardId::META).collect();
        for (node, health) in self.inner.monitor.health_of_nodes() {
            let hosted = data_shards.iter().filter(|it| it.replicas.iter().any(|replica| replica.node() == node));
            let bytes = (total_bytes / data_shards.len() as u64).saturating_mul(hosted.count() as u64);
            if let Some(bytes_max) = health.memory_bytes_max.filter(|bytes_max| *bytes_max < bytes) {
                return Err(RestoreError::TooLarge { node, bytes, bytes_max });
            }
        }
        Ok(())
    }
}
