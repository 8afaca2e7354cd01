//! Single-key routes: `/v1/kv/{key}`, `/v1/kv?key64=` and `/v1/incr/{key}`; also transactions and commands.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use futures_util::future::BoxFuture;
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::Value;
use steadfast_raft::node::api::{RequestError, Route};
use steadfast_raft::service::Node;
use steadfast_raft::service::blocking::WaitError;
use steadfast_state::entry::request::{KeyCommand, RequestMode, WriteRequest};
use steadfast_state::permissions::Permission;
use tokio::time::Instant;

use super::app::{App, Caller};
use super::body;
use super::problem::{ErrorCode, RequestKind, request_error};
use super::response::Handled;
use crate::listener::Draining;

mod answer;
mod command;
mod condition;
mod incr;
mod lease;
pub(super) mod ops;
mod request;
mod txn;
mod wait;

pub(super) use answer::abort_problem;
pub(super) use incr::write as write_counted;
use request::{Operation, Parameters};
pub(super) use request::{consistency, route, ttl};

/// Reads a key, or waits for it.
pub(super) fn get<'a>(
    app: &'a App,
    caller: &'a Caller,
    request: Request,
) -> BoxFuture<'a, Handled> {
    Box::pin(run_key_request(app, &caller.draining, request, request::get))
}

/// Stores a body under a key.
pub(super) fn put<'a>(
    app: &'a App,
    caller: &'a Caller,
    request: Request,
) -> BoxFuture<'a, Handled> {
    Box::pin(run_key_request(app, &caller.draining, request, request::put))
}

/// Removes a key.
pub(super) fn delete<'a>(
    app: &'a App,
    caller: &'a Caller,
    request: Request,
) -> BoxFuture<'a, Handled> {
    Box::pin(run_key_request(app, &caller.draining, request, request::delete))
}

async fn run_key_request(
    app: &App,
    draining: &Draining,
    request: Request,
    parse: fn(&Uri, &HeaderMap) -> Result<Parameters, Box<Problem>>,
) -> Handled {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = parse(&head.uri, &head.headers)?;
    let Parameters { operation, timeout, route } = asked;
    let (node, deadline) = (app.node.via(route), started + timeout);
    let command = match operation {
        Operation::Get { key, consistency, versions } => {
            let read = || async {
                match node.get(key.clone(), consistency, deadline).await {
                    Ok(read) => Ok(answer::read(read, &versions)),
                    Err(error) => error_or_redirect(&error, RequestKind::Read, &node, &head.uri),
                }
            };
            return app.capacity.read(deadline, read).await;
        }
        Operation::Wait(wait) => {
            let waited = Box::pin(wait::read(&node, &wait, draining.clone())).await;
            return match waited {
                Ok(read) => Ok(answer::waited(read, &wait.versions)),
                Err(error) => wait_failed(&error, &node, &head.uri),
            };
        }
        Operation::Fetch(fetch) => {
            // Others would wait for a value from a client that cannot store it.
            let may_store =
                node.permit(|it| it.check(&Permission::SET, [fetch.wait.key.as_bytes()]));
            may_store.map_err(|denied| ErrorCode::Forbidden.with_detail(denied.to_string()))?;
            let fetched = Box::pin(lease::read(&node, &fetch, draining.clone())).await;
            return match fetched {
                Ok(fetched) => Ok(answer::fetched(fetched, &fetch.wait.versions)),
                Err(error) => wait_failed(&error, &node, &head.uri),
            };
        }
        Operation::Put { key, ttl, condition } => {
            let bytes = body::read(body, limits::VALUE_BYTES_MAX, deadline).await?;
            let value = Value::try_from(bytes).expect("the body was read up to this bound");
            WriteRequest::single(KeyCommand::Put { key, value, ttl }, condition)
        }
        Operation::Delete { key, condition } => {
            WriteRequest::single(KeyCommand::Delete(key), condition)
        }
    };
    write(&node, command, deadline, &head.uri).await
}

/// Adds to the number under a key.
pub(super) async fn add(app: &App, _: &Caller, request: Request) -> Handled {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = incr::Parameters::parse(&head.uri, &head.headers)?;
    let (node, deadline) = (app.node.via(asked.route), started + asked.timeout);
    let bytes = body::read(body, incr::BODY_BYTES_MAX, deadline).await?;
    let command = asked.command(&head.headers, &bytes)?;
    write(&node, command, deadline, &head.uri).await
}

/// Executes a transaction.
pub(super) async fn transact(app: &App, _: &Caller, request: Request) -> Handled {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = txn::Parameters::parse(&head.uri, &head.headers)?;
    let (node, deadline) = (app.node.via(asked.route), started + asked.timeout);
    let command = txn::parse(&body::read(body, txn::BODY_BYTES_MAX, deadline).await?)?;
    write(&node, command, deadline, &head.uri).await
}

/// Executes a command.
pub(super) async fn command(app: &App, _: &Caller, request: Request) -> Handled {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    let asked = command::Parameters::parse(&head.uri, &head.headers)?;
    let (node, deadline) = (app.node.via(asked.route), started + asked.timeout);
    let words = command::words(&body::read(body, command::BODY_BYTES_MAX, deadline).await?)?;
    let call = command::parse(&node, words, deadline).await?;
    let wanted = if call.writes() { RequestKind::Write } else { RequestKind::Read };
    let (node, uri) = (&node, &head.uri);
    let run = |call| async move {
        match node.run(&mut vec![call], asked.consistency, deadline).await {
            Ok(answered) => Ok(answer::output(&answered)),
            Err(error) => error_or_redirect(&error, wanted, node, uri),
        }
    };
    if call.writes() {
        return run(call).await;
    }
    app.capacity.read(deadline, || run(call.clone())).await
}

async fn write(node: &Node, request: WriteRequest, deadline: Instant, uri: &Uri) -> Handled {
    let is_single = request.mode == RequestMode::Single;
    let render = if is_single { answer::written } else { answer::transacted };
    match incr::write(node, request, deadline).await {
        Ok((written, ends_in_ms)) => {
            let mut response = render(&written, ends_in_ms);
            if let Some(stages) = written.stages {
                response.extensions_mut().insert(stages);
            }
            Ok(response)
        }
        Err(error) => error_or_redirect(&error, RequestKind::Write, node, uri),
    }
}

fn wait_failed(error: &WaitError, node: &Node, uri: &Uri) -> Handled {
    match error {
        WaitError::NoReplica(replica) => Ok(answer::elsewhere(replica, Route::Redirect, uri)),
        WaitError::Request(error) => error_or_redirect(error, RequestKind::Read, node, uri),
    }
}

/// Turns a failed request into a problem or a redirect.
fn error_or_redirect(error: &RequestError, wanted: RequestKind, node: &Node, uri: &Uri) -> Handled {
    match error {
        RequestError::Redirect(elsewhere) => Ok(answer::elsewhere(elsewhere, node.route(), uri)),
        RequestError::NotApplied(_) | RequestError::Unknown(_) => {
            Err(request_error(error, wanted, &node.status()))
        }
    }
}
