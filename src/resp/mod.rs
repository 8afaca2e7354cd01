//! Clients that speak the Redis protocol. The same keys, values and times to live as over HTTP.
//!
//! ```text
//!   connection   bytes -> commands -> answers -> bytes       one task a client
//!     parser       bytes -> words
//!     session      what a connection remembers, and what it answers by itself: HELLO, MULTI, CLIENT
//!     pipeline     words -> operations of `steadfast_raft::data`, those of a shard together -> answers
//!     pop          BLPOP and its like: pops that wait
//!     reply        answers -> bytes
//!     subscriptions  what the client listens to, and the messages that come
//!   port         what connections have in common
//!     clients      who is connected
//!     lines        who waits for something to take, in the order in which they came
//!     room         memory for what is large
//!     stats        how often, how long: SLOWLOG, LATENCY
//!   own          the commands that are no operations on data
//!     about        COMMAND, CONFIG
//!     acl          ACL; permissions has what each command asks of its caller
//!     functions    FUNCTION
//!     info         INFO
//!     keys         SCAN, KEYS, FLUSHALL
//!     cluster      where clients that route themselves find each slot
//! ```

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use steadfast_raft::node::Node;
use steadfast_raft::runtime::{Task, spawn};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use acl::command_rule;
use clients::Client;
pub(crate) use cluster::Cluster;
use port::Port;

use crate::access::Gate;
use crate::memory::Memory;
use crate::tls::{self, Stream, Tls};

mod about;
mod acl;
mod capacity;
mod clients;
mod cluster;
mod connection;
mod connection_commands;
mod functions;
mod info;
mod keys;
mod parser;
mod permissions;
mod pipeline;
mod pop;
mod port;
mod reply;
mod session;
mod stats;
mod subscriptions;
mod wait_queues;

/// Most connections, where the system lets this process have as many files. Those beyond are told so.
const CONNECTIONS_MAX: u32 = 10_000;
/// What they are told.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
/// What those are told who speak no TLS where they must.
const NOT_WITHOUT_TLS: &[u8] = b"-ERR this node speaks TLS alone: connect with it, as `redis-cli --tls --cacert FILE` does\r\n";
/// How long to wait when the system has no more files to give.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The running server.
#[derive(Debug)]
pub(crate) struct Server {
    accepting: Task<()>,
    port: Arc<Port>,
    connections: Arc<Semaphore>,
    stopping: watch::Sender<bool>,
}

/// What sets a port apart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PortSettings<'a> {
    /// Where the other nodes are, if its clients route themselves.
    pub(crate) cluster: Option<Cluster>,
    /// How many files it may have open, if that is bounded.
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

    /// Waits until nobody is accepted any more. Whoever relies on it must not go on then.
    pub(crate) async fn failed(&mut self) {
        // Only a panic ends it before it is told to.
        drop((&mut self.accepting).await);
    }

    /// Accepts no more, answers what has come, and closes all connections by the deadline.
    pub(crate) async fn shutdown(self, deadline: Instant) {
        self.stopping.send_replace(true);
        // It ends because it is told to; a panic in it was printed.
        drop(self.accepting.await);
        self.port.clients.dismiss();
        let all = self.connections.acquire_many(self.port.clients_max);
        if timeout_at(deadline, all).await.is_err() {
            tracing::warn!("some Redis commands were still in progress at the end");
        }
    }
}

/// Where connections come from, and what they are for.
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
                    // It fits into the buffer of a new connection, or nobody listens.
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

/// Serves a connection, which has this place until it closes.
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

/// Shakes hands, if this node speaks TLS, and turns those away who do not.
async fn open(stream: TcpStream, tls: Option<Tls>, client: &Client) -> std::io::Result<Stream> {
    let mut stream = tokio::select! {
        opened = tls::accept(tls.as_ref(), stream) => opened?,
        () = sleep(session::LOGIN_TIMEOUT) => return Err(std::io::ErrorKind::TimedOut.into()),
        () = client.must_leave() => return Err(std::io::ErrorKind::TimedOut.into()),
    };
    if stream.is_plain() && tls.is_some_and(|tls| !tls.takes_plain()) {
        // A socket that closes with unread bytes takes back what it has said.
        let _bytes = stream.read(&mut [0; 1 << 10]).await?;
        stream.write_all(NOT_WITHOUT_TLS).await?;
        stream.shutdown().await?;
        return Err(std::io::Error::other("it speaks no TLS"));
    }
    Ok(stream)
}

#[cfg(test)]
pub(crate) mod tests;
