//! The one table of routes: who answers a request, and what the interface's description says of it.
//!
//! ```text
//!   method, path  -->  Route  -->  handler    request -> answer or problem
//!                        |         label      what it is counted under
//!                        |         is_open    answered without the token
//!                        +------>  the rest   /openapi.json, docs/openapi.json
//! ```

use axum::extract::Request;
use axum::http::header::ALLOW;
use axum::http::{HeaderValue, Method, Uri};
use axum::response::Response;
use futures_util::future::BoxFuture;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};
use steadfast_cli::api::bulk::ImportAnswer;
use steadfast_cli::api::cache::{CacheView, TopKeys};
use steadfast_cli::api::cluster::{
    ClusterView, Eviction, InitAnswer, InitRequest, NodesView, ShardHash, ShardsView,
    SnapshotAnswer, TransferAnswer, TransferRequest, Version,
};
use steadfast_cli::api::command::{CommandAnswer, CommandRequest};
use steadfast_cli::api::incr::{IncrAnswer, IncrRequest};
use steadfast_cli::api::limits::Limits;
use steadfast_cli::api::list::ListAnswer;
use steadfast_cli::api::many::{BatchRequest, ManyAnswer, MgetRequest};
use steadfast_cli::api::membership::{JoinRequest, Operation, Operations, Plan};
use steadfast_cli::api::problem::Problem;
use steadfast_cli::api::routing::Routing;
use steadfast_cli::api::txn::{TxnAnswer, TxnRequest};

use super::connection::Asker;
use super::control::{cache, eviction, membership};
use super::problem::{refused, response};
use super::query::{self, Query};
use super::{App, bulk, control, events, kv, list, many};

/// What comes of a request.
pub(super) type Handled = Result<Response, Box<Problem>>;

/// Who answers a request.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// Shows what the node knows by itself. It takes no parameters.
    View(fn(&App) -> Handled),
    /// Does all else.
    Call(for<'a> fn(&'a App, &'a Asker, Request) -> BoxFuture<'a, Handled>),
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
    pub(super) handler: Handler,
    /// What its requests are counted under, see [`Route::label`].
    pub(super) label: &'static str,
    /// Whether it is answered without the token: whoever starts and stops processes looks there, and
    /// learns nothing else.
    pub(super) is_open: bool,
    pub(super) name: &'static str,
    pub(super) summary: &'static str,
    pub(super) parameters: &'static [&'static str],
    pub(super) body: Body,
    /// Status, what it says, and what comes with it.
    pub(super) answers: &'static [(u16, &'static str, Answer)],
    /// Statuses of problems that a client should expect beside those that any request can meet.
    pub(super) problems: &'static [u16],
}

/// Another node leads, and `Steadfast-Route: redirect` was asked for.
const GO_THERE: (u16, &str, Answer) = (307, "Another node leads: ask at Location.", Answer::Empty);
const READS: &[(u16, &str, Answer)] = &[
    (200, "The value.", Answer::Bytes),
    (304, "The client has this version.", Answer::Empty),
    GO_THERE,
];
const HEADS: &[(u16, &str, Answer)] = &[
    (200, "The key is there.", Answer::Empty),
    (304, "The client has this version.", Answer::Empty),
    GO_THERE,
];
const STORES: &[(u16, &str, Answer)] =
    &[(200, "Replaced.", Answer::Empty), (201, "Created.", Answer::Empty), GO_THERE];
const REMOVES: &[(u16, &str, Answer)] =
    &[(204, "It is not there, now. Steadfast-Existed: whether it was.", Answer::Empty), GO_THERE];
const READ_PROBLEMS: &[u16] = &[400, 404, 412, 421, 503];
const WRITE_PROBLEMS: &[u16] = &[400, 403, 408, 412, 413, 415, 421, 503, 504, 507];

const MANY: &[(u16, &str, Answer)] = &[(
    200,
    "What came of each, failures included.",
    Answer::Json(SchemaGenerator::subschema_for::<ManyAnswer>),
)];

#[expect(clippy::too_many_arguments, reason = "they are a row of the table")]
const fn key(
    method: &'static str,
    name: &'static str,
    summary: &'static str,
    parameters: &'static [&'static str],
    body: Body,
    handler: Handler,
) -> Route {
    let (answers, problems) = match method.as_bytes() {
        b"GET" => (READS, READ_PROBLEMS),
        b"HEAD" => (HEADS, READ_PROBLEMS),
        b"PUT" => (STORES, WRITE_PROBLEMS),
        _ => (REMOVES, WRITE_PROBLEMS),
    };
    Route {
        method,
        path: "/v1/kv/{key}",
        handler,
        label: "kv",
        is_open: false,
        name,
        summary,
        parameters,
        body,
        answers,
        problems,
    }
}

