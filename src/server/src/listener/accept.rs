//! A client port: accepts connections within its limit, opens them, and shuts down gracefully.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
#[cfg(feature = "simulation")]
use steadfast_sys::net::PeerListener;
use steadfast_sys::runtime::{RuntimeHandlePool, Task, spawn};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::connections::{ConnectionLimitPolicy, ConnectionSlot, ConnectionTable};
use super::draining::ShutdownPhase;
use super::listening::{ListeningSocket, NewConnection};
use crate::tls::{MaybeTlsStream, TlsContext, TlsPortKind};

/// Pause after running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about running out of file descriptors.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Closes the connection of a client that vanishes, as when its host loses power.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(20)).with_retries(3);

/// The most that waits in a socket before it is sent. A container is charged for that too, so the rest stays in the
/// node's own budgets.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// What is spoken on a port.
pub(crate) trait ClientProtocolServer: Send + Sync + 'static {
    /// The protocol's name in messages.
    const NAME: &str;

    fn connections(&self) -> &Arc<ConnectionTable>;

    /// Returns the task that serves a connection. It holds a place within the connection limit until it ends.
    fn serve(
        self: Arc<Self>,
        socket: AcceptedSocket,
        slot: ConnectionSlot,
    ) -> impl Future<Output = ()> + Send + 'static;

    /// Called at shutdown, after the last call of [`ClientProtocolServer::serve`].
    fn begin_draining(&self) {}
}

/// A connection before its TLS handshake.
#[derive(Debug)]
pub(crate) struct AcceptedSocket {
    stream: MaybeTlsStream,
    tls: Option<TlsContext>,
    pub(crate) remote: SocketAddr,
    pub(crate) local: SocketAddr,
    pub(crate) phase: watch::Receiver<ShutdownPhase>,
}

/// A running client port.
#[derive(Debug)]
pub(crate) struct ClientListener {
    protocol: &'static str,
    accepting: Task<()>,
    connections: Arc<ConnectionTable>,
    phase: watch::Sender<ShutdownPhase>,
}

/// The accept loop's state.
struct Acceptor<P> {
    protocol: Arc<P>,
    tls: Option<TlsContext>,
    threads: RuntimeHandlePool,
    phase: watch::Receiver<ShutdownPhase>,
    warned_at: Option<Instant>,
}

impl AcceptedSocket {
    /// Sets the socket's options, and performs the TLS handshake if the client starts one. Also returns whether the
    /// client lacks required TLS, and must be told so. Gives up if `cancelled` resolves.
    pub(crate) async fn configure_and_handshake(
        mut self,
        time_max: Duration,
        cancelled: impl Future<Output = ()>,
    ) -> Option<(MaybeTlsStream, bool)> {
        let opening = async {
            let MaybeTlsStream::Plain(mut stream) = self.stream else { return Ok((self.stream, false)) };
            let socket = stream.on_this_thread()?;
            socket.set_nodelay(true)?;
            SockRef::from(&*socket).set_tcp_keepalive(&KEEPALIVE)?;
            #[cfg(target_os = "linux")]
            SockRef::from(&*socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
            let Some(tls) = &self.tls else { return Ok((MaybeTlsStream::Plain(stream), false)) };
            let stream = timeout(time_max, tls.accept_tls_or_plaintext(stream, TlsPortKind::Clients)).await??;
            let lacks_tls = stream.is_plaintext() && !tls.allows_plaintext();
            io::Result::Ok((stream, lacks_tls))
        };
        let opened = tokio::select! {
            biased;
            opened = opening => opened,
            () = ShutdownPhase::Closing.wait_until_reached(&mut self.phase) => return None,
            () = cancelled => return None,
        };
        let address = self.remote;
        opened.inspect_err(|error| tracing::debug!(%error, %address, "cannot open a connection")).ok()
    }
}

impl ClientListener {
    /// Starts to serve a protocol, spreading its connections over `threads`.
    pub(crate) fn start<P: ClientProtocolServer>(
        socket: impl Into<ListeningSocket>,
        protocol: Arc<P>,
        tls: Option<TlsContext>,
        threads: RuntimeHandlePool,
    ) -> Self {
        let (sender, phase) = watch::channel(ShutdownPhase::Serving);
        let connections = Arc::clone(protocol.connections());
        let acceptor = Acceptor { protocol, tls, threads, phase, warned_at: None };
        Self { protocol: P::NAME, accepting: spawn(acceptor.run(socket.into())), connections, phase: sender }
    }

    /// Starts to serve a protocol on a simulated network, as if at the address `local`.
    #[cfg(feature = "simulation")]
    pub(crate) fn start_simulated<P: ClientProtocolServer>(
        socket: Box<dyn PeerListener>,
        local: SocketAddr,
        protocol: Arc<P>,
    ) -> Self {
        let (sender, phase) = watch::channel(ShutdownPhase::Serving);
        let connections = Arc::clone(protocol.connections());
        let accepting = spawn(accept_simulated(socket, local, protocol, phase));
        Self { protocol: P::NAME, accepting, connections, phase: sender }
    }

    /// Resolves with a message if the accept loop stops unexpectedly.
    pub(crate) async fn wait_for_failure(&mut self) -> String {
        match (&mut self.accepting).await {
            Ok(()) => format!("the {} listener failed: the listener has closed", self.protocol),
            Err(panicked) => format!("the {} listener failed: {panicked}", self.protocol),
        }
    }

