//! Namespaces: key prefixes with settings of their own.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use steadfast_cli::api::namespace::{NamespaceRequest, NamespaceView, NamespacesView};
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::eviction::NoPolicy;
use steadfast_state::entry::namespace::{Namespace, NamespaceError, Namespaces};

use super::setting;
use super::users::names;
use crate::config::Size;
use crate::http::app::{App, Caller};
use crate::http::auth::audited;
use crate::http::kv;
use crate::http::problem::{ErrorCode, RequestKind, request_error};
use crate::http::response::{Handled, json};

const EXAMPLE: &str =
    "send {\"prefix\": \"page:\", \"quota\": \"1GiB\", \"policy\": \"lru\"} as application/json";
const HINT: &str = "see `steadfast namespace list` and `steadfast namespace set --help`";
const UNKNOWN_HINT: &str = "repeat the request; a change that `steadfast namespace list` shows reaches each shard once it has a leader";

/// Shows the namespaces, as this node knows them.
pub(in crate::http) fn show(app: &App) -> Handled {
    Ok(answer(&app.node.namespaces()))
}

/// Creates or replaces a namespace.
pub(in crate::http) async fn set(app: &App, _: &Caller, request: Request) -> Handled {
    let [name, _] = names(&request);
    let (asked, deadline) = setting::read(app, request, EXAMPLE).await?;
    let namespace = parse(name, &asked)?;
    let edited = app.node.edit_namespaces(|all| all.set(namespace.clone()), deadline).await;
    Ok(audited(outcome(app, edited)?, serde_json::json!(asked).to_string()))
}

/// Deletes a namespace.
pub(in crate::http) async fn delete(app: &App, _: &Caller, request: Request) -> Handled {
    let [name, _] = names(&request);
    let deadline = setting::begin(app, request.uri(), request.headers())?;
    outcome(app, app.node.edit_namespaces(|all| all.delete(&name), deadline).await)
}

fn parse(name: String, asked: &NamespaceRequest) -> Result<Namespace, Box<Problem>> {
    let prefix = asked.prefix.strip_suffix('*').unwrap_or(&asked.prefix);
    if asked.prefix.is_empty() || prefix.contains('*') || limits::TEXT_BYTES_MAX < prefix.len() {
        let max = limits::TEXT_BYTES_MAX;
        return Err(invalid(format!(
            "a prefix must be 1 to {max} bytes, with `*` only at the end"
        )));
    }
    let size = |text: &str| match text.parse().map_err(invalid)? {
        Size(0) => Err(invalid("a size of 0 allows nothing; omit it for no limit".to_owned())),
        Size(bytes) => Ok(bytes),
    };
    let policy = asked.policy.as_deref().map(str::parse).transpose();
    Ok(Namespace {
        name,
        prefix: prefix.to_owned(),
        quota_bytes: asked.quota.as_deref().map(size).transpose()?,
        policy: policy.map_err(|error: NoPolicy| invalid(error.to_string()))?,
        default_ttl: asked.default_ttl.as_deref().map(kv::ttl).transpose()?,
        value_bytes_max: asked.max_value.as_deref().map(size).transpose()?,
    })
}

fn invalid(detail: String) -> Box<Problem> {
    ErrorCode::BadNamespace.with_hint(detail, HINT)
}

fn outcome(app: &App, edited: Result<Result<Namespaces, NamespaceError>, RequestError>) -> Handled {
    match edited {
        Ok(Ok(all)) => Ok(answer(&all)),
        Ok(Err(error @ NamespaceError::NotFound(_))) => {
            Err(ErrorCode::NoSuchName.with_hint(error.to_string(), HINT))
        }
        Ok(Err(error)) => Err(invalid(error.to_string())),
        Err(error) => {
            let mut problem = request_error(&error, RequestKind::Write, &app.node.status());
            if matches!(error, RequestError::Unknown(_)) {
                problem.hint = Some(UNKNOWN_HINT.to_owned());
            }
            Err(problem)
        }
    }
}

fn answer(all: &Namespaces) -> Response {
    let view = |it: &Namespace| NamespaceView {
        prefix: format!("{}*", it.prefix),
        quota_bytes: it.quota_bytes,
        policy: it.policy.map(|policy| policy.to_string()),
        default_ttl_ms: it.default_ttl.map(|ttl| ttl.0),
        max_value_bytes: it.value_bytes_max,
    };
    let namespaces = all.list().iter().map(|it| (it.name.clone(), view(it))).collect();
    json(StatusCode::OK, &NamespacesView { namespaces })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use steadfast_state::entry::eviction::Policy;

    use super::*;

    #[test]
    fn namespace_settings_are_parsed_or_refused() {
        let parsed = |body: Value| parse("n".into(), &serde_json::from_value(body).unwrap());
        let good = parsed(json!({"prefix": "a*", "quota": "1KiB", "policy": "lru"})).unwrap();
        assert_eq!(
            (&*good.prefix, good.quota_bytes, good.policy),
            ("a", Some(1024), Some(Policy::AllKeysLru))
        );
        let long = "a".repeat(limits::TEXT_BYTES_MAX + 1);
        for (field, bad) in [
            ("prefix", ""),
            ("prefix", "a*b"),
            ("prefix", &long),
            ("quota", "0"),
            ("max_value", "1kb"),
            ("policy", "mru"),
            ("default_ttl", "0s"),
        ] {
            let mut body = json!({"prefix": "a"});
            body[field] = bad.into();
            assert_eq!(parsed(body).unwrap_err().status, 400, "{field} {bad}");
        }
    }
}
