//! The interface as an OpenAPI 3.1 document, at `/openapi.json` and in `docs/`.
//!
//! Bodies come from the wire types, so they cannot lie. What each route takes and answers stands in the
//! table of [`routes`](super::routes); tests hold it to the document in `docs/`, to `docs/http.md` and to
//! a real node.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use bytes::Bytes;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};
use steadfast_cli::api::bulk::NDJSON;
use steadfast_cli::api::problem::{CONTENT_TYPE, Problem};

mod headers;
mod parameters;

use super::events::EVENT_STREAM;
use super::metrics::Format;
use super::problem::codes::CODES;
use super::routes::{Answer, Body, ROUTES, Route};

/// The document, rendered once.
static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(render()));

/// Returns the document.
pub(super) fn document() -> Bytes {
    DOCUMENT.clone()
}

/// Makes the schemas of wire types. What servers read may have more forms than what they write.
struct Schemas {
    requests: SchemaGenerator,
    answers: SchemaGenerator,
}

impl Schemas {
    fn new() -> Self {
        let settings = SchemaSettings::draft2020_12().with(|settings| {
            settings.definitions_path = "/components/schemas".into();
            settings.meta_schema = None;
            settings.transforms.push(Box::new(RecursiveTransform(list_words)));
        });
        let requests = settings.clone().for_deserialize().into_generator();
        Self { requests, answers: settings.for_serialize().into_generator() }
    }

    /// Returns the schemas of all types that were met.
    fn definitions(mut self) -> Map<String, Value> {
        let mut all = self.requests.take_definitions(true);
        for (name, schema) in self.answers.take_definitions(true) {
            let other = all.insert(name.clone(), schema.clone());
            assert!(other.is_none_or(|it| it == schema), "{name} is read and written differently");
        }
        all
    }
}

/// Turns alternatives of one word each into a list of words, which is one type in a client.
fn list_words(schema: &mut Schema) {
    let alternatives = schema.get("oneOf").and_then(Value::as_array).cloned().unwrap_or_default();
    let words: Vec<_> = alternatives.iter().filter_map(|it| it.get("const")).collect();
    if words.is_empty() || words.len() < alternatives.len() {
        return;
    }
    let mut description =
        schema.get("description").and_then(Value::as_str).unwrap_or("").to_owned();
    for one in &alternatives {
        let text = |name| one.get(name).and_then(Value::as_str).unwrap_or_default();
        description.push_str(&format!("\n- `{}`: {}", text("const"), text("description")));
    }
    let listed = json!({ "type": "string", "enum": words, "description": description });
    schema.remove("oneOf");
    schema.ensure_object().extend(listed.as_object().cloned().unwrap_or_default());
}

fn render() -> String {
    let mut schemas = Schemas::new();
    let problem = schemas.answers.subschema_for::<Problem>().to_value();
    let (mut paths, mut responses) = (Map::new(), Map::new());
    for route in ROUTES {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method.to_lowercase()] = operation(route, &mut schemas);
        for status in statuses(route) {
            let name = format!("Problem{status}");
            responses.entry(name).or_insert_with(|| refusal(status, &problem));
        }
    }
    responses.insert(
        "Problem".to_owned(),
        json!({
            "description": "Why not, what became of the request, and what to do next.",
            "content": { CONTENT_TYPE: { "schema": problem } },
        }),
    );
    let document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "steadfast",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "A strongly consistent cache. Bodies of keys are raw bytes; everything \
                            else is JSON, and every error a problem (RFC 9457).",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "servers": [{ "url": "http://127.0.0.1:7301", "description": "A node; any takes any request." }],
        // Without a token at the nodes none is needed.
        "security": [{}, { "token": [] }, { "password": [] }],
        "tags": [
            { "name": "keys", "description": "Keys and their values." },
            { "name": "channels", "description": "Publish and subscribe." },
            { "name": "cluster", "description": "Nodes and shards, and changes of them." },
            { "name": "node", "description": "The node that is asked." },
        ],
        "paths": paths,
        "components": {
            "parameters": parameters::all(),
            "headers": headers::all(),
            "responses": responses,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer" },
                "password": { "type": "http", "scheme": "basic" },
            },
            "schemas": schemas.definitions(),
        },
    });
    let mut text = serde_json::to_string_pretty(&document).expect("JSON becomes text");
    text.push('\n');
    text
}

/// Returns the statuses of a route's problems: its own, and those that any request can meet.
fn statuses(route: &Route) -> BTreeSet<u16> {
    route.problems.iter().copied().chain([401, 403, 414, 429, 431, 500]).collect()
}

/// Describes the problems of a status, with their codes.
fn refusal(status: u16, problem: &Value) -> Value {
    let codes = CODES.iter().filter(|code| code.statuses.contains(&status));
    let codes = codes.map(|code| format!("- `{}`: {}", code.name, code.means)).collect::<Vec<_>>();
    json!({
        "description": format!("`code` says why:\n\n{}", codes.join("\n")),
        "headers": headers::of_problem(status),
        "content": { CONTENT_TYPE: { "schema": problem } },
    })
}

