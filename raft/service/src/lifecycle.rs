//! Builds the parts of a node, starts their tasks, and stops them in order.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_cluster::bootstrap::ClusterBootstrapper;
use steadfast_cluster::membership::{LocalMembershipReconciler, peers};
use steadfast_cluster::status::{StatusMonitor, outages};
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_io::transport::PeerTransport;
use steadfast_io::transport::refusal::ConnectionRefusalCode;
use steadfast_io::wal::WalWriter;
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::directory::{self, DataDirectory};
use steadfast_raft::node::fitness::FitnessMonitor;
use steadfast_raft::node::leaders::LeaderBalancer;
use steadfast_raft::node::replicas::{LocalReplicas, LogOwnerReplicaByGroup};
use steadfast_raft::node::{NodeConfig, NodeIo, NodeStartError};
use steadfast_raft::routing::cross_shard::{commit, recovery};
use steadfast_raft::routing::{RequestRouter, confirm};
use steadfast_state::commands::script_host::{FindWaitersFn, GiveUpOnWaitersFn};
use steadfast_sys::disk::is_disk_full_or_out_of_fds;
use steadfast_sys::runtime::{self, Task};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::commands::scripts::ScriptCache;
use super::events::pubsub::PubSubBroker;
use super::events::watch::ChangeFeed;
use super::keys::large_replies::LargeReplyLimiter;
use super::keys::views::ViewStore;
use super::{Node, NodeInner, dispatch, settings};
use crate::keys::blocking::waiters::WaiterCensus;
use crate::keys::rounds::OpenRounds;

/// How long a node that stops waits for its replicas and its disk at the very end.
const HALT_TIMEOUT: Duration = Duration::from_secs(1);
const TASK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a starting node checks whether its replicas are open.
const OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The least change of the free disk space that may be a new snapshot, and so has the space reserved for the next start
/// checked.
const SPACE_CHANGE_BYTES_MIN: u64 = 1 << 20;

/// The writer of the log: a thread on a real disk, a task on a simulated one.
#[derive(Debug)]
pub(crate) enum WalWriterHandle {
    Thread(std::thread::JoinHandle<()>),
    Task(Task<()>),
}

