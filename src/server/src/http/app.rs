//! What a handler is given besides the request: the port's state, and the client's.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use steadfast_service::Node;

use super::activity::NodeActivity;
use super::capacity::HttpResourceBudgets;
use super::host::{AllowedHosts, PlainConnection};
use super::metrics::HttpMetrics;
use crate::access::{Authenticator, ClientLogin};
use crate::dev_link::DevLink;
use crate::diagnostics::DiagnosticsSource;
use crate::listener::{ConnectionTableEntry, DrainSignal};
use crate::tls::TlsContext;

/// The state of the HTTP port. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HttpSharedState {
    pub(super) node: Node,
    /// Who sent the current request, if it needed a login.
    pub(super) login: Option<Arc<ClientLogin>>,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) metrics: Arc<HttpMetrics>,
    pub(super) activity: Arc<NodeActivity>,
    pub(super) capacity: Arc<HttpResourceBudgets>,
    pub(super) tls: Option<TlsContext>,
    /// Only under `steadfast dev`.
    pub(super) dev: Option<DevLink>,
    pub(crate) hosts: Arc<AllowedHosts>,
    pub(crate) diagnostics: Arc<DiagnosticsSource>,
}

#[derive(Debug)]
pub(super) struct HttpConnectionContext {
    pub(super) client: Arc<ConnectionTableEntry>,
    /// Signals that the node is stopping or the client has half-closed.
    pub(super) draining: DrainSignal,
    /// Signals only that the node is stopping.
    pub(super) stopping: DrainSignal,
    /// `None`: the connection is encrypted.
    pub(super) plain: Option<PlainConnection>,
    pub(super) last_login: CachedLogin,
}

/// Caches the connection's last credentials, so they are checked once. A proxy may change them per request.
#[derive(Default)]
pub(super) struct CachedLogin(Mutex<Option<(Vec<u8>, Arc<ClientLogin>)>>);

impl std::fmt::Debug for CachedLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LastLogin(secret)")
    }
}

impl CachedLogin {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<(Vec<u8>, Arc<ClientLogin>)>> {
        self.0.lock()
    }
}