/// Returns what a route is about.
fn tag(route: &Route) -> &'static str {
    const KEYS: [&str; 9] = [
        "/v1/kv",
        "/v1/incr",
        "/v1/txn",
        "/v1/command",
        "/v1/mget",
        "/v1/batch",
        "/v1/export",
        "/v1/import",
        "/v1/watch",
    ];
    const CLUSTER: [&str; 9] = [
        "/v1/users",
        "/v1/roles",
        "/v1/cluster",
        "/v1/cache",
        "/v1/eviction",
        "/v1/namespaces",
        "/v1/shards",
        "/v1/placement",
        "/v1/operations",
    ];
    let is_in = |paths: &[&str]| paths.iter().any(|path| route.path.starts_with(path));
    match () {
        () if is_in(&KEYS) => "keys",
        () if is_in(&CLUSTER) => "cluster",
        () if is_in(&["/v1/publish", "/v1/subscribe"]) => "channels",
        () => "node",
    }
}

fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    // What is no JSON is told to be bytes or text: without a schema, clients are made without it.
    let (bytes, text) = (
        json!({ "schema": { "type": "string", "format": "binary" } }),
        json!({ "schema": { "type": "string" } }),
    );
    let mut operation =
        json!({ "operationId": route.name, "tags": [tag(route)], "summary": route.summary });
    if !route.parameters.is_empty() {
        let each = route.parameters.iter();
        operation["parameters"] =
            each.map(|name| json!({ "$ref": format!("#/components/parameters/{name}") })).collect();
    }
    let body = match route.body {
        Body::None => None,
        Body::Bytes => Some(json!({ "application/octet-stream": bytes })),
        Body::Lines => Some(json!({ NDJSON: bytes })),
        Body::Json(schema) => {
            let schema = schema(&mut schemas.requests).to_value();
            Some(json!({ "application/json": { "schema": schema } }))
        }
    };
    if let Some(content) = body {
        // An empty message is one, too.
        let required = route.name != "publish";
        operation["requestBody"] = json!({ "required": required, "content": content });
    }
    let mut responses = Map::new();
    for (status, what, answer) in route.answers {
        let mut response =
            json!({ "description": what, "headers": headers::of_answer(route, *status) });
        let content = match answer {
            Answer::Empty => None,
            Answer::Bytes => Some(json!({ "application/octet-stream": bytes })),
            Answer::Text => Some(json!({ "text/plain": text })),
            Answer::Lines => Some(json!({ NDJSON: bytes })),
            Answer::Events(schema) => {
                // OpenAPI 3.1 has no keyword for the items of a stream.
                let mut stream = text.clone();
                stream["x-itemSchema"] = schema(&mut schemas.answers).to_value();
                Some(json!({ NDJSON: stream, EVENT_STREAM: stream }))
            }
            Answer::Metrics => Some(json!({
                Format::Prometheus.content_type(): text,
                Format::OpenMetrics.content_type(): text,
            })),
            Answer::Json(schema) => {
                let schema = schema(&mut schemas.answers).to_value();
                Some(json!({ "application/json": { "schema": schema } }))
            }
        };
        if let Some(content) = content {
            response["content"] = content;
        }
        responses.insert(status.to_string(), response);
    }
    for status in statuses(route) {
        let problem = format!("#/components/responses/Problem{status}");
        responses.insert(status.to_string(), json!({ "$ref": problem }));
    }
    responses.insert("default".to_owned(), json!({ "$ref": "#/components/responses/Problem" }));
    operation["responses"] = responses.into();
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMITTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/openapi.json");

    #[test]
    fn the_document_in_docs_is_this_one() {
        let now = render();
        if std::env::var_os("STEADFAST_TEST_WRITE").is_some() {
            std::fs::write(COMMITTED, &now).expect("the repository can be written");
        }
        let committed = std::fs::read_to_string(COMMITTED).unwrap_or_default();
        let hint = "STEADFAST_TEST_WRITE=1 cargo test the_document_in_docs_is_this_one";
        assert!(committed == now, "docs/openapi.json is old: {hint}");
    }

    #[test]
    fn every_reference_leads_somewhere() {
        let document: Value = serde_json::from_str(&render()).expect("JSON");
        let text = document.to_string();
        for rest in text.split("\"$ref\":\"#").skip(1) {
            let pointer = rest.split('"').next().unwrap_or_default();
            assert!(document.pointer(pointer).is_some(), "{pointer} leads nowhere");
        }
    }

    /// The tables of `docs/http.md` name each route as `` `METHOD /path` ``.
    #[test]
    fn each_route_of_the_text_is_here_and_each_here_in_the_text() {
        let text = include_str!("../../../docs/http.md");
        let named = |method: &str, path: &str| {
            ROUTES.iter().any(|route| route.path == path && route.method == method)
        };
        for row in text.lines().filter_map(|line| line.strip_prefix("| `")) {
            let Some((method, path)) = row.split('`').next().and_then(|name| name.split_once(' '))
            else {
                continue;
            };
            if path.starts_with('/') {
                assert!(named(method, path), "{method} {path} is not in ROUTES");
            }
        }
        for route in ROUTES {
            let name = format!("{} {}", route.method, route.path);
            let head = route.method == "HEAD";
            assert!(head || text.contains(&name), "docs/http.md lacks {name}");
        }
    }
}
