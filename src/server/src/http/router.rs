//! One request, from its path to its response.
//!
//! axum's [`Router`] matches the path. The method is matched here, in the route table: axum's method
//! router would skip the login and the metrics of a 405, and add a `Content-Length` to every `HEAD`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::header::ALLOW;
use axum::http::{HeaderName, HeaderValue, Method, Uri};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use steadfast_client::api::header;
use steadfast_raft::node::api::WriteTimings;
use steadfast_state::permissions::RequiredAccess;
use tokio::time::Instant;
use tower::{ServiceExt, service_fn};
use tracing::Instrument;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::events::SseRetryOnFailure;
use super::problem::{self, ErrorCode};
use super::response::{HttpHandlerResult, is_mutating, write_outcome_label};
use super::route::{HttpRoute, RouteHandler};
use super::routes::{GET_KEY, ROUTES};
use super::upload::BodyReservation;
use super::{auth, console, cordon, head, modifiers, peers, query};
use crate::access::ClientLogin;
use crate::slow_request::{RequestTiming, SLOW_FROM};

const KEY_ROUTE_LABELS: [&str; 9] = ["kv", "wait", "list", "incr", "txn", "mget", "batch", "command", "delete_prefix"];
/// Probe and operator routes, which may use the connections that a full port keeps spare.
const OPERATOR_ROUTE_LABELS: [&str; 2] = ["node", "cluster"];
const SERVER_TIMING: HeaderName = HeaderName::from_static(header::SERVER_TIMING);

static ROUTER: LazyLock<Router> = LazyLock::new(build_router);

/// The routes that share a path in `ROUTES`, one for each method. `None`: an unknown path.
#[derive(Clone, Copy, Debug)]
struct PathRoutes(Option<&'static str>);

/// Answers one request, whatever happens.
pub(super) async fn respond(
    app: &Arc<HttpSharedState>,
    caller: &Arc<HttpConnectionContext>,
    mut request: Request,
) -> Response {
    // The hot path skips the router, which would copy the key and box the future: 10 % fewer GETs per second.
    if request.uri().path().starts_with("/v1/kv/") {
        return dispatch_and_measure(PathRoutes(Some(GET_KEY.path)), app, caller, request).await;
    }
    request.extensions_mut().insert((Arc::clone(app), Arc::clone(caller)));
    let Ok(response) = ROUTER.clone().oneshot(request).await;
    response
}

/// Answers a peer that has forwarded its client's `GET` of a route about this one node.
pub(super) async fn answer_peer(app: Option<Arc<HttpSharedState>>, target: Bytes) -> Option<Bytes> {
    let (app, uri) = (app?, Uri::from_maybe_shared(target).ok()?);
    let route = ROUTES.iter().find(|route| route.method == "GET" && route.path == uri.path())?;
    let RouteHandler::PerNode(show) = route.handler else { return None };
    peers::encode_answer(show(&app, &uri).await).await
}

fn build_router() -> Router {
    let service = |resource: PathRoutes| {
        service_fn(move |mut request: Request| async move {
            let (app, caller): (Arc<HttpSharedState>, Arc<HttpConnectionContext>) =
                request.extensions_mut().remove().expect("`respond` has inserted them");
            let resource = resource.unmatch_if_empty_path_segment(request.uri().path());
            Ok::<_, Infallible>(dispatch_and_measure(resource, &app, &caller, request).await)
        })
    };
    let mut router = Router::new().fallback_service(service(PathRoutes(None)));
    for path in ROUTES.iter().map(|route| route.path).collect::<BTreeSet<_>>() {
        let service = service(PathRoutes(Some(path)));
        router = match path.strip_suffix("{key}") {
            // A key may contain slashes, and its handler explains that it must not be empty.
            Some(prefix) => router.route_service(prefix, service).route_service(&format!("{prefix}{{*key}}"), service),
            None => router.route_service(path, service),
        };
    }
    router
}

impl PathRoutes {
    /// axum matches an empty parameter in the middle of a path.
    fn unmatch_if_empty_path_segment(self, path: &str) -> Self {
        Self(self.0.filter(|pattern| pattern.ends_with("{key}") || !path.contains("//")))
    }

    fn routes(self) -> impl Iterator<Item = &'static HttpRoute> {
        ROUTES.iter().filter(move |route| Some(route.path) == self.0)
    }

    fn find_route(self, method: &Method, uri: &Uri) -> Option<&'static HttpRoute> {
        let route = self.routes().find(|route| route.accepts_method(method))?;
        // A key that cannot be in a path is read at the list route.
        Some(if route.name == "list" && query::has_param(uri, "key64") { &GET_KEY } else { route })
    }

    /// Returns the metric label. Long polls get their own, so they do not distort read latency.
    fn metric_label(self, route: Option<&HttpRoute>, uri: &Uri) -> &'static str {
        match route.or_else(|| self.routes().next()).map_or("none", |route| route.label) {
            "kv" if query::has_param(uri, "wait") || query::has_param(uri, "on_miss") => "wait",
            "none" if console::is_console_path(uri.path()) => "node",
            label => label,
        }
    }

    /// Answers a request that has no route, with alternatives.
    fn no_route_response(self, method: &Method, uri: &Uri) -> Response {
        let path = uri.path();
        if self.0.is_none() {
            let detail = format!("there is nothing at {path}");
            return problem::problem_response(&ErrorCode::NoSuchRoute.with_detail(detail));
        }
        let describe = |route: &HttpRoute| {
            let (first, rest) = route.summary.split_at(1);
            let what = rest.strip_suffix('.').unwrap_or(rest);
            format!("{} {}{what}", route.method, first.to_lowercase())
        };
        let detail = format!("{method} is not allowed on {path}");
        let hint = self.routes().map(describe).collect::<Vec<_>>().join("; ");
        self.add_allow_header(problem::problem_response(&ErrorCode::MethodNotAllowed.with_hint(detail, hint)))
    }

    /// Adds the `Allow` header.
    fn add_allow_header(self, mut response: Response) -> Response {
        const METHODS: [Method; 6] =
            [Method::GET, Method::HEAD, Method::PUT, Method::DELETE, Method::POST, Method::OPTIONS];
        let known = METHODS.iter().filter(|method| self.routes().any(|route| route.accepts_method(method)));
        let known = known.map(Method::as_str).collect::<Vec<_>>().join(", ");
        response.headers_mut().insert(ALLOW, known.try_into().expect("letters and commas"));
        response
    }
}

