//! The bundle: one JSON file with what a bug report needs.
//!
//! Nothing is redacted. It is made only of routes that return no secret, key or value, which rules out the slow log,
//! clients, sessions, users, namespaces and top keys.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use futures_util::future::join_all;
use serde_json::{Value, json};
use steadfast_client::api::health::{HealthFacts, NodeFacts};
use steadfast_client::{Client, ClientError};

use crate::command::error::CliError;
use crate::output::doctor::DoctorReport;

/// What each node is asked for besides its metrics: the field in the file for bug reports, and the route.
const ROUTES: [(&str, &str); 7] = [
    ("diagnostics", "/v1/diagnostics"),
    ("cluster", "/v1/cluster"),
    ("nodes", "/v1/cluster/nodes"),
    ("shards", "/v1/cluster/shards"),
    ("history", "/v1/operations"),
    ("activity", "/v1/activity"),
    ("eviction", "/v1/eviction"),
];

pub(super) async fn write_bundle(path: &Path, client: &Client, facts: &HealthFacts) -> Result<(), CliError> {
    let report = DoctorReport { examination: facts.examine(), bundle: None };
    let bundle = json!({
        "client_version": env!("CARGO_PKG_VERSION"),
        "doctor": report.to_json(),
        "status": facts.status,
        "nodes": join_all(facts.nodes.iter().map(|node| collect_node(client, node))).await,
    });
    write_private_file(path, format!("{bundle:#}\n").as_bytes()).map_err(|error| {
        let advice = if error.kind() == io::ErrorKind::AlreadyExists {
            "remove it, or name another with --bundle FILE"
        } else {
            "name a writable file with --bundle FILE"
        };
        CliError::usage(format!("the bundle {} was not written: {error}", path.display()), advice)
    })
}

/// Collects a node's responses for the file for bug reports. An error takes the place of a missing response.
async fn collect_node(client: &Client, node: &NodeFacts) -> Value {
    let or_error =
        |part: Result<Value, ClientError>| part.unwrap_or_else(|error| json!({ "error": error.to_string() }));
    let mut object = json!({ "node": node.view.node, "endpoint": node.endpoint });
    for (field, path) in ROUTES {
        object[field] = or_error(client.get_json_at(&node.endpoint, path).await);
    }
    object["metrics"] = or_error(client.metrics_at(&node.endpoint).await.map(|text| text.lines().collect()));
    object
}

fn write_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    // Part of a bundle would only be in the way of the next attempt.
    file.write_all(bytes).or_else(|error| fs::remove_file(path).and(Err(error)))
}
