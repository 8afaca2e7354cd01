//! The Redis protocol (RESP) server. It serves the same keys, values and TTLs as HTTP.
//!
//! ```text
//!   connection   bytes -> commands -> replies -> bytes       one task per client
//!     parser       bytes -> arguments
//!     wire         the socket and its buffers
//!     recycle      the buffers that are kept between commands
//!     dispatch     decides how each command runs
//!     session      the connection's state
//!     transaction  WATCH, MULTI, EXEC
//!     pipeline     operations of `steadfast_state::commands` -> replies, in order
//!       batch      one shard's commands in one request
//!       split      commands about several slots: MGET and similar
//!     pop          blocking pops: BLPOP and similar
//!     publish      PUBLISH, and its count of all nodes' subscribers
//!     reply        replies -> bytes
//!     subscriptions  the client's subscriptions and their messages
//!     tracking     invalidations for the client's cache
//!   port         state shared by connections
//!     clients      connected clients
//!     capacity     memory budgets for requests, replies and open transactions
//!     counters     call counts and latencies
//!     slow_commands  SLOWLOG, LATENCY
//!     cluster      the slot map for cluster clients
//!     sentinel     the node that Sentinel clients are sent to
//!     monitor      the commands that MONITOR shows
//!     traffic      bytes received and sent
//!   metrics      what all ports report to Prometheus and the console
//!   commands     the table of the commands that are not data operations, and their handlers
//!     command      how one is declared, checked and run
//! ```

use std::io;
use std::sync::Arc;

use tokio::io::AsyncWriteExt;

pub(crate) use self::cluster::HttpToRedisClusterPortOffset;
pub(crate) use self::commands::normalize_acl_command_rule;
pub(crate) use self::metrics::{RedisPorts, RedisTotals};
pub(crate) use self::port::{RedisPortSettings, RedisPortState};
use crate::listener::{AcceptedSocket, ClientProtocolServer, ConnectionSlot, ConnectionTable, read_via_shared_buffer};
use crate::tls::MaybeTlsStream;

mod backlog;
mod batch;
mod capacity;
mod clients;
mod cluster;
mod command;
mod commands;
mod connection;
mod counters;
mod dispatch;
mod metrics;
mod monitor;
mod parser;
mod pipeline;
mod pop;
mod port;
mod publish;
mod recycle;
mod reply;
mod sentinel;
mod session;
mod slow_commands;
mod split;
mod stream;
mod subscriptions;
mod tracking;
mod traffic;
mod transaction;
mod wire;

const TLS_REQUIRED_ERROR: &[u8] =
    b"-ERR this node speaks TLS alone: connect with it, as `redis-cli --tls --cacert FILE` does\r\n";

impl ClientProtocolServer for RedisPortState {
    const NAME: &str = "Redis";

    fn connections(&self) -> &Arc<ConnectionTable> {
        &self.connections
    }

    fn serve(
        self: Arc<Self>,
        socket: AcceptedSocket,
        slot: ConnectionSlot,
    ) -> impl Future<Output = ()> + Send + 'static {
        // Registered before its task runs, so that draining cannot miss it.
        let client = self.clients.register(socket.remote, socket.local);
        async move {
            let _slot = slot;
            match socket.configure_and_handshake(session::LOGIN_TIMEOUT, client.wait_for_close()).await {
                Some((stream, false)) => return connection::serve_connection(stream, self, client).await,
                Some((stream, true)) => {
                    let told = send_tls_required_error(stream).await;
                    tracing::debug!(?told, address = %client.address(), "a client speaks no TLS");
                }
                None => {}
            }
            self.clients.unregister(&client);
        }
    }

    fn begin_draining(&self) {
        self.clients.close_all_gracefully();
    }
}

async fn send_tls_required_error(mut stream: MaybeTlsStream) -> io::Result<()> {
    // Closing a socket with unread bytes resets it, which can lose the reply.
    read_via_shared_buffer(&mut stream, |_| {}).await?;
    stream.write_all(TLS_REQUIRED_ERROR).await?;
    stream.shutdown().await
}

#[cfg(test)]
pub(crate) mod tests;
