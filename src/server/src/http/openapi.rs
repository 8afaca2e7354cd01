//! Generates `docs/openapi.json`, the API as an OpenAPI 3.1 document. The server embeds that file, so only tests compile this.
//!
//! Body schemas are derived from the wire types, and operations from the table of
//! [`routes`](super::routes). Tests compare the result with the copy in `docs/`, with
//! `docs/use/http.md` and with a real node.

use std::collections::BTreeSet;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use steadfast_client::api::bulk::NDJSON;
use steadfast_client::api::header;
use steadfast_client::api::list::PAGE_MAX;
use steadfast_client::api::membership::REASON_BYTES_MAX;
use steadfast_client::api::problem::{CONTENT_TYPE, Problem};
use steadfast_client::api::schema::{BASE64URL, BASE64URL_OR_NONE, DURATION};
use steadfast_codec::limits;
use steadfast_codec::types::Database;

use super::events::stream::EVENT_STREAM;
use super::metrics::MetricsFormat;
use super::problem::ErrorCode;
use super::route::{BodyKind, HttpRoute};
use super::routes::ROUTES;

/// Generates schemas. Request types may accept more forms than responses use.
struct SchemaGenerators {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl SchemaGenerators {
    fn new() -> Self {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
            settings.transforms.push(Box::new(RecursiveTransform(collapse_string_enums)));
        });
        let requests = settings.clone().for_deserialize().into_generator();
        Self { requests, responses: settings.for_serialize().into_generator() }
    }

    /// Returns the schemas of all visited types.
    fn into_definitions(mut self) -> Map<String, Value> {
        let mut all = self.requests.take_definitions(true);
        for (name, schema) in self.responses.take_definitions(true) {
            let other = all.insert(name.clone(), schema.clone());
            assert!(other.is_none_or(|it| it == schema), "{name} is read and written differently");
        }
        all
    }
}

/// Collapses single-string alternatives into one enum, which client generators map to one type.
fn collapse_string_enums(schema: &mut Schema) {
    let alternatives = schema.get("oneOf").and_then(Value::as_array).cloned().unwrap_or_default();
    let words: Vec<_> = alternatives.iter().filter_map(|it| it.get("const")).collect();
    if words.is_empty() || words.len() < alternatives.len() {
        return;
    }
    let mut description = schema.get("description").and_then(Value::as_str).unwrap_or("").to_owned();
    for one in &alternatives {
        let text = |name| one.get(name).and_then(Value::as_str).unwrap_or_default();
        description.push_str(&format!("\n- `{}`: {}", text("const"), text("description")));
    }
    let listed = json!({ "type": "string", "enum": words, "description": description });
    schema.remove("oneOf");
    schema.ensure_object().extend(listed.as_object().cloned().unwrap_or_default());
}

fn render_document() -> String {
    let mut schemas = SchemaGenerators::new();
    let problem = schemas.responses.subschema_for::<Problem>().to_value();
    let (mut paths, mut responses) = (Map::new(), Map::new());
    for route in ROUTES {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.to_lowercase()] = describe_operation(route, &mut schemas);
        for status in problem_statuses(route) {
            let name = format!("Problem{status}");
            responses.entry(name).or_insert_with(|| openapi_error_response(status, &problem));
        }
    }
    responses.insert(
        "Problem".to_owned(),
        json!({
            "description": "The error, the outcome of the request, and the next step.",
            "content": { CONTENT_TYPE: { "schema": problem } },
        }),
    );
    let document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "steadfast",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "A strongly consistent cache. Values are raw bytes, everything else is JSON, and errors \
         are problem details (RFC 9457).",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "http://127.0.0.1:7301", "description": "Any node accepts any request." }],
        // Without a token at the nodes none is needed.
        "security": [{}, { "token": [] }, { "password": [] }],
        "tags": [
            { "name": "keys", "description": "Keys and their values." },
            { "name": "channels", "description": "Publish and subscribe." },
            { "name": "sessions", "description": "Sessions, locks and elections." },
            { "name": "cluster", "description": "Nodes, shards and membership changes." },
            { "name": "node", "description": "The responding node." },
        ],
        "paths": paths,
        "components": {
            "parameters": all_parameters(),
            "headers": openapi_header_definitions(),
            "responses": responses,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer" },
                "password": { "type": "http", "scheme": "basic" },
            },
            "schemas": schemas.into_definitions(),
        },
    });
    let mut text = serde_json::to_string_pretty(&document).expect("JSON becomes text");
    text.push('\n');
    text
}

