//! Request parsing shared by the routes that change a cluster setting.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use serde::de::DeserializeOwned;
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use tokio::time::Instant;

use crate::http::app::App;
use crate::http::problem::no_cluster;
use crate::http::query::{Name, Query};
use crate::http::{auth, body};

/// Longest body.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Validates the request head and returns the deadline.
pub(super) fn begin(app: &App, uri: &Uri, headers: &HeaderMap) -> Result<Instant, Box<Problem>> {
    auth::check_origin(headers)?;
    let timeout = Query::parse(uri, &[Name::Timeout])?.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    app.node.cluster().ok_or_else(no_cluster)?;
    Ok(Instant::now() + timeout)
}

/// Reads a JSON body and returns it with the deadline.
pub(super) async fn read<T: DeserializeOwned>(
    app: &App,
    request: Request,
    example: &str,
) -> Result<(T, Instant), Box<Problem>> {
    let (head, body) = request.into_parts();
    let deadline = begin(app, &head.uri, &head.headers)?;
    body::check_json(&head.headers, example)?;
    body::check_length(&head.headers, BODY_BYTES_MAX)?;
    let bytes = body::read(body, BODY_BYTES_MAX, deadline).await?;
    Ok((body::parse_json(&bytes, example)?, deadline))
}
