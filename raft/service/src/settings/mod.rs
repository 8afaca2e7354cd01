//! Cluster-wide settings, kept in the map: users, function libraries, eviction policy, namespaces.
//!
//! Data shards enforce namespaces, so the node that changes them copies them to every shard before
//! it answers. If it fails midway, each leader catches up by itself. A shard ignores older copies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_lua::library;
use steadfast_raft::node::api::{
    ForwardingMode, NodeReport, ReadConsistency, RequestError, RequestRefusal, UnknownOutcomeCause,
};
use steadfast_raft::node::context::RoutingTable;
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_raft::routing::read::ClusterMapVersionRequest;
use steadfast_raft::routing::write::ShardAdminCommandRequest;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::access::UserDirectory;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::library::{FunctionLibraries, FunctionLibrary};
use steadfast_state::entry::meta::{MetaCommand, RestoreRefusal};
use steadfast_state::entry::namespace::{NamespaceError, NamespaceTable};
use steadfast_state::failure::Failure;
use steadfast_state::keyspace::checkpoints::PROMOTION_CHECKPOINT;
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::{Instant, sleep};

use crate::misplaced::retry_misplaced;
use crate::{Node, NodeInner};

const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a change of settings waits for nodes that do not have it yet.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
const FOLLOWING: RequestError = RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::Following));

/// Reads and changes the settings of the whole cluster: users, function libraries, eviction policy and namespaces.
#[derive(Clone, Copy, Debug)]
pub struct SettingsHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn settings(&self) -> SettingsHandle<'_> {
        SettingsHandle { node: self, inner: &self.inner }
    }
}

impl<'a> SettingsHandle<'a> {
    pub fn namespaces(self) -> Arc<NamespaceTable> {
        Arc::clone(self.inner.ctx.routing_table().cluster_map().namespaces())
    }

    /// Changes the namespaces and waits until all shards enforce them. `edit` is retried on
    /// conflict.
    pub fn edit_namespaces(
        self,
        edit: &'a (dyn Fn(&mut NamespaceTable) -> Result<(), NamespaceError> + Sync),
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Result<NamespaceTable, NamespaceError>, RequestError>> {
        Box::pin(async move {
            loop {
                let table = self.routing_table_linearizable(deadline).await?;
                let mut edited = NamespaceTable::clone(table.cluster_map().namespaces());
                if let Err(error) = edit(&mut edited) {
                    return Ok(Err(error));
                }
                if edited != **table.cluster_map().namespaces() {
                    edited.version += 1;
                    let command = MetaCommand::Namespaces(edited.clone().into());
                    if !self.commit_meta_command_and_wait(command, deadline).await? {
                        continue;
                    }
                }
                // Even if nothing changed: this may repeat a request that failed midway.
                let replicate = || {
                    replicate_namespaces_to_shards(
                        self.inner,
                        &edited,
                        self.inner.ctx.routing_table().data_shards(),
                        deadline,
                    )
                };
                retry_misplaced!(self.node, replicate().await)?;
                return Ok(Ok(edited));
            }
        })
    }

    pub fn eviction_policy(self) -> EvictionPolicy {
        self.inner.ctx.routing_table().cluster_map().eviction_policy()
    }

    /// Sets the eviction policy of the cluster, and returns whether that was a change.
    pub fn set_eviction_policy(
        self,
        policy: EvictionPolicy,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(
            async move { self.commit_meta_command_and_wait(MetaCommand::SetEvictionPolicy(policy), deadline).await },
        )
    }

    /// Returns users and roles as this node knows them, or why it knows none yet.
    pub fn users(self) -> Result<Arc<UserDirectory>, RequestRefusal> {
        let table = self.inner.ctx.routing_table();
        if table.has_cluster_map() {
            Ok(Arc::clone(table.cluster_map().users()))
        } else {
            Err(self.inner.replicas.no_map_refusal())
        }
    }

    /// Returns users and roles with every change that was acknowledged before the call.
    pub fn users_linearizable(self, deadline: Instant) -> BoxFuture<'a, Result<Arc<UserDirectory>, RequestError>> {
        Box::pin(async move { Ok(Arc::clone(self.routing_table_linearizable(deadline).await?.cluster_map().users())) })
    }