/// Returns a route's error statuses: its own, and those common to all requests.
fn problem_statuses(route: &HttpRoute) -> BTreeSet<u16> {
    route.error_statuses.iter().copied().chain([401, 403, 414, 429, 431, 500]).collect()
}

/// Describes the error responses of a status, with their codes.
fn openapi_error_response(status: u16, problem: &Value) -> Value {
    let codes = ErrorCode::ALL.iter().map(|code| code.spec());
    let codes = codes.filter(|code| code.statuses.contains(&status));
    let codes = codes.map(|code| format!("- `{}`: {}", code.name, code.meaning)).collect::<Vec<_>>();
    json!({
        "description": format!("`code` says why:\n\n{}", codes.join("\n")),
        "headers": openapi_error_header_refs(status),
        "content": { CONTENT_TYPE: { "schema": problem } },
    })
}

fn route_tag(route: &HttpRoute) -> &'static str {
    match route.label {
        "cluster" | "node" | "sessions" => route.label,
        "publish" | "subscribe" => "channels",
        _ => "keys",
    }
}

/// Describes a body by its media types.
fn describe_body_content(kind: BodyKind, schemas: &mut SchemaGenerator) -> Option<Value> {
    // Non-JSON bodies need a schema too, or generated clients omit them.
    let bytes = json!({ "schema": { "type": "string", "format": "binary" } });
    let mut text = json!({ "schema": { "type": "string" } });
    Some(match kind {
        BodyKind::None => return None,
        BodyKind::Bytes => json!({ "application/octet-stream": bytes }),
        BodyKind::Text => json!({ "text/plain": text }),
        BodyKind::Lines => json!({ NDJSON: bytes }),
        BodyKind::Events(schema) => {
            // OpenAPI 3.1 has no keyword for the items of a stream.
            text["x-itemSchema"] = schema(schemas).to_value();
            json!({ NDJSON: text, EVENT_STREAM: text })
        }
        BodyKind::Metrics => json!({
            MetricsFormat::Prometheus.content_type(): text,
            MetricsFormat::OpenMetrics.content_type(): text,
        }),
        BodyKind::Json(schema) => json!({ "application/json": { "schema": schema(schemas) } }),
    })
}

fn describe_operation(route: &HttpRoute, schemas: &mut SchemaGenerators) -> Value {
    let mut operation = json!({ "operationId": route.name, "tags": [route_tag(route)], "summary": route.summary });
    if !route.parameters.is_empty() {
        let modifiers = ["fence", "outer_fences", "owner", "idempotency_key", "sequence"];
        let each = route.parameters.iter().chain(modifiers.iter().filter(|_| route.takes_modifiers));
        operation["parameters"] =
            each.map(|name| json!({ "$ref": format!("#/components/parameters/{name}") })).collect();
    }
    if let Some(content) = describe_body_content(route.body, &mut schemas.requests) {
        // An empty message is one, too.
        let required = !["publish", "acquireLock", "openSession"].contains(&route.name);
        operation["requestBody"] = json!({ "required": required, "content": content });
    }
    let mut responses = Map::new();
    for (status, what, answer) in route.responses {
        let mut response = json!({ "description": what, "headers": openapi_success_header_refs(route, *status) });
        if let Some(content) = describe_body_content(*answer, &mut schemas.responses) {
            response["content"] = content;
        }
        responses.insert(status.to_string(), response);
    }
    for status in problem_statuses(route) {
        let problem = format!("#/components/responses/Problem{status}");
        responses.insert(status.to_string(), json!({ "$ref": problem }));
    }
    responses.insert("default".to_owned(), json!({ "$ref": "#/components/responses/Problem" }));
    operation["responses"] = responses.into();
    operation
}

