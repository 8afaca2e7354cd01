//! Request parsing shared by the routes that change a cluster setting.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use serde::de::DeserializeOwned;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use tokio::time::Instant;

use crate::http::app::HttpSharedState;
use crate::http::problem::{ErrorCode, no_cluster};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::{auth, body};

const BODY_BYTES_MAX: usize = 64 << 10;

/// Validates the request head and returns the deadline.
pub(super) fn check_head_and_get_deadline(
    app: &HttpSharedState,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<Instant, Box<Problem>> {
    auth::check_origin(headers)?;
    parse_deadline(app, uri)
}

/// Returns the deadline that the query's `timeout` sets. Fails on a node that is in no cluster.
pub(super) fn parse_deadline(app: &HttpSharedState, uri: &Uri) -> Result<Instant, Box<Problem>> {
    let timeout = QueryParams::parse(uri, &[QueryParam::Timeout])?.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    app.node.cluster_id().ok_or_else(no_cluster)?;
    Ok(Instant::now() + timeout)
}

/// Reads a JSON body and returns it with the deadline.
pub(super) async fn read_json_request<T: DeserializeOwned>(
    app: &HttpSharedState,
    request: Request,
    example: &str,
) -> Result<(T, Instant), Box<Problem>> {
    read_json_request_up_to(app, request, example, BODY_BYTES_MAX).await
}

pub(super) async fn read_json_request_up_to<T: DeserializeOwned>(
    app: &HttpSharedState,
    request: Request,
    example: &str,
    bytes_max: usize,
) -> Result<(T, Instant), Box<Problem>> {
    let (head, body) = request.into_parts();
    let deadline = check_head_and_get_deadline(app, &head.uri, &head.headers)?;
    body::require_json_type(&head.headers, example)?;
    body::check_length_and_encoding(&head.headers, bytes_max)?;
    let bytes = body::read_body(body, bytes_max, deadline).await?;
    Ok((body::parse_json_object(&bytes, example)?, deadline))
}

/// Replaces the parser's message about a body that has passwords, since it may quote one.
pub(super) fn without_quotes(mut problem: Box<Problem>, expected: &str) -> Box<Problem> {
    if problem.code == ErrorCode::BadJson.spec().name {
        expected.clone_into(&mut problem.detail);
    }
    problem
}
