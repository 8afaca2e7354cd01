//! Single-key routes: `/v1/kv/{key}`, `/v1/kv?key64=` and `/v1/incr/{key}`; also transactions and commands.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use futures_util::future::BoxFuture;
use steadfast_client::api::problem::{Problem, Retry};
use steadfast_lua::library::is_stand_in;
use steadfast_raft::node::api::{ForwardingMode, RequestError, WriteTimings};
use steadfast_service::Node;
use steadfast_service::keys::blocking::LongPollReadError;
use steadfast_state::commands::eval::NO_FUNCTION;
use steadfast_state::entry::reply::KeyCommandResult;
use steadfast_state::entry::request::{Atomicity, KeyCommand, WriteRequest};
use steadfast_state::permissions::CommandPermission;
use steadfast_sys::runtime::box_in_place;
use tokio::time::Instant;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::body;
use super::problem::{ErrorCode, RequestKind, request_error_to_problem};
use super::response::HttpHandlerResult;
use crate::access::ClientLogin;
use crate::listener::DrainSignal;
use crate::resp::script_calls::ScriptCallReporter;

mod command;
mod condition;
mod incr;
mod lease;
pub(super) mod ops;
mod request;
mod response;
pub(super) mod sequential;
mod stream;
mod txn;
mod wait;

pub(super) use incr::write_and_get_ttl_if_bound_hit;
use request::{KeyOperation, KeyRequestParams};
pub(super) use request::{parse_consistency, parse_route_header, parse_ttl, parse_wait};
pub(super) use response::abort_problem;

/// Reads a key, or waits for it.
pub(super) fn handle_get<'a>(
    app: &'a HttpSharedState,
    caller: &'a HttpConnectionContext,
    request: Request,
) -> BoxFuture<'a, HttpHandlerResult> {
    box_in_place(|| run_key_request(app, &caller.draining, request, request::parse_get))
}

pub(super) fn handle_put<'a>(
    app: &'a HttpSharedState,
    caller: &'a HttpConnectionContext,
    request: Request,
) -> BoxFuture<'a, HttpHandlerResult> {
    box_in_place(|| run_key_request(app, &caller.draining, request, request::parse_put))
}

pub(super) fn handle_delete<'a>(
    app: &'a HttpSharedState,
    caller: &'a HttpConnectionContext,
    request: Request,
) -> BoxFuture<'a, HttpHandlerResult> {
    box_in_place(|| run_key_request(app, &caller.draining, request, request::parse_delete))
}

async fn run_key_request(
    app: &HttpSharedState,
    draining: &DrainSignal,
    request: Request,
    parse: fn(&Uri, &HeaderMap) -> Result<KeyRequestParams, Box<Problem>>,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = parse(&head.uri, &head.headers)?;
    let KeyRequestParams { operation, timeout, route } = asked;
    let (node, deadline) = (app.node.with_forwarding(route), started + timeout);
    let command = match operation {
        KeyOperation::Get { key, consistency, versions } => {
            let read = || async {
                match node.keys().get(key.clone(), consistency, deadline).await {
                    Ok(read) => Ok(response::render_get_response(read, &versions)),
                    Err(error) => error_or_redirect(&error, RequestKind::Read, &node, &head.uri),
                }
            };
            return app.capacity.read_within_response_budget(deadline, read).await;
        }
        KeyOperation::Wait(wait) => {
            let poll = || async {
                match Box::pin(wait::wait_and_read(&node, &wait, draining.clone())).await {
                    Ok(read) => Ok(response::long_poll_response(read, &wait.versions)),
                    Err(error) => long_poll_error_or_redirect(&error, &node, &head.uri),
                }
            };
            return Box::pin(app.capacity.poll_within_response_budget(|| Instant::now() + timeout, poll)).await;
        }
        KeyOperation::GetOrLease(fetch) => {
            // Others would wait for a value from a client that cannot store it.
            let may_store = node.authorize(|it| it.check_key(&CommandPermission::SET, &fetch.wait.key));
            may_store.map_err(|denied| ErrorCode::Forbidden.with_detail(denied.to_string()))?;
            let poll = || async {
                match Box::pin(lease::get_or_acquire_fill_lease(&node, &fetch, draining.clone())).await {
                    Ok(fetched) => Ok(response::fill_lease_read_response(fetched, &fetch.wait.versions)),
                    // The lease may have been stored. A repeat is harmless: it waits for that lease to end.
                    Err(LongPollReadError::Request(error @ RequestError::Unknown(_))) => {
                        let problem = request_error_to_problem(&error, RequestKind::Write, &node.status().cluster());
                        Err(Box::new(Problem { retry: Retry::Safe, ..*problem }))
                    }
                    Err(error) => long_poll_error_or_redirect(&error, &node, &head.uri),
                }
            };
            return Box::pin(app.capacity.poll_within_response_budget(|| Instant::now() + timeout, poll)).await;
        }
        KeyOperation::Put { key, ttl, condition } => {
            let value = body::read_value(body, &node, deadline).await?;
            WriteRequest::single(KeyCommand::Put { key, value, ttl }, condition)
        }
        KeyOperation::Delete { key, condition } => WriteRequest::single(KeyCommand::Delete(key), condition),
    };
    write_and_respond(app, &node, command, deadline, &head.uri).await
}

pub(super) async fn handle_incr(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = incr::IncrParams::parse(&head.uri, &head.headers)?;
    let node = app.node.with_forwarding(asked.route);
    let deadline = started + asked.timeout;
    let bytes = body::read_body(body, incr::BODY_BYTES_MAX, deadline).await?;
    let command = asked.into_command(&head.headers, &bytes)?;
    write_and_respond(app, &node, command, deadline, &head.uri).await
}