#[derive(Clone, Copy, Debug)]
enum HeaderValueType {
    Text,
    Number,
    Flag,
}

/// All non-standard response headers: name, type and description.
const HEADERS: &[(&str, HeaderValueType, &str)] = &[
    ("accept-encoding", HeaderValueType::Text, "Accepted body encodings: none."),
    ("allow", HeaderValueType::Text, "The methods that the path supports."),
    ("cache-control", HeaderValueType::Text, "Whether the response may be cached; caches must always revalidate."),
    ("content-security-policy", HeaderValueType::Text, "Stops browsers from running a value as a page of this origin."),
    ("etag", HeaderValueType::Text, "The key's version, quoted, for conditional requests."),
    ("location", HeaderValueType::Text, "The URL to request."),
    ("retry-after", HeaderValueType::Number, "Seconds after which the same request may succeed."),
    (header::SERVER_TIMING, HeaderValueType::Text, "Server processing time, in milliseconds."),
    (header::APPLIED, HeaderValueType::Number, "The shard's revision as of the response."),
    (header::BATCH_FAILED, HeaderValueType::Number, "The number of items not executed."),
    (header::CONSISTENCY, HeaderValueType::Text, "The consistency level of the response."),
    (header::EXISTED, HeaderValueType::Flag, "Whether the key existed."),
    (header::EXPIRES_IN, HeaderValueType::Number, "The key's remaining TTL, in milliseconds."),
    (header::IMPORT_LINES, HeaderValueType::Number, "The number of lines known to be imported."),
    (header::IMPORT_UNRECORDED, HeaderValueType::Text, "Why the import has ignored its idempotency key."),
    (header::LEADER, HeaderValueType::Number, "The shard's leader."),
    (header::LEASE, HeaderValueType::Text, "A miss lease: fetch the value and store it with this as `If-Match`."),
    (header::LOG_TIME, HeaderValueType::Number, "The shard's clock as of the response, in Unix milliseconds."),
    (header::MAP_EPOCH, HeaderValueType::Number, "The version of the slot map."),
    (header::NODE, HeaderValueType::Number, "The node that served the request."),
    (header::REVISION, HeaderValueType::Number, "The key's version, as an increasing number."),
    (header::SHARD, HeaderValueType::Number, "The shard of the key."),
    (header::STALE_MS, HeaderValueType::Number, "How long the value has been stale, in milliseconds."),
    (header::STALENESS_MS, HeaderValueType::Number, "The maximum staleness of the response."),
    (header::TERM, HeaderValueType::Text, "The leader's term: `5.2` is term 5, led by node 2."),
    ("www-authenticate", HeaderValueType::Text, "The authentication scheme."),
    ("x-content-type-options", HeaderValueType::Text, "Disables content type sniffing."),
];

/// Headers of every key response.
const METADATA_HEADERS: &[&str] = &[
    "cache-control",
    header::SERVER_TIMING,
    header::APPLIED,
    header::CONSISTENCY,
    header::LEADER,
    header::LOG_TIME,
    header::MAP_EPOCH,
    header::NODE,
    header::SHARD,
    header::TERM,
];
const VERSION_HEADERS: &[&str] = &["etag", header::REVISION, header::EXPIRES_IN];
const VALUE_HEADERS: &[&str] =
    &["content-security-policy", "x-content-type-options", header::LEASE, header::STALE_MS, header::STALENESS_MS];

