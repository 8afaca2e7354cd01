//! The memcached server: the text, meta and binary protocols, on the strings of database 0.
//!
//! It only parses and renders. Each request becomes a call of [`steadfast_state::commands::string::memcached`], which
//! runs through the pipeline of [`crate::resp`], with its order, memory budgets, permissions and metrics (decision 43).
//!
//! ```text
//!   connection   requests -> calls -> responses, in order        one task per client
//!     parser       bytes -> requests; picks the protocol, and reads values
//!     text, meta, binary   each protocol's requests and responses
//!     request      what they all parse into, and its call
//!     response     what they all render
//!     quiet_writes   requests wait for other connections' `noreply` writes
//!     stats        the statistics of `stats`
//! ```

use std::sync::Arc;

use self::quiet_writes::QuietWrites;
use crate::listener::{AcceptedSocket, ClientProtocolServer, ConnectionSlot, ConnectionTable};
use crate::resp::RedisPortState;

mod binary;
mod connection;
mod meta;
mod parser;
mod quiet_writes;
mod request;
mod response;
mod stats;
#[cfg(test)]
mod tests;
mod text;

const TLS_REQUIRED_ERROR: &[u8] = b"SERVER_ERROR this node speaks TLS alone: connect with it\r\n";

#[derive(Debug)]
pub(crate) struct MemcachedPort(pub(crate) Arc<RedisPortState>, Arc<QuietWrites>);

impl MemcachedPort {
    pub(crate) fn new(port: Arc<RedisPortState>) -> Self {
        Self(port, Arc::default())
    }
}

impl ClientProtocolServer for MemcachedPort {
    const NAME: &str = "memcached";

    fn connections(&self) -> &Arc<ConnectionTable> {
        self.0.connections()
    }

    fn serve(
        self: Arc<Self>,
        socket: AcceptedSocket,
        slot: ConnectionSlot,
    ) -> impl Future<Output = ()> + Send + 'static {
        let quiet_writes = Arc::clone(&self.1);
        let serve = move |stream, port, client| connection::serve_connection(stream, port, client, quiet_writes);
        Arc::clone(&self.0).handshake_and_serve(socket, slot, TLS_REQUIRED_ERROR, serve)
    }

    fn begin_draining(&self) {
        self.0.begin_draining();
    }
}