pub(super) async fn handle_txn(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = txn::TxnParams::parse(&head.uri, &head.headers)?;
    let node = app.node.with_forwarding(asked.route);
    let deadline = started + asked.timeout;
    let command = txn::parse_txn_body(asked.db, &body::read_body(body, txn::BODY_BYTES_MAX, deadline).await?)?;
    txn::check_slots(&node, &command)?;
    if command.all_commands().any(|it| matches!(it, KeyCommand::Get(_))) {
        app.capacity.admit_values(deadline).await?;
    }
    write_and_respond(app, &node, command, deadline, &head.uri).await
}

pub(super) async fn handle_command(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = command::HttpCommandQueryParams::parse(&head.uri, &head.headers)?;
    let node = app.node.with_forwarding(asked.route);
    let deadline = started + asked.timeout;
    let words = command::parse_body_args(&body::read_body(body, command::BODY_BYTES_MAX, deadline).await?)?;
    let call = command::authorize_and_parse_call(&node, asked.db, words, deadline).await?;
    if is_stand_in(&call) {
        return match node.keys().find_recorded_result(vec![call], deadline).await {
            Ok(Some(recorded)) => {
                let answered = recorded.map(|it| it.into_call_replies().expect("only replies are recorded"));
                let _first = app.capacity.wait_to_render(answered.body[0].approx_bytes()).await;
                Ok(response::command_response(&answered))
            }
            Ok(None) => Err(command::bad_command_error(NO_FUNCTION.to_string())),
            Err(error) => error_or_redirect(&error, RequestKind::Write, &node, &head.uri),
        };
    }
    let node = if call.is_lua() {
        let default = || ClientLogin::as_default_user(&node, caller.client.address).actor;
        let actor = app.login.as_ref().map_or_else(default, |login| login.actor.clone());
        ScriptCallReporter::attach_for_audit(ClientLogin { node, actor }, &app.authenticator).node
    } else {
        node
    };
    let wanted = if call.is_write() { RequestKind::Write } else { RequestKind::Read };
    let (node, uri) = (&node, &head.uri);
    let run = |call| async move {
        let mut calls = vec![call];
        match node.keys().run_calls(&mut calls, asked.consistency, deadline).await {
            Ok(answered) if !calls[0].is_write() && answered.body[0].needs_paged_read() => {
                let streamed = node.keys().stream_reply(calls.remove(0), asked.consistency, deadline).await;
                Ok(response::streamed_command_response(streamed, &answered.header))
            }
            Ok(answered) => {
                let unrepeatable_bytes = if calls[0].is_write() { answered.body[0].approx_bytes() } else { 0 };
                let _first = app.capacity.wait_to_render(unrepeatable_bytes).await;
                Ok(with_stages(response::command_response(&answered), answered.stages))
            }
            Err(error) => error_or_redirect(&error, wanted, node, uri),
        }
    };
    if call.is_write() {
        let contested = node.keys().contested_keys(std::slice::from_ref(&call), &mut std::iter::empty());
        wait::let_blocked_clients_go_first(node, contested, deadline).await;
        if 0 < call.reply_bytes_max() {
            app.capacity.admit_values(deadline).await?;
        }
        return run(call).await;
    }
    app.capacity.read_within_response_budget(deadline, || run(call.clone())).await
}

async fn write_and_respond(
    app: &HttpSharedState,
    node: &Node,
    request: WriteRequest,
    deadline: Instant,
    uri: &Uri,
) -> HttpHandlerResult {
    let is_single = request.mode == Atomicity::Single;
    let render = if is_single { response::render_single_write_response } else { response::render_txn_response };
    let written = write_and_get_ttl_if_bound_hit(node, request, deadline).await;
    let found = written.iter().flat_map(|(it, _)| it.body.results());
    let value_bytes = |it: &KeyCommandResult| {
        if let KeyCommandResult::Found(Some(found)) = it { found.value.as_bytes().len() } else { 0 }
    };
    let bytes = found.map(value_bytes).sum();
    let _first = app.capacity.wait_to_render(bytes).await;
    match written {
        Ok((written, ends_in_ms)) => Ok(with_stages(render(&written, ends_in_ms), written.stages)),
        Err(error) => error_or_redirect(&error, RequestKind::Write, node, uri),
    }
}

/// Passes the timings of a write's stages to the HTTP router, for `Server-Timing` and the slow log.
fn with_stages(mut response: Response, stages: Option<WriteTimings>) -> Response {
    if let Some(stages) = stages {
        response.extensions_mut().insert(stages);
    }
    response
}

fn long_poll_error_or_redirect(error: &LongPollReadError, node: &Node, uri: &Uri) -> HttpHandlerResult {
    match error {
        LongPollReadError::NoReplica(replica) => {
            Ok(response::redirect_response(replica, ForwardingMode::Redirect, uri))
        }
        LongPollReadError::Request(error) => error_or_redirect(error, RequestKind::Read, node, uri),
    }
}

/// Turns a failed request into a problem or a redirect.
fn error_or_redirect(error: &RequestError, wanted: RequestKind, node: &Node, uri: &Uri) -> HttpHandlerResult {
    match error {
        RequestError::Redirect(redirect) => Ok(response::redirect_response(redirect, node.forwarding_mode(), uri)),
        RequestError::NotApplied(_) | RequestError::Unknown(_) => {
            Err(request_error_to_problem(error, wanted, &node.status().cluster()))
        }
    }
}