fn openapi_header_definitions() -> Value {
    let described = HEADERS.iter().map(|(name, kind, what)| {
        let kind = match kind {
            HeaderValueType::Text => "string",
            HeaderValueType::Number => "integer",
            HeaderValueType::Flag => "boolean",
        };
        let header = json!({ "description": what, "schema": { "type": kind } });
        ((*name).to_owned(), header)
    });
    described.collect::<Map<_, _>>().into()
}

fn openapi_success_header_refs(route: &HttpRoute, status: u16) -> Value {
    let is_list = route.name == "list";
    let groups: &[&[&str]] = match (route.path, status) {
        (_, 307) => &[&["cache-control", "location", header::SERVER_TIMING, header::LEADER, header::SHARD]],
        ("/v1/locks/{key}", _) => &[&["cache-control"]],
        (_, 202) => &[&["cache-control", "location"]],
        ("/v1/kv", _) if is_list => &[&["cache-control", header::SERVER_TIMING, header::CONSISTENCY]],
        ("/v1/kv" | "/v1/kv/{key}", 204) => &[METADATA_HEADERS, &[header::EXISTED, header::REVISION]],
        ("/v1/kv/{key}", 200 | 304) if route.method != "PUT" => &[METADATA_HEADERS, VERSION_HEADERS, VALUE_HEADERS],
        ("/v1/kv" | "/v1/kv/{key}" | "/v1/incr" | "/v1/incr/{key}" | "/v1/txn", _) => {
            &[METADATA_HEADERS, VERSION_HEADERS]
        }
        ("/v1/import", _) => &[&["cache-control", header::IMPORT_UNRECORDED]],
        ("/v1/command", _) => &[METADATA_HEADERS, &[header::STALENESS_MS]],
        ("/v1/mget" | "/v1/batch", _) => &[&["cache-control", header::SERVER_TIMING, header::BATCH_FAILED]],
        _ => &[&["cache-control"]],
    };
    header_refs(&groups.concat())
}

fn openapi_error_header_refs(status: u16) -> Value {
    let more: &[&[&str]] = match status {
        401 => &[&["www-authenticate"]],
        404 => &[METADATA_HEADERS, &[header::LEASE, header::STALENESS_MS]],
        405 => &[&["allow"]],
        409 => &[METADATA_HEADERS, &["retry-after", header::IMPORT_LINES]],
        412 => &[METADATA_HEADERS, VERSION_HEADERS, &[header::STALENESS_MS]],
        415 => &[&["accept-encoding", header::IMPORT_LINES]],
        421 => &[&[header::LEADER, header::SHARD]],
        422 => &[METADATA_HEADERS],
        429 | 503 => &[&["retry-after", header::IMPORT_LINES]],
        _ => &[&[header::IMPORT_LINES]],
    };
    header_refs(&[&["cache-control", header::SERVER_TIMING][..], &more.concat()].concat())
}

fn header_refs(names: &[&str]) -> Value {
    let reference = |name: &&str| {
        debug_assert!(HEADERS.iter().any(|(known, ..)| known == name), "{name} is not described");
        ((*name).to_owned(), json!({ "$ref": format!("#/components/headers/{name}") }))
    };
    names.iter().map(reference).collect::<Map<_, _>>().into()
}

/// A key that a path can carry: no segment of it is empty, `.` or `..`.
const PATH_KEY: &str = r"^(?!(.*/)?\.{0,2}(/|$))[\s\S]+$";
/// Durations of up to 30 seconds.
const TIMEOUT: &str = "^([1-9][0-9]{0,3}ms|[12][0-9]{4}ms|30000ms|([1-9]|[12][0-9]|30)s)$";
/// The position of a watch.
const POSITION: &str = "^[0-9a-f._-]+$";
/// An ETag, or any.
const ETAG: &str = r#"^(\*|"[0-9]{1,19}")$"#;
/// Any ETags, as caches send them.
const ETAGS: &str = r#"^(\*|((W/)?"[!#-~]*"( *, *(W/)?"[!#-~]*")*)?)$"#;

