//! The control plane: bootstrap, cluster status, limits and health probes.
//!
//! Status is served from the node's local knowledge, without a quorum, because it is needed most
//! when there is none.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::ALLOW;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use serde::Serialize;
use steadfast_cli::api::cluster::Version;
use steadfast_cli::api::limits::Limits;
use steadfast_cli::api::problem::Problem;
use steadfast_cli::api::{many, txn};
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_raft::node::Settings;
use steadfast_raft::service::Node;
use tokio::time::Instant;

use super::connection::Caller;
use super::metrics::{Format, ProcessGauges};
use super::problem::{ErrorCode, init_error, response};
use super::query::{Name, Query};
use super::routes::{self, Handled};
use super::{App, auth, body, head, text};
use crate::listener::WRITE_TIMEOUT;
use crate::tls::Tls;

pub(super) mod cache;
mod init;
pub(super) mod membership;
pub(super) mod namespaces;
mod setting;
mod shards;
pub(super) mod users;
mod view;

/// Liveness probe. It checks nothing else, because a restart would not restore a quorum.
pub(super) fn livez(_: &App) -> Handled {
    Ok(probed("/livez", text("alive\n")))
}

/// Readiness probe.
pub(super) fn readyz(app: &App) -> Handled {
    let ready = app
        .node
        .unready()
        .map_or_else(|| text("ready\n"), |why| response(&ErrorCode::NotReady.with_detail(why)));
    Ok(probed("/readyz", ready))
}

/// Answers a probe. Load balancers treat any error as down, so OPTIONS succeeds too.
fn probed(path: &str, mut response: Response) -> Response {
    response.headers_mut().insert(ALLOW, routes::allowed(path));
    response
}

pub(super) fn metrics<'a>(app: &'a App, _: &'a Caller, request: Request) -> BoxFuture<'a, Handled> {
    Box::pin(async move {
        no_parameters(request.uri())?;
        let format = Format::asked(request.headers());
        let certificate_s = app.tls.as_ref().map(Tls::seconds_left);
        let (memory, mut memory_parts) = (&app.capacity.memory, app.node.memory_parts());
        memory_parts.push(("requests", memory.requests_bytes()));
        let holdings =
            ProcessGauges { certificate_s, memory_limit_bytes: memory.limit_bytes, memory_parts };
        let body = app.metrics.expose(&app.node.metrics(), &holdings, format);
        Ok(([("content-type", format.content_type())], body).into_response())
    })
}

pub(super) fn version(_: &App) -> Handled {
    let version = Version { version: env!("CARGO_PKG_VERSION").to_owned(), api: "v1".to_owned() };
    Ok(json(StatusCode::OK, &version))
}

pub(super) fn openapi(_: &App) -> Handled {
    let body = Body::from(super::openapi::document());
    Ok(([("content-type", "application/json")], body).into_response())
}

pub(super) fn limits(app: &App) -> Handled {
    let limits = limits_of(app.node.settings(), app.capacity.connections.connections_max);
    Ok(json(StatusCode::OK, &limits))
}

pub(super) fn routing(app: &App) -> Handled {
    Ok(json(StatusCode::OK, &view::of_routing(&app.node.routing())))
}

pub(super) fn cluster(app: &App) -> Handled {
    let certificate_days = app.tls.as_ref().map(Tls::days_left);
    let node = &app.node;
    let view =
        view::of_status(&node.status(), &node.conditions(), node.unready(), certificate_days);
    Ok(json(StatusCode::OK, &view))
}

pub(super) fn nodes(app: &App) -> Handled {
    let node = &app.node;
    Ok(json(StatusCode::OK, &view::of_nodes(&node.status(), &node.facts(), &node.conditions())))
}

pub(super) fn shards(app: &App) -> Handled {
    Ok(json(StatusCode::OK, &view::of_shards(&app.node.status(), &app.node.shards())))
}

/// Returns the local replica's state hash, for comparing replicas.
pub(super) fn hash<'a>(app: &'a App, _: &'a Caller, request: Request) -> BoxFuture<'a, Handled> {
    Box::pin(async move {
        no_parameters(request.uri())?;
        let shard = shard_in(request.uri().path())?;
        let hash = app.node.hash(shard).await.ok_or_else(|| {
            ErrorCode::NoSuchShard
                .with_detail(format!("this node has no replica of shard {}", shard.0))
        })?;
        Ok(json(StatusCode::OK, &view::of_hash(hash)))
    })
}

pub(super) fn transfer_leader<'a>(
    app: &'a App,
    _: &'a Caller,
    request: Request,
) -> BoxFuture<'a, Handled> {
    Box::pin(shards::transfer_leader(&app.node, request))
}

pub(super) fn snapshot<'a>(
    app: &'a App,
    _: &'a Caller,
    request: Request,
) -> BoxFuture<'a, Handled> {
    Box::pin(shards::snapshot(&app.node, request))
}