impl Node {
    /// Opens the data directory and starts to serve peers.
    ///
    /// Call this inside [`steadfast_sys::runtime::with_seed`].
    pub fn start(config: NodeConfig, seams: NodeIo) -> BoxFuture<'static, Result<Self, NodeStartError>> {
        Box::pin(async move {
            for address in [&config.peer_advertise.0, &config.http_advertise] {
                if limits::TEXT_BYTES_MAX < address.len() {
                    let (bytes, most) = (address.len(), limits::TEXT_BYTES_MAX);
                    return Err(NodeStartError(format!(
                        "an advertised address has {bytes} bytes; the limit is {most}"
                    )));
                }
            }
            let (directory, log_owners, writer) = open_data_files(&config, &seams).await?;
            let inner = Arc::new(NodeInner::new(NodeContext::new(config, seams, directory), log_owners));
            inner.spawn_wal_writer(writer);
            let net = Arc::clone(&inner.ctx.io.net);
            let listen = &inner.ctx.config.peer_listen;
            let token = inner.ctx.config.token.clone();
            let callbacks = dispatch::transport_callbacks(&inner);
            let transport = PeerTransport::start(net, listen, token, callbacks).await.map_err(|error| {
                NodeStartError(format!(
                    "cannot listen for peers at {listen}: {error}; choose another address with \
                     --peer"
                ))
            })?;
            inner.ctx.set_transport(transport);
            inner.spawn_tasks();
            if inner.ctx.directory.member().is_some()
                && let Err(why) = inner.membership.connect_and_open_meta_replica().await
            {
                Self::new(inner).stop_without_handover().await;
                return Err(NodeStartError(why));
            }
            if let Some(formation) = inner.ctx.config.formation {
                inner.spawn(async move |inner| Self::new(inner).admin().run_formation(formation).await);
            }
            Ok(Self::new(inner))
        })
    }

    /// Stops gracefully: hands over leadership and serves forwarded requests until `deadline`. A hung disk is not
    /// waited for, since nothing acknowledged depends on it.
    pub fn shutdown(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.hand_over_leadership(deadline).await;
            // The next leader commits entries in flight, and needs the connections to tell this node.
            self.inner.replicas.wait_for_proposals(deadline).await;
            // Forwarded requests are answered or refused while the replicas are still open.
            self.inner.ctx.transport().drain_inbound(deadline).await;
            // A task, because a stop that is dropped halfway leaves a replica running when its disk answers again.
            let node = self.clone();
            let stopped = runtime::spawn(async move { node.stop_without_handover().await });
            if timeout(HALT_TIMEOUT, stopped).await.is_err() {
                tracing::warn!("the disk is not responding; its pending writes were never acknowledged");
            }
        })
    }

    /// Hands over leadership until `deadline` and declines it from now on. Requests are still
    /// served.
    pub fn hand_over_leadership(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.ctx.tasks.set_stopping();
            self.inner.ctx.transport().trigger_status_exchange();
            let is_alone = self.inner.ctx.routing_table().cluster_map().nodes().len() <= 1;
            if !self.inner.leaders.hand_over_all(deadline).await && !is_alone {
                tracing::warn!("leadership could not be transferred");
            }
        })
    }

    /// Stops at once without a handover. Waits for queued disk writes, however long they take.
    pub fn stop_without_handover(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.ctx.tasks.set_stopping();
            self.inner.ctx.tasks.abort_all();
            self.inner.replicas.stop_all().await;
            self.inner.ctx.transport().shutdown().await;
            if let Err(error) = self.inner.ctx.directory.save_peer_history().await {
                tracing::warn!(%error, "the peer state could not be saved");
            }
            self.inner.ctx.directory.wal().close().await;
            let writer = self.inner.writer.lock().take();
            match writer {
                Some(WalWriterHandle::Thread(thread)) => {
                    // It ends once what is queued is on disk; a panic of its own has aborted already.
                    drop(runtime::spawn_blocking(|| thread.join()).await);
                }
                Some(WalWriterHandle::Task(task)) => drop(task.await),
                None => {}
            }
        })
    }

    /// Resolves when the node must stop: its disk failed, its peers found its directory out of
    /// date, a replica halted or a task panicked. Also when it was removed from the cluster: see [`Node::is_removed`].
    pub fn wait_for_failure(&self) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let mut failed = self.inner.ctx.tasks.watch_failure();
            loop {
                self.inner.check_for_failures();
                match timeout(TASK_CHECK_INTERVAL, failed.wait_for(Option::is_some)).await {
                    Ok(Ok(reason)) => return reason.unwrap_or_default(),
                    Ok(Err(_closed)) => std::future::pending().await,
                    Err(_elapsed) => {}
                }
            }
        })
    }

    /// Whether the node has learnt that it was removed from the cluster, which is no error.
    pub fn is_removed(&self) -> bool {
        self.inner.ctx.tasks.is_node_removed_from_cluster()
    }

    /// Has the next start of a removed node erase its data directory, so that it can join as a new one. Returns whether
    /// the node was removed while this process ran, rather than before.
    pub fn forget_cluster(&self) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async move {
            assert!(self.is_removed(), "only a removed node's data is elsewhere");
            self.inner.ctx.directory.mark_for_erasure().await?;
            Ok(self.inner.monitor.was_not_removed_at_start.load(Ordering::Relaxed))
        })
    }
}

/// Opens the data directory off the runtime, so that signals are handled during a long recovery.
async fn open_data_files(
    config: &NodeConfig,
    seams: &NodeIo,
) -> Result<(DataDirectory, LogOwnerReplicaByGroup, WalWriter), NodeStartError> {
    let random = Xoshiro256PlusPlus::seed_from_u64(runtime::task_rng().random());
    let (config, seams, thread) = (config.clone(), seams.clone(), seams.disk.io_thread_mode());
    let opening = move || {
        let (directory, writer) = directory::open_data_directory(&config, &seams, random)?;
        let log_owners = LogOwnerReplicaByGroup::open(&*seams.disk, &config.data);
        Ok((directory, log_owners.map_err(|error| NodeStartError(error.to_string()))?, writer))
    };
    thread.run(opening).await
}