fn all_parameters() -> Value {
    let mut all = Map::new();
    for some in [
        key_parameters(),
        lease_parameters(),
        openapi_list_and_bulk_params(),
        event_parameters(),
        membership_parameters(),
        session_parameters(),
    ] {
        let Value::Object(some) = some else { unreachable!("all are written as objects") };
        all.extend(some);
    }
    all.into()
}

fn openapi_list_and_bulk_params() -> Value {
    json!({
        "prefix": text_query_param("prefix", "The key prefix. Excludes `prefix64`."),
        "db": db_query_param("The database; 0 by default."),
        "export_db": db_query_param("Only this database; all by default."),
        "import_db": db_query_param("The database of lines that name none; 0 by default."),
        "prefix64": pattern_query_param("prefix64", BASE64URL_OR_NONE, "The key prefix, in base64url."),
        "prefixes64": pattern_query_param(
            "prefixes64",
            "^(([A-Za-z0-9_-]{4})*([A-Za-z0-9_-][AQgw]|[A-Za-z0-9_-]{2}[AEIMQUYcgkosw048])?(,|$))*$",
            "Key prefixes in base64url, between commas. The empty one is the default.",
        ),
        "start": text_query_param("start", "The first key to list. Excludes `start64` and `cursor`."),
        "start64": pattern_query_param("start64", BASE64URL_OR_NONE, "The base64url of the first key to list."),
        "cursor": pattern_query_param("cursor", BASE64URL, "The cursor from the previous page."),
        "export_cursor": text_query_param("cursor", "The last cursor of an interrupted export."),
        "first_line": {
            "name": "first_line", "in": "query",
            "description": "The line number of the body's first line, to resume a file.",
            "schema": { "type": "integer", "minimum": 1, "maximum": 1_u64 << 47, "default": 1 },
        },
        "keep_expiry": {
            "name": "keep_expiry", "in": "query",
            "description": "Whether a key without a TTL stays so, whatever its namespace's default. An export's manifest implies it.",
            "schema": { "type": "boolean" },
        },
        "only_absent": {
            "name": "if_absent", "in": "query",
            "description": "Whether to leave existing keys unchanged.",
            "schema": { "type": "boolean" },
        },
        "limit": {
            "name": "limit", "in": "query", "description": "Maximum keys per page.",
            "schema": { "type": "integer", "minimum": 1, "maximum": PAGE_MAX, "default": PAGE_MAX },
        },
        "by": {
            "name": "by", "in": "query", "description": "What the keys are ranked by.",
            "schema": { "type": "string", "enum": ["bytes", "uses"], "default": "bytes" },
        },
        "erase": {
            "name": "erase", "in": "query",
            "description": "Whether to remove deleted and overwritten values from the node's files too. All its shards \
                            then take snapshots.",
            "schema": { "type": "boolean" },
        },
        "skip_ephemeral": {
            "name": "skip_ephemeral", "in": "query", "description": "Whether to leave out ephemeral keys.",
            "schema": { "type": "boolean" },
        },
        "values": {
            "name": "values", "in": "query", "description": "Whether to include values.",
            "schema": { "type": "boolean" },
        },
    })
}