pub(super) fn init<'a>(app: &'a App, _: &'a Caller, request: Request) -> BoxFuture<'a, Handled> {
    Box::pin(bootstrap(&app.node, request))
}

/// Bootstraps a cluster.
async fn bootstrap(node: &Node, request: Request) -> Handled {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    init::check_type(&head.headers)?;
    let query = Query::parse(&head.uri, &[Name::Timeout])?;
    let deadline = started + query.timeout(init::TIMEOUT_DEFAULT)?;
    body::check_length(&head.headers, init::BODY_BYTES_MAX)?;
    let asked = init::parse(&body::read(body, init::BODY_BYTES_MAX, deadline).await?)?;
    let answer = node.init(asked, deadline).await.map_err(|error| init_error(&error))?;
    let status = if answer.founded { StatusCode::CREATED } else { StatusCode::OK };
    Ok(json(status, &view::of_init(&answer)))
}

/// Returns the shard that `/v1/shards/{id}/...` names.
fn shard_in(path: &str) -> Result<ShardId, Box<Problem>> {
    let id = path.split('/').nth(3).unwrap_or("");
    let number = id.parse().ok().filter(|_| id.bytes().all(|byte| byte.is_ascii_digit()));
    number
        .map(ShardId)
        .ok_or_else(|| ErrorCode::NoSuchShard.with_detail(format!("{id:?} is not a shard ID")))
}

fn no_parameters(uri: &Uri) -> Result<(), Box<Problem>> {
    Query::parse(uri, &[]).map(drop)
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let mut body = serde_json::to_vec(value).expect("the wire types have only strings and numbers");
    // The buffer may wait for a slow reader, so release its spare capacity.
    body.shrink_to_fit();
    let headers = [("content-type", "application/json"), ("cache-control", "no-store")];
    (status, headers, Body::from(body)).into_response()
}

/// Returns the limits, including the configurable ones.
fn limits_of(settings: &Settings, connections_max: u32) -> Limits {
    let segments_max = 2 * settings.segments_max as u64;
    Limits {
        key_bytes_max: limits::KEY_BYTES_MAX as u64,
        value_bytes_max: limits::VALUE_BYTES_MAX as u64,
        txn_items_max: txn::ITEMS_MAX as u64,
        many_items_max: many::ITEMS_MAX as u64,
        import_line_bytes_max: limits::IMPORT_LINE_BYTES_MAX as u64,
        ttl_ms_max: limits::TTL_MS_MAX,
        timeout_ms_max: ms(limits::TIMEOUT_MAX),
        read_timeout_ms_default: ms(limits::READ_TIMEOUT_DEFAULT),
        write_timeout_ms_default: ms(limits::WRITE_TIMEOUT_DEFAULT),
        proposals_inflight_max: limits::PROPOSALS_INFLIGHT_MAX as u64,
        proposals_inflight_bytes_max: limits::PROPOSALS_INFLIGHT_BYTES_MAX as u64,
        reads_waiting_max: limits::READS_WAITING_MAX as u64,
        key_waits_max: limits::KEY_WAITS_MAX as u64,
        key_wait_ms_max: ms(limits::KEY_WAIT_MAX),
        memory_bytes_max: settings.memory_bytes_max,
        log_bytes_max: segments_max * settings.segment_bytes,
        log_memory_bytes_max: settings.log_memory_bytes_max,
        connections_max: u64::from(connections_max),
        target_bytes_max: head::TARGET_BYTES_MAX as u64,
        head_bytes_max: head::HEAD_BYTES_MAX as u64,
        headers_max: head::HEADERS_MAX as u64,
        head_ms_max: ms(head::HEAD_TIMEOUT),
        answer_stall_ms_max: ms(WRITE_TIMEOUT),
        init_bytes_max: init::BODY_BYTES_MAX as u64,
        nodes_max: limits::NODES_MAX as u64,
        shards_max: u64::from(limits::SHARDS_MAX),
        replicas_min: u64::from(limits::REPLICAS_MIN),
        snapshot_askers_max: limits::SNAPSHOT_ASKERS_MAX as u64,
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn limits_follow_settings_and_are_all_documented() {
        let set = Settings {
            memory_bytes_max: Some(5 << 20),
            segments_max: 3,
            segment_bytes: 16 << 20,
            ..Settings::default()
        };
        let limits = limits_of(&set, 500);
        assert_eq!(limits.memory_bytes_max, Some(5 << 20));
        assert_eq!(limits.log_bytes_max, 96 << 20);
        let document = include_str!("../../../docs/http.md");
        let named = serde_json::to_value(limits).expect("JSON");
        for name in named.as_object().expect("an object").keys() {
            assert!(document.contains(&format!("`{name}`")), "docs/http.md lacks {name}");
        }
    }
}