    /// Replaces users and roles by an edited copy. Returns `false` if they have changed since the copy was made.
    pub fn compare_and_set_users(
        self,
        edited: UserDirectory,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let next = UserDirectory { version: edited.version + 1, ..edited };
            self.commit_meta_command_and_wait(MetaCommand::Users(Arc::new(next)), deadline).await
        })
    }

    pub fn libraries(self) -> Arc<FunctionLibraries> {
        Arc::clone(self.inner.ctx.routing_table().cluster_map().libraries())
    }

    /// Parses the code of a function library, off the thread that serves requests.
    pub fn parse_library(self, code: Bytes) -> BoxFuture<'a, Result<(String, FunctionLibrary), Failure>> {
        Box::pin(async move {
            let read = self.inner.ctx.io.snapshots.io_thread_mode().run(move || Ok(library::load_library(&code))).await;
            read.unwrap_or_else(|error: std::io::Error| Err(error.to_string().into()))
        })
    }

    /// Changes the function libraries, unless `edit` fails. `edit` is retried on conflict.
    pub fn edit_libraries(
        self,
        edit: &'a (dyn Fn(&mut FunctionLibraries) -> Result<(), Failure> + Sync),
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Result<(), Failure>, RequestError>> {
        Box::pin(async move {
            loop {
                let before = Arc::clone(self.routing_table_linearizable(deadline).await?.cluster_map().libraries());
                let mut after = FunctionLibraries::clone(&before);
                let edited = edit(&mut after);
                if edited.is_err() || after == *before {
                    return Ok(edited);
                }
                if limits::LIBRARIES_BYTES_MAX < after.encoded_bytes() {
                    return Ok(Err("all libraries together have 1 MiB at most".into()));
                }
                after.version += 1;
                if self.commit_meta_command_and_wait(MetaCommand::Libraries(after.into()), deadline).await? {
                    return Ok(Ok(()));
                }
            }
        })
    }

    /// Returns a routing table whose cluster map has every change of settings that was acknowledged before the call.
    pub(super) async fn routing_table_linearizable(self, deadline: Instant) -> Result<Arc<RoutingTable>, RequestError> {
        let version = self.inner.router.send(&ClusterMapVersionRequest, ForwardingMode::Proxy, deadline).await?;
        if self.inner.router.wait_for_map(version, deadline).await {
            return Ok(self.inner.ctx.routing_table());
        }
        let (shard, node) = (ShardId::META, self.inner.ctx.node_id());
        Err(RequestError::NotApplied(RequestRefusal::TooStale { shard, node, staleness_ms: None }))
    }

    /// Changes a setting and briefly waits for all nodes to apply it. Returns whether the setting changed.
    pub(crate) async fn commit_meta_command_and_wait(
        self,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        self.node.wait_for_supported_release(deadline).await?;
        let restore_attempt = self.node.modifiers.as_ref().and_then(|it| it.restore_attempt);
        let following = if restore_attempt.is_none() && command.is_setting() {
            Box::pin(self.cordon_open_to_settings(deadline)).await?
        } else {
            None
        };
        let command = match restore_attempt.or(following) {
            Some(attempt) => MetaCommand::ByRestore { attempt, command: command.into() },
            None => command,
        };
        let (_, changed) = match self.inner.router.change_map(command, deadline).await {
            // A promotion has come between, and this client knows of no restore.
            Err(RequestError::NotApplied(RequestRefusal::Restore(_))) if following.is_some() => return Err(FOLLOWING),
            answered => answered?,
        };
        // Nodes report once a second, so whoever holds the cordon waits only once, after lowering it.
        if changed && restore_attempt.is_none() {
            self.wait_for_map_propagation(deadline).await;
        }
        Ok(changed)
    }

    /// A cluster that follows takes settings, to prepare for its clients. But one that has handed over still has clients
    /// that do not know of that, and would lose what they set. Returns the number of the cordon, which the change must
    /// name. `None`: this node knows of no following, and shard 0 refuses the change if one has begun by then.
    async fn cordon_open_to_settings(self, deadline: Instant) -> Result<Option<u64>, RequestError> {
        let cordon = self.inner.ctx.with_cluster_map(ClusterMap::restore_cordon);
        if !cordon.is_following() {
            return Ok(None);
        }
        let (node, mut calls) = (self.node.with_full_rights(), vec![RedisCall::get_checkpoint(PROMOTION_CHECKPOINT)]);
        match &node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?.body[..] {
            [RedisReply::Bytes(marker)] if !marker.is_empty() => Err(FOLLOWING),
            _ => Ok(Some(cordon.number)),
        }
    }

    /// Waits briefly until all reachable nodes report a cluster map as new as this node's.
    pub(super) async fn wait_for_map_propagation(self, deadline: Instant) {
        let deadline = deadline.min(Instant::now() + PROPAGATION_TIMEOUT);
        let version = self.inner.ctx.routing_table().version();
        let is_behind = |facts: &NodeReport| {
            let reported = self.inner.monitor.peer_reports.map_version_of(facts.node);
            facts.is_recently_received()
                && facts.replicas.iter().any(|it| it.group.shard == ShardId::META)
                && reported.is_some_and(|theirs| theirs < version)
        };
        while self.inner.monitor.node_reports().iter().any(is_behind) && Instant::now() < deadline {
            sleep(REPORT_POLL_INTERVAL).await;
        }
    }

    /// Waits until a majority has confirmed that this node's cluster map has every change acknowledged before the call.
    /// A node that was paused or cut off may have older settings, such as the code that an `FCALL` is parsed with.
    pub fn confirm_latest(self, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { self.routing_table_linearizable(deadline).await.map(drop) })
    }
}

