//! Kills, pauses and restarts nodes under `steadfast dev`, which owns their processes.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, StatusCode};
use steadfast_client::api::problem::Problem;
use tokio::time::sleep;

use crate::dev_link::{DevLink, DevNodeAction, DevReply, DevRequest};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth;
use crate::http::problem::ErrorCode;
use crate::http::query::QueryParams;
use crate::http::response::{HttpHandlerResult, json_response};

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(in crate::http) async fn list_processes(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let link = require_dev(app)?;
    QueryParams::parse(request.uri(), &[])?;
    relay(link, caller, DevRequest::List).await
}

pub(in crate::http) async fn control_process(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, _) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let link = require_dev(app)?;
    let request = parse_path(head.uri.path())?;
    QueryParams::parse(&head.uri, &[])?;
    relay(link, caller, request).await
}

fn require_dev(app: &HttpSharedState) -> Result<&DevLink, Box<Problem>> {
    let detail = "this node was not started by `steadfast dev`";
    let missing = || ErrorCode::NoSuchRoute.with_hint(detail, "stop and start it with its service manager");
    app.dev.as_ref().ok_or_else(missing)
}

/// Parses `/v1/dev/nodes/{id}/{action}`.
fn parse_path(path: &str) -> Result<DevRequest, Box<Problem>> {
    let [id, action] = [4, 5].map(|index| path.split('/').nth(index).unwrap_or_default());
    let action = match action {
        "kill" => DevNodeAction::Kill,
        "pause" => DevNodeAction::Pause,
        "resume" => DevNodeAction::Resume,
        "restart" => DevNodeAction::Restart,
        _ => {
            let hint = "the actions are kill, pause, resume and restart";
            return Err(ErrorCode::NoSuchRoute.with_hint(format!("there is nothing at {path}"), hint));
        }
    };
    let node = id.parse().ok().ok_or_else(|| ErrorCode::NoSuchNode.with_detail(format!("{id:?} is not a node ID")))?;
    Ok(DevRequest::Act { node, action })
}

async fn relay(link: &DevLink, caller: &HttpConnectionContext, request: DevRequest) -> HttpHandlerResult {
    // After its last response, a connection lingers until the client closes it: by then that response has arrived.
    let connection = Arc::downgrade(&caller.client);
    let closed = async move {
        while 0 < connection.strong_count() {
            sleep(CLOSE_POLL_INTERVAL).await;
        }
    };
    match link.ask(request, closed).await {
        Ok(DevReply::Nodes(nodes)) => Ok(json_response(StatusCode::OK, &nodes)),
        Ok(DevReply::Promised(nodes)) => {
            let mut response = json_response(StatusCode::OK, &nodes);
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            Ok(response)
        }
        Ok(DevReply::NoSuchNode { why }) => Err(ErrorCode::NoSuchNode.with_detail(why)),
        Ok(DevReply::Refused { why, hint }) => Err(ErrorCode::DevRefused.with_hint(why, hint)),
        Err(error) => {
            let detail = format!("`steadfast dev` does not answer: {error}");
            Err(ErrorCode::Stopping.with_hint(detail, "start `steadfast dev` again"))
        }
    }
}
