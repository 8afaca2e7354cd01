//! Sends requests to a simulated node with users, for tests.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use http_body_util::BodyExt;
use steadfast_service::Node;
use tokio::sync::watch;

use super::app::{CachedLogin, HttpConnectionContext, HttpSharedState};
use super::host::PlainConnection;
use super::router::respond;
use crate::access::Authenticator;
use crate::access::audit::AuditLog;
use crate::access::tests::run_with_users;
use crate::listener::DrainSignal;
use crate::memory::ClientMemoryPools;
use crate::resp::RedisPorts;
use crate::resp::tests::with_node;

/// One connection, on which each request may be of another user, as behind a proxy.
pub(crate) struct HttpTestConnection {
    pub(super) app: Arc<HttpSharedState>,
    pub(super) caller: Arc<HttpConnectionContext>,
}

pub(super) fn run_test_on_in_memory_http(shards: u32, test: impl AsyncFnOnce(&HttpTestConnection)) {
    run_with_users(shards, async |node, gate| HttpTestConnection::run(node, gate, test).await);
}

pub(crate) fn run_test_without_token(shards: u32, test: impl AsyncFnOnce(&HttpTestConnection, Node)) {
    let gate = Authenticator::new(AuditLog::default()).into();
    with_node(shards, async |node| HttpTestConnection::run(node.clone(), gate, async |it| test(it, node).await).await);
}

impl HttpTestConnection {
    async fn run(node: Node, gate: Arc<Authenticator>, test: impl AsyncFnOnce(&Self)) {
        let app = HttpSharedState::new(node, gate, None, (None, ClientMemoryPools::new(None)), RedisPorts::default());
        let (connections, phase) = (&app.capacity.connections, watch::Sender::default());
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

    pub(crate) async fn send_request(&self, user: Option<&str>, line: &str, body: &str) -> Response {
        // A third word is an idempotency key.
        let (method, rest) = line.split_once(' ').unwrap();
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
        Box::pin(respond(&self.app, &self.caller, request.body(body.to_owned().into()).unwrap())).await
    }

    pub(super) async fn request_text(&self, user: &str, line: &str, body: &str) -> String {
        let response = self.send_request(Some(user), line, body).await;
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
    }
}