impl NodeInner {
    fn new(ctx: NodeContext, log_owners: LogOwnerReplicaByGroup) -> Self {
        let shared = Arc::new(ctx);
        let ctx = || Arc::clone(&shared);
        let shared = Arc::new(LocalReplicas::new(ctx(), log_owners));
        let replicas = || Arc::clone(&shared);
        let fitness = Arc::new(FitnessMonitor::new(ctx(), replicas()));
        let leaders = Arc::new(LeaderBalancer::new(ctx(), replicas(), Arc::clone(&fitness)));
        let router = Arc::new(RequestRouter::new(ctx(), replicas(), Arc::clone(&leaders)));
        let monitor = Arc::new(StatusMonitor::new(ctx(), replicas(), Arc::clone(&leaders), fitness));
        let membership = Arc::new(LocalMembershipReconciler::new(
            ctx(),
            replicas(),
            Arc::clone(&leaders),
            Arc::clone(&router),
            Arc::clone(&monitor),
        ));
        let feed = Arc::new(ChangeFeed::new(ctx(), replicas()));
        let waiters = Arc::new(WaiterCensus::default());
        replicas().waits.set_remote_waiters(Arc::<WaiterCensus>::clone(&waiters));
        let census = Arc::clone(&waiters);
        let find_waiters: FindWaitersFn = Box::new(move |call, yielded_ms| census.probes_before(call, yielded_ms));
        replicas().script_runner.host().find_waiters.get_or_init(|| find_waiters);
        let census = Arc::clone(&waiters);
        let give_up: GiveUpOnWaitersFn = Box::new(move |probe, yielded_ms| census.give_up_if_due(probe, yielded_ms));
        replicas().script_runner.host().give_up_on_waiters.get_or_init(|| give_up);
        let bootstrap = ClusterBootstrapper::new(ctx(), replicas(), Arc::clone(&router), Arc::clone(&membership));
        Self {
            bootstrap,
            channels: PubSubBroker::new(ctx(), replicas(), Arc::clone(&feed)),
            ctx: ctx(),
            replicas: replicas(),
            leaders,
            router,
            monitor,
            membership,
            feed,
            scripts: ScriptCache::default(),
            crossing_scripts: Default::default(),
            idempotency_shares: Default::default(),
            views: ViewStore::new(ctx(), replicas()),
            rounds: OpenRounds::new(ctx().io.threads.count()),
            bulk_writes: Default::default(),
            large_replies: LargeReplyLimiter::default(),
            consumer_polls: Default::default(),
            waiters,
            probe: Default::default(),
            sessions_transfer_term: Default::default(),
            inspection_handlers: Default::default(),
            upload_bytes: Semaphore::new(ctx().config.settings.request_limits.request_bytes_max),
            writer: Mutex::default(),
        }
    }

    fn spawn_wal_writer(self: &Arc<Self>, writer: WalWriter) {
        let disk = Arc::clone(&self.ctx.io.disk);
        let task = if disk.simulated_latencies().is_none() {
            WalWriterHandle::Thread(writer.spawn_thread())
        } else {
            let inner = Arc::downgrade(self);
            let latencies = move || disk.simulated_latencies().unwrap_or_default();
            WalWriterHandle::Task(runtime::spawn(async move {
                if let (Err(error), Some(inner)) = (writer.run_simulated(latencies).await, inner.upgrade()) {
                    inner.ctx.tasks.signal_fatal_node_error(format!("the log cannot be written: {error}"));
                }
            }))
        };
        *self.writer.lock() = Some(task);
    }

    /// Starts the background tasks. Each gets its seed by its place in this order.
    fn spawn_tasks(self: &Arc<Self>) {
        self.spawn(|inner| confirm::run_read_confirmer(Arc::clone(&inner.router)));
        self.spawn(|inner| peers::rediscover_peers(Arc::clone(&inner.membership)));
        self.spawn(|inner| outages::log_outages(Arc::clone(&inner.monitor)));
        self.spawn(|inner| async move { inner.channels.run().await });
        self.spawn(|inner| async move {
            if let Err(error) = inner.ctx.directory.wait_out_previous_boot_lease().await {
                inner.ctx.tasks.signal_fatal_node_error(format!("the identity cannot be written: {error}"));
            }
        });
        self.spawn(|inner| async move {
            let error = inner.ctx.directory.run_peer_history_saver().await;
            let why = format!("the peer state cannot be saved: {error}");
            inner.ctx.tasks.signal_fatal_node_error(why);
        });
        self.spawn(|inner| async move {
            let refusal = inner.ctx.transport().wait_for_stop_demand().await;
            if refusal.code == ConnectionRefusalCode::Left {
                inner.ctx.tasks.signal_removed_from_cluster(refusal.text);
            } else {
                let marked = timeout(HALT_TIMEOUT, inner.ctx.directory.mark_as_refused()).await;
                if let Err(error) = marked.unwrap_or_else(|late| Err(late.into())) {
                    tracing::error!(%error, "the refusal could not be stored; do not start a node on this directory again");
                }
                inner.ctx.tasks.signal_fatal_node_error(refusal.text);
            }
        });
        self.spawn(|inner| async move { inner.maintain_disk_reserve().await });
        self.spawn(|inner| async move { inner.leaders.run_balancer().await });
        self.spawn(settings::run_namespace_and_evict_loop);
        if self.ctx.io.memory.is_some() {
            self.spawn(|inner| async move { inner.replicas.keep_within_memory_limit().await });
        }
        self.spawn(|inner| async move { inner.router.run_quota_passes().await });
        self.spawn(|inner| async move { inner.replicas.run_heartbeat_ticker().await });
        self.spawn(|inner| commit::run_coordinator(Arc::clone(&inner.router)));
        self.spawn(|inner| recovery::run_recovery(Arc::clone(&inner.router)));
        self.spawn(async |inner| Node::new(inner).sessions().run_expiry_checks().await);
        self.spawn(async |inner| Node::new(inner).sessions().run_session_closing().await);
        self.spawn(async |inner| Node::new(inner).sessions().run_key_pruning().await);
        self.spawn(super::status::masters::run_master_choice);
        self.spawn(super::keys::flush::run_scheduled_flushes);
        self.spawn(async |inner| super::census::run_census(&*inner.waiters, &inner.ctx).await);
        self.spawn(super::events::pubsub::notifications::run_setting_upkeep);
        self.spawn(async |inner| inner.monitor.fitness.run().await);
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F) {
        self.ctx.tasks.add(runtime::spawn(task(Arc::clone(self))));
    }

