//! Backups, restores, change streams and replicators.

use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use steadfast_backup::checkpoint::{RestoreIntent, RestorePosition};
use steadfast_client::api::backup::{
    AbandonedRestore, CheckRestoreRequest, FinishRestoreRequest, KeySizes, KeySizesRequest, NextMarkRequest,
    RestoreNeeds, RestoreTarget, StartRestoreRequest, StartedRestore, StoredBackup,
};
use steadfast_client::api::key::from_key64;
use steadfast_client::api::many::ITEMS_MAX;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::units::format_utc;
use steadfast_codec::types::{Database, Key, LogTime, Revision};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_raft::node::NodeTuning;
use steadfast_service::admin::backup::{BackupError, BackupKind, BackupStream};
use steadfast_service::admin::follow::FollowRequest;
use steadfast_service::admin::restore::{ClusterSettings, RestoreError, RestoreStart};
use steadfast_state::entry::meta::CordonHolder;
use steadfast_state::keyspace::checkpoints::FIRST_OF_PARTIAL_RESTORES;
use tokio::time::Instant;

use super::{setting, view};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::auth::{RoutineStep, with_audit_detail};
use crate::http::body;
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};

const EXAMPLE: &str = "use `steadfast backup` and `steadfast restore`";
const PARTIAL_COPY_HINT: &str =
    "let the copy finish, and try again; if its restore, stream or follow has stopped, start that again first";
const SHARDS_BUSY_HINT: &str = "try again with a longer timeout; `steadfast doctor` shows slow disks and links";
/// Longest body that carries a backup's settings: users and libraries in base64, with room for namespaces.
const SETTINGS_BYTES_MAX: usize = 2 * (limits::USERS_BYTES_MAX + limits::LIBRARIES_BYTES_MAX);
/// Revisions must stay exact in JavaScript and Lua.
const REVISION_MAX: u64 = (1 << 53) - (1 << 48);

pub(in crate::http) async fn stream_backup(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let deadline = setting::parse_deadline(app, request.uri())?;
    respond_with_backup(app, BackupKind::Plain, deadline).await
}

pub(in crate::http) async fn stream_changes(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (NextMarkRequest { previous, is_whole }, deadline) =
        setting::read_json_request(app, request, "use `steadfast stream`").await?;
    let response = respond_with_backup(app, BackupKind::Marked { previous, is_whole }, deadline).await?;
    Ok((Extension(RoutineStep), response).into_response())
}

pub(in crate::http) async fn serve_replicator(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, body) = request.into_parts();
    let deadline = setting::check_head_and_get_deadline(app, &head.uri, &head.headers)?;
    let bytes_max = app.node.tuning().request_limits.request_bytes_max.max(SETTINGS_BYTES_MAX);
    body::check_length_and_encoding(&head.headers, bytes_max)?;
    let step = FollowRequest::from_message(body::read_body(body, bytes_max, deadline).await?).map_err(|error| {
        let hint = "use `steadfast follow` or `steadfast stream`, of the cluster's release";
        ErrorCode::BadParameter.with_hint(format!("the body is no step of a replicator: {error}"), hint)
    })?;
    let change = describe_change(&step);
    let reply = app.node.admin().follow(step, deadline).await.map_err(|error| to_problem(app, &error))?;
    let response = ([(CONTENT_TYPE, "application/octet-stream")], reply.to_bytes()).into_response();
    Ok(match change.filter(|_| reply.failure().is_none()) {
        Some(detail) => with_audit_detail(response, detail),
        None => (Extension(RoutineStep), response).into_response(),
    })
}

/// Says what a step does, for the audit log. `None`: it only reads, or carries keys.
fn describe_change(step: &FollowRequest) -> Option<String> {
    let what = match step {
        FollowRequest::Begin => "begins to follow another store",
        FollowRequest::SettingsAt { .. } => "takes the settings of its source",
        FollowRequest::Libraries(_) => "takes the functions of its source",
        FollowRequest::End(_) | FollowRequest::EndAt { .. } => "is promoted or cut over to, and takes writes",
        FollowRequest::HandOver(_) => "hands over to its standby, and takes no writes",
        FollowRequest::Load { calls, .. } => return describe_restore(calls.first()?.new_checkpoint()?),
        FollowRequest::Read(_)
        | FollowRequest::Replay(_)
        | FollowRequest::Report(_)
        | FollowRequest::CountKeys
        | FollowRequest::Memory
        | FollowRequest::HoldMark(_)
        | FollowRequest::Release => return None,
    };
    Some(format!("the cluster {what}"))
}

