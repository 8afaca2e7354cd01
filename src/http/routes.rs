//! The route table.

use schemars::JsonSchema;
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
use steadfast_cli::api::namespace::{NamespaceRequest, NamespacesView};
use steadfast_cli::api::prefix::{DeletePrefixAnswer, DeletePrefixRequest};
use steadfast_cli::api::routing::Routing;
use steadfast_cli::api::txn::{TxnAnswer, TxnRequest};
use steadfast_cli::api::users::{NewToken, RoleRequest, TokenRequest, UserRequest, UsersView};
use steadfast_cli::api::watch::{WATCH_PATH, WatchEvent};
use steadfast_raft::cluster::membership::changes::ChangeRequest;
use steadfast_state::permissions::Need;

use super::control::{self, cache, init, membership, namespaces, shards, users};
use super::events::{channels, watch};
use super::many::{self, ManyKind};
use super::route::Handler::{self, Call, Immediate, View};
use super::route::{BodyKind, ResponseSpec, Route, events, json, route};
use super::{bulk, kv, list, prefix};

/// Makes a [`Handler`] of an async function, which may take one more argument.
macro_rules! call {
    ($handler:path $(, $argument:expr)?) => {
        Call(|app, caller, request| Box::pin($handler(app, caller, request $(, $argument)?)))
    };
}

const REMOVE: Handler = call!(membership::change_node, |node| ChangeRequest::Remove { node });
const DRAIN: Handler = call!(membership::change_node, |node| ChangeRequest::Drain { node });
const UNDRAIN: Handler = call!(membership::change_node, |node| ChangeRequest::Undrain { node });
const PAUSE: Handler = call!(membership::change_cluster, ChangeRequest::Pause);
const RESUME: Handler = call!(membership::change_cluster, ChangeRequest::Resume);

/// Another node leads, and `Steadfast-Route: redirect` was asked for.
const REDIRECT: ResponseSpec = (307, "Redirect to the leader, given in Location.", BodyKind::None);
const NOT_MODIFIED: ResponseSpec = (304, "The client has this version.", BodyKind::None);
const STORED: &[ResponseSpec] =
    &[(200, "Replaced.", BodyKind::None), (201, "Created.", BodyKind::None), REDIRECT];
const REMOVED: &[ResponseSpec] = &[
    (204, "The key no longer exists. Steadfast-Existed says whether it did.", BodyKind::None),
    REDIRECT,
];
const COUNTED: &[ResponseSpec] = &[ok::<IncrAnswer>("The counter was incremented."), REDIRECT];
const ITEMS: &[ResponseSpec] = &[ok::<ManyAnswer>("The result of each item, including failures.")];
const PREFIX_DELETED: ResponseSpec = ok::<DeletePrefixAnswer>(
    "How many keys were deleted. Repeat the request until it is `complete`.",
);
const USERS: &[ResponseSpec] = &[ok::<UsersView>("Users and roles.")];
const NAMESPACES: &[ResponseSpec] = &[ok::<NamespacesView>("The namespaces.")];
const PLANNED_OR_STARTED: &[ResponseSpec] = &[
    ok::<Plan>("Nothing was started: a `dry_run` plan, or `already` done or in progress."),
    (202, "Started. Location has the operation's progress.", json::<Operation>()),
];

const fn ok<T: JsonSchema>(description: &'static str) -> ResponseSpec {
    (200, description, json::<T>())
}

/// The kinds of routes that differ in little else than their paths.
impl Route {
    const fn writes_key(self, answers: &'static [ResponseSpec]) -> Self {
        let problems = &[400, 403, 408, 412, 413, 415, 421, 503, 504, 507];
        self.access("kv", Need::Write).answers(answers).problems(problems)
    }

    const fn increments_key(self) -> Self {
        let problems = &[400, 403, 408, 409, 412, 413, 415, 421, 503, 504, 507];
        self.access("incr", Need::Write)
            .body(json::<IncrRequest>())
            .answers(COUNTED)
            .problems(problems)
    }

