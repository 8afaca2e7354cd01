//! Builds the parts of a node, starts their tasks, and stops them in order.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use tokio::time::{Instant, sleep, timeout};

use super::cursors::Cursors;
use super::pubsub::Channels;
use super::scripts::Scripts;
use super::views::Views;
use super::watch::Feed;
use super::{Inner, Node, dispatch, settings};
use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::membership::{Membership, peers};
use crate::cluster::status::{Monitor, alerts};
use crate::node::api::Route;
use crate::node::context::Context;
use crate::node::directory::{self, Directory};
use crate::node::leaders::Leaders;
use crate::node::replicas::{LogOwners, Replicas};
use crate::node::{NodeConfig, Seams, StartError};
use crate::routing::{Router, confirm};
use crate::sys::disk::is_passing;
use crate::sys::runtime::{self, Task};
use crate::transport::Transport;
use crate::transport::refusal::Code;
use crate::wal::Writer;

/// How long a node that stops waits for its replicas and its disk at the very end.
const HALT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node checks for panicked tasks.
const TASK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a starting node checks whether its replicas are open.
const OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A change of the free disk space that may be a new snapshot.
const SPACE_CHANGE_BYTES_MIN: u64 = 1 << 20;

/// The writer of the log: a thread on a real disk, a task on a simulated one.
#[derive(Debug)]
pub(crate) enum WriterTask {
    Thread(std::thread::JoinHandle<()>),
    Task(Task<()>),
}

impl Node {
    /// Opens the data directory and starts to serve peers.
    ///
    /// Call it inside [`crate::sys::runtime::with_seed`].
    pub async fn start(config: NodeConfig, seams: Seams) -> Result<Self, StartError> {
        for address in [&config.peer_advertise.0, &config.http_advertise] {
            if limits::TEXT_BYTES_MAX < address.len() {
                let (bytes, most) = (address.len(), limits::TEXT_BYTES_MAX);
                return Err(StartError(format!(
                    "an advertised address has {bytes} bytes; the limit is {most}"
                )));
            }
        }
        let (directory, log_owners, writer) = open_files(&config, &seams).await?;
        let inner = Arc::new(Inner::new(Context::new(config, seams, directory), log_owners));
        inner.run_writer(writer);
        let net = Arc::clone(&inner.ctx.seams.net);
        let listen = &inner.ctx.config.peer_listen;
        let (token, callbacks) = (inner.ctx.config.token.clone(), dispatch::callbacks(&inner));
        let transport = Transport::start(net, listen, token, callbacks).await.map_err(|error| {
            StartError(format!(
                "cannot listen for peers at {listen}: {error}; choose another address with \
                     --peer"
            ))
        })?;
        inner.ctx.set_transport(transport);
        inner.spawn_tasks();
        if inner.ctx.directory.member().is_some() {
            inner.membership.join().await.map_err(StartError)?;
        }
        Ok(Self { inner, route: Route::default(), caller: None })
    }

    /// Stops gracefully: hands over leadership and answers forwarded requests until `deadline`. A
    /// disk that hangs is not waited for, since nothing acknowledged depends on it.
    pub async fn shutdown(&self, deadline: Instant) {
        self.hand_over(deadline).await;
        // The next leader commits entries in flight, and needs the connections to tell this node.
        self.inner.replicas.settled(deadline).await;
        // Forwarded requests are answered or refused while the replicas are still open.
        self.inner.ctx.transport().take_leave(deadline).await;
        if timeout(HALT_TIMEOUT, self.halt()).await.is_err() {
            tracing::warn!(
                "the disk is not responding; its pending writes were never acknowledged"
            );
        }
    }

    /// Hands over leadership until `deadline` and declines it from now on. Requests are still
    /// served.
    pub async fn hand_over(&self, deadline: Instant) {
        self.inner.ctx.tasks.set_stopping();
        self.inner.ctx.transport().tell_all();
        let is_alone = self.inner.ctx.table().meta().nodes().len() <= 1;
        if !self.inner.leaders.hand_over_all(deadline).await && !is_alone {
            tracing::warn!("leadership could not be transferred");
        }
    }

