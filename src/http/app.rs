//! What a handler is given besides the request: the port's state, and the client's.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use steadfast_raft::service::Node;

use super::capacity::Capacity;
use super::metrics::Metrics;
use crate::access::{Gate, Login};
use crate::listener::{ConnectionState, Draining};
use crate::tls::Tls;

/// The state of the HTTP port. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct App {
    pub(super) node: Node,
    /// Who sent the current request, if it needed a login.
    pub(super) login: Option<Arc<Login>>,
    pub(super) gate: Arc<Gate>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) capacity: Arc<Capacity>,
    pub(super) tls: Option<Tls>,
    /// Passed in, because it is made from the routes, one of which serves it.
    pub(super) openapi: fn() -> Bytes,
}

/// The client of a request.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) client: Arc<ConnectionState>,
    /// Signals that the node is stopping or the client has half-closed.
    pub(super) draining: Draining,
    /// Signals only that the node is stopping.
    pub(super) stopping: Draining,
    /// Whether the connection is unencrypted although the node requires TLS.
    pub(super) lacks_tls: bool,
    pub(super) last_login: LastLogin,
}

/// Caches the connection's last credentials, so they are checked once. A proxy may change them per request.
#[derive(Default)]
pub(super) struct LastLogin(Mutex<Option<(Vec<u8>, Arc<Login>)>>);

impl std::fmt::Debug for LastLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LastLogin(secret)")
    }
}

impl LastLogin {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<(Vec<u8>, Arc<Login>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
