//! A node's lifecycle: load the settings, open, serve, shut down.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::{join_all, select_all};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use steadfast_config::ValidatedConfig;
use steadfast_io::snapshot::SledSnapshotStore;
use steadfast_raft::node::directory::memory_max::note_memory_limits;
use steadfast_raft::node::directory::removed::erase_if_marked;
use steadfast_raft::node::{NodeConfig, NodeIo};
use steadfast_service::Node;
use steadfast_sys::clock::SystemClock;
use steadfast_sys::disk::RealDisk;
use steadfast_sys::mutant::{self, Mutant};
use steadfast_sys::net::{PeerAddress, TcpNetwork};
use steadfast_sys::runtime::{AbortOnDrop, RuntimeHandlePool, spawn, spawn_blocking, with_seed};
use tokio::net::TcpListener;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::Instant;

use crate::access::Authenticator;
use crate::access::audit::AuditLog;
use crate::access::token_file::reload_token;
use crate::listener::{ClientListener, ListeningSocket};
use crate::ports::{PortResources, PortStates};
use crate::tls::TlsContext;
use crate::tls::peers::TlsNet;
use crate::{directory, http, memory, sys};

/// Maximum time for a graceful shutdown. Service managers kill after 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(7);
/// The part of `STOP_TIMEOUT` for in-flight requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);
/// The part of `DRAIN_TIMEOUT` in which idle connections may still send a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The extra wait for blocking tasks, first on the other threads and then on the main one.
const BLOCKING_TIMEOUT: Duration = Duration::from_millis(250);

/// How a node has ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeExit {
    Stop,
    /// The program is to start again, as a new node.
    Restart,
}

/// Runs a node until a stop signal or failure.
pub fn run(config: ValidatedConfig, dev_console_port: Option<u16>) -> anyhow::Result<NodeExit> {
    activate_mutant()?;
    if let Some(limit_bytes) = config.memory_limit {
        let data_bytes_max = config.memory_max;
        tracing::info!(limit_bytes, data_bytes_max, "memory limit in effect");
        if let Some(warning) = memory::explain_overcommit(limit_bytes, &config.tuning()) {
            tracing::warn!("{warning}");
        }
    } else if sys::machine_memory_bytes().is_some() {
        tracing::warn!(
            "this node has no memory limit, because it has run without one and its data may exceed the default; it \
             evicts nothing, and can run out of memory: set memory_limit, and restart it"
        );
    }
    let tls = config.tls().map(TlsContext::load).transpose()?;
    let files = raise_file_limit();
    sys::prepare_measuring();
    directory::prepare_data_dir(&config.data)?;
    let runtime = RuntimeHandlePool::build_runtime().context("cannot start the async runtime")?;
    let seed = getrandom::u64().context("cannot get random bytes from the OS")?;
    let (threads, others) = RuntimeHandlePool::start(runtime.handle(), config.threads.max, BLOCKING_TIMEOUT)
        .with_context(|| format!("cannot start {} threads; lower --threads", config.threads.max))?;
    if config.threads.follows_load {
        runtime.spawn(threads.clone().scale_with_load());
    }
    let (releaser, limit_bytes) = (std::thread::Builder::new().name("memory".to_owned()), config.memory_limit);
    releaser.spawn(move || memory::keep_releasing_freed_pages(limit_bytes)).context("cannot start a thread")?;
    if let Some(file) = config.token_file.clone() {
        runtime.spawn(reload_token(file.path, file.token));
    }
    let ended = runtime.block_on(with_seed(seed, serve_node(config, tls, files, threads, dev_console_port)));
    drop(others);
    runtime.shutdown_timeout(BLOCKING_TIMEOUT);
    ended
}

