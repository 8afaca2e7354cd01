//! The route table.

use schemars::SchemaGenerator;
use serde_json::{Map, Value};
use steadfast_cli::api::bulk::ImportAnswer;
use steadfast_cli::api::cache::{CacheView, TopKeys};
use steadfast_cli::api::channel::{ChannelEvent, PublishAnswer};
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
use steadfast_cli::api::prefix::{DeletePrefixAnswer, DeletePrefixRequest};
use steadfast_cli::api::routing::Routing;
use steadfast_cli::api::txn::{TxnAnswer, TxnRequest};
use steadfast_cli::api::users::{NewToken, RoleRequest, TokenRequest, UserRequest, UsersView};
use steadfast_cli::api::watch::{WATCH_PATH, WatchEvent};
use steadfast_state::permissions::Need;

use super::{Answer, Body, Handled, Handler, Route, namespaces};
use crate::http::control::{self, cache, membership, users};
use crate::http::events::{channels, watch};
use crate::http::{App, bulk, kv, list, many, prefix};

/// Another node leads, and `Steadfast-Route: redirect` was asked for.
const REDIRECT: (u16, &str, Answer) =
    (307, "Redirect to the leader, given in Location.", Answer::Empty);
const READS: &[(u16, &str, Answer)] = &[
    (200, "The value.", Answer::Bytes),
    (304, "The client has this version.", Answer::Empty),
    REDIRECT,
];
const HEADS: &[(u16, &str, Answer)] = &[
    (200, "The key exists.", Answer::Empty),
    (304, "The client has this version.", Answer::Empty),
    REDIRECT,
];
const STORES: &[(u16, &str, Answer)] =
    &[(200, "Replaced.", Answer::Empty), (201, "Created.", Answer::Empty), REDIRECT];
const REMOVES: &[(u16, &str, Answer)] = &[
    (204, "The key no longer exists. Steadfast-Existed says whether it did.", Answer::Empty),
    REDIRECT,
];
const READ_PROBLEMS: &[u16] = &[400, 404, 412, 421, 503];
const WRITE_PROBLEMS: &[u16] = &[400, 403, 408, 412, 413, 415, 421, 503, 504, 507];

const MANY: &[(u16, &str, Answer)] = &[(
    200,
    "The result of each item, including failures.",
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
    let (need, answers, problems) = match method.as_bytes() {
        b"GET" => (Need::Read, READS, READ_PROBLEMS),
        b"HEAD" => (Need::Read, HEADS, READ_PROBLEMS),
        b"PUT" => (Need::Write, STORES, WRITE_PROBLEMS),
        _ => (Need::Write, REMOVES, WRITE_PROBLEMS),
    };
    Route {
        method,
        path: "/v1/kv/{key}",
        handler,
        label: "kv",
        need,
        name,
        summary,
        parameters,
        body,
        answers,
        problems,
    }
}

/// Shows what the node knows, to any user.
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
        need: Need::Login,
        name,
        summary,
        parameters: &[],
        body: Body::None,
        answers,
        problems: &[],
    }
}

/// A membership change.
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
        need: Need::Admin,
        name,
        summary,
        parameters: &["node", "dry_run", "plan", "reason", "timeout"],
        body: Body::None,
        answers: &[
            (
                200,
                "Nothing was started: a `dry_run` plan, or `already` done or in progress.",
                Answer::Json(SchemaGenerator::subschema_for::<Plan>),
            ),
            (
                202,
                "Started. Location has the operation's progress.",
                Answer::Json(SchemaGenerator::subschema_for::<Operation>),
            ),
        ],
        problems: &[400, 403, 404, 408, 409, 412, 413, 503, 504],
    }
}

/// A cluster-wide membership change.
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

const USERS: &[(u16, &str, Answer)] =
    &[(200, "Users and roles.", Answer::Json(SchemaGenerator::subschema_for::<UsersView>))];

