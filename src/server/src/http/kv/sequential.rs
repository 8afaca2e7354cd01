//! `POST /v1/kv?prefix=`: sequential keys.

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::text_or_base64;
use steadfast_client::api::session::SequentialKey;
use steadfast_codec::limits;
use steadfast_codec::types::Key;
use tokio::time::Instant;

use super::request::{parse_ttl, reject_content_range};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::http::{auth, body};

pub(in crate::http) async fn handle_put(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    use QueryParam::{Db, Prefix, Prefix64, Sequence, Session, Timeout, Ttl};
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let query = QueryParams::parse(&head.uri, &[Db, Prefix, Prefix64, Sequence, Session, Timeout, Ttl])?;
    let deadline = Instant::now() + query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    let ttl = query.get(Ttl).map(parse_ttl).transpose()?;
    let prefix = query.parse_bytes_param(Prefix, Prefix64)?.and_then(|prefix| Key::try_from(prefix).ok());
    let missing = || ErrorCode::BadKey.with_hint("a sequential key needs a prefix", "POST /v1/kv?prefix=queue/");
    let prefix = prefix.ok_or_else(missing)?.in_db(query.db()?.unwrap_or_default());
    reject_content_range(&head.headers)?;
    body::reject_content_encoding(&head.headers)?;
    let value = body::read_value(body, &app.node, deadline).await?;
    let stored = app.node.keys().put_sequential(prefix, value, ttl, deadline).await;
    let (key, revision) =
        stored.map_err(|it| request_error_to_problem(&it, RequestKind::Write, &app.node.status().cluster()))?;
    let (key, key64) = text_or_base64(key.as_bytes());
    Ok(json_response(StatusCode::CREATED, &SequentialKey { key, key64, revision: Exact(revision.0) }))
}