    /// Stops at once without a handover. Waits for queued disk writes, however long they take.
    pub async fn halt(&self) {
        self.inner.ctx.tasks.set_stopping();
        self.inner.ctx.tasks.abort_all();
        self.inner.replicas.stop_all().await;
        self.inner.ctx.transport().shutdown().await;
        if let Err(error) = self.inner.ctx.directory.save_memory().await {
            tracing::warn!(%error, "the peer state could not be saved");
        }
        self.inner.ctx.directory.wal().close().await;
        let writer = self.inner.writer.lock().unwrap_or_else(PoisonError::into_inner).take();
        match writer {
            Some(WriterTask::Thread(thread)) => {
                // It ends once what is queued is on disk; a panic of its own has aborted already.
                drop(tokio::task::spawn_blocking(|| thread.join()).await);
            }
            Some(WriterTask::Task(task)) => drop(task.await),
            None => {}
        }
    }

    /// Resolves when the node must stop: its disk failed, its peers found its directory out of
    /// date, or a task panicked. Also when it was removed from the cluster: see [`Node::is_removed`].
    pub async fn failed(&self) -> String {
        let mut failed = self.inner.ctx.tasks.failure();
        loop {
            self.inner.check_tasks();
            match timeout(TASK_CHECK_INTERVAL, failed.wait_for(Option::is_some)).await {
                Ok(Ok(reason)) => return reason.unwrap_or_default(),
                Ok(Err(_closed)) => std::future::pending().await,
                Err(_elapsed) => {}
            }
        }
    }

    /// Whether the node has learnt that it was removed from the cluster, which is no error.
    pub fn is_removed(&self) -> bool {
        self.inner.ctx.tasks.is_removed()
    }
}

/// Opens the data directory off the runtime, so that signals are handled during a long recovery.
async fn open_files(
    config: &NodeConfig,
    seams: &Seams,
) -> Result<(Directory, LogOwners, Writer), StartError> {
    let random = Xoshiro256PlusPlus::seed_from_u64(runtime::random().random());
    let (config, seams, thread) = (config.clone(), seams.clone(), seams.disk.thread());
    let opening = move || {
        let (directory, writer) = directory::open(&config, &seams, random)?;
        let log_owners = LogOwners::open(&*seams.disk, &config.data);
        Ok((directory, log_owners.map_err(|error| StartError(error.to_string()))?, writer))
    };
    thread.run(opening).await
}

impl Inner {
    fn new(ctx: Context, log_owners: LogOwners) -> Self {
        let shared = Arc::new(ctx);
        let ctx = || Arc::clone(&shared);
        let shared = Arc::new(Replicas::new(ctx(), log_owners));
        let replicas = || Arc::clone(&shared);
        let leaders = Arc::new(Leaders::new(ctx(), replicas()));
        let router = Arc::new(Router::new(ctx(), replicas(), Arc::clone(&leaders)));
        let monitor = Arc::new(Monitor::new(ctx(), replicas(), Arc::clone(&leaders)));
        let membership = Arc::new(Membership::new(
            ctx(),
            replicas(),
            Arc::clone(&leaders),
            Arc::clone(&router),
            Arc::clone(&monitor),
        ));
        let feed = Arc::new(Feed::new(ctx(), replicas()));
        let bootstrap =
            Bootstrap::new(ctx(), replicas(), Arc::clone(&router), Arc::clone(&membership));
        Self {
            bootstrap,
            channels: Channels::new(ctx(), replicas(), Arc::clone(&feed)),
            ctx: ctx(),
            replicas: replicas(),
            leaders,
            router,
            monitor,
            membership,
            feed,
            scripts: Scripts::default(),
            cursors: Cursors::default(),
            views: Views::new(ctx(), replicas()),
            writer: Mutex::default(),
        }
    }

    fn run_writer(self: &Arc<Self>, writer: Writer) {
        let disk = Arc::clone(&self.ctx.seams.disk);
        let task = if disk.simulated_sync().is_none() {
            WriterTask::Thread(writer.run_thread())
        } else {
            let inner = Arc::downgrade(self);
            let latency = move || disk.simulated_sync().unwrap_or_default();
            WriterTask::Task(runtime::spawn(async move {
                if let (Err(error), Some(inner)) = (writer.run_task(latency).await, inner.upgrade())
                {
                    inner.ctx.tasks.fail(format!("the log cannot be written: {error}"));
                }
            }))
        };
        *self.writer.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
    }

