//! `GET /v1/export` and `POST /v1/import`: all keys as NDJSON.
//!
//! Both use the normal request path in bounded steps: an export lists page by page, an import
//! issues puts. So neither is a snapshot or a transaction, and neither blocks other requests.
//!
//! ```text
//!   export   page -> lines -> the client takes them -> next page
//!   import   lines -> window -> puts, all at once -> their answers -> next window
//! ```
//!
//! 1. All lines up to the one that a response or an error names are imported.
//! 2. Later lines had no effect, unless the outcome is `unknown`. No line is retried automatically,
//!    because that could overwrite concurrent writes.
//! 3. An export without its end mark is truncated.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::HeaderName;
use steadfast_client::api::header;

pub(super) use self::export::stream_export;
use super::app::{HttpConnectionContext, HttpSharedState};
use super::problem;
use super::response::HttpHandlerResult;

mod export;
mod import;
mod large;

const IMPORT_LINES: HeaderName = HeaderName::from_static(header::IMPORT_LINES);

pub(super) async fn handle_import(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let budget = Arc::clone(&app.capacity.memory.http_imports);
    let _running = app.node.status().track_running_import();
    let imported = import::run_import(&app.node, caller.stopping.clone(), budget, request).await;
    Ok(imported.unwrap_or_else(|stopped| {
        let mut response = problem::problem_response(&stopped.problem);
        response.headers_mut().insert(IMPORT_LINES, stopped.lines.into());
        response
    }))
}
