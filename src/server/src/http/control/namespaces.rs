//! Namespaces: key prefixes with settings of their own.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use steadfast_client::api::namespace::{NamespaceRequest, NamespaceView, NamespacesView};
use steadfast_client::api::problem::Problem;
use steadfast_codec::{CollectMap, Feature, limits};
use steadfast_config::ByteSizeSetting;
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::eviction::UnknownPolicyError;
use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceError, NamespaceTable};

use super::setting;
use super::users::names_from_path;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth::with_audit_detail;
use crate::http::kv;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};

const EXAMPLE: &str = "send {\"prefix\": \"page:\", \"quota\": \"1GiB\", \"policy\": \"lru\"} as application/json";
const HINT: &str = "see `steadfast namespace list` and `steadfast namespace set --help`";
const UNKNOWN_HINT: &str =
    "repeat the request; a change that `steadfast namespace list` shows reaches each shard once it has a leader";

/// Shows the namespaces, as this node knows them. A user sees those in which it may store keys, whose limits it meets.
pub(in crate::http) fn handle_list_namespaces(app: &HttpSharedState) -> HttpHandlerResult {
    let rights = app
        .node
        .caller_rights_if_restricted()
        .map_err(|denied| request_error_to_problem(&denied.into(), RequestKind::Read, &app.node.status().cluster()))?;
    let is_shown = |namespace: &&NamespaceConfig| {
        let prefix = namespace.prefix.as_bytes();
        rights.as_ref().is_none_or(|rights| rights.may_write_under(prefix))
    };
    Ok(namespaces_response(app.node.settings().namespaces().list().iter().filter(is_shown)))
}

/// Creates or replaces a namespace.
pub(in crate::http) async fn handle_set_namespace(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [name, _] = names_from_path(&request);
    let (asked, deadline) = setting::read_json_request(app, request, EXAMPLE).await?;
    let namespace = parse_namespace(name, &asked)?;
    let set = |all: &mut NamespaceTable| {
        // One that has held only in database 0 must not begin to evict the keys of others.
        let before = all.list().iter().find(|it| it.name == namespace.name).map(|it| it.covers_all_databases);
        let covers_all_databases = before.unwrap_or_else(|| app.node.cluster_has(Feature::NamespacesInAllDatabases));
        all.set(NamespaceConfig { covers_all_databases, ..namespace.clone() })
    };
    let edited = app.node.settings().edit_namespaces(&set, deadline).await;
    Ok(with_audit_detail(edit_result_to_response(app, edited)?, serde_json::json!(asked).to_string()))
}

pub(in crate::http) async fn handle_delete_namespace(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [name, _] = names_from_path(&request);
    let deadline = setting::check_head_and_get_deadline(app, request.uri(), request.headers())?;
    edit_result_to_response(app, app.node.settings().edit_namespaces(&|all| all.delete(&name), deadline).await)
}

fn parse_namespace(name: String, asked: &NamespaceRequest) -> Result<NamespaceConfig, Box<Problem>> {
    let prefix = asked.prefix.strip_suffix('*').unwrap_or(&asked.prefix);
    if asked.prefix.is_empty() || prefix.contains('*') || limits::TEXT_BYTES_MAX < prefix.len() {
        let max = limits::TEXT_BYTES_MAX;
        return Err(invalid_namespace_error(format!("a prefix must be 1 to {max} bytes, with `*` only at the end")));
    }
    let size = |text: &str| match text.parse().map_err(invalid_namespace_error)? {
        ByteSizeSetting(0) => {
            Err(invalid_namespace_error("a size of 0 allows nothing; omit it for no limit".to_owned()))
        }
        ByteSizeSetting(bytes) => Ok(bytes),
    };
    let policy = asked.policy.as_deref().map(str::parse).transpose();
    Ok(NamespaceConfig {
        name,
        prefix: prefix.to_owned(),
        quota_bytes: asked.quota.as_deref().map(size).transpose()?,
        policy: policy.map_err(|error: UnknownPolicyError| invalid_namespace_error(error.to_string()))?,
        default_ttl: asked.default_ttl.as_deref().map(kv::parse_ttl).transpose()?,
        value_bytes_max: asked.max_value.as_deref().map(size).transpose()?,
        covers_all_databases: false,
    })
}

fn invalid_namespace_error(detail: String) -> Box<Problem> {
    ErrorCode::BadNamespace.with_hint(detail, HINT)
}

fn edit_result_to_response(
    app: &HttpSharedState,
    edited: Result<Result<NamespaceTable, NamespaceError>, RequestError>,
) -> HttpHandlerResult {
    match edited {
        Ok(Ok(all)) => Ok(namespaces_response(all.list().iter())),
        Ok(Err(error @ NamespaceError::NotFound(_))) => Err(ErrorCode::NoSuchName.with_hint(error.to_string(), HINT)),
        Ok(Err(error)) => Err(invalid_namespace_error(error.to_string())),
        Err(error) => {
            let mut problem = request_error_to_problem(&error, RequestKind::Write, &app.node.status().cluster());
            if matches!(error, RequestError::Unknown(_)) {
                problem.hint = Some(UNKNOWN_HINT.to_owned());
            }
            Err(problem)
        }
    }
}

fn namespaces_response<'a>(shown: impl Iterator<Item = &'a NamespaceConfig>) -> Response {
    let view = |it: &NamespaceConfig| NamespaceView {
        prefix: format!("{}*", it.prefix),
        quota_bytes: it.quota_bytes,
        policy: it.policy.map(|policy| policy.to_string()),
        default_ttl_ms: it.default_ttl.map(|ttl| ttl.0),
        max_value_bytes: it.value_bytes_max,
        all_databases: it.covers_all_databases,
    };
    let namespaces = shown.map(|it| (it.name.clone(), view(it))).collect_map();
    json_response(StatusCode::OK, &NamespacesView { namespaces })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use steadfast_state::entry::eviction::EvictionPolicy;

    use super::*;

    #[test]
    fn namespace_settings_are_parsed_or_refused() {
        let parsed = |body: Value| parse_namespace("n".into(), &serde_json::from_value(body).unwrap());
        let good = parsed(json!({"prefix": "a*", "quota": "1KiB", "policy": "lru"})).unwrap();
        assert_eq!((&*good.prefix, good.quota_bytes, good.policy), ("a", Some(1024), Some(EvictionPolicy::AllKeysLru)));
        let long = "a".repeat(limits::TEXT_BYTES_MAX + 1);
        for (field, bad) in [
            ("prefix", ""),
            ("prefix", "a*b"),
            ("prefix", &long),
            ("quota", "0"),
            ("max_value", "1kilo"),
            ("policy", "mru"),
            ("default_ttl", "0s"),
        ] {
            let mut body = json!({"prefix": "a"});
            body[field] = bad.into();
            assert_eq!(parsed(body).unwrap_err().status, 400, "{field} {bad}");
        }
    }
}
