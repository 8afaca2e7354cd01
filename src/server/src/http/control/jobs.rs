//! The cluster's backups, streams and standbys.

use axum::Extension;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use steadfast_client::api::jobs::{self as wire, JobReportRequest, JobView, JobsView};
use steadfast_codec::types::LogTime;
use steadfast_service::Node;
use steadfast_service::admin::jobs::JobStatus;
use steadfast_state::entry::jobs::{JOBS_MAX, Job, JobKind, PLACE_BYTES_MAX};

use super::setting;
use super::users::names_from_path;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth::RoutineStep;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};

const EXAMPLE: &str = "use `steadfast backup` or `steadfast stream`";

pub(in crate::http) fn list_jobs(app: &HttpSharedState) -> HttpHandlerResult {
    Ok(json_response(StatusCode::OK, &jobs_to_wire(&app.node)))
}

pub(in crate::http) async fn report_job(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (JobReportRequest { kind, place, keep_ms, archived, taken_at_ms, copying }, deadline) =
        setting::read_json_request(app, request, EXAMPLE).await?;
    if PLACE_BYTES_MAX < place.len() || place.contains(char::is_control) {
        let detail = format!("a place has at most {PLACE_BYTES_MAX} bytes, and no control characters");
        return Err(ErrorCode::BadParameter.with_hint(detail, EXAMPLE));
    }
    let kind = match kind {
        wire::JobKind::Backup => JobKind::Backup,
        wire::JobKind::Stream => JobKind::Stream,
        wire::JobKind::Standby => JobKind::Standby,
    };
    let (job, taken_at) = (Job { kind, place, keep_ms, is_archived: archived }, LogTime(taken_at_ms));
    let had_room = if copying {
        app.node.admin().report_copy(job, taken_at, deadline).await.map(|()| true)
    } else {
        app.node.admin().report_job(job, taken_at, deadline).await.map(|id| id.is_some())
    };
    if !had_room.map_err(|it| request_error_to_problem(&it, RequestKind::Write, &app.node.status().cluster()))? {
        let detail = format!("the cluster has {JOBS_MAX} jobs, and takes no more");
        return Err(ErrorCode::NameInUse.with_hint(detail, "retire one of those that `steadfast job list` shows"));
    }
    Ok(((kind != JobKind::Backup).then_some(Extension(RoutineStep)), list_jobs(app)?).into_response())
}

pub(in crate::http) async fn retire_job(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let [id, _] = names_from_path(&request);
    let deadline = setting::check_head_and_get_deadline(app, request.uri(), request.headers())?;
    let missing = || ErrorCode::NoSuchName.with_hint(format!("there is no job {id:?}"), "steadfast job list");
    let retired = app.node.admin().retire_job(id.parse().map_err(|_no_number| missing())?, deadline).await;
    if !retired.map_err(|it| request_error_to_problem(&it, RequestKind::Write, &app.node.status().cluster()))? {
        return Err(missing());
    }
    list_jobs(app)
}

pub(super) fn jobs_to_wire(node: &Node) -> JobsView {
    let to_wire = |JobStatus { id, record, interval_ms, lag_ms, is_overdue }| JobView {
        id,
        kind: match record.job.kind {
            JobKind::Backup => wire::JobKind::Backup,
            JobKind::Stream => wire::JobKind::Stream,
            JobKind::Standby => wire::JobKind::Standby,
        },
        place: record.job.place,
        keep_ms: record.job.keep_ms,
        archived: record.job.is_archived,
        protects_until_ms: record.protects_until.0,
        lag_ms,
        runs_ms: record.runs.iter().map(|at| at.0).collect(),
        interval_ms,
        overdue: is_overdue,
    };
    JobsView { jobs: node.admin().jobs().into_iter().map(to_wire).collect() }
}
