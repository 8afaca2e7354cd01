//! The route table.

use schemars::JsonSchema;
use serde_json::{Map, Value};
use steadfast_client::api::activity::{ActivityView, ClientsView, SlowlogView};
use steadfast_client::api::backup::{
    AbandonedRestore, CheckRestoreRequest, FinishRestoreRequest, KeySizes, KeySizesRequest, NextMarkRequest,
    RestoreTarget, StartRestoreRequest, StartedRestore, StoredBackup,
};
use steadfast_client::api::bulk::ImportAnswer;
use steadfast_client::api::cache::{CacheView, PrefixTotalsView, TopKeys};
use steadfast_client::api::channel::{ChannelEvent, PublishAnswer};
use steadfast_client::api::cluster::{
    ClusterView, Eviction, InitAnswer, InitRequest, NodesView, ShardHash, ShardsView, SnapshotAnswer, TransferAnswer,
    TransferRequest, Version,
};
use steadfast_client::api::command::{CommandAnswer, CommandRequest};
use steadfast_client::api::dev::DevNodesView;
use steadfast_client::api::diagnostics::Diagnostics;
use steadfast_client::api::health::{ClusterStatus, Examination};
use steadfast_client::api::health::{StopRequest, StopView};
use steadfast_client::api::incr::{IncrAnswer, IncrRequest};
use steadfast_client::api::jobs::{JobReportRequest, JobsView};
use steadfast_client::api::library::{LibraryAnswer, LibraryRequest};
use steadfast_client::api::limits::Limits;
use steadfast_client::api::list::ListAnswer;
use steadfast_client::api::many::{BatchRequest, ManyAnswer, MgetRequest};
use steadfast_client::api::membership::{
    FinishedUpgrade, JoinRequest, MergeRequest, Operation, Operations, Plan, ReplicasRequest, ShardingRequest,
};
use steadfast_client::api::moves::{CheckMoveRequest, MoveTarget};
use steadfast_client::api::namespace::{NamespaceRequest, NamespacesView};
use steadfast_client::api::prefix::{DeletePrefixAnswer, DeletePrefixRequest};
use steadfast_client::api::routing::Routing;
use steadfast_client::api::session::{
    LockGrant, LockView, LocksView, ObserveEvent, SequentialKey, SessionRequest, SessionView, SessionsView,
};
use steadfast_client::api::txn::{TxnAnswer, TxnRequest};
use steadfast_client::api::users::{
    AclRulesRequest, Identity, NewToken, RoleRequest, TokenRequest, UserRequest, UsersView,
};
use steadfast_client::api::watch::{CHANGES_PATH, ChangesAnswer, WATCH_PATH, WatchEvent};
use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_state::permissions::RequiredAccess;

use super::control::{self, activity, backup, cache, init, libraries, membership, namespaces, shards, status, users};
use super::events::{changes, channels, leaders, watch};
use super::multi_key::{self, MultiKeyKind};
use super::route::RouteHandler::{self, Call, Immediate, PerNode, View};
use super::route::{BodyKind, HttpRoute, ResponseSpec, declare_route, event_stream_body, json_body};
use super::{bulk, kv, list, prefix, sessions};

/// Makes a [`RouteHandler`] of an async function, which may take one more argument.
macro_rules! call {
    ($handler:path $(, $argument:expr)?) => {
        Call(|app, caller, request| Box::pin($handler(app, caller, request $(, $argument)?)))
    };
}

macro_rules! per_node {
    ($handler:path) => {
        PerNode(|app, uri| Box::pin($handler(app, uri)))
    };
}

const DRAIN: RouteHandler = call!(membership::handle_node_change, |node| MembershipChangeRequest::Drain { node });
const UNDRAIN: RouteHandler = call!(membership::handle_node_change, |node| MembershipChangeRequest::Undrain { node });
const PAUSE: RouteHandler = call!(membership::handle_bodiless_member_change, MembershipChangeRequest::Pause);
const RESUME: RouteHandler = call!(membership::handle_bodiless_member_change, MembershipChangeRequest::Resume);

/// Another node leads, and `Steadfast-Route: redirect` was asked for.
const REDIRECT: ResponseSpec = (307, "Redirect to the leader, given in Location.", BodyKind::None);
const NOT_MODIFIED: ResponseSpec = (304, "The client has this version.", BodyKind::None);
const PUT_RESPONSES: &[ResponseSpec] =
    &[(200, "Replaced.", BodyKind::None), (201, "Created.", BodyKind::None), REDIRECT];
const DELETE_RESPONSES: &[ResponseSpec] =
    &[(204, "The key no longer exists. Steadfast-Existed says whether it did.", BodyKind::None), REDIRECT];
const INCR_RESPONSES: &[ResponseSpec] = &[ok_json_response::<IncrAnswer>("The counter was incremented."), REDIRECT];
const MULTI_KEY_RESPONSES: &[ResponseSpec] =
    &[ok_json_response::<ManyAnswer>("The result of each item, including failures.")];
const PREFIX_DELETED: ResponseSpec =
    ok_json_response::<DeletePrefixAnswer>("How many keys were deleted. Repeat the request until it is `complete`.");