fn session_parameters() -> Value {
    let parameter = |name: &str, place: &str, description: &str, schema: &Value| {
        let required = place == "path" || name == "session";
        json!({ "name": name, "in": place, "required": required, "description": description, "schema": schema })
    };
    let id = json!({ "type": "integer", "minimum": 0 });
    let flag = json!({ "type": "boolean" });
    let name = json!({ "type": "string", "minLength": 1, "maxLength": limits::LOCK_NAME_BYTES_MAX });
    let permits = json!({ "type": "integer", "minimum": 1, "maximum": limits::LOCK_HOLDERS_MAX, "default": 1 });
    let mut optional_session = parameter("session", "query", "The written keys end with this session.", &id);
    optional_session["required"] = false.into();
    let (mut held_grant, text) = (parameter("fence", "query", "The grant's token.", &id), json!({ "type": "string" }));
    held_grant["required"] = true.into();
    json!({
        "session_ttl": pattern_query_param("ttl", DURATION, "From 2s to 24h; 10s by default."),
        "session_id": parameter("session", "path", "The session's id.", &id),
        "session": parameter("session", "query", "The session that holds the lock.", &id),
        "after_session": parameter("after", "query", "The last id of the previous page.", &id),
        "lock": parameter("key", "path", "The lock's name.", &name),
        "lock_wait": pattern_query_param("wait", TIMEOUT, "How long to wait; not at all by default."),
        "keep_place": parameter("keep_place", "query", "Whether to stay in the queue after the wait.", &flag),
        "shared": parameter("shared", "query", "Whether to share the lock. Excludes `permits`.", &flag),
        "permits": parameter("permits", "query", "How many sessions may hold it at once.", &permits),
        "grant": parameter("fence", "query", "Release only the grant that has this token.", &id),
        "after_fence": parameter("after", "query", "Wait while the first holder has this token; 0 is none.", &id),
        "after_value": parameter("after_value", "query", "Stop waiting if that holder has another value.", &text),
        "held_grant": held_grant,
        "lock_prefix": parameter("prefix", "query", "The start of the locks' names.", &text),
        "after_lock": parameter("after", "query", "The last name of the previous page.", &text),
        "owner": optional_session,
        "sequence": parameter("sequence", "query", "A higher one lets the `Idempotency-Key` be used again.", &id),
        "idempotency_key": openapi_pattern_header_param(header::IDEMPOTENCY_KEY, "^.{1,255}$", "A repeat gets the first reply."),
        "fence": openapi_pattern_header_param(header::FENCE, "^.+=[0-9]+$", "Write only while this grant of a lock holds."),
        "outer_fences": openapi_pattern_header_param(header::OUTER_FENCES, "^.+=[0-9]+$", "Further grants that must hold, with commas between them."),
    })
}

fn event_parameters() -> Value {
    let channel = json!({ "type": "string", "maxLength": limits::CHANNEL_BYTES_MAX });
    json!({
        "channel": {
            "name": "channel", "in": "query", "required": true, "description": "The channel's name.",
            "schema": channel,
        },
        "channels": {
            "name": "channel", "in": "query", "description": "Names of channels.",
            "schema": { "type": "array", "items": channel },
        },
        "patterns": {
            "name": "pattern", "in": "query", "description": "Channel patterns, as in `PSUBSCRIBE`.",
            "schema": { "type": "array", "items": channel },
        },
        "after": pattern_query_param("after", POSITION, "The position of the last event received."),
        "last_event_id": openapi_pattern_header_param("last-event-id", POSITION, "The same as `after`, which it overrides."),
    })
}

