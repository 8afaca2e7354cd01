//! Routing: finds a request's handler, and describes each route for OpenAPI.
//!
//! ```text
//!   method, path  -->  Route  -->  handler    request -> response or problem
//!                        |         label      its metric label
//!                        |         need       the required permission
//!                        +------>  the rest   /openapi.json, docs/openapi.json
//! ```

use axum::extract::Request;
use axum::http::header::ALLOW;
use axum::http::{HeaderValue, Method, Uri};
use axum::response::Response;
use futures_util::future::BoxFuture;
use schemars::{Schema, SchemaGenerator};
use steadfast_cli::api::problem::Problem;
use steadfast_state::permissions::Need;

use super::App;
use super::connection::Caller;
use super::problem::{ErrorCode, response};
use super::query::{self, Query};

mod namespaces;
mod table;

use table::GET;
pub(super) use table::ROUTES;

/// A handler's result.
pub(super) type Handled = Result<Response, Box<Problem>>;

/// A route's handler.
#[derive(Clone, Copy)]
enum Handler {
    /// Returns node-local state. It takes no parameters.
    View(fn(&App) -> Handled),
    /// Any other handler.
    Call(for<'a> fn(&'a App, &'a Caller, Request) -> BoxFuture<'a, Handled>),
}

/// Makes the schema of a wire type.
type OfType = fn(&mut SchemaGenerator) -> Schema;

/// What a request carries.
pub(super) enum Body {
    None,
    Bytes,
    Lines,
    Json(OfType),
}

/// What an answer carries.
pub(super) enum Answer {
    Empty,
    Bytes,
    Lines,
    Text,
    Metrics,
    Events(OfType),
    Json(OfType),
}

/// One method of one path.
pub(super) struct Route {
    pub(super) method: &'static str,
    /// `{key}` is all that is left of a path, `{id}` one part of it.
    pub(super) path: &'static str,
    handler: Handler,
    /// Its metric label, see [`Route::label`].
    label: &'static str,
    /// The required permission. A route that may read or write has the higher one here.
    pub(super) need: Need,
    pub(super) name: &'static str,
    pub(super) summary: &'static str,
    pub(super) parameters: &'static [&'static str],
    pub(super) body: Body,
    /// Status, what it says, and what comes with it.
    pub(super) answers: &'static [(u16, &'static str, Answer)],
    /// Statuses of problems that a client should expect beside those that any request can meet.
    pub(super) problems: &'static [u16],
}

/// Finds the route of a request.
pub(super) fn find(method: &Method, uri: &Uri) -> Option<&'static Route> {
    let route = at(uri.path()).find(|route| route.takes(method))?;
    // A key that cannot be in a path is read at the list route.
    Some(if route.name == "list" && query::has(uri, "key64") { &GET } else { route })
}

/// Returns the low-cardinality metric label. Long polls get their own, so they do not distort read
/// latency.
pub(super) fn label(route: Option<&Route>, uri: &Uri) -> &'static str {
    match route.or_else(|| at(uri.path()).next()).map_or("none", |route| route.label) {
        "kv" if query::has(uri, "wait") || query::has(uri, "on_miss") => "wait",
        label => label,
    }
}

/// The error for an unmatched request, with alternatives.
pub(super) fn refusal(method: &Method, uri: &Uri) -> Response {
    let path = uri.path();
    let does: Vec<_> = at(path)
        .map(|route| {
            let (first, rest) = route.summary.split_at(1);
            let what = rest.strip_suffix('.').unwrap_or(rest);
            format!("{} {}{what}", route.method, first.to_lowercase())
        })
        .collect();
    if does.is_empty() {
        let detail = format!("there is nothing at {path}");
        return response(&ErrorCode::NoSuchRoute.with_detail(detail));
    }
    let detail = format!("{method} is not allowed on {path}");
    let hint = does.join("; ");
    let mut response = response(&ErrorCode::MethodNotAllowed.with_hint(detail, hint));
    response.headers_mut().insert(ALLOW, allowed(path));
    response
}

