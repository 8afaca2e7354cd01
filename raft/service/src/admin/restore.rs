//! The first and last steps of a restore. Between them, its client [loads](super::load) the keys (decision 40).
//!
//! ```text
//!   start    raise the cordon in shard 0, then in the others | check that they are empty | record the backup
//!   finish   settings | record it as complete | lower the cordon in shard 0, then in the others
//! ```
//!
//! Each start takes the [cordon](RestoreCordon) over, so the shards refuse whatever earlier attempts still send. Any
//! step may be interrupted: leaders copy the cordon from shard 0 by themselves, and a repeat goes by the record there.
//!
//! Settings come last, so that no quota or default TTL changes a key on its way in.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use steadfast_codec::types::{Database, GroupId, LogTime, NodeId, Revision, Slot};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, limits};
use steadfast_io::transport::bootstrap::MEMORY_LIMIT;
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_state::entry::access::UserDirectory;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::library::FunctionLibraries;
use steadfast_state::entry::meta::{CordonHolder, MetaCommand, RestoreCordon, RestoreRecord, RestoreRefusal};
use steadfast_state::entry::namespace::NamespaceTable;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::machine::recovery::revision_floor;
use tokio::time::Instant;

use super::AdminHandle;
use crate::Node;
use crate::events::pubsub::notifications::NotifyFlags;
use crate::misplaced::retry_misplaced;
use crate::settings::send_to_data_shards;

/// How long a backup waits for a node to name its `memory_max`.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(500);

/// The record that an abandoned restore leaves: complete, and of no backup.
const ABANDONED: RestoreRecord = RestoreRecord { backup: 0, is_complete: true };
const SUPERSEDED: RequestError = RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::Superseded));

/// A client's request to begin restoring a backup, or to begin a new attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreStart {
    /// The checksum of the backup's file.
    pub backup: u64,
    /// The highest revision among the backup's shards.
    pub revision: Revision,
    pub holder: CordonHolder,
    /// Whether `holder` only wants a new attempt, to shut out its own requests whose outcome is unknown.
    pub is_renewal: bool,
}

/// All that a backup's cluster map holds besides its nodes and shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    pub users: Arc<UserDirectory>,
    pub libraries: Arc<FunctionLibraries>,
    pub namespaces: Arc<NamespaceTable>,
    pub eviction: EvictionPolicy,
    /// `None`: they stay as they are.
    pub notify_flags: Option<NotifyFlags>,
}

/// Settings are the end of their message, which lacks the flags if they stay as they are.
impl Encode for ClusterSettings {
    fn put(&self, out: &mut impl ByteSink) {
        (&self.users, &self.libraries, &self.namespaces, self.eviction).put(out);
        self.notify_flags.iter().for_each(|flags| flags.to_string().put(out));
    }
}

impl Decode for ClusterSettings {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let (users, libraries, namespaces, eviction) = input.read()?;
        let letters: Option<String> = (!input.remaining_bytes().is_empty()).then(|| input.read()).transpose()?;
        let notify_flags = letters.map(|it| NotifyFlags::parse(it.as_bytes())).transpose();
        let notify_flags = notify_flags.map_err(|error| DecodeError::invalid(error.to_string()))?;
        Ok(Self { users, libraries, namespaces, eviction, notify_flags })
    }
}

impl Node {
    /// Refuses clients' reads during a restore. A copy of another store serves those that `accept_stale` data.
    #[inline]
    pub fn check_reads_served(&self, accept_stale: bool) -> Result<(), RestoreRefusal> {
        self.inner.ctx.with_cluster_map(|map| map.admit_read(accept_stale))
    }
}

impl ClusterSettings {
    pub fn of(map: &ClusterMap) -> Self {
        Self {
            users: Arc::clone(map.users()),
            libraries: Arc::clone(map.libraries()),
            namespaces: Arc::clone(map.namespaces()),
            eviction: map.eviction_policy(),
            notify_flags: None,
        }
    }