/// Activates the deliberate bug that the environment names, in the builds that have such bugs for fault testing.
fn activate_mutant() -> Result<(), mutant::MutantSelectionError> {
    let Some(mutant) = Mutant::from_env()? else { return Ok(()) };
    tracing::warn!(
        mutant = mutant.name(),
        "THIS NODE IS BROKEN ON PURPOSE and returns wrong data: {}; unset {} for a correct node",
        mutant.description(),
        mutant::MUTANT_ENV_VAR
    );
    Ok(())
}

/// Raises the open-file limit to the hard limit, because the default is often below the connection limit. Returns the
/// open-file limit, if finite.
fn raise_file_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, ..limit };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            tracing::warn!(%error, ?limit, "cannot raise the open file limit");
            limit.current
        }
    }
}

async fn serve_node(
    config: ValidatedConfig,
    tls: Option<TlsContext>,
    files: Option<u64>,
    threads: RuntimeHandlePool,
    dev_console_port: Option<u16>,
) -> anyhow::Result<NodeExit> {
    let mut stop = StopSignals::new()?;
    ignore_sighup()?;
    let authenticator = Arc::new(Authenticator::new(open_audit_log(&config)?));
    let http = config.http;
    let http_socket = listen(http)
        .await
        .with_context(|| format!("cannot listen for clients at {http}; choose another address with --http"))?;
    let redis = listen_if_set(config.redis, "Redis", "--redis").await?;
    let redis_cluster = listen_if_set(config.redis_cluster, "Redis", "--redis-cluster").await?;
    let memcached = listen_if_set(config.memcached, "memcached", "--memcached").await?;
    let sentinel = listen_if_set(config.sentinel, "Sentinel", "--sentinel").await?;
    let redis_socket = config.redis_socket.as_deref().zip(config.redis).map(listen_at_path).transpose()?;
    let node = tokio::select! {
        node = start_node(&config, tls.clone(), threads) => node?,
        name = stop.recv() => {
            // Startup is safe to interrupt at any point.
            tracing::info!("{name} during startup: stopped");
            return Ok(NodeExit::Stop);
        }
    };
    tls.iter().for_each(TlsContext::spawn_reloader);
    let numbers = [&redis, &redis_cluster, &memcached].map(|bound| bound.as_ref().map(|(_, number)| *number));
    let sentinel_port = sentinel.as_ref().map(|(_, number)| *number);
    let resources = PortResources { authenticator, tls: tls.clone(), files, numbers, sentinel_port, dev_console_port };
    let ports = PortStates::start(&node, &config, resources)?;
    let tighten = |limit_bytes| AbortOnDrop(spawn(ports.memory.clone().tighten_near_limit(limit_bytes)));
    let _tightening = config.memory_limit.map(tighten);
    let threads = node.threads();
    let mut listeners = Vec::new();
    if let Some((socket, port)) = redis_socket.zip(ports.redis.clone()) {
        listeners.push(ClientListener::start(socket, port, None, threads.clone()));
    }
    let redis_ports =
        [sentinel.zip(ports.redis.clone()), redis.zip(ports.redis), redis_cluster.zip(ports.redis_cluster)];
    for ((socket, _), port) in redis_ports.into_iter().flatten() {
        listeners.push(ClientListener::start(socket, port, tls.clone(), threads.clone()));
    }
    if let Some(((socket, _), port)) = memcached.zip(ports.memcached) {
        listeners.push(ClientListener::start(socket, port, tls.clone(), threads.clone()));
    }
    listeners.push(ClientListener::start(http_socket, ports.http, tls, threads.clone()));
    tracing::info!(%http, data = %config.data.display(), threads = config.threads.max, "serving");
    if node.cluster_id().is_none() && config.formation().is_none() {
        tracing::info!("{}", bootstrap_hint(&config));
    }
    serve_until_stopped(listeners, &node, &config, stop).await
}