    const fn changes_node(self) -> Self {
        self.parameters(&["node", "dry_run", "plan", "reason", "timeout"])
            .answers(PLANNED_OR_STARTED)
            .problems(&[400, 403, 404, 408, 409, 412, 413, 503, 504])
    }

    const fn changes_cluster(self) -> Self {
        self.parameters(&["dry_run", "plan", "reason", "timeout"])
            .answers(PLANNED_OR_STARTED)
            .problems(&[400, 403, 408, 409, 412, 413, 503, 504])
    }

    const fn changes_users(self) -> Self {
        let problems = &[400, 404, 408, 409, 413, 415, 503, 504];
        self.parameters(&["name", "timeout"]).answers(USERS).problems(problems)
    }

    const fn changes_namespaces(self) -> Self {
        let problems = &[400, 404, 408, 413, 415, 503, 504, 507];
        self.parameters(&["name", "timeout"]).answers(NAMESPACES).problems(problems)
    }
}

const READ_PARAMETERS: &[&str] = &[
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

pub(super) const GET_KEY: Route = route("GET", "/v1/kv/{key}", "get", Call(kv::get))
    .summary("Reads a key.")
    .access("kv", Need::Read)
    .parameters(READ_PARAMETERS)
    .answers(&[(200, "The value.", BodyKind::Bytes), NOT_MODIFIED, REDIRECT])
    .problems(&[400, 404, 412, 421, 503]);

/// All routes. Those of keys come first: they are the hot path.
pub(super) const ROUTES: &[Route] = &[
    GET_KEY,
    route("HEAD", "/v1/kv/{key}", "head", Call(kv::get))
        .summary("Reads a key's version.")
        .access("kv", Need::Read)
        .parameters(READ_PARAMETERS)
        .answers(&[(200, "The key exists.", BodyKind::None), NOT_MODIFIED, REDIRECT])
        .problems(GET_KEY.problems),
    route("PUT", "/v1/kv/{key}", "put", Call(kv::put))
        .summary("Stores the body under a key.")
        .writes_key(STORED)
        .parameters(&["key", "ttl", "timeout", "if_match", "if_absent", "route"])
        .body(BodyKind::Bytes),
    route("DELETE", "/v1/kv/{key}", "delete", Call(kv::delete))
        .summary("Removes a key.")
        .writes_key(REMOVED)
        .parameters(&["key", "timeout", "if_match", "route"]),
    // A key that no path carries is read at `/v1/kv?key64=`, too: that GET is described as the list.
    route("PUT", "/v1/kv", "put64", Call(kv::put))
        .summary("Stores the body under a base64url key.")
        .writes_key(STORED)
        .parameters(&["key64", "ttl", "timeout", "if_match", "if_absent", "route"])
        .body(BodyKind::Bytes),
    route("DELETE", "/v1/kv", "delete64", Call(kv::delete))
        .summary("Removes a base64url key.")
        .writes_key(REMOVED)
        .parameters(&["key64", "timeout", "if_match", "route"]),
    route("GET", "/v1/kv", "list", call!(list::serve))
        .summary("Lists keys in order across all shards, a page at a time.")
        .access("list", Need::Read)
        .parameters(&[
            "prefix", "prefix64", "start", "start64", "cursor", "limit", "values", "timeout",
        ])
        .answers(&[ok::<ListAnswer>("A page.")])
        .problems(&[400, 503]),
    route("GET", WATCH_PATH, "watch", call!(watch::serve))
        .summary("Streams key changes, from now or after a position.")
        .access("watch", Need::Watch)
        .parameters(&["prefix", "prefix64", "after", "last_event_id", "timeout"])
        .answers(&[(200, "Events.", events::<WatchEvent>())])
        .problems(&[400, 503]),
    route("POST", "/v1/publish", "publish", call!(channels::publish))
        .summary("Sends the body to the current subscribers of a channel, at most once.")
        .access("publish", Need::Channel)
        .parameters(&["channel", "timeout"])
        .body(BodyKind::Bytes)
        .answers(&[ok::<PublishAnswer>("The message was published.")])
        .problems(&[400, 403, 408, 413, 415, 503]),
    route("GET", "/v1/subscribe", "subscribe", Immediate(channels::subscribe))
        .summary("Streams new channel messages, at most once.")
        .access("subscribe", Need::Channel)
        .parameters(&["channels", "patterns"])
        .answers(&[(200, "Events.", events::<ChannelEvent>())])
        .problems(&[400, 503]),
    route("POST", "/v1/incr/{key}", "increment", call!(kv::add))
        .summary("Increments a counter.")
        .increments_key()
        .parameters(&["key", "timeout", "if_match", "if_absent", "route"]),
    route("POST", "/v1/incr", "increment64", call!(kv::add))
        .summary("Increments a counter under a base64url key.")
        .increments_key()
        .parameters(&["key64", "timeout", "if_match", "if_absent", "route"]),
    route("POST", "/v1/txn", "transact", call!(kv::transact))
        .summary("Runs an atomic transaction in one slot.")
        .access("txn", Need::Write)
        .parameters(&["timeout", "route"])
        .body(json::<TxnRequest>())
        .answers(&[ok::<TxnAnswer>("It was executed."), REDIRECT])
        .problems(&[400, 403, 408, 409, 413, 415, 421, 422, 503, 504, 507]),
    route("POST", "/v1/command", "command", call!(kv::command))
        .summary("Runs any Redis data command.")
        .access("command", Need::Write)
        .parameters(&["consistency", "max_staleness", "min_revision", "timeout", "route"])
        .body(json::<CommandRequest>())
        .answers(&[ok::<CommandAnswer>("It was executed."), REDIRECT])
        .problems(&[400, 403, 408, 409, 413, 415, 421, 503, 504, 507]),
    route("POST", "/v1/mget", "mget", call!(many::serve, ManyKind::Mget))
        .summary("Reads multiple keys independently.")
        .access("mget", Need::Read)
        .parameters(&["consistency", "max_staleness", "timeout", "route_many"])
        .body(json::<MgetRequest>())
        .answers(ITEMS)
        .problems(&[400, 403, 408, 413, 415, 422, 503]),
    route("POST", "/v1/batch", "batch", call!(many::serve, ManyKind::Batch))
        .summary("Runs multiple independent operations.")
        .access("batch", Need::Write)
        .parameters(&["timeout", "route_many"])
        .body(json::<BatchRequest>())
        .answers(ITEMS)
        .problems(&[400, 403, 408, 413, 415, 422, 503]),
    route("POST", "/v1/delete-prefix", "delete_prefix", call!(prefix::delete))
        .summary("Deletes the keys that begin with a prefix, not atomically.")
        .access("delete_prefix", Need::Write)
        .parameters(&["timeout"])
        .body(json::<DeletePrefixRequest>())
        .answers(&[PREFIX_DELETED])
        .problems(&[400, 403, 408, 413, 415, 503, 504, 507]),
    route("GET", "/v1/export", "export", call!(bulk::export))
        .summary("Streams keys and their values as JSON lines.")
        .access("export", Need::Read)
        .parameters(&["prefix", "export_cursor", "consistency", "max_staleness", "timeout"])
        .answers(&[(200, "A manifest, keys, and an end marker.", BodyKind::Lines)])
        .problems(&[400, 503]),
    route("POST", "/v1/import", "import", call!(bulk::import))
        .summary("Imports the keys of an export.")
        .access("import", Need::Write)
        .parameters(&["first_line", "only_absent", "timeout"])
        .body(BodyKind::Lines)
        .answers(&[ok::<ImportAnswer>("All lines are imported.")])
        .problems(&[400, 403, 408, 409, 413, 415, 503, 504, 507]),
    route("POST", "/v1/cluster/init", "init", call!(init::bootstrap))
        .summary("Bootstraps a cluster. Idempotent.")
        .parameters(&["timeout"])
        .body(json::<InitRequest>())
        .answers(&[
            ok::<InitAnswer>("Already bootstrapped."),
            (201, "Bootstrapped.", json::<InitAnswer>()),
        ])
        .problems(&[400, 403, 408, 409, 413, 415, 503, 504]),
    route("GET", "/v1/cluster", "cluster", View(control::cluster))
        .summary("This node's view of the cluster.")
        .access("cluster", Need::Login)
        .answers(&[ok::<ClusterView>("Its view.")]),
    route("GET", "/v1/cluster/nodes", "nodes", View(control::list_nodes))
        .summary("This node's view of every node: zone, version, replicas, disk.")
        .access("cluster", Need::Login)
        .answers(&[ok::<NodesView>("Its view.")]),
    route("GET", "/v1/cluster/shards", "shards", View(control::list_shards))
        .summary("This node's view of every shard: its leader, and each replica's reported state.")
        .access("cluster", Need::Login)
        .answers(&[ok::<ShardsView>("Its view.")]),
    route("GET", "/v1/routing", "routing", View(control::routing))
        .summary("The routing table: slots, shards and leaders.")
        .access("node", Need::Login)
        .answers(&[ok::<Routing>("The table.")]),
    route("GET", "/v1/limits", "limits", View(control::limits))
        .summary("The limits that apply to clients.")
        .access("node", Need::Login)
        .answers(&[ok::<Limits>("The limits.")]),
    route("GET", "/v1/cache", "cache", View(cache::show))
        .summary("This node's cache statistics.")
        .access("cluster", Need::Login)
        .answers(&[ok::<CacheView>("The statistics.")]),
    route("GET", "/v1/cache/keys", "topKeys", call!(cache::keys))
        .summary("The largest or most used keys in the shards this node leads.")
        .parameters(&["by", "limit"])
        .answers(&[ok::<TopKeys>("The keys.")])
        .problems(&[400]),
    route("GET", "/v1/eviction", "eviction", View(cache::show_eviction))
        .summary("The eviction policy.")
        .access("cluster", Need::Login)
        .answers(&[ok::<Eviction>("The policy.")]),
    route("PUT", "/v1/eviction", "setEviction", call!(cache::set_eviction))
        .summary("Sets the eviction policy.")
        .parameters(&["timeout"])
        .body(json::<Eviction>())
        .answers(&[ok::<Eviction>("The policy is in effect.")])
        .problems(&[400, 403, 408, 413, 415, 503, 504]),
    route("GET", "/v1/namespaces", "namespaces", View(namespaces::show))
        .summary("Lists namespaces: key prefixes with their own settings.")
        .answers(NAMESPACES),
    route("PUT", "/v1/namespaces/{name}", "setNamespace", call!(namespaces::set))
        .summary("Creates a namespace, or replaces all its settings.")
        .changes_namespaces()
        .body(json::<NamespaceRequest>()),
    route("DELETE", "/v1/namespaces/{name}", "deleteNamespace", call!(namespaces::delete))
        .summary("Deletes a namespace, but keeps its keys.")
        .changes_namespaces(),
    route("GET", "/v1/version", "version", View(control::version))
        .summary("The node's version.")
        .access("node", Need::Login)
        .answers(&[ok::<Version>("The version.")]),
    route("GET", "/v1/shards/{id}/hash", "hash", call!(shards::hash))
        .summary("The hash of the local replica's state.")
        .parameters(&["shard"])
        .answers(&[ok::<ShardHash>("The hash.")])
        .problems(&[404]),
    route("POST", "/v1/shards/{id}/transfer-leader", "transferLeader", call!(shards::transfer))
        .summary("Transfers a shard's leadership.")
        .parameters(&["shard", "timeout"])
        .body(json::<TransferRequest>())
        .answers(&[ok::<TransferAnswer>("The node is the leader.")])
        .problems(&[400, 403, 404, 408, 409, 413, 415, 503, 504]),
    route("POST", "/v1/shards/{id}/snapshot", "snapshot", call!(shards::snapshot))
        .summary("Snapshots the local replica.")
        .parameters(&["shard", "timeout"])
        .answers(&[ok::<SnapshotAnswer>("The snapshot is durable.")])
        .problems(&[400, 403, 404, 408, 413, 503, 504]),
    route("GET", "/livez", "livez", View(control::livez))
        .summary("Liveness probe.")
        .access("node", Need::Nothing)
        .answers(&[(200, "The process is alive.", BodyKind::Text)]),
    route("GET", "/readyz", "readyz", View(control::readyz))
        .summary("Readiness probe.")
        .access("node", Need::Nothing)
        .answers(&[(200, "The node is ready.", BodyKind::Text)])
        .problems(&[503]),
    route("GET", "/metrics", "metrics", Immediate(control::metrics))
        .summary("Metrics.")
        .access("node", Need::Login)
        .answers(&[(200, "Text in the requested format.", BodyKind::Metrics)]),
    route("GET", "/openapi.json", "openapi", View(control::openapi))
        .summary("This document.")
        .access("node", Need::Login)
        .answers(&[ok::<Map<String, Value>>("OpenAPI 3.1.")]),
    route("POST", "/v1/cluster/nodes", "addNode", call!(membership::add_node))
        .summary("Adds or replaces a node.")
        .changes_cluster()
        .body(json::<JoinRequest>())
        .problems(&[400, 403, 404, 408, 409, 412, 413, 415, 503, 504]),
    route("DELETE", "/v1/cluster/nodes/{id}", "removeNode", REMOVE)
        .summary("Removes a node.")
        .changes_node(),
    route("POST", "/v1/cluster/nodes/{id}/drain", "drainNode", DRAIN)
        .summary("Moves leadership off a node and gives it no new replicas.")
        .changes_node(),
    route("POST", "/v1/cluster/nodes/{id}/undrain", "undrainNode", UNDRAIN)
        .summary("Returns a drained node to service.")
        .changes_node(),
    route("POST", "/v1/placement/pause", "pausePlacement", PAUSE)
        .summary("Pauses replica moves.")
        .changes_cluster(),
    route("POST", "/v1/placement/resume", "resumePlacement", RESUME)
        .summary("Resumes replica moves.")
        .changes_cluster(),
    route("GET", "/v1/operations", "operations", View(membership::operations))
        .summary("Recent administrative operations.")
        .access("cluster", Need::Login)
        .answers(&[ok::<Operations>("Oldest first.")])
        .problems(&[503]),
    route("GET", "/v1/operations/{id}", "operation", Immediate(membership::operation))
        .summary("An operation's progress.")
        .access("cluster", Need::Login)
        .parameters(&["operation"])
        .answers(&[ok::<Operation>("The operation.")])
        .problems(&[404, 503]),
    route("GET", "/v1/users", "users", View(users::show))
        .summary("Users, their tokens, and roles.")
        .answers(USERS)
        .problems(&[503]),
    route("POST", "/v1/users/{name}", "setUser", call!(users::set_user))
        .summary("Creates or changes a user.")
        .changes_users()
        .body(json::<UserRequest>()),
    route("DELETE", "/v1/users/{name}", "deleteUser", call!(users::delete))
        .summary("Deletes a user.")
        .changes_users(),
    route("POST", "/v1/users/{name}/tokens/{token}", "createToken", call!(users::create_token))
        .summary("Creates a token.")
        .changes_users()
        .parameters(&["name", "token_name", "timeout"])
        .body(json::<TokenRequest>())
        .answers(&[(201, "The token.", json::<NewToken>())]),
    route("DELETE", "/v1/users/{name}/tokens/{token}", "revokeToken", call!(users::delete))
        .summary("Revokes a token.")
        .changes_users()
        .parameters(&["name", "token_name", "timeout"]),
    route("PUT", "/v1/roles/{name}", "setRole", call!(users::set_role))
        .summary("Creates or replaces a role.")
        .changes_users()
        .body(json::<RoleRequest>()),
    route("DELETE", "/v1/roles/{name}", "deleteRole", call!(users::delete))
        .summary("Deletes a role.")
        .changes_users(),
];
