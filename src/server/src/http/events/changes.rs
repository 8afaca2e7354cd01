//! `GET /v1/changes`: the keys that have changed since a position.

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_client::api::key::to_key64;
use steadfast_client::api::watch::ChangesAnswer;
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_service::events::watch::changes::ConfirmedChanges;
use tokio::time::Instant;

use super::watch::KNOWN_PARAMETERS;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};

pub(in crate::http) async fn handle_changes(
    app: &HttpSharedState,
    _caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, _body) = request.into_parts();
    let query = QueryParams::parse(&head.uri, &KNOWN_PARAMETERS)?;
    let prefix = query.parse_bytes_param(QueryParam::Prefix, QueryParam::Prefix64)?.unwrap_or_default();
    let db = query.db()?.unwrap_or_default();
    let deadline = Instant::now() + query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    let after = query.get(QueryParam::After);
    // The position of another cluster is no error, so that a cache outlives a restore.
    let is_position = |text: &str| !text.is_empty() && text.bytes().all(|byte| b"0123456789abcdef._-".contains(&byte));
    if !after.is_none_or(is_position) {
        let hint = "send the position of the previous response unchanged, or none";
        return Err(ErrorCode::BadParameter.with_hint("`after` is not a position".to_owned(), hint));
    }
    let changes = app.node.events().changes_since(db, &prefix, after, deadline).await;
    let ConfirmedChanges { keys, position } = changes.map_err(|refusal| {
        request_error_to_problem(&RequestError::NotApplied(refusal), RequestKind::Read, &app.node.status().cluster())
    })?;
    let keys64 = keys.iter().flatten().map(|key| to_key64(key)).collect();
    Ok(json_response(StatusCode::OK, &ChangesAnswer { keys64, complete: keys.is_some(), position }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::fixture::run_test_on_in_memory_http;

    #[test]
    fn changes_name_every_key_or_admit_that_they_cannot() {
        run_test_on_in_memory_http(3, async |connection| {
            let poll = async |after: &str| {
                let text = connection.request_text("writer", &format!("GET /v1/changes?prefix=app:{after}"), "").await;
                let answer: ChangesAnswer = serde_json::from_str(&text).expect(&text);
                (answer.complete.then_some(answer.keys64), format!("&after={}", answer.position))
            };
            assert_eq!(poll("&after=1-1-1-00000000").await.0, None, "a foreign position");
            let (keys, start) = poll("").await;
            assert_eq!(keys, None);
            for key in ["app:a", "app:b", "app:a", "secret", "app:elsewhere?db=1"] {
                connection.request_text("admin", &format!("PUT /v1/kv/{key}"), "v").await;
            }
            let (keys, written) = poll(&start).await;
            assert_eq!(keys, Some(vec![to_key64(b"app:a"), to_key64(b"app:b")]));
            assert_eq!(poll(&written).await.0, Some(vec![]));
            let wider = connection.send_request(Some("writer"), "GET /v1/changes?prefix=app", "").await;
            assert_eq!(wider.status(), 403, "it would not be told of some keys");
        });
    }
}
