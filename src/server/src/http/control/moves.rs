//! Tells `steadfast follow` how the clients of a Redis would find this cluster.

use axum::Extension;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use steadfast_client::api::moves::{CheckMoveRequest, LoginVerdict, MoveTarget};
use steadfast_codec::limits;
use tokio::time::{Instant, timeout_at};

use super::setting;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth::RoutineStep;
use crate::http::problem::{RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::resp::has_command;

const EXAMPLE: &str = "use `steadfast follow URL --dry-run`";

pub(in crate::http) async fn check_move(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let read = setting::read_json_request_up_to(app, request, EXAMPLE, limits::USERS_BYTES_MAX).await;
    let (CheckMoveRequest { logins, mut commands }, deadline) =
        read.map_err(|problem| setting::without_quotes(problem, "it takes the lists logins and commands"))?;
    let node = &app.node;
    let users = node.settings().users_linearizable(deadline).await;
    let users = users.map_err(|error| request_error_to_problem(&error, RequestKind::Read, &node.status().cluster()))?;
    // Each password takes a while to hash.
    let enough_at = deadline - (deadline - Instant::now()) / 2;
    let mut verdicts = Vec::new();
    for login in &logins {
        let judging = app.authenticator.judge_redis_login(node, &users, login);
        let verdict = if Instant::now() < enough_at { timeout_at(enough_at, judging).await.ok() } else { None };
        verdicts.push(verdict.unwrap_or(LoginVerdict::Unknown));
    }
    commands.retain(|name| !has_command(name));
    let target = MoveTarget {
        logins: verdicts,
        login_required: node.token().is_set(),
        missing_commands: commands,
        notify_keyspace_events: node.events().notify_flags().to_string(),
        eviction_policy: node.settings().eviction_policy().to_string(),
        capacity_bytes: node.admin().capacity_bytes(),
        settings: app.diagnostics.measured_by(node).settings,
    };
    Ok((Extension(RoutineStep), json_response(StatusCode::OK, &target)).into_response())
}
