//! The HTTP API (D11): it only parses requests and renders responses.
//!
//! ```text
//!   connection one client of the listener; capacity has the budgets
//!   mod        one request: span, metrics, panics
//!   routes     the route table: handlers, permissions and OpenAPI descriptions
//!   kv/        request -> operation -> node -> result -> response; also counters and transactions
//!   many       the same for each item of a multi-key request
//!   list       keys in order, a page at a time
//!   prefix     deletion by prefix
//!   bulk/      export and import
//!   events/    streaming responses
//!   control/   bootstrap, status, administration, probes
//!   openapi    the API description, generated from the route table
//!   head auth query body upload ops problem metrics    shared helpers
//! ```
//!
//! Parsing (request to operation or [`Problem`]) and rendering (result to response) are pure and
//! tested without a node. A handler is the few lines in between.
//!
//! [`Problem`]: steadfast_cli::api::problem::Problem

use std::fmt::Write;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use steadfast_cli::api::header;
use steadfast_raft::node::api::Stages;
use steadfast_raft::service::Node;
use steadfast_state::permissions::Need;
use tokio::time::Instant;
use tracing::Instrument;

use self::capacity::Capacity;
use self::connection::Caller;
use self::events::Reconnect;
use self::metrics::Metrics;
use self::problem::ErrorCode;
use self::routes::{Handled, Route};
use self::upload::Upload;
use crate::access::{Gate, Login};
use crate::memory::Memory;
use crate::tls::Tls;

mod auth;
mod body;
mod bulk;
mod capacity;
mod connection;
mod control;
mod events;
#[cfg(test)]
mod fixture;
mod head;
mod kv;
mod list;
mod many;
mod metrics;
mod openapi;
mod ops;
mod prefix;
mod problem;
mod query;
mod routes;
mod upload;

pub(crate) use capacity::FILES_WANTED;

/// The metric labels of key routes.
const ABOUT_KEYS: [&str; 9] =
    ["kv", "wait", "list", "incr", "txn", "mget", "batch", "command", "delete_prefix"];
/// Probe and operator routes, which may use the reserved connections.
const FOR_OPERATORS: [&str; 2] = ["node", "cluster"];
const SERVER_TIMING: HeaderName = HeaderName::from_static(header::SERVER_TIMING);

/// What answers requests. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct App {
    node: Node,
    /// Who sent the current request, if it needed a login.
    login: Option<Arc<Login>>,
    gate: Arc<Gate>,
    metrics: Arc<Metrics>,
    capacity: Arc<Capacity>,
    tls: Option<Tls>,
}

impl App {
    /// `files` limits the descriptors of the port and of the node itself.
    pub(crate) fn new(
        node: Node,
        gate: Arc<Gate>,
        tls: Option<Tls>,
        files: Option<u64>,
        memory: Memory,
    ) -> Self {
        let (metrics, capacity) = (Arc::new(Metrics::new()), Capacity::new(files, memory));
        Self { node, login: None, gate, metrics, capacity, tls }
    }

    /// Answers one request, whatever happens.
    async fn answer(&self, request: Request, caller: &Caller) -> Response {
        let started = Instant::now();
        let method = request.method().clone();
        let route = routes::find(&method, request.uri());
        let label = routes::label(route, request.uri());
        let reconnect = route.and_then(|route| Reconnect::of(route, &request));
        let span = tracing::debug_span!(
            "request",
            %method,
            route = label,
            shard = tracing::field::Empty,
            status = tracing::field::Empty,
            outcome = tracing::field::Empty,
        );
        let handled = async {
            if caller.client.is_spare && !FOR_OPERATORS.contains(&label) {
                let hint =
                    "wait and retry, or use fewer connections; probes and /v1/cluster still work";
                return Err(
                    ErrorCode::Overloaded.with_hint("this node is at its connection limit", hint)
                );
            }
            self.handle(route, request, caller).await
        };
        let handled = AssertUnwindSafe(handled.instrument(span.clone()));
        let mut instead = None;
        let mut response = match handled.catch_unwind().await {
            Ok(handled) => handled.unwrap_or_else(|problem| {
                instead = reconnect.and_then(|reconnect| reconnect.instead_of(&problem));
                problem::response(&problem)
            }),
            Err(_) => panicked(&method),
        };
        auth::offer_passwords(&self.node, &mut response);
        let took = started.elapsed();
        if ABOUT_KEYS.contains(&label) {
            let timing = timing(took, response.extensions().get());
            response.headers_mut().insert(SERVER_TIMING, timing);
        }
        self.metrics.count(label, &method, response.status(), took);
        record(&span, &method, &response);
        // Metrics show the failure, whatever the client is sent.
        instead.unwrap_or(response)
    }

