//! What handlers return, and what a response says of its request.

use axum::body::Body;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use steadfast_client::api::problem::Problem;

/// A handler's result. The router renders the problem.
pub(super) type HttpHandlerResult = Result<Response, Box<Problem>>;

pub(super) fn json_response(status: StatusCode, value: &impl Serialize) -> Response {
    let mut body = serde_json::to_vec(value).expect("the wire types have only strings and numbers");
    // The buffer may wait for a slow reader, so release its spare capacity.
    body.shrink_to_fit();
    encoded_json_response(status, body)
}

pub(super) fn encoded_json_response(status: StatusCode, body: impl Into<Body>) -> Response {
    let headers = [("content-type", "application/json"), ("cache-control", "no-store")];
    (status, headers, body.into()).into_response()
}

pub(super) fn is_mutating(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Returns the outcome that a status implies for a write.
pub(super) fn write_outcome_label(status: u16) -> &'static str {
    match status {
        200..300 => "applied",
        500 | 504 => "unknown",
        _ => "not_applied",
    }
}