/// Describes the restore that begins or ends with this checkpoint. A prefix may be a secret.
fn describe_restore((number, value): (u16, &Bytes)) -> Option<String> {
    if FIRST_OF_PARTIAL_RESTORES <= number {
        // The command of release 0.5 says no more.
        let (_, batches, _) = RestorePosition::from_bytes(value.clone()).ok()?;
        return (batches == 1).then(|| "a partial restore begins to change keys".to_owned());
    }
    let RestoreIntent { part, cluster, taken_at_ms, has_ended, .. } = serde_json::from_slice(value).ok()?;
    let (database, prefix) = part.unwrap_or_default();
    let keys = if prefix.is_empty() { "all keys" } else { "the keys with a prefix" };
    let place = database.map(|number| format!(" in database {number}")).unwrap_or_default();
    let verb = if has_ended { "has restored" } else { "restores" };
    Some(format!("{verb} {keys}{place} from cluster {cluster:08x}, as of {} UTC", format_utc(taken_at_ms)))
}

async fn respond_with_backup(app: &HttpSharedState, kind: BackupKind, deadline: Instant) -> HttpHandlerResult {
    let backup = app.node.admin().begin_backup(kind, deadline).await;
    let backup = backup.map_err(|error| match error {
        BackupError::Request(error) => {
            request_error_to_problem(&error, RequestKind::Read, &app.node.status().cluster())
        }
        BackupError::PartialCopy => ErrorCode::Restoring.with_hint(error.to_string(), PARTIAL_COPY_HINT),
        BackupError::ShardsBusy => ErrorCode::Overloaded.with_hint(error.to_string(), SHARDS_BUSY_HINT),
    })?;
    let chunks = stream::try_unfold(backup, async |mut backup: BackupStream| {
        let chunk = backup.next_chunk().await.inspect_err(|error| tracing::warn!(%error, "a backup was interrupted"));
        chunk.map(|chunk| chunk.map(|chunk| (chunk, backup)))
    });
    let mut response = Response::new(Body::from_stream(chunks));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

pub(in crate::http) async fn record_backup(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (StoredBackup { taken_at_ms }, deadline) = setting::read_json_request(app, request, EXAMPLE).await?;
    let recorded = app.node.admin().record_backup(LogTime(taken_at_ms), deadline).await;
    no_content(app, recorded.map_err(RestoreError::Request))
}

pub(in crate::http) async fn check_restore(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (CheckRestoreRequest { backup, needs }, deadline) = setting::read_json_request(app, request, EXAMPLE).await?;
    check_settings(needs, app.node.tuning())?;
    let obstacle = match app.node.admin().check_restore(backup, deadline).await {
        Err(error @ RestoreError::Request(_)) => return Err(to_problem(app, &error)),
        checked => checked.err().map(|refusal| refusal.to_string()),
    };
    let memory_limits =
        app.node.admin().memory_limits_of_nodes().into_iter().map(|(node, bytes)| (node.0, bytes)).collect();
    let routing = view::routing_to_wire(&app.node.status().routing_info());
    Ok(json_response(StatusCode::OK, &RestoreTarget { obstacle, routing, memory_limits }))
}

pub(in crate::http) async fn measure_keys(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (KeySizesRequest { db, keys64 }, deadline) =
        setting::read_json_request_up_to(app, request, EXAMPLE, limits::VALUE_BYTES_MAX).await?;
    let parse = |key64: &String| Key::new(Database::new(db)?, from_key64(key64.as_bytes())?.into()).ok();
    let keys: Option<Vec<Key>> = keys64.iter().map(parse).collect();
    let keys = keys.filter(|keys| keys.len() <= ITEMS_MAX).ok_or_else(|| {
        let detail = format!("the body must name a database, and at most {ITEMS_MAX} keys in base64url");
        ErrorCode::BadParameter.with_hint(detail, EXAMPLE)
    })?;
    let sizes = app.node.keys().sizes_of(&keys, deadline).await;
    let bytes =
        sizes.map_err(|error| request_error_to_problem(&error, RequestKind::Read, &app.node.status().cluster()))?;
    Ok(json_response(StatusCode::OK, &KeySizes { bytes }))
}

pub(in crate::http) async fn start_restore(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (StartRestoreRequest { backup, revision, holder, is_renewal }, deadline) =
        setting::read_json_request(app, request, EXAMPLE).await?;
    let holder = CordonHolder::of_restore(holder.get());
    let start = RestoreStart { backup, revision: parse_revision(revision)?, holder, is_renewal };
    let attempt = app.node.admin().start_restore(start, deadline).await.map_err(|error| to_problem(app, &error))?;
    Ok(json_response(StatusCode::OK, &StartedRestore { attempt }))
}

pub(in crate::http) async fn abandon_restore(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let deadline = setting::check_head_and_get_deadline(app, request.uri(), request.headers())?;
    let abandoned = app.node.admin().abandon_restore(deadline).await.map_err(|error| to_problem(app, &error.into()))?;
    Ok(json_response(StatusCode::OK, &AbandonedRestore { abandoned }))
}

fn parse_revision(revision: u64) -> Result<Revision, Box<Problem>> {
    if REVISION_MAX < revision {
        return Err(ErrorCode::BadParameter.with_hint(format!("no cluster has reached revision {revision}"), EXAMPLE));
    }
    Ok(Revision(revision))
}

/// Names all settings that are too low, since raising one takes a restart.
fn check_settings(needs: RestoreNeeds, tuning: &NodeTuning) -> Result<(), Box<Problem>> {
    let limits = tuning.request_limits;
    let settings = [
        ("a key of", "key_bytes_max", needs.key_bytes_max, tuning.key_bytes_max),
        ("a value or item of", "value_bytes_max", needs.value_bytes_max, limits.value_bytes_max),
        ("an item that takes a request of", "request_bytes_max", needs.request_bytes_max, limits.request_bytes_max),
    ];
    let (found, raised): (Vec<_>, Vec<_>) = settings
        .into_iter()
        .filter(|(_, _, bytes, bytes_max)| bytes_max < bytes)
        .map(|(what, setting, bytes, bytes_max)| {
            let found = format!("{what} {bytes} bytes, and {setting} is {bytes_max}");
            (found, format!("{setting} to at least {}KiB", bytes.div_ceil(1 << 10)))
        })
        .unzip();
    if found.is_empty() {
        return Ok(());
    }
    let hint = format!("on every node, set {} and restart it; then repeat the restore", raised.join(", "));
    Err(ErrorCode::RestoreRefused.with_hint(format!("the backup has {}", found.join("; ")), hint))
}

pub(in crate::http) async fn finish_restore(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (FinishRestoreRequest { backup, settings64, attempt }, deadline) =
        setting::read_json_request_up_to(app, request, EXAMPLE, SETTINGS_BYTES_MAX).await?;
    no_content(app, app.node.admin().finish_restore(backup, attempt, &parse_settings(&settings64)?, deadline).await)
}

fn parse_settings(settings64: &str) -> Result<ClusterSettings, Box<Problem>> {
    let settings = from_key64(settings64.as_bytes()).and_then(|bytes| ClusterSettings::from_bytes(&bytes[..]).ok());
    let settings = settings.filter(ClusterSettings::fits_into_entries);
    settings.ok_or_else(|| ErrorCode::BadParameter.with_hint("settings64 are not those of a backup", EXAMPLE))
}

fn no_content(app: &HttpSharedState, result: Result<(), RestoreError>) -> HttpHandlerResult {
    result.map(|()| StatusCode::NO_CONTENT.into_response()).map_err(|error| to_problem(app, &error))
}

fn to_problem(app: &HttpSharedState, error: &RestoreError) -> Box<Problem> {
    if let RestoreError::Request(error) = error {
        return request_error_to_problem(error, RequestKind::Write, &app.node.status().cluster());
    }
    if let RestoreError::OtherBackup(_) = error {
        let hint = "repeat the restore of that backup; or run `steadfast restore --abandon`, and empty the cluster with FLUSHALL at its Redis port";
        return ErrorCode::RestoreRefused.with_hint(error.to_string(), hint);
    }
    if let RestoreError::AlreadyRestored = error {
        let hint = "nothing is left to do: the cluster has the backup's keys with all writes since, and takes writes";
        return ErrorCode::RestoreRefused.with_hint(error.to_string(), hint);
    }
    if let RestoreError::NotEmpty(_) = error {
        let hint = "restore into an empty cluster; --database or --prefix restores some keys into one that serves";
        return ErrorCode::RestoreRefused.with_hint(error.to_string(), hint);
    }
    ErrorCode::RestoreRefused.with_detail(error.to_string())
}