async fn start_node(
    config: &ValidatedConfig,
    tls: Option<TlsContext>,
    threads: RuntimeHandlePool,
) -> anyhow::Result<Node> {
    let (place, limit_bytes) = (config.data.clone(), config.memory_limit);
    let seams = spawn_blocking(move || production_io(&place, tls, threads, limit_bytes)).await??;
    let loading = limit_bytes.map(|limit_bytes| spawn(memory::warn_if_loading_nears(limit_bytes)));
    let node = Node::start(node_config(config.clone()), seams).await;
    let node = node.with_context(|| format!("the node on {} did not start", config.data.display()))?;
    note_memory_limits(&config.data, node.memory_bytes_max(), memory::cgroup_limit_bytes());
    let started = node.clone();
    drop(spawn(async move {
        memory::warn_if_data_exceeds_its_limit(&started).await;
        loading.iter().for_each(tokio::task::JoinHandle::abort);
    }));
    Ok(node)
}

async fn serve_until_stopped(
    mut listeners: Vec<ClientListener>,
    node: &Node,
    config: &ValidatedConfig,
    mut stop: StopSignals,
) -> anyhow::Result<NodeExit> {
    // The node counts as ready once it responds, because a bootstrap waits for that.
    sys::notify_ready();
    tokio::select! {
        why = node.wait_for_failure() => {
            if node.is_removed() && config.formation().is_some() {
                return await_return(listeners, node, config.http, stop).await;
            }
            return fail_unless_node_was_removed(node, &why).map(|()| NodeExit::Stop);
        }
        why = wait_for_any_failure(&mut listeners) => bail!(why),
        name = stop.recv() => tracing::info!("{name}: stopping"),
    }
    sys::notify_stopping();
    tokio::select! {
        () = shutdown(listeners, node) => Ok(NodeExit::Stop),
        name = stop.recv() => bail!("{name} again: stopped at once, without \
             transferring leadership"),
    }
}

/// Ends a removed node that joins its cluster by itself. If it was removed before it started, it is wanted back now. If
/// it has just left, it stays until it is stopped: its supervisor would restart it, and it would join again.
async fn await_return(
    listeners: Vec<ClientListener>,
    node: &Node,
    http: SocketAddr,
    mut stop: StopSignals,
) -> anyhow::Result<NodeExit> {
    let has_just_left =
        node.forget_cluster().await.context("this node was removed, and cannot note that on its disk")?;
    shutdown(listeners, node).await;
    if !has_just_left {
        tracing::info!("this node was removed while it was away, and starts again as a new one");
        return Ok(NodeExit::Restart);
    }
    tracing::info!("this node has left the cluster; stop it now, or restart it to join as a new node");
    let socket = TcpListener::bind(http).await.with_context(|| format!("cannot listen at {http} again"))?;
    tokio::select! {
        () = http::answer_as_departed(socket) => {}
        name = stop.recv() => tracing::info!("{name}: stopped"),
    }
    Ok(NodeExit::Stop)
}

/// Reports why a node has stopped by itself. A removal is a success, so that service managers do
/// not restart the node.
fn fail_unless_node_was_removed(node: &Node, why: &str) -> anyhow::Result<()> {
    if !node.is_removed() {
        bail!("this node has stopped after a fatal error: {why}");
    }
    tracing::info!("stopped: {why}");
    Ok(())
}

fn open_audit_log(config: &ValidatedConfig) -> anyhow::Result<AuditLog> {
    let Some(path) = &config.audit_log else { return Ok(AuditLog::default()) };
    AuditLog::to_file(path.clone()).with_context(|| {
        format!(
            "the audit log {} cannot be written, so the node did not start; create its \
             directory, or choose another --audit-log",
            path.display()
        )
    })
}

/// After a failover, all clients connect at once. Those for which the queue has no room lose a second or more.
async fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    socket2::SockRef::from(&listener).listen(memory::CONNECTIONS_DEFAULT.cast_signed())?;
    Ok(listener)
}

/// Returns the listener with its port.
async fn listen_if_set(
    address: Option<SocketAddr>,
    protocol: &str,
    flag: &str,
) -> anyhow::Result<Option<(TcpListener, u16)>> {
    let Some(address) = address else { return Ok(None) };
    let listener = listen(address).await.with_context(|| {
        format!("cannot listen for {protocol} clients at {address}; choose another address with {flag}")
    })?;
    let number = listener.local_addr().unwrap_or(address).port();
    Ok(Some((listener, number)))
}