/// Handles and measures a request, and turns an error or a panic of its handler into an error response.
async fn dispatch_and_measure(
    resource: PathRoutes,
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> Response {
    let started = Instant::now();
    let method = request.method().clone();
    let route = resource.find_route(&method, request.uri());
    let label = resource.metric_label(route, request.uri());
    let timed_uri = (label != "wait" && KEY_ROUTE_LABELS.contains(&label)).then(|| request.uri().clone());
    let reconnect = route.and_then(|route| SseRetryOnFailure::for_request(route, &request));
    let span = tracing::debug_span!(
        "request",
        %method,
        route = label,
        shard = tracing::field::Empty,
        status = tracing::field::Empty,
        outcome = tracing::field::Empty,
    );
    // Pinned here, so that its wrappers do not each copy it.
    let handled = pin!(async {
        if caller.client.is_spare && !OPERATOR_ROUTE_LABELS.contains(&label) {
            let hint = "wait and retry, or use fewer connections; probes and /v1/cluster still work";
            return Err(ErrorCode::Overloaded.with_hint("this node is at its connection limit", hint));
        }
        authorize_and_dispatch(app, caller, resource, route, request).await
    });
    let handled = AssertUnwindSafe(handled.instrument(span.clone()));
    let mut instead = None;
    let mut response = match handled.catch_unwind().await {
        Ok(handled) => handled.unwrap_or_else(|problem| {
            instead = reconnect.and_then(|reconnect| reconnect.end_event_if_retryable(&problem));
            problem::problem_response(&problem)
        }),
        Err(_) => panic_response(&method),
    };
    auth::add_basic_challenge(&app.node, &mut response);
    let took = started.elapsed();
    if KEY_ROUTE_LABELS.contains(&label) {
        let timing = server_timing_header(took, response.extensions().get());
        response.headers_mut().insert(SERVER_TIMING, timing);
    }
    if let Some(uri) = timed_uri {
        app.activity.record_request(response.status(), took);
        if SLOW_FROM <= took {
            let timing =
                RequestTiming { at_ms: app.node.wall_ms(), took, stages: response.extensions().get().copied() };
            app.activity.record_slow_request((&method, &uri), caller.client.address, timing);
        }
    }
    app.metrics.record_request(label, &method, response.status(), took);
    record_in_span(&span, &method, &response);
    // Metrics show the failure, whatever the client is sent.
    instead.unwrap_or(response)
}

async fn authorize_and_dispatch(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    resource: PathRoutes,
    route: Option<&HttpRoute>,
    mut request: Request,
) -> HttpHandlerResult {
    head::check_head_limits(request.uri(), request.headers())?;
    if let Some(connection) = caller.plain.filter(|_| !app.node.token().is_set()) {
        app.hosts.check(request.headers(), connection)?;
    }
    // A kubelet or a load balancer has no client certificate, and a probe has no secret.
    if caller.plain.is_some_and(|it| it.lacks_tls) && !route.is_some_and(HttpRoute::is_public) {
        let detail = "this node accepts only HTTPS; this request was sent unencrypted";
        return Err(ErrorCode::TlsRequired.with_detail(detail));
    }
    if let Some(probe) = route.filter(|route| route.is_public()) {
        return probe.call_handler(app, caller, request).await.map(|it| resource.add_allow_header(it));
    }
    if let Some(file) = route.is_none().then(|| console::respond(&request)).flatten() {
        return Ok(file);
    }
    let login = auth::authenticate(app, caller, route, request.headers()).await?;
    let Some(route) = route else { return Ok(resource.no_route_response(request.method(), request.uri())) };
    caller.client.record_request((route.method, route.path), login.as_ref().and_then(|it| it.actor.user.as_deref()));
    let for_user =
        login.as_ref().map(|it| HttpSharedState { node: it.node.clone(), login: Some(Arc::clone(it)), ..app.clone() });
    let app = for_user.as_ref().unwrap_or(app);
    let modified = modifiers::parse_modifiers(route, &request)?;
    let modified = modified.map(|it| Box::new(HttpSharedState { node: app.node.with_modifiers(it), ..app.clone() }));
    let app = modified.as_deref().unwrap_or(app);
    if route.access != RequiredAccess::Admin {
        let of_copy = cordon::admit(&app.node, route, request.uri())?;
        let upload = BodyReservation::meter_body(request.body_mut(), route, &app.capacity);
        // The node checks each key.
        let mut handled = route.call_handler(app, caller, request).await;
        if let Some(read) = of_copy {
            handled = handled.and_then(|response| read.add_lag(response));
        }
        return upload.map_or(Ok(()), BodyReservation::fail_if_starved_or_over_limit).and(handled);
    }
    let login = login.unwrap_or_else(|| ClientLogin::as_default_user(&app.node, caller.client.address).into());
    Box::pin(auth::authorize_and_audit_admin_call(app, caller, &login, route, request)).await
}

/// Builds `Server-Timing`: milliseconds from request head to response head, and those of each stage of a write.
fn server_timing_header(took: Duration, stages: Option<&WriteTimings>) -> HeaderValue {
    let mut text = String::with_capacity(64);
    let mut add = |name: &str, took: Duration| {
        let (mut ms, mut us) = (itoa::Buffer::new(), itoa::Buffer::new());
        // The leading 1 keeps the zeros after the point.
        let decimals = &us.format(1_000 + took.subsec_micros() % 1_000)[1..];
        text.extend([name, ";dur=", ms.format(took.as_millis()), ".", decimals]);
    };
    add("total", took);
    if let Some(WriteTimings { queue, commit }) = stages {
        add(", queue", *queue);
        add(", commit", *commit);
    }
    HeaderValue::from_maybe_shared(Bytes::from(text)).expect("plain text")
}

/// The response for a panicked handler. The hook has already printed the panic.
fn panic_response(method: &Method) -> Response {
    problem::problem_response(&problem::panic_problem(is_mutating(method)))
}

fn record_in_span(span: &tracing::Span, method: &Method, response: &Response) {
    if span.is_disabled() {
        return;
    }
    let status = response.status().as_u16();
    let outcome = if is_mutating(method) { write_outcome_label(status) } else { "none" };
    if let Some(shard) = response.headers().get(header::SHARD).and_then(|shard| shard.to_str().ok()) {
        span.record("shard", shard);
    }
    span.record("status", status).record("outcome", outcome);
    tracing::debug!(parent: span, "answered");
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::http::fixture::run_test_on_in_memory_http;
    use crate::http::metrics::MetricsFormat;

    #[test]
    fn server_timing_header_has_milliseconds_with_three_decimals() {
        for (us, text) in [(0, "0.000"), (1_234, "1.234"), (30_000_050, "30000.050")] {
            assert_eq!(server_timing_header(Duration::from_micros(us), None), format!("total;dur={text}"));
        }
        let [total, queue, commit] = [1_500, 250, 1_100].map(Duration::from_micros);
        let of_write = server_timing_header(total, Some(&WriteTimings { queue, commit }));
        assert_eq!(of_write, "total;dur=1.500, queue;dur=0.250, commit;dur=1.100");
    }

    #[tokio::test]
    async fn panicked_handler_leaves_only_writes_unknown() {
        use http_body_util::BodyExt;
        for (method, outcome) in [(Method::PUT, "unknown"), (Method::GET, "not_applied")] {
            let response = panic_response(&method);
            assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
            let body = response.into_body().collect().await.expect("a whole body").to_bytes();
            let problem: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!((&problem["code"], &problem["outcome"]), (&"internal".into(), &outcome.into()));
        }
    }

    #[test]
    fn http_requests_match_their_route_and_metrics_label() {
        run_test_on_in_memory_http(1, async |connection| {
            let metrics = &connection.app.metrics;
            let count = |label: &str| {
                let text = metrics.render("", &Default::default(), &Default::default(), MetricsFormat::OpenMetrics);
                let name = format!("steadfast_http_requests_total{{route=\"{label}\"");
                let lines = text.lines().filter(|line| line.starts_with(&name));
                lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum::<u32>()
            };
            for (line, label, expected) in [
                ("GET /v1/kv/a/b", "kv", "key-not-found"),
                ("GET /v1/kv/%FF%2F{a}", "kv", "key-not-found"),
                ("GET /v1/kv/a%", "kv", "bad-percent-encoding"),
                ("GET /v1/kv//a", "kv", "key-needs-key64"),
                ("GET /v1/kv/a/", "kv", "key-needs-key64"),
                ("GET /v1/kv/", "kv", "bad-key"),
                ("GET /v1/kv?timeout=1s&key64=YQ", "kv", "key-not-found"),
                ("GET /v1/kv/a?wait=1s", "wait", "key-not-found"),
                ("GET /v1/kv?prefix=a", "list", "items"),
                ("HEAD /v1/kv?limit=3", "list", "items"),
                ("PUT /v1/kv?key64=!", "kv", "bad-key64"),
                ("POST /v1/incr/%FF/b", "incr", "revision"),
                ("POST /v1/incr//a", "incr", "key-needs-key64"),
                ("POST /v1/incr/", "incr", "bad-key"),
                ("GET /v1/incr/a", "incr", "method-not-allowed"),
                ("GET /v1/shards/9/hash", "cluster", "no-such-shard"),
                ("GET /v1/shards//hash", "none", "no-such-route"),
                ("GET /v1/shards/9/hash/x", "none", "no-such-route"),
                ("DELETE /v1/users/", "none", "no-such-route"),
                ("GET /v1/cluster/", "none", "no-such-route"),
                ("OPTIONS /livez?x=1", "node", "alive"),
                ("OPTIONS /metrics", "node", "method-not-allowed"),
                ("OPTIONS *", "none", "no-such-route"),
                ("GET /", "none", "no-such-route"),
                ("GET /ui/", "node", "<title>"),
                ("GET /ui/../Cargo.toml", "node", "no-such-route"),
                ("GET /v1/activity?node=9", "cluster", "no-such-node"),
                ("GET /wp-admin", "none", "no-such-route"),
            ] {
                let before = count(label);
                let body = connection.request_text("admin", line, "{}").await;
                assert!(body.contains(expected), "{line}: {body}");
                assert_eq!(count(label), before + 1, "{line}");
            }
        });
    }

    #[test]
    fn wrong_methods_and_probes_get_the_allowed_methods() {
        run_test_on_in_memory_http(1, async |connection| {
            for (line, status, allowed) in [
                ("PATCH /v1/kv/k", 405, Some("GET, HEAD, PUT, DELETE")),
                ("PATCH /v1/cluster/nodes", 405, Some("GET, HEAD, POST")),
                ("PATCH /livez", 405, Some("GET, HEAD, OPTIONS")),
                ("OPTIONS /livez", 200, Some("GET, HEAD, OPTIONS")),
                ("PATCH /nothing", 404, None),
            ] {
                let response = connection.send_request(Some("admin"), line, "").await;
                let allow = response.headers().get(ALLOW).map(|it| it.to_str().unwrap());
                assert_eq!((response.status().as_u16(), allow), (status, allowed), "{line}");
            }
        });
    }
}
