//! The Redis protocol (RESP) server. It serves the same keys, values and TTLs as HTTP.
//!
//! ```text
//!   connection   bytes -> commands -> replies -> bytes       one task per client
//!     parser       bytes -> arguments
//!     wire         the socket and its buffers
//!     opening      refuses what a web page has made a browser send
//!     recycle      the buffers that are kept between commands
//!     direct       ordinary commands, which need no plan
//!     dispatch     decides how each command runs
//!     session      the connection's state
//!     transaction  WATCH, MULTI, EXEC
//!     pipeline     operations of `steadfast_state::commands` -> replies, in order
//!       wave       which commands run together
//!       batch      one shard's commands in one request
//!       split      commands about several slots: MGET and similar
//!     pop          blocking pops: BLPOP and similar
//!     publish      PUBLISH, and its count of all nodes' subscribers
//!     reply        replies -> bytes
//!     subscriptions  the client's subscriptions and their messages
//!     tracking     invalidations for the client's cache
//!   port         state shared by connections
//!     clients      connected clients
//!     client_id    their ids
//!     peers        the clients of other nodes
//!       question   what nodes ask each other about those
//!     capacity     memory budgets for requests, replies and open transactions
//!     counters     call counts and latencies
//!     rates        their growth per second
//!     pause        CLIENT PAUSE
//!     slow_commands  SLOWLOG, LATENCY
//!     cluster      the slot map for cluster clients
//!     redirection  when those get MOVED
//!     majority     closes connections that are better off at another node
//!     sentinel     the node that Sentinel clients are sent to
//!     monitor      the commands that MONITOR shows
//!     traffic      bytes received and sent
//!   metrics      what all ports report to Prometheus and the console
//!   commands     the table of the commands that are not data operations, and their handlers
//!     command      how one is declared, checked and run
//! ```
//!
//! The [memcached port](crate::memcached) runs its requests through the same `wire`, `pipeline` and `port`.

use std::io;
use std::sync::Arc;

use tokio::io::AsyncWriteExt;

pub(crate) use self::batch::RespShardBatchExecutor;
pub(crate) use self::clients::{RedisClientDisconnected, RedisClientInfo};
pub(crate) use self::command::args_with_passwords_redacted;
#[cfg(feature = "simulation")]
pub(crate) use self::commands::connection_command_synopses;
pub(crate) use self::commands::{
    cpu_seconds, describe_commands, describe_node_to_scripts, flush_keys, has_command, normalize_acl_command_rule,
    parse_acl_rules,
};
pub(crate) use self::connection::{open_wire, with_deadline, yield_if_batch_is_full};
pub(crate) use self::majority::MajorityWatch;
pub(crate) use self::metrics::{RedisPorts, RedisTotals};
pub(crate) use self::pipeline::{BEHIND_UNKNOWN_WRITE, CommandPipeline, LargeRead};
pub(crate) use self::port::{RedisPortSettings, RedisPortState};
pub(crate) use self::recycle::recycle_list;
pub(crate) use self::reply::ReplyBuffer;
pub(crate) use self::reply::request_error_reply;
pub(crate) use self::session::LOGIN_TIMEOUT;
pub(crate) use self::stream::{next_reply_page, open_large_read};
pub(crate) use self::wire::{BufferedRedisConnection, RequestParser};
use crate::listener::{AcceptedSocket, ClientProtocolServer, ConnectionSlot, ConnectionTable, read_via_shared_buffer};
use crate::tls::MaybeTlsStream;

mod attended;
mod backlog;
mod batch;
mod capacity;
mod client_id;
mod clients;
mod cluster;
mod command;
mod commands;
mod connection;
mod cordon;
mod counters;
mod direct;
mod dispatch;
mod hang_up;
mod majority;
mod metrics;
mod monitor;
mod opening;
mod parser;
mod patience;
mod pause;
mod peers;
mod pipeline;
mod pop;
mod port;
mod publish;
mod question;
mod rates;
mod rdb;
mod recycle;
mod redirection;
mod reply;

pub(crate) mod script_calls;
mod sentinel;
mod session;
mod slow_commands;
mod split;
mod stream;
mod subscriptions;
mod tracking;
mod traffic;
mod transaction;
mod wave;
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
        self.handshake_and_serve(socket, slot, TLS_REQUIRED_ERROR, connection::serve_connection)
    }

    fn begin_draining(&self) {
        self.clients.close_all_gracefully();
    }
}

impl RedisPortState {
    /// Returns the task of a connection, which `serve` takes over after the TLS handshake.
    pub(crate) fn handshake_and_serve<F: Future<Output = ()> + Send>(
        self: Arc<Self>,
        socket: AcceptedSocket,
        slot: ConnectionSlot,
        tls_required_error: &'static [u8],
        serve: impl FnOnce(MaybeTlsStream, Arc<Self>, Arc<RedisClientInfo>) -> F + Send,
    ) -> impl Future<Output = ()> + Send {
        // Registered before its task runs, so that draining cannot miss it.
        let client = self.clients.register(socket.remote, socket.local);
        async move {
            let _slot = slot;
            match socket.configure_and_handshake(LOGIN_TIMEOUT, client.wait_for_close()).await {
                Some((stream, false)) => return serve(stream, self, client).await,
                Some((stream, true)) => {
                    let told = send_error(stream, tls_required_error).await;
                    tracing::debug!(?told, address = %client.address(), "a client speaks no TLS");
                }
                None => {}
            }
            self.clients.unregister(&client);
        }
    }
}

async fn send_error(mut stream: MaybeTlsStream, error: &[u8]) -> io::Result<()> {
    // Closing a socket with unread bytes resets it, which can lose the reply.
    read_via_shared_buffer(&mut stream, |_| {}).await?;
    stream.write_all(error).await?;
    stream.shutdown().await
}

#[cfg(test)]
pub(crate) mod tests;