/// Keeps evicting keys while this node is nearly full, frees the states that change streams have left, and copies to lagging shards the cluster map's namespaces and
/// restore cordon, which blocks clients' writes while a backup is restored.
pub(crate) async fn run_namespace_and_evict_loop(inner: Arc<NodeInner>) {
    let mut tables = inner.ctx.watch_routing_table();
    loop {
        let table = inner.ctx.routing_table();
        push_namespaces_to_led_shards(&inner).await;
        push_restore_cordon_to_led_shards(&inner).await;
        inner.replicas.request_evictions();
        let is_closed = table.cluster_map().restore_cordon().is_following();
        let expired = inner.replicas.marks.take_expired(MemoryHeadroom(inner.ctx.io.memory), is_closed);
        if !(expired.0.is_empty() && expired.1.is_empty()) {
            inner.ctx.io.disk.io_thread_mode().drop_in_background(expired);
        }
        tokio::select! {
            biased;
            _changed = tables.wait_for(|new| new.version() != table.version()) => {}
            () = sleep(limits::MEMORY_POLL_INTERVAL) => {}
            () = inner.replicas.update_budgets_on_pressure() => {}
        }
    }
}

/// Copies the namespaces to the shards that this node leads and that lack the latest change.
async fn push_namespaces_to_led_shards(inner: &NodeInner) {
    let namespaces = Arc::clone(inner.ctx.routing_table().cluster_map().namespaces());
    let mut behind = inner.replicas.serving();
    behind.retain(|it| {
        it.is_leader() && it.read_applied_state().state.namespaces().settings().version < namespaces.version
    });
    let behind = behind.iter().map(|it| it.group().shard).collect();
    let deadline = Instant::now() + limits::MEMORY_POLL_INTERVAL;
    if let Err(error) = replicate_namespaces_to_shards(inner, &namespaces, behind, deadline).await {
        tracing::debug!(%error, "copying the namespaces will be retried");
    }
}

/// Copies the restore cordon, which blocks clients' writes while a backup is restored, to the shards that this node
/// leads and that lack its latest change, so that no shard stays blocked because another node failed.
async fn push_restore_cordon_to_led_shards(inner: &NodeInner) {
    let cordon = inner.ctx.with_cluster_map(ClusterMap::restore_cordon);
    let mut behind = inner.replicas.serving();
    behind.retain(|it| it.is_leader() && it.read_applied_state().state.restore_cordon().number < cordon.number);
    let behind = behind.iter().map(|it| it.group().shard);
    let deadline = Instant::now() + limits::MEMORY_POLL_INTERVAL;
    if let Err(error) = send_to_data_shards(inner, &MetaCommand::RestoreCordon(cordon), behind, deadline).await {
        tracing::debug!(%error, "copying the cordon of a restore will be retried");
    }
}

/// Has the data shards among `shards` apply a command.
pub(super) async fn send_to_data_shards(
    inner: &NodeInner,
    command: &MetaCommand,
    shards: impl Iterator<Item = ShardId>,
    deadline: Instant,
) -> Result<(), RequestError> {
    let send = async |shard: ShardId| {
        let request = ShardAdminCommandRequest { shard, command: LogCommand::Meta(command.clone()) };
        inner.router.send(&request, ForwardingMode::Proxy, deadline).await.map(drop)
    };
    join_all(shards.filter(|shard| *shard != ShardId::META).map(send)).await.into_iter().collect()
}

/// Copies namespaces that the meta shard has accepted to the data shards among `shards`.
async fn replicate_namespaces_to_shards(
    inner: &NodeInner,
    namespaces: &NamespaceTable,
    mut shards: Vec<ShardId>,
    deadline: Instant,
) -> Result<(), RequestError> {
    shards.retain(|shard| *shard != ShardId::META);
    if shards.is_empty() {
        return Ok(());
    }
    let (started, epoch) = (Instant::now(), inner.ctx.slot_map_epoch());
    let send = async |(shard, copy): (ShardId, Option<NamespaceTable>)| {
        let command = LogCommand::Meta(MetaCommand::Namespaces(copy.ok_or(shard)?.into()));
        let change = ShardAdminCommandRequest { shard, command };
        inner.router.send(&change, ForwardingMode::Proxy, deadline).await.map_err(|error| {
            tracing::info!(%shard, %error, "the shard lacks the latest namespaces");
            shard
        })
    };
    loop {
        let copies = inner.router.divide_namespaces(namespaces, &shards, deadline).await;
        let is_any_silent = copies.iter().any(Option::is_none);
        let sent = join_all(shards.into_iter().zip(copies).map(send)).await;
        shards = sent.into_iter().filter_map(Result::err).collect();
        let Some(&shard) = shards.first() else { return Ok(()) };
        if !is_any_silent || deadline <= Instant::now() + REPORT_POLL_INTERVAL || inner.ctx.has_resharded_since(epoch) {
            // Whatever this shard said, the change is decided and will reach it.
            return Err(RequestError::Unknown(UnknownOutcomeCause::Deadline { shard, waited_ms: elapsed_ms(started) }));
        }
        sleep(REPORT_POLL_INTERVAL).await;
    }
}