/// Returns the methods that a path knows.
pub(super) fn allowed(path: &str) -> HeaderValue {
    const METHODS: [Method; 6] =
        [Method::GET, Method::HEAD, Method::PUT, Method::DELETE, Method::POST, Method::OPTIONS];
    let known = METHODS.iter().filter(|method| at(path).any(|route| route.takes(method)));
    let known: Vec<_> = known.map(Method::as_str).collect();
    HeaderValue::try_from(known.join(", ")).expect("letters and commas")
}

/// Returns the routes of a path, one for each method.
fn at(path: &str) -> impl Iterator<Item = &'static Route> {
    ROUTES.iter().filter(move |route| fits(route.path, path))
}

/// Whether a path has the form of a route's.
fn fits(form: &str, path: &str) -> bool {
    let Some((before, form)) = form.split_once('{') else { return form == path };
    let Some(path) = path.strip_prefix(before) else { return false };
    let (name, form) = form.split_once('}').expect("braces come in pairs");
    let part = if name == "key" { path } else { path.split('/').next().unwrap_or_default() };
    (name == "key" || !part.is_empty()) && fits(form, &path[part.len()..])
}

impl Route {
    /// Whether it needs no login: supervisors probe these routes, which reveal nothing else.
    pub(super) fn is_open(&self) -> bool {
        self.need == Need::Nothing
    }

    /// Whether the route accepts this method. GET implies HEAD, and load balancers probe with
    /// OPTIONS.
    fn takes(&self, method: &Method) -> bool {
        self.method == method.as_str()
            || self.method == "GET"
                && (*method == Method::HEAD || self.is_open() && *method == Method::OPTIONS)
    }

    /// Answers a request.
    pub(super) async fn answer(&self, app: &App, caller: &Caller, request: Request) -> Handled {
        match self.handler {
            Handler::View(show) => {
                // Load balancers add arbitrary parameters to probes.
                if !self.is_open() {
                    Query::parse(request.uri(), &[])?;
                }
                show(app)
            }
            Handler::Call(call) => call(app, caller, request).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(method: &Method, target: &str) -> (Option<&'static str>, &'static str) {
        let uri = target.parse().expect("a target");
        let route = find(method, &uri);
        (route.map(|route| route.name), label(route, &uri))
    }

    #[test]
    fn requests_find_their_route_and_label() {
        let get = |target| found(&Method::GET, target);
        assert_eq!(get("/v1/kv/a/b"), (Some("get"), "kv"));
        assert_eq!(get("/v1/kv/"), (Some("get"), "kv"), "an empty key is refused there");
        assert_eq!(get("/v1/kv?timeout=1s&key64=YQ"), (Some("get"), "kv"));
        assert_eq!(get("/v1/kv/a?timeout=1s&wait=30s"), (Some("get"), "wait"));
        assert_eq!(get("/v1/kv?prefix=a"), (Some("list"), "list"));
        assert_eq!(found(&Method::HEAD, "/v1/kv?limit=3"), (Some("list"), "list"));
        assert_eq!(found(&Method::PUT, "/v1/kv?key64=YQ"), (Some("put64"), "kv"));
        assert_eq!(get("/v1/shards/3/hash"), (Some("hash"), "cluster"));
        assert_eq!(get("/v1/shards//hash"), (None, "none"));
        assert_eq!(get("/v1/shards/3/hash/x"), (None, "none"));
        assert_eq!(found(&Method::OPTIONS, "/readyz?x=1"), (Some("readyz"), "node"));
        assert_eq!(found(&Method::OPTIONS, "/metrics"), (None, "node"));
        assert_eq!(get("/v1/incr/a"), (None, "incr"));
        assert_eq!(get("/wp-admin"), (None, "none"));
    }

    #[test]
    fn wrong_method_gets_the_allowed_ones() {
        let refused = |path| {
            let response = refusal(&Method::PATCH, &Uri::from_static(path));
            (response.status().as_u16(), response.headers().get(ALLOW).cloned())
        };
        let allow = |methods| Some(HeaderValue::from_static(methods));
        assert_eq!(refused("/v1/kv/k"), (405, allow("GET, HEAD, PUT, DELETE")));
        assert_eq!(refused("/v1/cluster/nodes"), (405, allow("GET, HEAD, POST")));
        assert_eq!(refused("/livez"), (405, allow("GET, HEAD, OPTIONS")));
        assert_eq!(refused("/nothing"), (404, None));
    }
}
