//! `POST /v1/delete-prefix`: deletes the keys that begin with a prefix, in all shards.
//!
//! It has its own path and a JSON body, so that no mistyped request for one key deletes many.

use axum::extract::Request;
use axum::http::StatusCode;
use bytes::Bytes;
use steadfast_client::api::key::parse_text_or_base64;
use steadfast_client::api::prefix::{DeletePrefixAnswer, DeletePrefixRequest, PATH};
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_service::keys::all_keys::{DeletePrefixError, PrefixDeletion};
use steadfast_service::modifiers::WriteModifiers;
use tokio::time::Instant;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::modifiers::parse_idempotency_key;
use super::problem::{ErrorCode, RequestKind, request_error_to_problem};
use super::query::{QueryParam, QueryParams};
use super::response::{HttpHandlerResult, json_response, write_outcome_label};
use super::{auth, body, list};
use crate::access::ClientLogin;

/// Maximum body size, with room for JSON escapes.
const BODY_BYTES_MAX: usize = 8 * limits::KEY_BYTES_MAX;

const EXAMPLE: &str = "send {\"prefix\": \"cart/\"} as application/json";

pub(super) async fn handle_delete_prefix(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    body::require_json_type(&head.headers, EXAMPLE)?;
    list::require_proxy_route_mode(&head.headers)?;
    let query = QueryParams::parse(&head.uri, &[QueryParam::Db, QueryParam::Timeout])?;
    let db = query.db()?.unwrap_or_default();
    let deadline = started + query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    body::check_length_and_encoding(&head.headers, BODY_BYTES_MAX)?;
    let idempotency_key = parse_idempotency_key(&head.headers, None)?;
    let node = app.node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
    let prefix = parse_prefix_body(&body::read_body(body, BODY_BYTES_MAX, deadline).await?)?;
    // Checked first, so that a denial is logged only as one: those lines are rate-limited.
    app.node
        .keys()
        .authorize_delete_prefix(db, &prefix)
        .map_err(|denied| ErrorCode::Forbidden.with_detail(denied.to_string()))?;

    let default = || ClientLogin::as_default_user(&app.node, caller.client.address).into();
    let login = app.login.clone().unwrap_or_else(default);
    // The prefix is not logged: it may be a whole key.
    let mut change = app.authenticator.audit.begin_change(&login.actor, format!("POST {PATH}"));
    match node.keys().delete_prefix(PrefixDeletion::new(Some(db), prefix.clone()), deadline).await {
        Ok(deleted) => {
            change.outcome = "applied";
            change.detail = Some(format!("deleted {deleted} keys"));
            Ok(json_response(StatusCode::OK, &DeletePrefixAnswer { deleted, complete: true }))
        }
        Err(error) => {
            let problem = prefix_error_to_problem(app, &error);
            change.outcome = write_outcome_label(problem.status);
            Err(problem)
        }
    }
}

fn parse_prefix_body(bytes: &[u8]) -> Result<Bytes, Box<Problem>> {
    let DeletePrefixRequest { prefix, prefix64 } = body::parse_json_object(bytes, EXAMPLE)?;
    let refuse = |detail: String| ErrorCode::BadKey.with_title("Invalid prefix", detail, EXAMPLE);
    let prefix = parse_text_or_base64(prefix, prefix64, "prefix").map_err(refuse)?;
    match prefix.len() {
        0 => Err(refuse("it is empty; to delete all keys, use FLUSHALL on the Redis port".into())),
        1..=limits::KEY_BYTES_MAX => Ok(prefix),
        bytes => Err(refuse(format!("it has {bytes} bytes; keys have at most {}", limits::KEY_BYTES_MAX))),
    }
}