fn listen_at_path((path, redis): (&Path, SocketAddr)) -> anyhow::Result<ListeningSocket> {
    ListeningSocket::bind_unix(path, redis).with_context(|| {
        format!("cannot listen for Redis clients at {}; choose another path with --redis-socket", path.display())
    })
}

/// Waits until one of these listeners fails, and says why.
async fn wait_for_any_failure(listeners: &mut [ClientListener]) -> String {
    select_all(listeners.iter_mut().map(|listener| Box::pin(listener.wait_for_failure()))).await.0
}

fn bootstrap_hint(config: &ValidatedConfig) -> String {
    let ValidatedConfig { advertise_peer: peer, advertise_http: http, .. } = config;
    let scheme = config.scheme();
    format!(
        "this node belongs to no cluster yet; once all nodes are running, bootstrap one: steadfast \
         cluster init --endpoint {scheme}://{http} --node {peer} --node PEER_HOST:PORT --node \
         PEER_HOST:PORT; or add it to an existing one: steadfast node add {peer} --endpoint \
         {scheme}://HOST:PORT"
    )
}

/// Shuts down gracefully: stops accepting, transfers leadership, finishes requests. The node stops
/// last, so it can forward those requests to the new leaders.
pub(crate) async fn shutdown(listeners: Vec<ClientListener>, node: &Node) {
    let started = Instant::now();
    let (idle_until, drained) = (started + IDLE_TIMEOUT, started + DRAIN_TIMEOUT);
    let closed = join_all(listeners.into_iter().map(|it| it.shutdown(idle_until, drained)));
    tokio::join!(biased; closed, node.hand_over_leadership(drained));
    node.shutdown(started + STOP_TIMEOUT).await;
    tracing::info!("stopped");
}

fn node_config(config: ValidatedConfig) -> NodeConfig {
    let scheme = config.scheme();
    let settings = config.tuning();
    let formation = config.formation();
    NodeConfig {
        data: config.data,
        peer_listen: PeerAddress(config.peer.to_string()),
        peer_advertise: config.advertise_peer,
        seeds: config.seeds,
        formation,
        zone: config.zone,
        token: config.token_file.map(|file| file.token).unwrap_or_default(),
        http_advertise: format!("{scheme}://{}", config.advertise_http),
        settings,
    }
}

/// The real clock, disk and network.
fn production_io(
    data: &Path,
    tls: Option<TlsContext>,
    threads: RuntimeHandlePool,
    memory_limit_bytes: Option<u64>,
) -> anyhow::Result<NodeIo> {
    erase_if_marked(&RealDisk, data)?;
    let snapshots = SledSnapshotStore::open(&data.join("snapshots")).with_context(|| {
        format!(
            "the data directory {} cannot be used for snapshots; no data was changed; check its \
             permissions, or choose another with --data",
            data.display()
        )
    })?;
    Ok(NodeIo {
        clock: Arc::new(SystemClock),
        disk: Arc::new(RealDisk),
        net: match tls {
            Some(tls) => Arc::new(TlsNet(tls)),
            None => Arc::new(TcpNetwork),
        },
        snapshots: Arc::new(snapshots),
        memory: memory_limit_bytes.map(memory::process_memory),
        threads,
    })
}

/// Ignores SIGHUP, which is sent when a terminal closes and by tools that expect a reload.
fn ignore_sighup() -> anyhow::Result<()> {
    let mut hangups = signal(SignalKind::hangup()).context("cannot install signal handlers")?;
    drop(spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("SIGHUP ignored: settings are read only at startup");
        }
    }));
    Ok(())
}

struct StopSignals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl StopSignals {
    fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot install signal handlers");
        Ok(Self { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