/// Shows what the node knows.
#[expect(clippy::too_many_arguments, reason = "they are a row of the table")]
const fn view(
    path: &'static str,
    label: &'static str,
    name: &'static str,
    summary: &'static str,
    show: fn(&App) -> Handled,
    answers: &'static [(u16, &'static str, Answer)],
) -> Route {
    Route {
        method: "GET",
        path,
        handler: Handler::View(show),
        label,
        is_open: false,
        name,
        summary,
        parameters: &[],
        body: Body::None,
        answers,
        problems: &[],
    }
}

/// Changes who belongs to the cluster.
const fn change(
    method: &'static str,
    path: &'static str,
    name: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route {
        method,
        path,
        handler,
        label: "cluster",
        is_open: false,
        name,
        summary,
        parameters: &["node", "dry_run", "plan", "reason", "timeout"],
        body: Body::None,
        answers: &[
            (
                200,
                "Nothing has begun. `dry_run`: what would be done. `already`: it is so, or on its way.",
                Answer::Json(SchemaGenerator::subschema_for::<Plan>),
            ),
            (
                202,
                "It has begun. Location: how far it is.",
                Answer::Json(SchemaGenerator::subschema_for::<Operation>),
            ),
        ],
        problems: &[400, 403, 404, 408, 409, 412, 413, 503, 504],
    }
}

/// The same of all nodes.
const fn change_all(
    path: &'static str,
    name: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route {
        parameters: &["dry_run", "plan", "reason", "timeout"],
        problems: &[400, 403, 408, 409, 412, 413, 503, 504],
        ..change("POST", path, name, summary, handler)
    }
}

const READ: &[&str] = &[
    "key",
    "consistency",
    "max_staleness",
    "min_revision",
    "wait",
    "on_miss",
    "lease",
    "stale_while_revalidate",
    "stale_if_error",
    "timeout",
    "if_match_any",
    "if_none_match",
    "route",
];

const GET: Route = key("GET", "get", "Reads a key.", READ, Body::None, Handler::Call(kv::get));

/// Counting, at a path that carries the key.
const INCREMENT: Route = Route {
    method: "POST",
    path: "/v1/incr/{key}",
    handler: Handler::Call(kv::add),
    label: "incr",
    is_open: false,
    name: "increment",
    summary: "Adds to the number under a key.",
    parameters: &["key", "timeout", "if_match", "if_absent", "route"],
    body: Body::Json(SchemaGenerator::subschema_for::<IncrRequest>),
    answers: &[
        (200, "The sum is stored.", Answer::Json(SchemaGenerator::subschema_for::<IncrAnswer>)),
        GO_THERE,
    ],
    problems: &[400, 403, 408, 409, 412, 413, 415, 421, 503, 504, 507],
};