    /// Reserves disk space for the next start, including what reading the largest snapshot takes.
    async fn maintain_disk_reserve(&self) {
        let mut kept_bytes = 0;
        loop {
            // Until then, this start needs that space.
            while !self.are_replicas_open() {
                sleep(OPEN_CHECK_INTERVAL).await;
            }
            match self.grow_disk_reserve(kept_bytes).await {
                Ok(bytes) => kept_bytes = bytes,
                Err(error) if is_disk_full_or_out_of_fds(&error) => {}
                Err(error) => {
                    let why = format!("the disk reserve cannot be written: {error}");
                    return self.ctx.tasks.signal_fatal_node_error(why);
                }
            }
            // A timeout is as good a reason to look again.
            timeout(limits::START_RESERVE_INTERVAL, self.wait_for_free_space_change()).await.ok();
        }
    }

    /// Grows the `kept_bytes` of disk space reserved for the next start, if the snapshots need more. Returns the
    /// reserve's size, as far as that is certain.
    async fn grow_disk_reserve(&self, kept_bytes: u64) -> io::Result<u64> {
        let snapshots = Arc::clone(&self.ctx.io.snapshots);
        let reading = snapshots.io_thread_mode().run(move || snapshots.scratch_space_needed_to_read());
        let reading_bytes = reading.await?.unwrap_or(0);
        let needed_bytes = limits::START_RESERVE_BYTES as u64 + reading_bytes;
        if needed_bytes <= kept_bytes {
            return Ok(kept_bytes);
        }
        // A bit more, so that it does not grow each time.
        let bytes = needed_bytes + reading_bytes / 4;
        Ok(if self.ctx.directory.reserve_disk_space(bytes).await? { bytes } else { kept_bytes })
    }

    async fn wait_for_free_space_change(&self) {
        let free_bytes = || self.ctx.directory.disk_space().free_bytes;
        let before = free_bytes();
        while free_bytes().abs_diff(before) < SPACE_CHANGE_BYTES_MIN {
            sleep(limits::MEMORY_POLL_INTERVAL).await;
        }
    }

    /// Whether every replica that the cluster map assigns to this node has read its snapshot.
    fn are_replicas_open(&self) -> bool {
        if self.ctx.directory.member().is_none() {
            return true;
        }
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        let is_here = |shard: &&ShardId| {
            table.cluster_map().current_and_pending_replicas(**shard).iter().any(|it| it.node() == me)
        };
        let mut assigned = table.cluster_map().shards().keys().filter(is_here);
        table.has_cluster_map() && assigned.all(|shard| self.replicas.get(*shard).is_some())
    }

    /// Fails the node if a replica has halted or a task has panicked. The node would otherwise look alive while it does
    /// not serve a shard, or never reconnects.
    fn check_for_failures(&self) {
        // These come first, since other tasks may panic at what a halted replica has left.
        self.replicas.fail_node_if_halted();
        self.ctx.tasks.reap_finished();
        if let Some(why) = self.ctx.transport().dead_background_task_error() {
            self.ctx.tasks.signal_fatal_node_error(format!("a transport task has exited: {why}"));
        }
    }
}