const USERS: &[ResponseSpec] = &[ok_json_response::<UsersView>("Users and roles.")];
const JOBS: &[ResponseSpec] = &[ok_json_response::<JobsView>("The jobs.")];
const NAMESPACES: &[ResponseSpec] = &[ok_json_response::<NamespacesView>("The namespaces.")];
const SESSION: &[ResponseSpec] = &[ok_json_response::<SessionView>("The session.")];
const LOCK_RESPONSES: &[ResponseSpec] = &[
    ok_json_response::<LockGrant>("It is granted."),
    (202, "Not granted yet. The session keeps its place: repeat the request, or release the lock.", BodyKind::None),
];
const PLANNED_OR_STARTED: &[ResponseSpec] = &[
    ok_json_response::<Plan>("Nothing was started: a `dry_run` plan, or `already` done or in progress."),
    (202, "Started. Location has the operation's progress.", json_body::<Operation>()),
];

const fn ok_json_response<T: JsonSchema>(description: &'static str) -> ResponseSpec {
    (200, description, json_body::<T>())
}

/// The kinds of routes that differ in little else than their paths.
impl HttpRoute {
    const fn with_key_write_defaults(self, responses: &'static [ResponseSpec]) -> Self {
        let problems = &[400, 403, 408, 412, 413, 415, 421, 503, 504, 507];
        self.with_metric_label_and_access("kv", RequiredAccess::Write).responses(responses).error_statuses(problems)
    }

    const fn with_incr_defaults(self) -> Self {
        let problems = &[400, 403, 408, 409, 412, 413, 415, 421, 503, 504, 507];
        self.with_metric_label_and_access("incr", RequiredAccess::Write)
            .body(json_body::<IncrRequest>())
            .responses(INCR_RESPONSES)
            .error_statuses(problems)
    }

    const fn with_session_defaults(self, need: RequiredAccess, parameters: &'static [&'static str]) -> Self {
        self.with_metric_label_and_access("sessions", need)
            .parameters(parameters)
            .error_statuses(&[400, 403, 404, 408, 409, 413, 415, 422, 503, 504, 507])
    }

    const fn with_per_node_docs(self, parameters: &'static [&'static str]) -> Self {
        self.parameters(parameters).error_statuses(&[400, 404, 503])
    }

    const fn with_node_change_docs(self) -> Self {
        self.parameters(&["node", "allow_eviction", "dry_run", "plan", "reason", "timeout"])
            .responses(PLANNED_OR_STARTED)
            .error_statuses(&[400, 403, 404, 408, 409, 412, 413, 503, 504])
    }

    const fn with_cluster_change_docs(self) -> Self {
        self.parameters(&["allow_eviction", "dry_run", "plan", "reason", "timeout"])
            .responses(PLANNED_OR_STARTED)
            .error_statuses(&[400, 403, 408, 409, 412, 413, 503, 504])
    }

    const fn with_reshard_docs(self) -> Self {
        self.parameters(&["shard", "allow_eviction", "dry_run", "plan", "reason", "timeout"])
            .responses(PLANNED_OR_STARTED)
            .error_statuses(&[400, 403, 404, 408, 409, 412, 413, 415, 503, 504])
    }

    const fn with_backup_step_docs(self) -> Self {
        let problems = &[400, 408, 409, 413, 415, 503, 504];
        self.parameters(&["timeout"]).responses(&[(204, "Done.", BodyKind::None)]).error_statuses(problems)
    }

    const fn with_user_change_docs(self) -> Self {
        let problems = &[400, 404, 408, 409, 413, 415, 503, 504];
        self.parameters(&["name", "timeout"]).responses(USERS).error_statuses(problems)
    }

    const fn with_namespace_change_docs(self) -> Self {
        let problems = &[400, 404, 408, 413, 415, 503, 504, 507];
        self.parameters(&["name", "timeout"]).responses(NAMESPACES).error_statuses(problems)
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
    "db",
    "timeout",
    "if_match_any",
    "if_none_match",
    "route",
];

pub(super) const GET_KEY: HttpRoute = declare_route("GET", "/v1/kv/{key}", "get", Call(kv::handle_get))
    .summary("Reads a key.")
    .with_metric_label_and_access("kv", RequiredAccess::Read)
    .parameters(READ_PARAMETERS)
    .responses(&[(200, "The value.", BodyKind::Bytes), NOT_MODIFIED, REDIRECT])
    .error_statuses(&[400, 404, 412, 421, 503]);