    /// Starts the background tasks. Each gets its seed by its place in this order.
    fn spawn_tasks(self: &Arc<Self>) {
        self.spawn(|inner| confirm::run(Arc::clone(&inner.router)));
        self.spawn(|inner| alerts::warn_of_latency(Arc::clone(&inner.monitor)));
        self.spawn(|inner| peers::rediscover(Arc::clone(&inner.membership)));
        self.spawn(|inner| alerts::run(Arc::clone(&inner.monitor)));
        self.spawn(|inner| async move { inner.channels.run().await });
        self.spawn(|inner| async move {
            if let Err(error) = inner.ctx.directory.outlive_leases().await {
                inner.ctx.tasks.fail(format!("the identity cannot be written: {error}"));
            }
        });
        self.spawn(|inner| async move {
            let error = inner.ctx.directory.keep_memory().await;
            let why = format!("the peer state cannot be saved: {error}");
            inner.ctx.tasks.fail(why);
        });
        self.spawn(|inner| async move {
            let refusal = inner.ctx.transport().must_stop().await;
            if refusal.code == Code::Left {
                inner.ctx.tasks.set_removed(refusal.text);
            } else {
                inner.ctx.tasks.fail(refusal.text);
            }
        });
        self.spawn(|inner| async move { inner.keep_reserve().await });
        self.spawn(|inner| async move { inner.leaders.balance().await });
        self.spawn(settings::enforce);
        self.spawn(|inner| async move { inner.replicas.send_heartbeats().await });
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(Arc<Self>) -> F,
    ) {
        self.ctx.tasks.add(runtime::spawn(task(Arc::clone(self))));
    }

    /// Reserves disk space for the next start, including what reading the largest snapshot takes.
    async fn keep_reserve(&self) {
        let mut kept_bytes = 0;
        loop {
            // Until then, this start needs that space.
            while !self.are_replicas_open() {
                sleep(OPEN_CHECK_INTERVAL).await;
            }
            match self.grow_reserve(kept_bytes).await {
                Ok(bytes) => kept_bytes = bytes,
                Err(error) if is_passing(&error) => {}
                Err(error) => {
                    let why = format!("the disk reserve cannot be written: {error}");
                    return self.ctx.tasks.fail(why);
                }
            }
            // A timeout is as good a reason to look again.
            timeout(limits::START_RESERVE_INTERVAL, self.free_space_changed()).await.ok();
        }
    }

    /// Grows a reserve of `kept_bytes` if the snapshots need more. Returns its size, as far as that is certain.
    async fn grow_reserve(&self, kept_bytes: u64) -> io::Result<u64> {
        let snapshots = Arc::clone(&self.ctx.seams.snapshots);
        let reading = snapshots.thread().run(move || snapshots.reading_bytes());
        let reading_bytes = reading.await?.unwrap_or(0);
        let needed_bytes = limits::START_RESERVE_BYTES as u64 + reading_bytes;
        if needed_bytes <= kept_bytes {
            return Ok(kept_bytes);
        }
        // A bit more, so that it does not grow each time.
        let bytes = needed_bytes + reading_bytes / 4;
        Ok(if self.ctx.directory.reserve(bytes).await? { bytes } else { kept_bytes })
    }

    async fn free_space_changed(&self) {
        let free_bytes = || self.ctx.directory.space().free_bytes;
        let before = free_bytes();
        while free_bytes().abs_diff(before) < SPACE_CHANGE_BYTES_MIN {
            sleep(limits::SPACE_POLL_INTERVAL).await;
        }
    }

    /// Whether every replica that the map assigns to this node has read its snapshot.
    fn are_replicas_open(&self) -> bool {
        if self.ctx.directory.member().is_none() {
            return true;
        }
        let (me, table) = (self.ctx.me(), self.ctx.table());
        let is_here =
            |shard: &&ShardId| table.meta().replicas(**shard).iter().any(|it| it.node() == me);
        let mut assigned = table.meta().shards().keys().filter(is_here);
        table.is_known() && assigned.all(|shard| self.replicas.get(*shard).is_some())
    }

    /// Fails the node if a task has panicked. It would otherwise look healthy while it never
    /// reconnects or never saves a snapshot.
    fn check_tasks(&self) {
        self.ctx.tasks.reap();
        if let Some(why) = self.ctx.transport().panicked() {
            self.ctx.tasks.fail(format!("a transport task has exited: {why}"));
        }
        for shard in self.replicas.all() {
            if let Some(why) = shard.panicked() {
                self.ctx.tasks.fail(format!("a task of {} has exited: {why}", shard.group()));
            }
        }
    }
}
