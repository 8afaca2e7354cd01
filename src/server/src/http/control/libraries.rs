//! Function libraries, which imports from Redis bring.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_client::api::library::{LibraryAnswer, LibraryRequest};
use steadfast_codec::limits;
use steadfast_state::entry::library::FunctionLibraries;
use steadfast_state::failure::Failure;

use super::setting;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth::with_audit_detail;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};

const EXAMPLE: &str = "send {\"code\": \"#!lua name=lib\\n...\"} as application/json";
/// Longest body: the longest code of a library, with room for its escapes.
const BODY_BYTES_MAX: usize = 2 * limits::LIBRARIES_BYTES_MAX;

pub(in crate::http) async fn handle_load_library(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (LibraryRequest { code, if_absent }, deadline) =
        setting::read_json_request_up_to(app, request, EXAMPLE, BODY_BYTES_MAX).await?;
    let refuse = |why: Failure| ErrorCode::BadCommand.with_hint(why.to_string(), EXAMPLE);
    let code = code.to_bytes().ok_or_else(|| refuse("the code is not a string".into()))?;
    let (name, library) = app.node.settings().parse_library(code.into()).await.map_err(refuse)?;
    let stored = AtomicBool::new(false);
    let add = |all: &mut FunctionLibraries| {
        let keeps = if_absent && all.by_name.contains_key(&name);
        stored.store(!keeps, Relaxed);
        if keeps { Ok(()) } else { all.add(&name, &library, true) }
    };
    let edited = app.node.settings().edit_libraries(&add, deadline).await;
    edited
        .map_err(|error| request_error_to_problem(&error, RequestKind::Write, &app.node.status().cluster()))?
        .map_err(refuse)?;
    let answer = LibraryAnswer { name, stored: stored.into_inner() };
    Ok(with_audit_detail(json_response(StatusCode::OK, &answer), answer.name))
}