/// All routes. Those of keys come first: they are the hot path.
pub(super) const ROUTES: &[Route] = &[
    GET,
    key("HEAD", "head", "Reads a key's version.", READ, Body::None, Handler::Call(kv::get)),
    key(
        "PUT",
        "put",
        "Stores the body under a key.",
        &["key", "ttl", "timeout", "if_match", "if_absent", "route"],
        Body::Bytes,
        Handler::Call(kv::put),
    ),
    key(
        "DELETE",
        "delete",
        "Removes a key.",
        &["key", "timeout", "if_match", "route"],
        Body::None,
        Handler::Call(kv::delete),
    ),
    // A key that no path carries is read at `/v1/kv?key64=`, too: that GET is described as the list.
    Route {
        path: "/v1/kv",
        ..key(
            "PUT",
            "put64",
            "Stores the body under a key that no path carries.",
            &["key64", "ttl", "timeout", "if_match", "if_absent", "route"],
            Body::Bytes,
            Handler::Call(kv::put),
        )
    },
    Route {
        path: "/v1/kv",
        ..key(
            "DELETE",
            "delete64",
            "Removes a key that no path carries.",
            &["key64", "timeout", "if_match", "route"],
            Body::None,
            Handler::Call(kv::delete),
        )
    },
    Route {
        method: "GET",
        path: "/v1/kv",
        handler: Handler::Call(list::serve),
        label: "list",
        is_open: false,
        name: "list",
        summary: "Lists keys in order over all shards, a page at a time.",
        parameters: &[
            "prefix", "prefix64", "start", "start64", "cursor", "limit", "values", "timeout",
        ],
        body: Body::None,
        answers: &[(200, "A page.", Answer::Json(SchemaGenerator::subschema_for::<ListAnswer>))],
        problems: &[400, 503],
    },
    events::watch::WATCH,
    events::channels::PUBLISH,
    events::channels::SUBSCRIBE,
    INCREMENT,
    Route {
        path: "/v1/incr",
        name: "increment64",
        summary: "Adds to the number under a key that no path carries.",
        parameters: &["key64", "timeout", "if_match", "if_absent", "route"],
        ..INCREMENT
    },
    Route {
        method: "POST",
        path: "/v1/txn",
        handler: Handler::Call(kv::transact),
        label: "txn",
        is_open: false,
        name: "transact",
        summary: "Carries out several operations in one slot, all or none.",
        parameters: &["timeout", "route"],
        body: Body::Json(SchemaGenerator::subschema_for::<TxnRequest>),
        answers: &[
            (200, "It was carried out.", Answer::Json(SchemaGenerator::subschema_for::<TxnAnswer>)),
            GO_THERE,
        ],
        problems: &[400, 403, 408, 409, 413, 415, 421, 422, 503, 504, 507],
    },
    Route {
        method: "POST",
        path: "/v1/command",
        handler: Handler::Call(kv::command),
        label: "command",
        is_open: false,
        name: "command",
        summary: "Carries out any operation on data, in the words of its command.",
        parameters: &["consistency", "max_staleness", "min_revision", "timeout", "route"],
        body: Body::Json(SchemaGenerator::subschema_for::<CommandRequest>),
        answers: &[
            (
                200,
                "It was carried out.",
                Answer::Json(SchemaGenerator::subschema_for::<CommandAnswer>),
            ),
            GO_THERE,
        ],
        problems: &[400, 403, 408, 409, 413, 415, 421, 503, 504, 507],
    },
    Route {
        method: "POST",
        path: "/v1/mget",
        handler: Handler::Call(many::mget),
        label: "mget",
        is_open: false,
        name: "mget",
        summary: "Reads many keys, each by itself.",
        parameters: &["consistency", "max_staleness", "timeout", "route_many"],
        body: Body::Json(SchemaGenerator::subschema_for::<MgetRequest>),
        answers: MANY,
        problems: &[400, 403, 408, 413, 415, 422, 503],
    },
    Route {
        method: "POST",
        path: "/v1/batch",
        handler: Handler::Call(many::batch),
        label: "batch",
        is_open: false,
        name: "batch",
        summary: "Carries out many operations, each by itself.",
        parameters: &["timeout", "route_many"],
        body: Body::Json(SchemaGenerator::subschema_for::<BatchRequest>),
        answers: MANY,
        problems: &[400, 403, 408, 413, 415, 422, 503],
    },
    Route {
        method: "GET",
        path: "/v1/export",
        handler: Handler::Call(bulk::export),
        label: "export",
        is_open: false,
        name: "export",
        summary: "Streams keys with their values, a line of JSON each.",
        parameters: &["prefix", "export_cursor", "consistency", "max_staleness", "timeout"],
        body: Body::None,
        answers: &[(200, "A manifest, keys, and an end mark.", Answer::Lines)],
        problems: &[400, 503],
    },
    Route {
        method: "POST",
        path: "/v1/import",
        handler: Handler::Call(bulk::import),
        label: "import",
        is_open: false,
        name: "import",
        summary: "Stores the keys of an export.",
        parameters: &["first_line", "only_absent", "timeout"],
        body: Body::Lines,
        answers: &[(
            200,
            "All lines are imported.",
            Answer::Json(SchemaGenerator::subschema_for::<ImportAnswer>),
        )],
        problems: &[400, 403, 408, 409, 413, 415, 503, 504, 507],
    },
    Route {
        method: "POST",
        path: "/v1/cluster/init",
        handler: Handler::Call(control::init),
        label: "cluster",
        is_open: false,
        name: "init",
        summary: "Founds a cluster, or says that it is founded.",
        parameters: &["timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<InitRequest>),
        answers: &[
            (200, "Founded before.", Answer::Json(SchemaGenerator::subschema_for::<InitAnswer>)),
            (201, "Founded now.", Answer::Json(SchemaGenerator::subschema_for::<InitAnswer>)),
        ],
        problems: &[400, 403, 408, 409, 413, 415, 503, 504],
    },
    view(
        "/v1/cluster",
        "cluster",
        "cluster",
        "What the node knows of the cluster.",
        control::cluster,
        &[(200, "Its view.", Answer::Json(SchemaGenerator::subschema_for::<ClusterView>))],
    ),
    view(
        "/v1/cluster/nodes",
        "cluster",
        "nodes",
        "What the node knows of every node: zone, version, replicas, disk.",
        control::nodes,
        &[(200, "Its view.", Answer::Json(SchemaGenerator::subschema_for::<NodesView>))],
    ),
    view(
        "/v1/cluster/shards",
        "cluster",
        "shards",
        "What the node knows of every shard: its leader, and each replica by the word of its node.",
        control::shards,
        &[(200, "Its view.", Answer::Json(SchemaGenerator::subschema_for::<ShardsView>))],
    ),
    view(
        "/v1/routing",
        "node",
        "routing",
        "Where keys are and who leads them.",
        control::routing,
        &[(200, "The table.", Answer::Json(SchemaGenerator::subschema_for::<Routing>))],
    ),
    view(
        "/v1/limits",
        "node",
        "limits",
        "The bounds that a client can meet.",
        control::limits,
        &[(200, "The bounds.", Answer::Json(SchemaGenerator::subschema_for::<Limits>))],
    ),
    view(
        "/v1/cache",
        "cluster",
        "cache",
        "How well the cluster does as a cache, as far as this node knows.",
        cache::show,
        &[(200, "The counts.", Answer::Json(SchemaGenerator::subschema_for::<CacheView>))],
    ),
    Route {
        method: "GET",
        path: "/v1/cache/keys",
        handler: Handler::Call(cache::keys),
        label: "cluster",
        is_open: false,
        name: "topKeys",
        summary: "Which keys of the shards that this node leads are largest, or used most.",
        parameters: &["by", "limit"],
        body: Body::None,
        answers: &[(200, "The keys.", Answer::Json(SchemaGenerator::subschema_for::<TopKeys>))],
        problems: &[400],
    },
    view(
        "/v1/eviction",
        "cluster",
        "eviction",
        "Which keys go when a node is full.",
        eviction::show,
        &[(200, "The policy.", Answer::Json(SchemaGenerator::subschema_for::<Eviction>))],
    ),
    Route {
        method: "PUT",
        path: "/v1/eviction",
        handler: Handler::Call(eviction::set),
        label: "cluster",
        is_open: false,
        name: "setEviction",
        summary: "Says which keys go when a node is full.",
        parameters: &["timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<Eviction>),
        answers: &[(
            200,
            "It is in force.",
            Answer::Json(SchemaGenerator::subschema_for::<Eviction>),
        )],
        problems: &[400, 403, 408, 413, 415, 503, 504],
    },
    view(
        "/v1/version",
        "node",
        "version",
        "The node's version.",
        control::version,
        &[(200, "The version.", Answer::Json(SchemaGenerator::subschema_for::<Version>))],
    ),
    Route {
        method: "GET",
        path: "/v1/shards/{id}/hash",
        handler: Handler::Call(control::hash),
        label: "cluster",
        is_open: false,
        name: "hash",
        summary: "The hash of the replica's state at this node.",
        parameters: &["shard"],
        body: Body::None,
        answers: &[(200, "The hash.", Answer::Json(SchemaGenerator::subschema_for::<ShardHash>))],
        problems: &[404],
    },
    Route {
        method: "POST",
        path: "/v1/shards/{id}/transfer-leader",
        handler: Handler::Call(control::transfer_leader),
        label: "cluster",
        is_open: false,
        name: "transferLeader",
        summary: "Has a node lead the shard.",
        parameters: &["shard", "timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<TransferRequest>),
        answers: &[(
            200,
            "It leads.",
            Answer::Json(SchemaGenerator::subschema_for::<TransferAnswer>),
        )],
        problems: &[400, 403, 404, 408, 409, 413, 415, 503, 504],
    },
    Route {
        method: "POST",
        path: "/v1/shards/{id}/snapshot",
        handler: Handler::Call(control::snapshot),
        label: "cluster",
        is_open: false,
        name: "snapshot",
        summary: "Takes a snapshot of the replica at this node.",
        parameters: &["shard", "timeout"],
        body: Body::None,
        answers: &[(
            200,
            "It is durable.",
            Answer::Json(SchemaGenerator::subschema_for::<SnapshotAnswer>),
        )],
        problems: &[400, 403, 404, 408, 413, 503, 504],
    },
    Route {
        is_open: true,
        ..view(
            "/livez",
            "node",
            "livez",
            "Whether the process lives.",
            control::livez,
            &[(200, "It does.", Answer::Text)],
        )
    },
    Route {
        is_open: true,
        problems: &[503],
        ..view(
            "/readyz",
            "node",
            "readyz",
            "Whether requests should be sent here.",
            control::readyz,
            &[(200, "They should.", Answer::Text)],
        )
    },
    Route {
        method: "GET",
        path: "/metrics",
        handler: Handler::Call(control::metrics),
        label: "node",
        is_open: false,
        name: "metrics",
        summary: "Metrics.",
        parameters: &[],
        body: Body::None,
        answers: &[(200, "Text, in the format that is asked for.", Answer::Metrics)],
        problems: &[],
    },
    view(
        "/openapi.json",
        "node",
        "openapi",
        "This document.",
        control::openapi,
        &[(
            200,
            "OpenAPI 3.1.",
            Answer::Json(SchemaGenerator::subschema_for::<Map<String, Value>>),
        )],
    ),
    Route {
        body: Body::Json(SchemaGenerator::subschema_for::<JoinRequest>),
        problems: &[400, 403, 404, 408, 409, 412, 413, 415, 503, 504],
        ..change_all(
            "/v1/cluster/nodes",
            "addNode",
            "Takes a new node in, or has it replace another.",
            Handler::Call(membership::join),
        )
    },
    change(
        "DELETE",
        "/v1/cluster/nodes/{id}",
        "removeNode",
        "Takes a node out.",
        Handler::Call(membership::remove),
    ),
    change(
        "POST",
        "/v1/cluster/nodes/{id}/drain",
        "drainNode",
        "Has a node lead nothing and get no more replicas.",
        Handler::Call(membership::drain),
    ),
    change(
        "POST",
        "/v1/cluster/nodes/{id}/undrain",
        "undrainNode",
        "Takes a drain back.",
        Handler::Call(membership::undrain),
    ),
    change_all(
        "/v1/placement/pause",
        "pausePlacement",
        "Begins no more moves of replicas.",
        Handler::Call(membership::pause),
    ),
    change_all(
        "/v1/placement/resume",
        "resumePlacement",
        "Goes on with them.",
        Handler::Call(membership::resume),
    ),
    Route {
        problems: &[503],
        ..view(
            "/v1/operations",
            "cluster",
            "operations",
            "What operators asked of the cluster of late.",
            membership::operations,
            &[(
                200,
                "The latest last.",
                Answer::Json(SchemaGenerator::subschema_for::<Operations>),
            )],
        )
    },
    Route {
        method: "GET",
        path: "/v1/operations/{id}",
        handler: Handler::Call(membership::operation),
        label: "cluster",
        is_open: false,
        name: "operation",
        summary: "How far an operation is.",
        parameters: &["operation"],
        body: Body::None,
        answers: &[(
            200,
            "The operation.",
            Answer::Json(SchemaGenerator::subschema_for::<Operation>),
        )],
        problems: &[404, 503],
    },
];

/// Finds the route of a request.
pub(super) fn find(method: &Method, uri: &Uri) -> Option<&'static Route> {
    let route = at(uri.path()).find(|route| route.takes(method))?;
    // A key that no path carries is read where keys are listed.
    Some(if route.name == "list" && query::has(uri, "key64") { &GET } else { route })
}

/// Returns what a request is counted under: few words, whatever clients send. One that waits takes as long
/// as its client wants, which says nothing of how long reads take.
pub(super) fn label(route: Option<&Route>, uri: &Uri) -> &'static str {
    match route.or_else(|| at(uri.path()).next()).map_or("none", |route| route.label) {
        "kv" if query::has(uri, "wait") || query::has(uri, "on_miss") => "wait",
        label => label,
    }
}

/// Says that no route takes a request, and what can be asked instead.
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
        let hint = "keys are at /v1/kv/KEY; see also /v1/cluster, /v1/operations, /v1/routing, \
             /v1/limits, /v1/version, /openapi.json, /livez, /readyz, /metrics";
        return response(&refused(404, "no-such-route", "There is nothing here", detail, hint));
    }
    let detail = format!("{method} cannot be done to {path}");
    let hint = does.join("; ");
    let mut response = response(&refused(405, "method-not-allowed", "Wrong method", detail, &hint));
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
    /// Whether requests of this method are answered here. What can be read can be asked for without its body;
    /// and balancers send OPTIONS to see whether a node lives.
    fn takes(&self, method: &Method) -> bool {
        self.method == method.as_str()
            || self.method == "GET"
                && (*method == Method::HEAD || self.is_open && *method == Method::OPTIONS)
    }

    /// Answers a request.
    pub(super) async fn answer(&self, app: &App, asker: &Asker, request: Request) -> Handled {
        match self.handler {
            Handler::View(show) => {
                // Balancers add to probes what they like.
                if !self.is_open {
                    Query::parse(request.uri(), &[])?;
                }
                show(app)
            }
            Handler::Call(call) => call(app, asker, request).await,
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
    fn a_wrong_method_is_told_the_right_ones() {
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