fn membership_parameters() -> Value {
    json!({
        "node": {
            "name": "id", "in": "path", "required": true, "description": "A node ID.",
            "schema": { "type": "integer", "minimum": 1, "maximum": u32::MAX },
        },
        "at_node": {
            "name": "node", "in": "query", "description": "The node to report on; the one that is asked by default.",
            "schema": { "type": "integer", "minimum": 1, "maximum": u32::MAX },
        },
        "after_ms": {
            "name": "after_ms", "in": "query", "description": "Only samples after this time, in Unix milliseconds.",
            "schema": { "type": "integer", "minimum": 0 },
        },
        "dev_action": {
            "name": "action", "in": "path", "required": true, "description": "What to do to the node's process.",
            "schema": { "type": "string", "enum": ["kill", "pause", "resume", "restart"] },
        },
        "name": name_path_param("name", "The name of a user, role or namespace."),
        "token_name": name_path_param("token", "The name of a token."),
        "job": {
            "name": "id", "in": "path", "required": true, "description": "A job ID.",
            "schema": { "type": "integer", "minimum": 0 },
        },
        "operation": {
            "name": "id", "in": "path", "required": true, "description": "An operation ID.",
            "schema": { "type": "integer", "minimum": 0 },
        },
        "allow_eviction": {
            "name": "allow_eviction", "in": "query",
            "description": "Whether to go on although a node would get more data than its `memory_max`.",
            "schema": { "type": "boolean" },
        },
        "with": {
            "name": "with", "in": "query",
            "description": "The IDs of further nodes to remove by the same plan, separated by commas. Each node gets an operation, and the response has the last.",
            "schema": { "type": "string", "pattern": "^[0-9]+(,[0-9]+)*$" },
        },
        "dry_run": {
            "name": "dry_run", "in": "query",
            "description": "Whether to return the plan without applying it.",
            "schema": { "type": "boolean" },
        },
        "plan": {
            "name": "plan", "in": "query",
            "description": "A plan's version. The change is refused if the cluster has changed since.",
            "schema": { "type": "integer", "minimum": 0 },
        },
        "reason": {
            "name": "reason", "in": "query", "description": "The reason to record in the cluster's history.",
            "schema": {
                "type": "string",
                "maxLength": REASON_BYTES_MAX,
                "pattern": "^[^\\u0000-\\u001f\\u007f-\\u009f]*$",
            },
        },
    })
}

fn lease_parameters() -> Value {
    json!({
        "on_miss": {
            "name": "on_miss", "in": "query",
            "description": "Requests a lease on a miss: one client gets `Steadfast-Lease` and fetches the value \
         while others wait.",
            "schema": { "type": "string", "enum": ["lease"] },
        },
        "lease": pattern_query_param("lease", DURATION, "The lease duration, at most an hour. Requires `on_miss`."),
        "stale_while_revalidate": pattern_query_param(
            "stale_while_revalidate",
            DURATION,
            "The final part of the TTL, in which the value is served while one client refreshes \
             it. Requires `on_miss`.",
        ),
        "stale_if_error": pattern_query_param(
            "stale_if_error",
            DURATION,
            "The final part of the TTL, in which the value is served if no client refreshes it. \
             Requires `on_miss`.",
        ),
    })
}

fn key_parameters() -> Value {
    json!({
        "key": {
            "name": "key", "in": "path", "required": true,
            "description": "The key, percent-encoded; it may contain slashes and any bytes. If it has an empty, `.` \
         or `..` segment, use `/v1/kv?key64=` with its base64url.",
            "schema": {
                "type": "string",
                "minLength": 1,
                "maxLength": limits::KEY_BYTES_MAX,
                "pattern": PATH_KEY,
            },
        },
        "key64": {
            "name": "key64", "in": "query", "required": true,
            "description": "Any key, in base64url.",
            "schema": { "type": "string", "pattern": BASE64URL },
        },
        "shard": {
            "name": "id", "in": "path", "required": true, "description": "A shard ID.",
            "schema": { "type": "integer", "minimum": 0, "maximum": u32::MAX },
        },
        "ttl": pattern_query_param("ttl", DURATION, "The TTL, such as `60s`; at most a hundred years."),
        "timeout": pattern_query_param("timeout", TIMEOUT, "The request timeout, up to `30s`."),
        "max_staleness": pattern_query_param(
            "max_staleness",
            DURATION,
            "The maximum staleness. Requires `consistency=stale`.",
        ),
        "min_revision": {
            "name": "min_revision", "in": "query",
            "description": "The minimum shard revision. Requires `consistency=stale`.",
            "schema": { "type": "integer", "minimum": 0 },
        },
        "wait": pattern_query_param(
            "wait",
            TIMEOUT,
            "How long to wait for the key to exist, or to have a version not in `If-None-Match` \
             (`\"\"` for a missing key), up to `30s`.",
        ),
        "consistency": {
            "name": "consistency", "in": "query", "description": "The consistency level of the response.",
            "schema": {
                "type": "string",
                "enum": ["linearizable", "lease", "stale"],
                "default": "linearizable",
            },
        },
        "route": {
            "name": header::ROUTE, "in": "header",
            "description": "What the node does if it is not the leader.",
            "schema": { "type": "string", "enum": ["proxy", "redirect", "local"], "default": "proxy" },
        },
        "route_many": {
            "name": header::ROUTE, "in": "header",
            "description": "How the node handles keys led by other nodes.",
            "schema": { "type": "string", "enum": ["proxy", "local"], "default": "proxy" },
        },
        "if_match": openapi_pattern_header_param("if-match", ETAG, "The key must have this ETag, or with `*` must exist."),
        "if_absent": openapi_pattern_header_param("if-none-match", "^[*]$", "The key must not exist. Excludes `If-Match`."),
        "if_match_any": openapi_pattern_header_param("if-match", ETAGS, "The versions that the client accepts."),
        "if_none_match": openapi_pattern_header_param("if-none-match", ETAGS, "The versions that the client has."),
    })
}