    /// Authorizes a request and calls its route's handler.
    async fn handle(
        &self,
        route: Option<&Route>,
        mut request: Request,
        caller: &Caller,
    ) -> Handled {
        head::check(request.uri(), request.headers())?;
        if caller.lacks_tls {
            let detail = "this node accepts only HTTPS; this request was sent unencrypted";
            return Err(ErrorCode::TlsRequired.with_detail(detail));
        }
        let login = match route {
            Some(route) if route.is_open() => None,
            _ => auth::log_in(self, caller, route, request.headers()).await?,
        };
        let Some(route) = route else {
            return Ok(routes::refusal(request.method(), request.uri()));
        };
        let for_user = login.as_ref().map(|it| Self {
            node: it.node.clone(),
            login: Some(Arc::clone(it)),
            ..self.clone()
        });
        let app = for_user.as_ref().unwrap_or(self);
        if route.need != Need::Admin {
            let upload = Upload::meter(request.body_mut(), route, &self.capacity);
            // The node checks each key.
            let handled = route.answer(app, caller, request).await;
            return upload.map_or(Ok(()), Upload::finish).and(handled);
        }
        let login =
            login.unwrap_or_else(|| Login::of_default(&self.node, caller.client.address).into());
        Box::pin(auth::administer(app, caller, &login, route, request)).await
    }
}

/// Builds `Server-Timing`: milliseconds from request head to response head, and a write's stages.
fn timing(took: Duration, stages: Option<&Stages>) -> HeaderValue {
    let mut text = String::with_capacity(64);
    let mut add = |name: &str, took: Duration| {
        let (ms, us) = (took.as_millis(), took.subsec_micros() % 1_000);
        write!(text, "{name};dur={ms}.{us:03}").expect("a string takes all that is written to it");
    };
    add("total", took);
    if let Some(Stages { queue, commit }) = stages {
        add(", queue", *queue);
        add(", commit", *commit);
    }
    HeaderValue::from_maybe_shared(Bytes::from(text)).expect("plain text")
}

/// Answers for a handler that panicked. The panic itself was printed by the hook.
fn panicked(method: &Method) -> Response {
    problem::response(&problem::internal(mutates(method)))
}

/// Returns whether a request of this method may change something.
fn mutates(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Returns the outcome that a status implies for a write.
fn outcome(status: u16) -> &'static str {
    match status {
        200..300 => "applied",
        500 | 504 => "unknown",
        _ => "not_applied",
    }
}

/// Records in the request's span what came of it.
fn record(span: &tracing::Span, method: &Method, response: &Response) {
    if span.is_disabled() {
        return;
    }
    let status = response.status().as_u16();
    let outcome = if mutates(method) { outcome(status) } else { "none" };
    if let Some(shard) = response.headers().get(header::SHARD).and_then(|shard| shard.to_str().ok())
    {
        span.record("shard", shard);
    }
    span.record("status", status).record("outcome", outcome);
    tracing::debug!(parent: span, "answered");
}

/// Returns a short text as a response.
fn text(text: &'static str) -> Response {
    ([("content-type", "text/plain; charset=utf-8")], Body::from(text)).into_response()
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    #[test]
    fn timing_is_in_milliseconds_with_three_decimals() {
        for (us, text) in [(0, "0.000"), (1_234, "1.234"), (30_000_050, "30000.050")] {
            assert_eq!(timing(Duration::from_micros(us), None), format!("total;dur={text}"));
        }
        let [total, queue, commit] = [1_500, 250, 1_100].map(Duration::from_micros);
        let of_write = timing(total, Some(&Stages { queue, commit }));
        assert_eq!(of_write, "total;dur=1.500, queue;dur=0.250, commit;dur=1.100");
    }

    #[tokio::test]
    async fn panicked_handler_leaves_only_writes_unknown() {
        use http_body_util::BodyExt;
        for (method, outcome) in [(Method::PUT, "unknown"), (Method::GET, "not_applied")] {
            let response = panicked(&method);
            assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
            let body = response.into_body().collect().await.expect("a whole body").to_bytes();
            let problem: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(
                (&problem["code"], &problem["outcome"]),
                (&"internal".into(), &outcome.into())
            );
        }
    }
}
