//! Sends requests to a simulated node with users, for tests.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::response::Response;
use http_body_util::BodyExt;
use tokio::sync::watch;

use super::app::{App, Caller, LastLogin};
use super::router::respond;
use crate::access::tests::with_users;
use crate::listener::Draining;
use crate::memory::Memory;

/// One connection, on which each request may be of another user, as behind a proxy.
pub(super) struct Connection {
    pub(super) app: Arc<App>,
    pub(super) caller: Arc<Caller>,
}

pub(super) fn with_connection(shards: u32, test: impl AsyncFnOnce(&Connection)) {
    with_users(shards, async |node, gate| {
        let app = App::new(node, gate, None, None, Memory::new(None));
        let (connections, phase) = (&app.capacity.connections, watch::Sender::default());
        let slot = connections.enter([127, 0, 0, 1].into(), connections.permit().await);
        let draining = Draining::new(phase.subscribe(), None);
        let caller = Caller {
            client: Arc::clone(&slot),
            stopping: draining.clone(),
            draining,
            lacks_tls: false,
            last_login: LastLogin::default(),
        };
        test(&Connection { app: app.into(), caller: caller.into() }).await;
    });
}

impl Connection {
    pub(super) async fn begin(&self, user: Option<&str>, line: &str, body: &str) -> Response {
        let (method, target) = line.split_once(' ').unwrap();
        let media =
            if target == "/v1/import" { "application/x-ndjson" } else { "application/json" };
        let mut request =
            Request::builder().method(method).uri(target).header("content-type", media);
        if let Some(user) = user {
            request = request.header(AUTHORIZATION, format!("Bearer {user}"));
        }
        Box::pin(respond(&self.app, &self.caller, request.body(body.to_owned().into()).unwrap()))
            .await
    }

    pub(super) async fn ask(&self, user: &str, line: &str, body: &str) -> String {
        let response = self.begin(Some(user), line, body).await;
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
    }
}