    pub fn fits_into_entries(&self) -> bool {
        let sizes = [self.users.encoded_len(), self.libraries.encoded_len(), self.namespaces.encoded_len()];
        sizes.iter().all(|bytes| *bytes <= limits::TRANSACTION_BYTES_MAX)
    }
}

/// Why a restore cannot start or finish.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the cluster is not empty: it has {0}")]
    NotEmpty(String),
    #[error("the cluster has {0} of another backup, whose restore has not finished")]
    OtherBackup(String),
    #[error("this backup has already been restored into the cluster")]
    AlreadyRestored,
    #[error("the cluster follows another store")]
    Following,
    #[error("the cluster has been promoted, and serves")]
    Promoted,
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl<'a> AdminHandle<'a> {
    /// Checks, without a change, that [`Self::start_restore`] would accept this backup.
    pub fn check_restore(self, backup: u64, deadline: Instant) -> BoxFuture<'a, Result<(), RestoreError>> {
        Box::pin(async move {
            let table = self.node.settings().routing_table_linearizable(deadline).await?;
            self.check_empty(table.cluster_map(), backup, deadline).await
        })
    }

    /// Returns the `memory_max` of each node that has one, without what a cache borrows: a backup is compared with a
    /// cluster that has no policy yet.
    pub(crate) async fn configured_memory_limits(self) -> Vec<(NodeId, u64)> {
        let configured = async |(node, reported): (NodeId, u64)| {
            let told = match self.inner.ctx.transport().peer(node) {
                _ if !self.inner.replicas.capacity.evicts() => None,
                Some(peer) => {
                    peer.call(MEMORY_LIMIT.timeout(QUESTION_TIMEOUT), GroupId::default(), &()).await.ok().flatten()
                }
                None => self.node.memory_bytes_max(),
            };
            (node, told.unwrap_or(reported))
        };
        join_all(self.memory_limits_of_nodes().into_iter().map(configured)).await
    }

    /// Returns the most data that each node holds, if it has a limit. A node that has not reported gets the lowest reported limit.
    pub fn memory_limits_of_nodes(self) -> Vec<(NodeId, u64)> {
        let table = self.inner.ctx.routing_table();
        let reports = self.inner.monitor.health_of_nodes();
        let lowest = reports.values().filter_map(|it| it.memory_bytes_max).min();
        let limit = |node: &NodeId| Some((*node, reports.get(node).map_or(lowest, |it| it.memory_bytes_max)?));
        table.cluster_map().nodes().keys().filter_map(limit).collect()
    }

    /// Returns how many bytes of keys the cluster holds if they spread evenly over the slots. `None`: it has no limit.
    pub fn capacity_bytes(self) -> Option<u64> {
        let table = self.inner.ctx.routing_table();
        let capacity_by = |(node, bytes_max): (NodeId, u64)| {
            let shards = table.cluster_map().shards().values();
            let hosted = shards.filter(|it| it.replicas.iter().any(|replica| replica.node() == node));
            bytes_max.saturating_mul(Slot::COUNT.into()).checked_div(hosted.map(|it| it.slot_count()).sum())
        };
        self.memory_limits_of_nodes().into_iter().filter_map(capacity_by).min()
    }

    /// Closes a cluster that is empty, or has only a part of this backup, to all but a new attempt to restore it.
    /// Returns that attempt's number.
    pub fn start_restore(self, start: RestoreStart, deadline: Instant) -> BoxFuture<'a, Result<u64, RestoreError>> {
        Box::pin(async move {
            let (before, cordon) = loop {
                let table = self.node.settings().routing_table_linearizable(deadline).await?;
                let (map, before) = (table.cluster_map(), table.cluster_map().restore_cordon());
                if before.is_following() {
                    return Err(RestoreError::Following);
                }
                if start.is_renewal && before.holder != Some(start.holder) {
                    return Err(SUPERSEDED.into());
                }
                // A mistake neither closes a cluster that serves, nor stops another restore. But a cordon that a failed
                // start or finish has left must come down.
                if !before.is_up() || map.restore().is_some_and(|record| !record.is_complete) {
                    self.check_empty(map, start.backup, deadline).await?;
                }
                if self.replace_cordon(before.next(Some(start.holder)), deadline).await? {
                    break (before, before.next(Some(start.holder)));
                }
            };
            // Only now can no write come after the check.
            let table = self.node.settings().routing_table_linearizable(deadline).await?;
            if let Err(refusal) = self.check_empty(table.cluster_map(), start.backup, deadline).await {
                let holder = before
                    .holder
                    .filter(|_| !matches!(refusal, RestoreError::NotEmpty(_) | RestoreError::AlreadyRestored));
                self.replace_cordon(cordon.next(holder), deadline).await?;
                return Err(refusal);
            }
            self.node.for_restore(Some(cordon.number)).admin().record_start(start, deadline).await?;
            Ok(cordon.number)
        })
    }

    async fn record_start(self, start: RestoreStart, deadline: Instant) -> Result<(), RequestError> {
        let floor = revision_floor(start.revision, LogTime(self.node.wall_ms()));
        self.send_to_all_data_shards(&MetaCommand::RaiseRevision(floor), deadline).await?;
        let begun = RestoreRecord { backup: start.backup, is_complete: false };
        self.node.settings().commit_meta_command_and_wait(MetaCommand::Restore(begun), deadline).await?;
        // An earlier attempt may have got as far as the namespaces.
        self.replace_namespaces(&NamespaceTable::default(), deadline).await
    }

    /// Replaces the cluster's settings by the backup's, and opens the cluster to clients. Idempotent.
    pub fn finish_restore(
        self,
        backup: u64,
        attempt: u64,
        settings: &'a ClusterSettings,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), RestoreError>> {
        Box::pin(async move {
            let table = self.node.settings().routing_table_linearizable(deadline).await?;
            let map = table.cluster_map();
            let record = map.restore().filter(|it| it.backup == backup).ok_or(SUPERSEDED)?;
            if !record.is_complete {
                let node = self.node.for_restore(Some(attempt));
                node.admin().replace_settings(settings, map, deadline).await?;
                let complete = MetaCommand::Restore(RestoreRecord { backup, is_complete: true });
                node.settings().commit_meta_command_and_wait(complete, deadline).await?;
            }
            // If this repeats a finish, the cordon is down already, but some shard may not have heard.
            if attempt <= map.restore_cordon().number {
                self.replace_cordon(RestoreCordon { number: attempt + 1, holder: None }, deadline).await?;
                self.node.settings().wait_for_map_propagation(deadline).await;
            }
            Ok(())
        })
    }

    /// Opens a cluster whose restore has not ended, with the keys restored so far. Returns whether a restore was
    /// unfinished.
    pub fn abandon_restore(self, deadline: Instant) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let attempt = loop {
                let table = self.node.settings().routing_table_linearizable(deadline).await?;
                let cordon = table.cluster_map().restore_cordon();
                if !table.cluster_map().has_unfinished_restore() {
                    return Ok(false);
                }
                // A restore that release 0.3 has left has no cordon.
                if !cordon.is_up() {
                    break None;
                }
                if self.replace_cordon(cordon.next(Some(CordonHolder::Abandonment)), deadline).await? {
                    break Some(cordon.number + 1);
                }
            };
            self.node
                .for_restore(attempt)
                .settings()
                .commit_meta_command_and_wait(MetaCommand::Restore(ABANDONED), deadline)
                .await?;
            if let Some(number) = attempt {
                if !self.replace_cordon(RestoreCordon { number: number + 1, holder: None }, deadline).await? {
                    return Err(SUPERSEDED);
                }
                self.node.settings().wait_for_map_propagation(deadline).await;
            }
            Ok(true)
        })
    }

    /// Offers `cordon`, which says which restore may write, to shard 0, and returns whether it was taken. Either way,
    /// all shards then have the cordon of shard 0.
    pub(super) async fn replace_cordon(self, cordon: RestoreCordon, deadline: Instant) -> Result<bool, RequestError> {
        let (_, is_taken) = self.inner.router.change_map(MetaCommand::RestoreCordon(cordon), deadline).await?;
        let current = if is_taken { cordon } else { self.inner.ctx.with_cluster_map(ClusterMap::restore_cordon) };
        self.send_to_all_data_shards(&MetaCommand::RestoreCordon(current), deadline).await?;
        Ok(is_taken)
    }

    pub(super) async fn send_to_all_data_shards(
        self,
        command: &MetaCommand,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let ctx = &self.inner.ctx;
        let send = || send_to_data_shards(self.inner, command, ctx.routing_table().data_shards().into_iter(), deadline);
        retry_misplaced!(self.node, send().await)
    }

    pub(super) async fn replace_settings(
        self,
        settings: &ClusterSettings,
        map: &ClusterMap,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let version = map.libraries().version + 1;
        let libraries = FunctionLibraries { version, ..FunctionLibraries::clone(&settings.libraries) };
        self.node.settings().commit_meta_command_and_wait(MetaCommand::Libraries(libraries.into()), deadline).await?;
        self.replace_namespaces(&settings.namespaces, deadline).await?;
        self.node.settings().set_eviction_policy(settings.eviction, deadline).await?;
        if let Some(flags) = settings.notify_flags {
            self.node.events().set_notify_flags(flags, deadline).await?;
        }
        loop {
            let version = self.node.settings().users_linearizable(deadline).await?.version;
            if self
                .node
                .settings()
                .compare_and_set_users(UserDirectory { version, ..UserDirectory::clone(&settings.users) }, deadline)
                .await?
            {
                return Ok(());
            }
        }
    }

    async fn replace_namespaces(self, namespaces: &NamespaceTable, deadline: Instant) -> Result<(), RequestError> {
        let replace = |table: &mut NamespaceTable| {
            let version = table.version;
            table.clone_from(namespaces);
            table.version = version;
            Ok(())
        };
        self.node.settings().edit_namespaces(&replace, deadline).await?.expect("that edit cannot fail");
        Ok(())
    }

    /// Fails if the cluster has anything but a part of this backup.
    async fn check_empty(self, map: &ClusterMap, backup: u64, deadline: Instant) -> Result<(), RestoreError> {
        if map.restore_cordon().is_following() {
            return Err(RestoreError::Following);
        }
        if map.restore() == Some(RestoreRecord { backup, is_complete: false }) {
            return Ok(());
        }
        let Some(content) = self.describe_content(map, deadline).await? else { return Ok(()) };
        Err(match map.restore() {
            Some(record) if record.backup == backup => RestoreError::AlreadyRestored,
            Some(record) if !record.is_complete => RestoreError::OtherBackup(content),
            Some(_) | None => RestoreError::NotEmpty(content),
        })
    }

    pub(super) async fn count_keys_by_database(self, deadline: Instant) -> Result<Vec<u64>, RequestError> {
        try_join_all(Database::all().map(|db| self.node.keys().count_keys(db, deadline))).await
    }

    /// Names some of what a restore would overwrite.
    async fn describe_content(self, map: &ClusterMap, deadline: Instant) -> Result<Option<String>, RequestError> {
        let counts = [
            (self.count_keys_by_database(deadline).await?.iter().sum(), "key"),
            (map.users().users.len() as u64, "user"),
            (map.users().roles.len() as u64, "role"),
            (map.namespaces().list().len() as u64, "namespace"),
            (map.libraries().by_name.values().map(|it| it.functions.len() as u64).sum(), "function"),
        ];
        let found = counts.into_iter().find(|(count, _)| 0 < *count);
        Ok(found.map(|(count, what)| format!("{count} {what}{}", if count == 1 { "" } else { "s" })))
    }
}
