//! The Redis protocol (RESP) server. It serves the same keys, values and TTLs as HTTP.
//!
//! ```text
//!   connection   bytes -> commands -> replies -> bytes       one task per client
//!     parser       bytes -> arguments
//!     wire         the socket and its buffers
//!     dispatch     decides how each command runs
//!     session      the connection's state
//!     transaction  WATCH, MULTI, EXEC
//!     pipeline     operations of `steadfast_state::commands` -> replies, in order
//!       batch      one shard's commands in one request
//!       split      commands about several slots: MGET and similar
//!     pop          blocking pops: BLPOP and similar
//!     reply        replies -> bytes
//!     subscriptions  the client's subscriptions and their messages
//!   port         state shared by connections
//!     clients      connected clients
//!     capacity     memory budgets for requests, replies and open transactions
//!     stats        call counts and latencies: SLOWLOG, LATENCY
//!     cluster      the slot map for cluster clients
//!   commands     the table of the commands that are not data operations, and their handlers
//!     command      how one is declared, checked and run
//! ```

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use steadfast_raft::service::Node;
use steadfast_raft::sys::runtime::{Task, spawn};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::access::Gate;
use crate::memory::Memory;
use crate::tls::{self, Stream, Tls};
use clients::Client;
pub(crate) use cluster::Cluster;
pub(crate) use commands::command_rule;
use port::Port;

mod batch;
mod capacity;
mod clients;
mod cluster;
mod command;
mod commands;
mod connection;
mod dispatch;
mod parser;
mod pipeline;
mod pop;
mod port;
mod reply;
mod session;
mod split;
mod stats;
mod subscriptions;
mod transaction;
mod wire;

/// Most connections, if the file descriptor limit allows. Further ones get an error.
pub(crate) const CONNECTIONS_MAX: u32 = 10_000;
/// That error.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
/// The error for plaintext clients when TLS is required.
const NOT_WITHOUT_TLS: &[u8] = b"-ERR this node speaks TLS alone: connect with it, as `redis-cli --tls --cacert FILE` does\r\n";
/// Pause before accepting again when out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The running server.
#[derive(Debug)]
pub(crate) struct Server {
    accepting: Task<()>,
    port: Arc<Port>,
    connections: Arc<Semaphore>,
    stopping: watch::Sender<bool>,
}

/// A port's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PortSettings<'a> {
    /// How to find the other nodes, if it serves cluster clients.
    pub(crate) cluster: Option<Cluster>,
    /// Its file descriptor limit, if any.
    pub(crate) files: Option<u64>,
    pub(crate) memory: &'a Memory,
}

impl Server {
    /// Starts to serve `node` at `listener`.
    pub(crate) fn start(
        listener: TcpListener,
        node: &Node,
        gate: Arc<Gate>,
        tls: Option<Tls>,
        settings: PortSettings<'_>,
    ) -> Self {
        let number = listener.local_addr().map_or(0, |address| address.port());
        let port = Arc::new(Port::new(node, gate, number, settings));
        let connections = Arc::new(Semaphore::new(port.clients_max as usize));
        let stopping = watch::Sender::new(false);
        let next = Next { listener, tls, port: Arc::clone(&port) };
        let accepting = accept(next, Arc::clone(&connections), stopping.subscribe());
        Self { accepting: spawn(accepting), port, connections, stopping }
    }

    /// Waits until the accept loop dies. The caller must then stop.
    pub(crate) async fn failed(&mut self) {
        // Only a panic ends it before shutdown.
        drop((&mut self.accepting).await);
    }

    /// Stops accepting, replies to received commands, and closes all connections by the deadline.
    pub(crate) async fn shutdown(self, deadline: Instant) {
        self.stopping.send_replace(true);
        // It ends on the shutdown signal; any panic was already printed.
        drop(self.accepting.await);
        self.port.clients.dismiss();
        let all = self.connections.acquire_many(self.port.clients_max);
        if timeout_at(deadline, all).await.is_err() {
            tracing::warn!("some Redis commands were still in progress at the end");
        }
    }
}

/// The accept loop's state.
struct Next {
    listener: TcpListener,
    tls: Option<Tls>,
    port: Arc<Port>,
}

async fn accept(next: Next, connections: Arc<Semaphore>, mut stopping: watch::Receiver<bool>) {
    let Next { listener, tls, port } = next;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _stopping = stopping.wait_for(|stopping| *stopping) => return,
        };
        match accepted {
            Ok((stream, _)) => {
                let Ok(place) = Arc::clone(&connections).try_acquire_owned() else {
                    port.clients.refuse();
                    // It fits in a new socket's buffer; an error means the client is gone.
                    drop(stream.into_std().and_then(|mut stream| stream.write(TOO_MANY)));
                    continue;
                };
                if let Err(error) = serve(stream, tls.clone(), &port, place) {
                    tracing::debug!(%error, "a Redis connection closed at once");
                }
            }
            Err(error) => {
                tracing::warn!(%error, "a Redis connection could not be accepted");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves a connection, which holds its permit until it closes.
fn serve(
    stream: TcpStream,
    tls: Option<Tls>,
    port: &Arc<Port>,
    place: OwnedSemaphorePermit,
) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (from, to) = (stream.peer_addr()?, stream.local_addr()?);
    port.node.threads().serve(stream, |stream| {
        let (client, port) = (port.clients.enter(from, to), Arc::clone(port));
        async move {
            match open(stream, tls, &client).await {
                Ok(stream) => connection::serve(stream, port, client).await,
                Err(error) => {
                    tracing::debug!(%error, address = %client.address(), "no Redis connection");
                    port.clients.leave(&client);
                }
            }
            drop(place);
        }
    })
}

/// Performs the TLS handshake if TLS is on, and rejects plaintext clients.
async fn open(stream: TcpStream, tls: Option<Tls>, client: &Client) -> std::io::Result<Stream> {
    let mut stream = tokio::select! {
        opened = tls::accept(tls.as_ref(), stream) => opened?,
        () = sleep(session::LOGIN_TIMEOUT) => return Err(std::io::ErrorKind::TimedOut.into()),
        () = client.must_leave() => return Err(std::io::ErrorKind::TimedOut.into()),
    };
    if stream.is_plain() && tls.is_some_and(|tls| !tls.takes_plain()) {
        // Closing a socket with unread bytes resets it, which can lose the reply.
        let _bytes = stream.read(&mut [0; 1 << 10]).await?;
        stream.write_all(NOT_WITHOUT_TLS).await?;
        stream.shutdown().await?;
        return Err(std::io::Error::other("it speaks no TLS"));
    }
    Ok(stream)
}

#[cfg(test)]
pub(crate) mod tests;