/// All routes. Those of keys come first: they are the hot path.
pub(super) const ROUTES: &[HttpRoute] = &[
    GET_KEY,
    declare_route("HEAD", "/v1/kv/{key}", "head", Call(kv::handle_get))
        .summary("Reads a key's version.")
        .with_metric_label_and_access("kv", RequiredAccess::Read)
        .parameters(READ_PARAMETERS)
        .responses(&[(200, "The key exists.", BodyKind::None), NOT_MODIFIED, REDIRECT])
        .error_statuses(GET_KEY.error_statuses),
    declare_route("PUT", "/v1/kv/{key}", "put", Call(kv::handle_put))
        .summary("Stores the body under a key.")
        .with_key_write_defaults(PUT_RESPONSES)
        .parameters(&["key", "ttl", "db", "timeout", "if_match", "if_absent", "route"])
        .with_modifiers()
        .body(BodyKind::Bytes),
    declare_route("DELETE", "/v1/kv/{key}", "delete", Call(kv::handle_delete))
        .summary("Removes a key.")
        .with_key_write_defaults(DELETE_RESPONSES)
        .parameters(&["key", "db", "timeout", "if_match", "route"])
        .with_modifiers(),
    // A key that no path carries is read at `/v1/kv?key64=`, too: that GET is described as the list.
    declare_route("PUT", "/v1/kv", "put64", Call(kv::handle_put))
        .summary("Stores the body under a base64url key.")
        .with_key_write_defaults(PUT_RESPONSES)
        .parameters(&["key64", "ttl", "db", "timeout", "if_match", "if_absent", "route"])
        .with_modifiers()
        .body(BodyKind::Bytes),
    declare_route("DELETE", "/v1/kv", "delete64", Call(kv::handle_delete))
        .summary("Removes a base64url key.")
        .with_key_write_defaults(DELETE_RESPONSES)
        .parameters(&["key64", "db", "timeout", "if_match", "route"])
        .with_modifiers(),
    declare_route("POST", "/v1/kv", "putSequential", call!(kv::sequential::handle_put))
        .summary("Stores the body under a prefix and a number that is greater than any before.")
        .with_key_write_defaults(&[(201, "The new key.", json_body::<SequentialKey>())])
        .parameters(&["prefix", "prefix64", "ttl", "db", "timeout"])
        .with_modifiers()
        .body(BodyKind::Bytes),
    declare_route("GET", "/v1/kv", "list", call!(list::handle_list))
        .summary("Lists keys in order across all shards, a page at a time.")
        .with_metric_label_and_access("list", RequiredAccess::Read)
        .parameters(&[
            "prefix",
            "prefix64",
            "start",
            "start64",
            "cursor",
            "limit",
            "values",
            "skip_ephemeral",
            "consistency",
            "db",
            "timeout",
        ])
        .responses(&[ok_json_response::<ListAnswer>("A page.")])
        .error_statuses(&[400, 503]),
    declare_route("GET", WATCH_PATH, "watch", call!(watch::handle_watch))
        .summary("Streams key changes, from now or after a position.")
        .with_metric_label_and_access("watch", RequiredAccess::Watch)
        .parameters(&["prefix", "prefix64", "after", "last_event_id", "db", "timeout"])
        .responses(&[(200, "Events.", event_stream_body::<WatchEvent>())])
        .error_statuses(&[400, 503]),
    declare_route("GET", CHANGES_PATH, "changes", call!(changes::handle_changes))
        .summary("Lists the keys that have changed since a position, for a near cache.")
        .with_metric_label_and_access("watch", RequiredAccess::Watch)
        .parameters(&["prefix", "prefix64", "after", "db", "timeout"])
        .responses(&[ok_json_response::<ChangesAnswer>("The changes.")])
        .error_statuses(&[400, 503]),
    declare_route("POST", "/v1/publish", "publish", call!(channels::handle_publish))
        .summary("Sends the body to the current subscribers of a channel, at most once.")
        .with_metric_label_and_access("publish", RequiredAccess::Channel)
        .parameters(&["channel", "idempotency_key", "timeout"])
        .body(BodyKind::Bytes)
        .responses(&[ok_json_response::<PublishAnswer>("The message was published.")])
        .error_statuses(&[400, 403, 408, 413, 415, 503, 504, 507]),
    declare_route("GET", "/v1/subscribe", "subscribe", Immediate(channels::handle_subscribe))
        .summary("Streams new channel messages, at most once.")
        .with_metric_label_and_access("subscribe", RequiredAccess::Channel)
        .parameters(&["channels", "patterns"])
        .responses(&[(200, "Events.", event_stream_body::<ChannelEvent>())])
        .error_statuses(&[400, 503]),
    declare_route("POST", "/v1/incr/{key}", "increment", call!(kv::handle_incr))
        .summary("Increments a counter.")
        .with_incr_defaults()
        .parameters(&["key", "db", "timeout", "if_match", "if_absent", "route"])
        .with_modifiers(),
    declare_route("POST", "/v1/incr", "increment64", call!(kv::handle_incr))
        .summary("Increments a counter under a base64url key.")
        .with_incr_defaults()
        .parameters(&["key64", "db", "timeout", "if_match", "if_absent", "route"])
        .with_modifiers(),
    declare_route("POST", "/v1/txn", "transact", call!(kv::handle_txn))
        .summary("Runs an atomic transaction.")
        .with_metric_label_and_access("txn", RequiredAccess::Write)
        .parameters(&["db", "timeout", "route"])
        .with_modifiers()
        .body(json_body::<TxnRequest>())
        .responses(&[ok_json_response::<TxnAnswer>("It was executed."), REDIRECT])
        .error_statuses(&[400, 403, 408, 409, 412, 413, 415, 421, 422, 503, 504, 507]),
    declare_route("POST", "/v1/command", "command", call!(kv::handle_command))
        .summary("Runs any Redis data command.")
        .with_metric_label_and_access("command", RequiredAccess::Write)
        .parameters(&["consistency", "max_staleness", "min_revision", "db", "timeout", "route"])
        .with_modifiers()
        .body(json_body::<CommandRequest>())
        .responses(&[ok_json_response::<CommandAnswer>("It was executed."), REDIRECT])
        .error_statuses(&[400, 403, 408, 409, 412, 413, 415, 421, 503, 504, 507]),
    declare_route("POST", "/v1/mget", "mget", call!(multi_key::serve_multi_key, MultiKeyKind::Mget))
        .summary("Reads multiple keys independently.")
        .with_metric_label_and_access("mget", RequiredAccess::Read)
        .parameters(&["consistency", "max_staleness", "db", "timeout", "route_many"])
        .body(json_body::<MgetRequest>())
        .responses(MULTI_KEY_RESPONSES)
        .error_statuses(&[400, 403, 408, 413, 415, 422, 503]),
    declare_route("POST", "/v1/batch", "batch", call!(multi_key::serve_multi_key, MultiKeyKind::Batch))
        .summary("Runs multiple independent operations.")
        .with_metric_label_and_access("batch", RequiredAccess::Write)
        .parameters(&["db", "timeout", "route_many"])
        .with_modifiers()
        .body(json_body::<BatchRequest>())
        .responses(MULTI_KEY_RESPONSES)
        .error_statuses(&[400, 403, 408, 413, 415, 422, 503]),
    declare_route("POST", "/v1/delete-prefix", "delete_prefix", call!(prefix::handle_delete_prefix))
        .summary("Deletes the keys that begin with a prefix, atomically.")
        .with_metric_label_and_access("delete_prefix", RequiredAccess::Write)
        .parameters(&["db", "idempotency_key", "timeout"])
        .body(json_body::<DeletePrefixRequest>())
        .responses(&[PREFIX_DELETED])
        .error_statuses(&[400, 403, 408, 413, 415, 503, 504, 507]),
    declare_route("POST", "/v1/sessions", "openSession", call!(sessions::open))
        .summary("Opens a session.")
        .with_session_defaults(RequiredAccess::Write, &["session_ttl", "timeout"])
        .body(json_body::<SessionRequest>())
        .responses(&[(201, "The session.", json_body::<SessionView>())]),
    declare_route("GET", "/v1/sessions", "sessions", call!(sessions::list))
        .summary("Lists the user's sessions, or all for an administrator.")
        .with_session_defaults(RequiredAccess::Login, &["after_session", "timeout"])
        .responses(&[ok_json_response::<SessionsView>("A page.")]),
    declare_route("GET", "/v1/sessions/{session}", "session", call!(sessions::inspect))
        .summary("Shows a session, its locks and its keys.")
        .with_session_defaults(RequiredAccess::Login, &["session_id", "timeout"])
        .responses(SESSION),
    declare_route("POST", "/v1/sessions/{session}/keep-alive", "keepAlive", call!(sessions::keep_alive))
        .summary("Starts a session's TTL again.")
        .with_session_defaults(RequiredAccess::Login, &["session_id", "timeout"])
        .responses(SESSION),
    declare_route("DELETE", "/v1/sessions/{session}", "closeSession", call!(sessions::close))
        .summary("Ends a session, releases its locks and deletes its keys.")
        .with_session_defaults(RequiredAccess::Login, &["session_id", "timeout"])
        .responses(&[(204, "It has ended.", BodyKind::None)]),
    declare_route("POST", "/v1/locks/{key}", "acquireLock", call!(sessions::acquire))
        .summary("Acquires a lock, with the body as its value. Idempotent.")
        .with_session_defaults(
            RequiredAccess::Write,
            &[
                "lock",
                "session",
                "lock_wait",
                "keep_place",
                "shared",
                "permits",
                "idempotency_key",
                "sequence",
                "timeout",
            ],
        )
        .body(BodyKind::Text)
        .responses(LOCK_RESPONSES),
    declare_route("PUT", "/v1/locks/{key}", "setLockValue", call!(sessions::set_value))
        .summary("Makes the body the value of a grant, which keeps its fencing token.")
        .with_session_defaults(
            RequiredAccess::Write,
            &["lock", "session", "held_grant", "idempotency_key", "sequence", "timeout"],
        )
        .body(BodyKind::Text)
        .responses(&[(204, "The value is changed.", BodyKind::None)]),
    declare_route("GET", "/v1/locks", "locks", call!(sessions::list_locks))
        .summary("Lists the locks that are held.")
        .with_session_defaults(RequiredAccess::Read, &["lock_prefix", "after_lock", "timeout"])
        .responses(&[ok_json_response::<LocksView>("A page.")]),
    declare_route("DELETE", "/v1/locks/{key}", "releaseLock", call!(sessions::release))
        .summary("Releases a lock, or leaves its queue.")
        .with_session_defaults(
            RequiredAccess::Write,
            &["lock", "session", "grant", "idempotency_key", "sequence", "timeout"],
        )
        .responses(&[(204, "It is released.", BodyKind::None)]),
    declare_route("GET", "/v1/locks/{key}", "lock", call!(sessions::show))
        .summary("Shows a lock's holders and queue, or waits for a new holder.")
        .with_session_defaults(RequiredAccess::Read, &["lock", "after_fence", "after_value", "lock_wait", "timeout"])
        .responses(&[ok_json_response::<LockView>("The lock.")]),
    declare_route("GET", "/v1/observe/{key}", "observe", call!(leaders::handle_observe))
        .summary("Streams the leader of an election: a lock's first holder.")
        .with_session_defaults(RequiredAccess::Read, &["lock", "timeout"])
        .responses(&[(200, "An event at once, and one for each change.", event_stream_body::<ObserveEvent>())]),
    declare_route("GET", "/v1/export", "export", call!(bulk::stream_export))
        .summary("Streams keys and their values as JSON lines.")
        .with_metric_label_and_access("export", RequiredAccess::Read)
        .parameters(&["prefix", "export_cursor", "consistency", "max_staleness", "export_db", "timeout"])
        .responses(&[(200, "A manifest, keys, and an end marker.", BodyKind::Lines)])
        .error_statuses(&[400, 503]),
    declare_route("POST", "/v1/import", "import", call!(bulk::handle_import))
        .summary("Imports the keys of an export.")
        .with_metric_label_and_access("import", RequiredAccess::Write)
        .parameters(&["first_line", "only_absent", "keep_expiry", "import_db", "idempotency_key", "timeout"])
        .body(BodyKind::Lines)
        .responses(&[ok_json_response::<ImportAnswer>("All lines are imported.")])
        .error_statuses(&[400, 403, 408, 409, 413, 415, 422, 503, 504, 507]),
    declare_route("GET", "/v1/backup", "backup", call!(backup::stream_backup))
        .summary("Streams a backup of the whole cluster at one instant.")
        .with_metric_label_and_access("backup", RequiredAccess::Admin)
        .parameters(&["timeout"])
        .responses(&[(200, "A file for `steadfast restore`, which detects a truncated one.", BodyKind::Bytes)])
        .error_statuses(&[400, 503]),
    declare_route("POST", "/v1/backup/stored", "recordBackup", call!(backup::record_backup))
        .summary("Records that a backup was stored, for metrics.")
        .body(json_body::<StoredBackup>())
        .with_backup_step_docs(),
    declare_route("GET", "/v1/jobs", "jobs", View(control::jobs::list_jobs))
        .summary("The cluster's backups, streams and standbys.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(JOBS),
    declare_route("POST", "/v1/jobs", "reportJob", call!(control::jobs::report_job))
        .summary("Records that a job has stored a backup or a mark. Idempotent.")
        .body(json_body::<JobReportRequest>())
        .with_backup_step_docs()
        .responses(JOBS),
    declare_route("DELETE", "/v1/jobs/{id}", "retireJob", call!(control::jobs::retire_job))
        .summary("Forgets a job, until it reports again.")
        .parameters(&["job", "timeout"])
        .responses(JOBS)
        .error_statuses(&[400, 404, 408, 409, 413, 503, 504]),
    declare_route("POST", "/v1/move/check", "checkMove", call!(control::moves::check_move))
        .summary("Compares the logins and commands of a Redis with the cluster's, and changes nothing.")
        .body(json_body::<CheckMoveRequest>())
        .with_backup_step_docs()
        .responses(&[ok_json_response::<MoveTarget>("What its clients would find.")]),
    declare_route("POST", "/v1/backup/changes", "backupChanges", call!(backup::stream_changes))
        .summary("Streams what has changed in the whole cluster since a mark, and sets the next mark.")
        .body(json_body::<NextMarkRequest>())
        .with_backup_step_docs()
        .responses(&[(200, "A file of `steadfast stream`.", BodyKind::Bytes)]),
    declare_route("POST", "/v1/follow", "follow", call!(backup::serve_replicator))
        .summary(
            "Takes a step of `steadfast follow`, or of the stream to a standby. Only those programs know its body.",
        )
        .body(BodyKind::Bytes)
        .with_backup_step_docs()
        .responses(&[(200, "The step's reply.", BodyKind::Bytes)]),
    declare_route("POST", "/v1/restore/check", "checkRestore", call!(backup::check_restore))
        .summary("Checks whether the restore of a backup could start, and changes nothing.")
        .body(json_body::<CheckRestoreRequest>())
        .with_backup_step_docs()
        .responses(&[ok_json_response::<RestoreTarget>("The settings admit its keys.")]),
    declare_route("POST", "/v1/restore/sizes", "keySizes", call!(backup::measure_keys))
        .summary("Returns the sizes of keys that a restore would replace or delete, and changes nothing.")
        .with_metric_label_and_access("cluster", RequiredAccess::Write)
        .body(json_body::<KeySizesRequest>())
        .with_backup_step_docs()
        .responses(&[ok_json_response::<KeySizes>("The sizes.")]),
    declare_route("POST", "/v1/restore/start", "startRestore", call!(backup::start_restore))
        .summary("Closes an empty cluster to all writes but those of a new attempt to restore a backup.")
        .body(json_body::<StartRestoreRequest>())
        .with_backup_step_docs()
        .responses(&[ok_json_response::<StartedRestore>("It has started.")]),
    declare_route("POST", "/v1/restore/abandon", "abandonRestore", call!(backup::abandon_restore))
        .summary("Opens a cluster whose restore has not ended, with the keys that it has. Idempotent.")
        .with_backup_step_docs()
        .responses(&[ok_json_response::<AbandonedRestore>("It takes writes.")]),
    declare_route("POST", "/v1/restore/finish", "finishRestore", call!(backup::finish_restore))
        .summary("Sets the users and settings of that backup, and opens the cluster. Idempotent.")
        .body(json_body::<FinishRestoreRequest>())
        .with_backup_step_docs(),
    declare_route("POST", "/v1/cluster/init", "init", call!(init::bootstrap_cluster))
        .summary("Bootstraps a cluster. Idempotent.")
        .parameters(&["timeout"])
        .body(json_body::<InitRequest>())
        .responses(&[
            ok_json_response::<InitAnswer>("Already bootstrapped."),
            (201, "Bootstrapped.", json_body::<InitAnswer>()),
        ])
        .error_statuses(&[400, 403, 408, 409, 413, 415, 503, 504]),
    declare_route("GET", "/v1/cluster", "cluster", per_node!(control::handle_cluster_view))
        .summary("This node's view of the cluster.")
        .with_per_node_docs(&["at_node"])
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<ClusterView>("Its view.")]),
    declare_route("GET", "/v1/cluster/status", "status", call!(status::handle_verdict))
        .summary("The cluster's health and its problems, from the views of all nodes that this one reaches.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<ClusterStatus>("The verdict, whatever it is.")]),
    declare_route("GET", "/v1/cluster/nodes", "nodes", View(control::list_nodes))
        .summary("This node's view of every node: zone, version, replicas, disk.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<NodesView>("Its view.")]),
    declare_route("GET", "/v1/cluster/shards", "shards", View(control::list_shards))
        .summary("This node's view of every shard: its leader, and each replica's reported state.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<ShardsView>("Its view.")]),
    declare_route("GET", "/v1/routing", "routing", View(control::handle_routing))
        .summary("The routing table: slots, shards and leaders.")
        .with_metric_label_and_access("node", RequiredAccess::Login)
        .responses(&[ok_json_response::<Routing>("The table.")]),
    declare_route("GET", "/v1/limits", "limits", View(control::handle_limits))
        .summary("The limits that apply to clients.")
        .with_metric_label_and_access("node", RequiredAccess::Login)
        .responses(&[ok_json_response::<Limits>("The limits.")]),
    declare_route("GET", "/v1/cache", "cache", per_node!(cache::handle_cache_stats))
        .summary("This node's cache statistics.")
        .with_per_node_docs(&["at_node"])
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<CacheView>("The statistics.")]),
    declare_route("GET", "/v1/cache/keys", "topKeys", per_node!(cache::handle_top_keys))
        .summary("The largest or most used keys in the shards this node leads.")
        .with_per_node_docs(&["by", "limit", "at_node"])
        .responses(&[ok_json_response::<TopKeys>("The keys.")]),
    declare_route("GET", "/v1/cache/prefixes", "prefixTotals", per_node!(cache::handle_prefix_totals))
        .summary("The number and size of the keys with some prefixes, in the shards this node leads.")
        .with_per_node_docs(&["prefixes64", "db", "at_node"])
        .responses(&[ok_json_response::<PrefixTotalsView>("The totals.")]),
    declare_route("GET", "/v1/activity", "activity", per_node!(activity::show_activity))
        .summary("This node's last hour: requests, latency, memory, elections and the correctness probe.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .with_per_node_docs(&["after_ms", "at_node"])
        .responses(&[ok_json_response::<ActivityView>("The activity.")]),
    declare_route("GET", "/v1/clients", "clients", per_node!(activity::list_clients))
        .summary("This node's client connections.")
        .with_per_node_docs(&["at_node"])
        .responses(&[ok_json_response::<ClientsView>("The connections.")]),
    declare_route("GET", "/v1/slowlog", "slowlog", per_node!(activity::show_slowlog))
        .summary("This node's latest slow requests, of all protocols.")
        .with_per_node_docs(&["at_node"])
        .responses(&[ok_json_response::<SlowlogView>("The requests.")]),
    declare_route("GET", "/v1/eviction", "eviction", View(cache::handle_get_eviction))
        .summary("The eviction policy.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<Eviction>("The policy.")]),
    declare_route("PUT", "/v1/eviction", "setEviction", call!(cache::handle_set_eviction))
        .summary("Sets the eviction policy.")
        .parameters(&["timeout"])
        .body(json_body::<Eviction>())
        .responses(&[ok_json_response::<Eviction>("The policy is in effect.")])
        .error_statuses(&[400, 403, 408, 413, 415, 503, 504]),
    declare_route("GET", "/v1/namespaces", "namespaces", View(namespaces::handle_list_namespaces))
        .summary("Lists namespaces: key prefixes with their own settings.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(NAMESPACES),
    declare_route("PUT", "/v1/namespaces/{name}", "setNamespace", call!(namespaces::handle_set_namespace))
        .summary("Creates a namespace, or replaces all its settings.")
        .with_namespace_change_docs()
        .body(json_body::<NamespaceRequest>()),
    declare_route("DELETE", "/v1/namespaces/{name}", "deleteNamespace", call!(namespaces::handle_delete_namespace))
        .summary("Deletes a namespace, but keeps its keys.")
        .with_namespace_change_docs(),
    declare_route("POST", "/v1/libraries", "loadLibrary", call!(libraries::handle_load_library))
        .summary("Loads a library of Lua functions.")
        .parameters(&["timeout"])
        .body(json_body::<LibraryRequest>())
        .responses(&[ok_json_response::<LibraryAnswer>("A library of this name is loaded.")])
        .error_statuses(&[400, 403, 408, 413, 415, 503, 504]),
    declare_route("GET", "/v1/version", "version", View(control::handle_version))
        .summary("The node's version.")
        .with_metric_label_and_access("node", RequiredAccess::Login)
        .responses(&[ok_json_response::<Version>("The version.")]),
    declare_route("GET", "/v1/shards/{id}/hash", "hash", call!(shards::handle_shard_hash))
        .summary("The hash of the local replica's state.")
        .parameters(&["shard"])
        .responses(&[ok_json_response::<ShardHash>("The hash.")])
        .error_statuses(&[404]),
    declare_route("POST", "/v1/shards/{id}/transfer-leader", "transferLeader", call!(shards::transfer_leadership))
        .summary("Transfers a shard's leadership.")
        .parameters(&["shard", "timeout"])
        .body(json_body::<TransferRequest>())
        .responses(&[ok_json_response::<TransferAnswer>("The node is the leader.")])
        .error_statuses(&[400, 403, 404, 408, 409, 413, 415, 503, 504]),
    declare_route("POST", "/v1/shards/{id}/snapshot", "snapshot", call!(shards::take_snapshot))
        .summary("Snapshots the local replica.")
        .parameters(&["shard", "erase", "timeout"])
        .responses(&[ok_json_response::<SnapshotAnswer>("The snapshot is durable.")])
        .error_statuses(&[400, 403, 404, 408, 413, 503, 504]),
    declare_route("GET", "/v1/shards/{id}/snapshot", "awaitSnapshot", call!(shards::await_snapshot))
        .summary("Waits for the snapshot that was last requested of the local replica, by default for a second.")
        .parameters(&["shard", "timeout"])
        .responses(&[ok_json_response::<SnapshotAnswer>("The snapshot is durable.")])
        .error_statuses(&[400, 404, 503, 504]),
    declare_route("GET", "/livez", "livez", View(control::handle_livez))
        .summary("Liveness probe.")
        .with_metric_label_and_access("node", RequiredAccess::Nothing)
        .responses(&[(200, "The process is alive.", BodyKind::Text)]),
    declare_route("GET", "/readyz", "readyz", View(control::handle_readyz))
        .summary("Readiness probe.")
        .with_metric_label_and_access("node", RequiredAccess::Nothing)
        .responses(&[(200, "The node is ready.", BodyKind::Text)])
        .error_statuses(&[503]),
    declare_route("GET", "/metrics", "metrics", Immediate(control::handle_metrics))
        .summary("Metrics.")
        .with_metric_label_and_access("node", RequiredAccess::Login)
        .responses(&[(200, "Text in the requested format.", BodyKind::Metrics)]),
    declare_route("GET", "/openapi.json", "openapi", View(control::handle_openapi))
        .summary("This document.")
        .with_metric_label_and_access("node", RequiredAccess::Login)
        .responses(&[ok_json_response::<Map<String, Value>>("OpenAPI 3.1.")]),
    declare_route("POST", "/v1/cluster/nodes", "addNode", call!(membership::add_node))
        .summary("Adds or replaces a node.")
        .with_cluster_change_docs()
        .body(json_body::<JoinRequest>())
        .error_statuses(&[400, 403, 404, 408, 409, 412, 413, 415, 503, 504]),
    declare_route("DELETE", "/v1/cluster/nodes/{id}", "removeNode", call!(membership::remove_nodes))
        .summary("Removes a node, or several.")
        .with_node_change_docs()
        .parameters(&["node", "with", "allow_eviction", "dry_run", "plan", "reason", "timeout"]),
    declare_route("POST", "/v1/cluster/nodes/{id}/drain", "drainNode", DRAIN)
        .summary("Moves leadership off a node and gives it no new replicas.")
        .with_node_change_docs(),
    declare_route("POST", "/v1/cluster/nodes/{id}/undrain", "undrainNode", UNDRAIN)
        .summary("Returns a drained node to service.")
        .with_node_change_docs(),
    declare_route("POST", "/v1/cluster/stops", "reserveStop", call!(control::stops::reserve_stop))
        .summary("Reserves a node's stop for 30 s, unless a node has a reservation that the request does not name.")
        .body(json_body::<StopRequest>())
        .parameters(&["timeout"])
        .responses(&[ok_json_response::<StopView>("Whether the stop is reserved, and who else is about to stop.")])
        .error_statuses(&[400, 404, 408, 413, 415, 503, 504]),
    declare_route("POST", "/v1/placement/pause", "pausePlacement", PAUSE)
        .summary("Pauses replica moves.")
        .with_cluster_change_docs(),
    declare_route("POST", "/v1/placement/resume", "resumePlacement", RESUME)
        .summary("Resumes replica moves.")
        .with_cluster_change_docs(),
    declare_route("POST", "/v1/cluster/replicas", "setReplicas", call!(membership::set_replica_count))
        .summary("Changes how many replicas each shard has.")
        .body(json_body::<ReplicasRequest>())
        .with_cluster_change_docs()
        .error_statuses(&[400, 403, 408, 409, 412, 413, 415, 503, 504]),
    declare_route("POST", "/v1/cluster/shards", "setSharding", call!(membership::set_sharding))
        .summary("Chooses whether shards split and merge by themselves.")
        .body(json_body::<ShardingRequest>())
        .with_cluster_change_docs()
        .error_statuses(&[400, 403, 408, 409, 412, 413, 415, 503, 504]),
    declare_route("POST", "/v1/shards/{id}/split", "splitShard", call!(membership::split_shard))
        .summary("Splits a shard in two.")
        .with_reshard_docs(),
    declare_route("POST", "/v1/shards/{id}/merge", "mergeShards", call!(membership::merge_shards))
        .summary("Merges a shard with a neighbour.")
        .body(json_body::<MergeRequest>())
        .with_reshard_docs(),
    declare_route("POST", "/v1/cluster/finish-upgrade", "finishUpgrade", call!(membership::finish_upgrade))
        .summary("Ends an upgrade that nodes hold open. Idempotent.")
        .parameters(&["timeout"])
        .responses(&[ok_json_response::<FinishedUpgrade>("The features of this release are enabled.")])
        .error_statuses(&[400, 403, 409, 503, 504]),
    declare_route("GET", "/v1/operations", "operations", View(membership::handle_list_operations))
        .summary("Recent administrative operations.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<Operations>("Oldest first.")])
        .error_statuses(&[503]),
    declare_route("GET", "/v1/operations/{id}", "operation", Immediate(membership::handle_get_operation))
        .summary("An operation's progress.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .parameters(&["operation"])
        .responses(&[ok_json_response::<Operation>("The operation.")])
        .error_statuses(&[404, 503]),
    declare_route("GET", "/v1/whoami", "whoami", View(users::handle_whoami))
        .summary("Who has logged in.")
        .with_metric_label_and_access("cluster", RequiredAccess::Login)
        .responses(&[ok_json_response::<Identity>("The user.")]),
    declare_route("GET", "/v1/diagnostics", "diagnostics", per_node!(control::diagnostics::handle_diagnostics))
        .summary("This node's facts about its disk, limits, clock, peers and settings.")
        .with_per_node_docs(&["at_node"])
        .responses(&[ok_json_response::<Diagnostics>("The facts.")]),
    declare_route("GET", "/v1/doctor", "doctor", call!(control::diagnostics::handle_doctor))
        .summary("What `steadfast doctor` finds, from the facts of all nodes that this one reaches.")
        .responses(&[ok_json_response::<Examination>("The checks and their findings.")]),
    declare_route("GET", "/v1/users", "users", View(users::handle_list_users))
        .summary("Users, their tokens, and roles.")
        .responses(USERS)
        .error_statuses(&[503]),
    declare_route("POST", "/v1/users/{name}", "setUser", call!(users::handle_set_user))
        .summary("Creates or changes a user.")
        .with_user_change_docs()
        .body(json_body::<UserRequest>()),
    declare_route("PUT", "/v1/users/{name}/acl", "importUser", call!(users::handle_import_user))
        .summary("Creates a user from the rules of Redis's ACL, or replaces one that has neither roles nor tokens.")
        .with_user_change_docs()
        .body(json_body::<AclRulesRequest>()),
    declare_route("DELETE", "/v1/users/{name}", "deleteUser", call!(users::delete_user_role_or_token))
        .summary("Deletes a user.")
        .with_user_change_docs(),
    declare_route("POST", "/v1/users/{name}/tokens/{token}", "createToken", call!(users::handle_create_token))
        .summary("Creates a token.")
        .with_user_change_docs()
        .parameters(&["name", "token_name", "timeout"])
        .body(json_body::<TokenRequest>())
        .responses(&[(201, "The token.", json_body::<NewToken>())]),
    declare_route("DELETE", "/v1/users/{name}/tokens/{token}", "revokeToken", call!(users::delete_user_role_or_token))
        .summary("Revokes a token.")
        .with_user_change_docs()
        .parameters(&["name", "token_name", "timeout"]),
    declare_route("PUT", "/v1/roles/{name}", "setRole", call!(users::handle_set_role))
        .summary("Creates or replaces a role.")
        .with_user_change_docs()
        .body(json_body::<RoleRequest>()),
    declare_route("DELETE", "/v1/roles/{name}", "deleteRole", call!(users::delete_user_role_or_token))
        .summary("Deletes a role.")
        .with_user_change_docs(),
    declare_route("GET", "/v1/dev/nodes", "devNodes", call!(control::dev::list_processes))
        .summary("The state of each node's process. Only under `steadfast dev`.")
        .responses(&[ok_json_response::<DevNodesView>("The processes.")])
        .error_statuses(&[400, 404, 503]),
    declare_route("POST", "/v1/dev/nodes/{id}/{action}", "controlDevNode", call!(control::dev::control_process))
        .summary("Kills, pauses, resumes or restarts a node. Only under `steadfast dev`.")
        .parameters(&["node", "dev_action"])
        .responses(&[ok_json_response::<DevNodesView>("The processes afterwards.")])
        .error_statuses(&[400, 403, 404, 408, 409, 413, 415, 503]),
];
