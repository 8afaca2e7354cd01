//! A node's facts for `steadfast doctor`.

use axum::extract::Request;
use axum::http::StatusCode;

use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::query::QueryParams;
use crate::http::response::{HttpHandlerResult, json_response};

pub(in crate::http) async fn handle_diagnostics(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    QueryParams::parse(request.uri(), &[])?;
    Ok(json_response(StatusCode::OK, &app.diagnostics.gather(&app.node).await))
}
