//! An HTTP connection without a socket, for tests.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use steadfast_service::Node;
use tokio::sync::watch;

use super::app::{CachedLogin, HttpConnectionContext, HttpSharedState};
use super::host::PlainConnection;
use super::router::respond;
use crate::access::Authenticator;
use crate::access::audit::AuditLog;
use crate::listener::DrainSignal;
use crate::memory::ClientMemoryPools;
use crate::resp::RedisPorts;

/// One connection, on which each request may be of another user, as behind a proxy.
#[derive(Debug)]
pub struct HttpTestConnection {
    pub(super) app: Arc<HttpSharedState>,
    pub(super) caller: Arc<HttpConnectionContext>,
}

impl HttpTestConnection {
    /// Runs `test` with a connection to a node that wants no login.
    pub async fn run_without_login(node: Node, test: impl AsyncFnOnce(&Self)) {
        Self::run(node, Authenticator::new(AuditLog::default()).into(), test).await;
    }

    pub(super) async fn run(node: Node, gate: Arc<Authenticator>, test: impl AsyncFnOnce(&Self)) {
        let app = HttpSharedState::new(node, gate, None, (None, ClientMemoryPools::new(None)), RedisPorts::default());
        let connections = &app.capacity.connections;
        let phase = watch::Sender::default();
        let remote = [127, 0, 0, 1].into();
        let slot = connections.register(remote, connections.acquire_permit_evicting_idle().await);
        let draining = DrainSignal::new(phase.subscribe(), None);
        let caller = HttpConnectionContext {
            client: Arc::clone(&slot),
            stopping: draining.clone(),
            draining,
            plain: Some(PlainConnection { remote, local: (remote, 7301).into(), lacks_tls: false }),
            last_login: CachedLogin::default(),
        };
        test(&Self { app: app.into(), caller: caller.into() }).await;
    }

    pub async fn send_request(&self, user: Option<&str>, line: &str, body: &str) -> Response {
        // A third word is an idempotency key.
        let (method, rest) = line.split_once(' ').expect("a method and a target");
        let (target, key) = rest.split_once(' ').unzip();
        let target = target.unwrap_or(rest);
        let media = if target.starts_with("/v1/import") { "application/x-ndjson" } else { "application/json" };
        let mut request = Request::builder().method(method).uri(target).header("content-type", media);
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        if let Some(user) = user {
            request = request.header(AUTHORIZATION, format!("Bearer {user}"));
        }
        Box::pin(respond(&self.app, &self.caller, request.body(body.to_owned().into()).expect("the request is valid")))
            .await
    }
}
