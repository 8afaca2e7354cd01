//! Accepts client connections, limits their number, and shuts down gracefully.
//!
//! HTTP/1.1 cannot announce that an idle connection is about to close: a request in flight is lost,
//! with an unknown outcome. So a stopping server keeps idle connections open for a while. It
//! accepts no new ones, and each connection gets one more response, marked as the last:
//!
//! ```text
//!   Serving --> Refusing: take no more connections
//!                  |
//!                  +----> Draining: answer with `Connection: close`
//!                            |
//!                            +----> Closing, at the end of the window: close what is still idle
//! ```
//!
//! The order matters: a client that was told to close may reconnect at once and must be refused. A
//! connection made at the instant the listener closes is reset.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use steadfast_raft::service::Node;
use steadfast_raft::sys::runtime::{Task, spawn};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::App;
use super::capacity::{Capacity, ConnectionSlot};
use super::connection::{self, SharedReader};
use crate::access::Gate;
use crate::tls::{ReadHalf, Tls};

/// Timeout for a request head, including the idle time before it. Clients and load balancers keep
/// idle connections for one to ten minutes and must close first, because a request that races our
/// close is lost.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(620);
/// How long a response write may stall.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about that.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The running HTTP server.
#[derive(Debug)]
pub(crate) struct Server {
    accepting: Task<()>,
    capacity: Arc<Capacity>,
    phase: watch::Sender<Phase>,
}

/// The server's shutdown phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// It takes connections and requests.
    #[default]
    Serving,
    /// It takes no more connections.
    Refusing,
    /// Each answer is the last of its connection.
    Draining,
    /// It takes no more requests.
    Closing,
}

/// Signals that waiting requests should respond at once.
#[derive(Clone, Debug)]
pub(super) struct Draining {
    phase: watch::Receiver<Phase>,
    reader: Option<SharedReader<ReadHalf>>,
}

impl Draining {
    /// Fires when the server stops or, given a reader, when the client half-closes.
    pub(super) fn new(
        phase: watch::Receiver<Phase>,
        reader: Option<SharedReader<ReadHalf>>,
    ) -> Self {
        Self { phase, reader }
    }

    /// Waits until then.
    pub(super) async fn begun(&mut self) {
        let client_ended = async {
            match &self.reader {
                Some(reader) => reader.ended().await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = reached(&mut self.phase, Phase::Draining) => {}
            () = client_ended => {}
        }
    }
}

impl Server {
    /// Starts to serve `node` at `listener`.
    pub(crate) fn start(
        listener: TcpListener,
        node: Node,
        gate: Arc<Gate>,
        tls: Option<Tls>,
        capacity: Arc<Capacity>,
    ) -> Self {
        let phase = watch::Sender::default();
        let draining = Draining::new(phase.subscribe(), None);
        let app = App::new(node, gate, tls, draining, Arc::clone(&capacity));
        let accepting = accept(listener, app, Arc::clone(&capacity), phase.subscribe());
        Self { accepting: spawn(accepting), capacity, phase }
    }

    /// Resolves with the reason if the accept loop stops unexpectedly.
    pub(crate) async fn failed(&mut self) -> String {
        match (&mut self.accepting).await {
            Ok(()) => "the listener has closed".to_owned(),
            Err(panicked) => panicked.to_string(),
        }
    }

    /// Accepts no more, answers what is in progress and, until `idle_until`, one more request of each
    /// connection. Returns when all connections are closed, or at the deadline.
    pub(crate) async fn shutdown(self, idle_until: Instant, deadline: Instant) {
        self.phase.send_replace(Phase::Refusing);
        // It exits on request; any panic was already printed.
        drop(self.accepting.await);
        self.phase.send_replace(Phase::Draining);
        let drained = self.capacity.emptied();
        tokio::pin!(drained);
        if timeout_at(idle_until, &mut drained).await.is_ok() {
            return;
        }
        self.phase.send_replace(Phase::Closing);
        if timeout_at(deadline, drained).await.is_err() {
            tracing::warn!("some requests were still in progress at shutdown");
        }
    }
}

/// Accepts connections until the server refuses them.
async fn accept(
    listener: TcpListener,
    app: App,
    capacity: Arc<Capacity>,
    mut phase: watch::Receiver<Phase>,
) {
    let mut warned = None;
    loop {
        let next = async {
            let place = capacity.place().await;
            let (stream, address) = accept_one(&listener, &capacity, &mut warned).await;
            (stream, address, place)
        };
        let (stream, address, place) = tokio::select! {
            accepted = next => accepted,
            () = reached(&mut phase, Phase::Refusing) => break,
        };
        serve(stream, &app, &phase, capacity.enter(address, place));
    }
    for (stream, address) in take_backlog(listener) {
        let Some(place) = capacity.try_slot() else { return };
        serve(stream, &app, &phase, capacity.enter(address, place));
    }
}

/// Hands a connection to one of the node's threads.
fn serve(stream: TcpStream, app: &App, phase: &watch::Receiver<Phase>, slot: ConnectionSlot) {
    let serve = |stream| connection::serve(stream, app.clone(), phase.clone(), slot);
    if let Err(error) = app.node.threads().serve(stream, serve) {
        tracing::debug!(%error, "a connection closed at once");
    }
}

/// Accepts a connection, evicting others if file descriptors run out.
async fn accept_one(
    listener: &TcpListener,
    capacity: &Capacity,
    warned: &mut Option<Instant>,
) -> (TcpStream, IpAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, address)) => return (stream, address.ip().to_canonical()),
            Err(error) if is_connection_error(&error) => {
                tracing::debug!(%error, "a connection closed before it was accepted");
            }
            Err(error) => {
                if warned.is_none_or(|warned| WARNING_INTERVAL < warned.elapsed()) {
                    tracing::warn!(%error, "cannot accept connections; retrying");
                    *warned = Some(Instant::now());
                }
                capacity.evict_idle();
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Whether an accept error concerns only that connection.
fn is_connection_error(error: &io::Error) -> bool {
    use ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

/// Closes the listener and returns its backlog, which the kernel would otherwise reset.
fn take_backlog(listener: TcpListener) -> Vec<(TcpStream, IpAddr)> {
    let mut streams = Vec::new();
    let Ok(listener) = listener.into_std() else { return streams };
    // It does not block: there are none left when it fails.
    while let Ok((stream, address)) = listener.accept() {
        if stream.set_nonblocking(true).is_ok() {
            let stream = TcpStream::from_std(stream);
            streams.extend(stream.map(|stream| (stream, address.ip().to_canonical())));
        }
    }
    streams
}

/// Waits until the server reaches this phase.
pub(super) async fn reached(phase: &mut watch::Receiver<Phase>, wanted: Phase) {
    // An error means that the server is gone, which counts too.
    drop(phase.wait_for(|phase| wanted <= *phase).await);
}