    /// Stops accepting and drains; idle connections may stay until `idle_until`. Returns when all
    /// connections are closed, or at the deadline.
    pub(crate) async fn shutdown(self, idle_until: Instant, deadline: Instant) {
        self.phase.send_replace(ShutdownPhase::Refusing);
        // It exits on request; any panic was already printed.
        drop(self.accepting.await);
        self.phase.send_replace(ShutdownPhase::Draining);
        let drained = self.connections.wait_until_empty();
        tokio::pin!(drained);
        if timeout_at(idle_until, &mut drained).await.is_ok() {
            return;
        }
        self.phase.send_replace(ShutdownPhase::Closing);
        if timeout_at(deadline, drained).await.is_err() {
            let protocol = self.protocol;
            tracing::warn!(protocol, "some requests were still in progress at shutdown");
        }
    }
}

impl<P: ClientProtocolServer> Acceptor<P> {
    async fn run(mut self, socket: ListeningSocket) {
        let mut phase = self.phase.clone();
        loop {
            tokio::select! {
                () = self.admit_next(&socket) => {}
                () = ShutdownPhase::Refusing.wait_until_reached(&mut phase) => break,
            }
        }
        for connection in socket.take_backlog() {
            let Some(permit) = self.protocol.connections().try_acquire_permit() else { break };
            self.spawn_connection(connection, permit);
        }
        self.protocol.begin_draining();
    }

    /// Serves or rejects the next connection. Cancelling the call loses no connection.
    async fn admit_next(&mut self, socket: &ListeningSocket) {
        let connections = Arc::clone(self.protocol.connections());
        match connections.when_full {
            ConnectionLimitPolicy::EvictIdle => {
                let permit = connections.acquire_permit_evicting_idle().await;
                let connection = self.accept(socket).await;
                self.spawn_connection(connection, permit);
            }
            ConnectionLimitPolicy::Reject(reply) => {
                let connection = self.accept(socket).await;
                if let Some(permit) = connections.try_acquire_permit() {
                    return self.spawn_connection(connection, permit);
                }
                connections.record_rejection();
                drop(connection.reject(reply));
            }
        }
    }

    /// Accepts a connection, evicting others if file descriptors run out.
    async fn accept(&mut self, socket: &ListeningSocket) -> NewConnection {
        use ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
        loop {
            let error = match socket.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => error,
            };
            if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) {
                tracing::debug!(%error, "a connection closed before it was accepted");
                continue;
            }
            if self.warned_at.is_none_or(|warned_at| WARNING_INTERVAL < warned_at.elapsed()) {
                tracing::warn!(%error, protocol = P::NAME, "cannot accept connections; retrying");
                self.warned_at = Some(Instant::now());
            }
            self.protocol.connections().evict_longest_idle();
            sleep(ACCEPT_PAUSE).await;
        }
    }

    /// Hands a connection to one of the node's threads.
    fn spawn_connection(&self, NewConnection { stream, remote, local }: NewConnection, permit: OwnedSemaphorePermit) {
        let slot = self.protocol.connections().register(remote.ip().to_canonical(), permit);
        let socket = AcceptedSocket { stream, tls: self.tls.clone(), remote, local, phase: self.phase.clone() };
        self.threads.spawn_connection(Arc::clone(&self.protocol).serve(socket, slot));
    }
}

/// Each connection gets a channel of its own for the phase, because tokio wakes the waiters of one in a random order.
#[cfg(feature = "simulation")]
async fn accept_simulated<P: ClientProtocolServer>(
    mut socket: Box<dyn PeerListener>,
    local: SocketAddr,
    protocol: Arc<P>,
    mut shared_phase: watch::Receiver<ShutdownPhase>,
) {
    let mut phases = Vec::new();
    for port in 1..=u16::MAX {
        let accepted = tokio::select! {
            biased;
            () = ShutdownPhase::Refusing.wait_until_reached(&mut shared_phase) => break,
            accepted = socket.accept() => accepted,
        };
        let Ok((stream, _)) = accepted else { break };
        let Some(permit) = protocol.connections().try_acquire_permit() else { continue };
        let ((sender, phase), remote) = (watch::channel(ShutdownPhase::Serving), SocketAddr::new(local.ip(), port));
        phases.push(sender);
        let stream = MaybeTlsStream::Simulated(stream.into());
        let slot = protocol.connections().register(local.ip(), permit);
        drop(spawn(Arc::clone(&protocol).serve(AcceptedSocket { stream, tls: None, remote, local, phase }, slot)));
    }
    protocol.begin_draining();
    drop(spawn(async move {
        while shared_phase.changed().await.is_ok() {
            let now = *shared_phase.borrow();
            phases.iter().for_each(|phase| phase.send_modify(|phase| *phase = now));
        }
    }));
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn client_connections_have_tcp_keepalive_and_no_delay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        let _client = TcpStream::connect(local).await.unwrap();
        let (stream, remote) = listener.accept().await.unwrap();
        let (_sender, phase) = watch::channel(ShutdownPhase::Serving);
        let accepted = AcceptedSocket { stream: MaybeTlsStream::Plain(stream.into()), tls: None, remote, local, phase };
        let opened = accepted.configure_and_handshake(Duration::from_secs(1), pending()).await;
        let Some((MaybeTlsStream::Plain(mut stream), false)) = opened else { panic!("{opened:?}") };
        let stream = &*stream.on_this_thread().unwrap();
        let socket = SockRef::from(stream);
        assert!(socket.keepalive().unwrap() && stream.nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), 60);
    }
}