fn prefix_error_to_problem(app: &HttpSharedState, error: &DeletePrefixError) -> Box<Problem> {
    match error {
        DeletePrefixError::NotApplied(error) => {
            request_error_to_problem(error, RequestKind::Write, &app.node.status().cluster())
        }
        DeletePrefixError::Interrupted(error) => {
            let title = "Some keys may have been deleted";
            let hint = "the same request deletes the rest, including keys written since";
            ErrorCode::OutcomeUnknown.with_title(title, error.to_string(), hint)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::http::fixture::{HttpTestConnection, run_test_on_in_memory_http};
    use crate::http::router::respond;

    const MANY: usize = 500;

    async fn post_delete_prefix(connection: &HttpTestConnection, user: &str, query: &str, body: &str) -> Value {
        let response = connection.request_text(user, &format!("POST {PATH}{query}"), body).await;
        serde_json::from_str(&response).unwrap()
    }

    /// Stores `MANY` keys of one slot under `app:a/`, and these others.
    async fn fill_keys(connection: &HttpTestConnection, others: &[&str]) {
        let pairs = (0..MANY).flat_map(|n| [format!("app:a/{{x}}{n}"), "v".to_owned()]);
        let mset: Value = std::iter::once("MSET".to_owned()).chain(pairs).collect();
        let stored = connection.request_text("admin", "POST /v1/command", &mset.to_string()).await;
        assert!(stored.contains("OK"), "{stored}");
        for key in others {
            connection.request_text("admin", &format!("PUT /v1/kv/{key}"), "v").await;
        }
    }

    async fn stored_keys(connection: &HttpTestConnection) -> Vec<Value> {
        let page = connection.request_text("admin", "GET /v1/kv", "").await;
        let page: Value = serde_json::from_str(&page).unwrap();
        page["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect()
    }

    #[test]
    fn delete_prefix_covers_all_shards_and_spares_neighbours() {
        run_test_on_in_memory_http(3, async |connection| {
            let inside = ["app:a/1", "app:a/2", "app:a/3", "app:a/4", "app:a/%FF"];
            let outside = ["app:a", "app:a.", "app:a0", "other:app:a/1"];
            fill_keys(connection, &[&inside[..], &outside].concat()).await;
            let binary = post_delete_prefix(connection, "writer", "", r#"{"prefix64": "YXBwOmEv_w"}"#).await;
            assert_eq!(binary, json!({ "deleted": 1, "complete": true }));
            for deleted in [MANY + 4, 0] {
                let response = post_delete_prefix(connection, "writer", "", r#"{"prefix": "app:a/"}"#).await;
                assert_eq!(response, json!({ "deleted": deleted, "complete": true }));
            }
            assert_eq!(stored_keys(connection).await, outside);
        });
    }

    #[test]
    fn a_repeated_deletion_spares_what_was_stored_in_between() {
        run_test_on_in_memory_http(3, async |connection| {
            for _ in 0..2 {
                connection.request_text("admin", "PUT /v1/kv/app:1", "v").await;
                let response = post_delete_prefix(connection, "writer", " clear-7", r#"{"prefix": "app:"}"#).await;
                assert_eq!(response, json!({ "deleted": 1, "complete": true }));
            }
            assert_eq!(stored_keys(connection).await, ["app:1"]);
        });
    }

    #[test]
    fn delete_prefix_completes_when_time_is_short() {
        run_test_on_in_memory_http(1, async |connection| {
            fill_keys(connection, &[]).await;
            let response = post_delete_prefix(connection, "writer", "?timeout=400ms", r#"{"prefix": "app:"}"#);
            assert_eq!(response.await, json!({ "deleted": MANY, "complete": true }));
        });
    }

    #[test]
    fn delete_prefix_refuses_invalid_and_forbidden_prefixes() {
        run_test_on_in_memory_http(1, async |connection| {
            fill_keys(connection, &["apple"]).await;
            let long = json!({ "prefix": "a".repeat(limits::KEY_BYTES_MAX + 1) }).to_string();
            for (user, body, code, detail) in [
                ("admin", r#"{"prefix": ""}"#, "bad-key", "FLUSHALL"),
                ("admin", r#"{"prefix64": ""}"#, "bad-key", "FLUSHALL"),
                ("admin", "{}", "bad-key", "missing"),
                ("admin", &long, "bad-key", "1025 bytes"),
                ("admin", r#"{"prefix": "a", "prefix64": "YQ"}"#, "bad-key", "contradict"),
                ("admin", r#"{"prefix": "a", "dry_run": true}"#, "bad-json", "dry_run"),
                ("writer", r#"{"prefix": "app"}"#, "forbidden", "keys"),
                ("reader", r#"{"prefix": "app:"}"#, "forbidden", "keys"),
                ("other", r#"{"prefix": "app:"}"#, "forbidden", "keys"),
            ] {
                let problem = post_delete_prefix(connection, user, "", body).await;
                assert_eq!([&problem["code"], &problem["outcome"]], [code, "not_applied"]);
                assert!(problem["detail"].as_str().unwrap().contains(detail), "{problem}");
            }
            let local = Request::post(PATH)
                .header("authorization", "Bearer admin")
                .header("content-type", "application/json")
                .header("steadfast-route", "local");
            let local = local.body(r#"{"prefix": "app:"}"#.into()).unwrap();
            let refused = Box::pin(respond(&connection.app, &connection.caller, local)).await;
            assert_eq!(refused.status(), 400);
            assert_eq!(stored_keys(connection).await.len(), MANY + 1);
        });
    }
}