/// A change of users or roles.
const fn access(
    method: &'static str,
    path: &'static str,
    name: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Route {
    Route {
        parameters: &["name", "timeout"],
        answers: USERS,
        problems: &[400, 404, 408, 409, 413, 415, 503, 504],
        ..change(method, path, name, summary, handler)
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

pub(super) const GET: Route =
    key("GET", "get", "Reads a key.", READ, Body::None, Handler::Call(kv::get));

/// An increment with the key in the path.
const INCREMENT: Route = Route {
    method: "POST",
    path: "/v1/incr/{key}",
    handler: Handler::Call(kv::add),
    label: "incr",
    need: Need::Write,
    name: "increment",
    summary: "Increments a counter.",
    parameters: &["key", "timeout", "if_match", "if_absent", "route"],
    body: Body::Json(SchemaGenerator::subschema_for::<IncrRequest>),
    answers: &[
        (
            200,
            "The counter was incremented.",
            Answer::Json(SchemaGenerator::subschema_for::<IncrAnswer>),
        ),
        REDIRECT,
    ],
    problems: &[400, 403, 408, 409, 412, 413, 415, 421, 503, 504, 507],
};

/// All routes. Those of keys come first: they are the hot path.
pub(in crate::http) const ROUTES: &[Route] = &[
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
            "Stores the body under a base64url key.",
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
            "Removes a base64url key.",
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
        need: Need::Read,
        name: "list",
        summary: "Lists keys in order across all shards, a page at a time.",
        parameters: &[
            "prefix", "prefix64", "start", "start64", "cursor", "limit", "values", "timeout",
        ],
        body: Body::None,
        answers: &[(200, "A page.", Answer::Json(SchemaGenerator::subschema_for::<ListAnswer>))],
        problems: &[400, 503],
    },
    Route {
        method: "GET",
        path: WATCH_PATH,
        handler: Handler::Call(watch::serve),
        label: "watch",
        need: Need::Watch,
        name: "watch",
        summary: "Streams key changes, from now or after a position.",
        parameters: &["prefix", "prefix64", "after", "last_event_id", "timeout"],
        body: Body::None,
        answers: &[(200, "Events.", Answer::Events(SchemaGenerator::subschema_for::<WatchEvent>))],
        problems: &[400, 503],
    },
    Route {
        method: "POST",
        path: "/v1/publish",
        handler: Handler::Call(channels::publish),
        label: "publish",
        need: Need::Channel,
        name: "publish",
        summary: "Sends the body to the current subscribers of a channel, at most once.",
        parameters: &["channel", "timeout"],
        body: Body::Bytes,
        answers: &[(
            200,
            "The message was published.",
            Answer::Json(SchemaGenerator::subschema_for::<PublishAnswer>),
        )],
        problems: &[400, 403, 408, 413, 415, 503],
    },
    Route {
        method: "GET",
        path: "/v1/subscribe",
        handler: Handler::Call(channels::subscribe),
        label: "subscribe",
        need: Need::Channel,
        name: "subscribe",
        summary: "Streams new channel messages, at most once.",
        parameters: &["channels", "patterns"],
        body: Body::None,
        answers: &[(
            200,
            "Events.",
            Answer::Events(SchemaGenerator::subschema_for::<ChannelEvent>),
        )],
        problems: &[400, 503],
    },
    INCREMENT,
    Route {
        path: "/v1/incr",
        name: "increment64",
        summary: "Increments a counter under a base64url key.",
        parameters: &["key64", "timeout", "if_match", "if_absent", "route"],
        ..INCREMENT
    },
    Route {
        method: "POST",
        path: "/v1/txn",
        handler: Handler::Call(kv::transact),
        label: "txn",
        need: Need::Write,
        name: "transact",
        summary: "Runs an atomic transaction in one slot.",
        parameters: &["timeout", "route"],
        body: Body::Json(SchemaGenerator::subschema_for::<TxnRequest>),
        answers: &[
            (200, "It was executed.", Answer::Json(SchemaGenerator::subschema_for::<TxnAnswer>)),
            REDIRECT,
        ],
        problems: &[400, 403, 408, 409, 413, 415, 421, 422, 503, 504, 507],
    },
    Route {
        method: "POST",
        path: "/v1/command",
        handler: Handler::Call(kv::command),
        label: "command",
        need: Need::Write,
        name: "command",
        summary: "Runs any Redis data command.",
        parameters: &["consistency", "max_staleness", "min_revision", "timeout", "route"],
        body: Body::Json(SchemaGenerator::subschema_for::<CommandRequest>),
        answers: &[
            (
                200,
                "It was executed.",
                Answer::Json(SchemaGenerator::subschema_for::<CommandAnswer>),
            ),
            REDIRECT,
        ],
        problems: &[400, 403, 408, 409, 413, 415, 421, 503, 504, 507],
    },
    Route {
        method: "POST",
        path: "/v1/mget",
        handler: Handler::Call(many::mget),
        label: "mget",
        need: Need::Read,
        name: "mget",
        summary: "Reads multiple keys independently.",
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
        need: Need::Write,
        name: "batch",
        summary: "Runs multiple independent operations.",
        parameters: &["timeout", "route_many"],
        body: Body::Json(SchemaGenerator::subschema_for::<BatchRequest>),
        answers: MANY,
        problems: &[400, 403, 408, 413, 415, 422, 503],
    },
    Route {
        method: "POST",
        path: "/v1/delete-prefix",
        handler: Handler::Call(prefix::delete),
        label: "delete_prefix",
        need: Need::Write,
        name: "delete_prefix",
        summary: "Deletes the keys that begin with a prefix, not atomically.",
        parameters: &["timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<DeletePrefixRequest>),
        answers: &[(
            200,
            "How many keys were deleted. Repeat the request until it is `complete`.",
            Answer::Json(SchemaGenerator::subschema_for::<DeletePrefixAnswer>),
        )],
        problems: &[400, 403, 408, 413, 415, 503, 504, 507],
    },
    Route {
        method: "GET",
        path: "/v1/export",
        handler: Handler::Call(bulk::export),
        label: "export",
        need: Need::Read,
        name: "export",
        summary: "Streams keys and their values as JSON lines.",
        parameters: &["prefix", "export_cursor", "consistency", "max_staleness", "timeout"],
        body: Body::None,
        answers: &[(200, "A manifest, keys, and an end marker.", Answer::Lines)],
        problems: &[400, 503],
    },
    Route {
        method: "POST",
        path: "/v1/import",
        handler: Handler::Call(bulk::import),
        label: "import",
        need: Need::Write,
        name: "import",
        summary: "Imports the keys of an export.",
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
        need: Need::Admin,
        name: "init",
        summary: "Bootstraps a cluster. Idempotent.",
        parameters: &["timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<InitRequest>),
        answers: &[
            (
                200,
                "Already bootstrapped.",
                Answer::Json(SchemaGenerator::subschema_for::<InitAnswer>),
            ),
            (201, "Bootstrapped.", Answer::Json(SchemaGenerator::subschema_for::<InitAnswer>)),
        ],
        problems: &[400, 403, 408, 409, 413, 415, 503, 504],
    },
    view(
        "/v1/cluster",
        "cluster",
        "cluster",
        "This node's view of the cluster.",
        control::cluster,
        &[(200, "Its view.", Answer::Json(SchemaGenerator::subschema_for::<ClusterView>))],
    ),
    view(
        "/v1/cluster/nodes",
        "cluster",
        "nodes",
        "This node's view of every node: zone, version, replicas, disk.",
        control::nodes,
        &[(200, "Its view.", Answer::Json(SchemaGenerator::subschema_for::<NodesView>))],
    ),
    view(
        "/v1/cluster/shards",
        "cluster",
        "shards",
        "This node's view of every shard: its leader, and each replica's reported state.",
        control::shards,
        &[(200, "Its view.", Answer::Json(SchemaGenerator::subschema_for::<ShardsView>))],
    ),
    view(
        "/v1/routing",
        "node",
        "routing",
        "The routing table: slots, shards and leaders.",
        control::routing,
        &[(200, "The table.", Answer::Json(SchemaGenerator::subschema_for::<Routing>))],
    ),
    view(
        "/v1/limits",
        "node",
        "limits",
        "The limits that apply to clients.",
        control::limits,
        &[(200, "The limits.", Answer::Json(SchemaGenerator::subschema_for::<Limits>))],
    ),
    view(
        "/v1/cache",
        "cluster",
        "cache",
        "This node's cache statistics.",
        cache::show,
        &[(200, "The statistics.", Answer::Json(SchemaGenerator::subschema_for::<CacheView>))],
    ),
    Route {
        method: "GET",
        path: "/v1/cache/keys",
        handler: Handler::Call(cache::keys),
        label: "cluster",
        need: Need::Admin,
        name: "topKeys",
        summary: "The largest or most used keys in the shards this node leads.",
        parameters: &["by", "limit"],
        body: Body::None,
        answers: &[(200, "The keys.", Answer::Json(SchemaGenerator::subschema_for::<TopKeys>))],
        problems: &[400],
    },
    view(
        "/v1/eviction",
        "cluster",
        "eviction",
        "The eviction policy.",
        cache::show_eviction,
        &[(200, "The policy.", Answer::Json(SchemaGenerator::subschema_for::<Eviction>))],
    ),
    Route {
        method: "PUT",
        path: "/v1/eviction",
        handler: Handler::Call(cache::set_eviction),
        label: "cluster",
        need: Need::Admin,
        name: "setEviction",
        summary: "Sets the eviction policy.",
        parameters: &["timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<Eviction>),
        answers: &[(
            200,
            "The policy is in effect.",
            Answer::Json(SchemaGenerator::subschema_for::<Eviction>),
        )],
        problems: &[400, 403, 408, 413, 415, 503, 504],
    },
    namespaces::LIST,
    namespaces::SET,
    namespaces::DELETE,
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
        need: Need::Admin,
        name: "hash",
        summary: "The hash of the local replica's state.",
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
        need: Need::Admin,
        name: "transferLeader",
        summary: "Transfers a shard's leadership.",
        parameters: &["shard", "timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<TransferRequest>),
        answers: &[(
            200,
            "The node is the leader.",
            Answer::Json(SchemaGenerator::subschema_for::<TransferAnswer>),
        )],
        problems: &[400, 403, 404, 408, 409, 413, 415, 503, 504],
    },
    Route {
        method: "POST",
        path: "/v1/shards/{id}/snapshot",
        handler: Handler::Call(control::snapshot),
        label: "cluster",
        need: Need::Admin,
        name: "snapshot",
        summary: "Snapshots the local replica.",
        parameters: &["shard", "timeout"],
        body: Body::None,
        answers: &[(
            200,
            "The snapshot is durable.",
            Answer::Json(SchemaGenerator::subschema_for::<SnapshotAnswer>),
        )],
        problems: &[400, 403, 404, 408, 413, 503, 504],
    },
    Route {
        need: Need::Nothing,
        ..view(
            "/livez",
            "node",
            "livez",
            "Liveness probe.",
            control::livez,
            &[(200, "The process is alive.", Answer::Text)],
        )
    },
    Route {
        need: Need::Nothing,
        problems: &[503],
        ..view(
            "/readyz",
            "node",
            "readyz",
            "Readiness probe.",
            control::readyz,
            &[(200, "The node is ready.", Answer::Text)],
        )
    },
    Route {
        method: "GET",
        path: "/metrics",
        handler: Handler::Call(control::metrics),
        label: "node",
        need: Need::Login,
        name: "metrics",
        summary: "Metrics.",
        parameters: &[],
        body: Body::None,
        answers: &[(200, "Text in the requested format.", Answer::Metrics)],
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
            "Adds or replaces a node.",
            Handler::Call(membership::join),
        )
    },
    change(
        "DELETE",
        "/v1/cluster/nodes/{id}",
        "removeNode",
        "Removes a node.",
        Handler::Call(membership::remove),
    ),
    change(
        "POST",
        "/v1/cluster/nodes/{id}/drain",
        "drainNode",
        "Moves leadership off a node and gives it no new replicas.",
        Handler::Call(membership::drain),
    ),
    change(
        "POST",
        "/v1/cluster/nodes/{id}/undrain",
        "undrainNode",
        "Returns a drained node to service.",
        Handler::Call(membership::undrain),
    ),
    change_all(
        "/v1/placement/pause",
        "pausePlacement",
        "Pauses replica moves.",
        Handler::Call(membership::pause),
    ),
    change_all(
        "/v1/placement/resume",
        "resumePlacement",
        "Resumes replica moves.",
        Handler::Call(membership::resume),
    ),
    Route {
        problems: &[503],
        ..view(
            "/v1/operations",
            "cluster",
            "operations",
            "Recent administrative operations.",
            membership::operations,
            &[(200, "Oldest first.", Answer::Json(SchemaGenerator::subschema_for::<Operations>))],
        )
    },
    Route {
        method: "GET",
        path: "/v1/operations/{id}",
        handler: Handler::Call(membership::operation),
        label: "cluster",
        need: Need::Login,
        name: "operation",
        summary: "An operation's progress.",
        parameters: &["operation"],
        body: Body::None,
        answers: &[(
            200,
            "The operation.",
            Answer::Json(SchemaGenerator::subschema_for::<Operation>),
        )],
        problems: &[404, 503],
    },
    Route {
        need: Need::Admin,
        problems: &[503],
        ..view(
            "/v1/users",
            "cluster",
            "users",
            "Users, their tokens, and roles.",
            users::show,
            USERS,
        )
    },
    Route {
        body: Body::Json(SchemaGenerator::subschema_for::<UserRequest>),
        ..access(
            "POST",
            "/v1/users/{name}",
            "setUser",
            "Creates or changes a user.",
            Handler::Call(users::set_user),
        )
    },
    access(
        "DELETE",
        "/v1/users/{name}",
        "deleteUser",
        "Deletes a user.",
        Handler::Call(users::delete),
    ),
    Route {
        parameters: &["name", "token_name", "timeout"],
        body: Body::Json(SchemaGenerator::subschema_for::<TokenRequest>),
        answers: &[(201, "The token.", Answer::Json(SchemaGenerator::subschema_for::<NewToken>))],
        ..access(
            "POST",
            "/v1/users/{name}/tokens/{token}",
            "createToken",
            "Creates a token.",
            Handler::Call(users::create_token),
        )
    },
    Route {
        parameters: &["name", "token_name", "timeout"],
        ..access(
            "DELETE",
            "/v1/users/{name}/tokens/{token}",
            "revokeToken",
            "Revokes a token.",
            Handler::Call(users::delete),
        )
    },
    Route {
        body: Body::Json(SchemaGenerator::subschema_for::<RoleRequest>),
        ..access(
            "PUT",
            "/v1/roles/{name}",
            "setRole",
            "Creates or replaces a role.",
            Handler::Call(users::set_role),
        )
    },
    access(
        "DELETE",
        "/v1/roles/{name}",
        "deleteRole",
        "Deletes a role.",
        Handler::Call(users::delete),
    ),
];
