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
use steadfast_cli::api::routing::Routing;
use steadfast_cli::api::txn::{TxnAnswer, TxnRequest};
use steadfast_cli::api::users::{NewToken, RoleRequest, TokenRequest, UserRequest, UsersView};
use steadfast_cli::api::watch::{WATCH_PATH, WatchEvent};
use steadfast_raft::data::access::Need;

use super::{Answer, Body, Handled, Handler, Route, namespaces};
use crate::http::control::{self, cache, membership, users};
use crate::http::events::{channels, watch};
use crate::http::{App, bulk, kv, list, many};

/// Another node leads, and `Steadfast-Route: redirect` was asked for.
const REDIRECT: (u16, &str, Answer) = (307, "Another node leads: ask at Location.", Answer::Empty);
const READS: &[(u16, &str, Answer)] = &[
    (200, "The value.", Answer::Bytes),
    (304, "The client has this version.", Answer::Empty),
    REDIRECT,
];
const HEADS: &[(u16, &str, Answer)] = &[
    (200, "The key is there.", Answer::Empty),
    (304, "The client has this version.", Answer::Empty),
    REDIRECT,
];
const STORES: &[(u16, &str, Answer)] =
    &[(200, "Replaced.", Answer::Empty), (201, "Created.", Answer::Empty), REDIRECT];
const REMOVES: &[(u16, &str, Answer)] =
    &[(204, "It is not there, now. Steadfast-Existed: whether it was.", Answer::Empty), REDIRECT];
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
    summary: "Adds to the number under a key.",
    parameters: &["key", "timeout", "if_match", "if_absent", "route"],
    body: Body::Json(SchemaGenerator::subschema_for::<IncrRequest>),
    answers: &[
        (200, "The sum is stored.", Answer::Json(SchemaGenerator::subschema_for::<IncrAnswer>)),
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
        need: Need::Read,
        name: "list",
        summary: "Lists keys in order over all shards, a page at a time.",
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
        summary: "Streams the changes of keys, from now on or after a position.",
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
            "It is sent.",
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
        summary: "Streams the messages of channels from now on, at most once.",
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
        summary: "Adds to the number under a key that no path carries.",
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
        summary: "Carries out several operations in one slot, all or none.",
        parameters: &["timeout", "route"],
        body: Body::Json(SchemaGenerator::subschema_for::<TxnRequest>),
        answers: &[
            (200, "It was carried out.", Answer::Json(SchemaGenerator::subschema_for::<TxnAnswer>)),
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
        summary: "Carries out any operation on data, in the words of its command.",
        parameters: &["consistency", "max_staleness", "min_revision", "timeout", "route"],
        body: Body::Json(SchemaGenerator::subschema_for::<CommandRequest>),
        answers: &[
            (
                200,
                "It was carried out.",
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
        need: Need::Write,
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
        need: Need::Read,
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
        need: Need::Write,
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
        need: Need::Admin,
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
        need: Need::Admin,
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
        need: Need::Admin,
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
        need: Need::Admin,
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
        need: Need::Nothing,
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
        need: Need::Nothing,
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
        need: Need::Login,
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
        need: Need::Login,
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
            "Makes a token.",
            Handler::Call(users::create_token),
        )
    },
    Route {
        parameters: &["name", "token_name", "timeout"],
        ..access(
            "DELETE",
            "/v1/users/{name}/tokens/{token}",
            "revokeToken",
            "Ends a token.",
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