fn text_query_param(name: &str, what: &str) -> Value {
    let schema = json!({ "type": "string", "maxLength": limits::KEY_BYTES_MAX });
    json!({ "name": name, "in": "query", "description": what, "schema": schema })
}

fn db_query_param(what: &str) -> Value {
    let schema = json!({ "type": "integer", "minimum": 0, "maximum": Database::COUNT - 1 });
    json!({ "name": "db", "in": "query", "description": what, "schema": schema })
}

fn pattern_query_param(name: &str, pattern: &str, what: &str) -> Value {
    let schema = json!({ "type": "string", "pattern": pattern });
    json!({ "name": name, "in": "query", "description": what, "schema": schema })
}

fn openapi_pattern_header_param(name: &str, pattern: &str, what: &str) -> Value {
    let schema = json!({ "type": "string", "pattern": pattern });
    json!({ "name": name, "in": "header", "description": what, "schema": schema })
}

fn name_path_param(name: &str, what: &str) -> Value {
    let schema = json!({ "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._@-]{0,63}$" });
    json!({ "name": name, "in": "path", "required": true, "description": what, "schema": schema })
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMITTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");

    #[test]
    fn checked_in_openapi_document_is_current() {
        let now = render_document();
        if std::env::var_os("STEADFAST_TEST_WRITE").is_some() {
            std::fs::write(COMMITTED, &now).expect("the repository can be written");
        }
        let committed = std::fs::read_to_string(COMMITTED).unwrap_or_default();
        let hint = "STEADFAST_TEST_WRITE=1 cargo test checked_in_openapi_document_is_current";
        assert!(committed == now, "docs/openapi.json is old: {hint}");
    }

    #[test]
    fn every_openapi_ref_resolves() {
        let document: Value = serde_json::from_str(&render_document()).expect("JSON");
        let text = document.to_string();
        for rest in text.split("\"$ref\":\"#").skip(1) {
            let pointer = rest.split('"').next().unwrap_or_default();
            assert!(document.pointer(pointer).is_some(), "{pointer} leads nowhere");
        }
    }

    /// The tables of `docs/use/http.md` name routes as `` `METHOD /path` ``.
    #[test]
    fn http_manual_names_only_routes_that_exist() {
        let text = include_str!("../../../../docs/use/http.md");
        let named = |method: &str, path: &str| ROUTES.iter().any(|route| route.path == path && route.method == method);
        for row in text.lines().filter_map(|line| line.strip_prefix("| `")) {
            let Some((method, path)) = row.split('`').next().and_then(|name| name.split_once(' ')) else {
                continue;
            };
            if path.starts_with('/') {
                assert!(named(method, path), "{method} {path} is not in ROUTES");
            }
        }
    }
}
