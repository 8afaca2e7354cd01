//! The control plane: bootstrap, cluster status, limits and health probes.
//!
//! Status is served from the node's local knowledge, without a quorum, because it is needed most
//! when there is none.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use steadfast_client::api::cluster::{ClusterView, Version, Warning};
use steadfast_client::api::limits::Limits;
use steadfast_client::api::{many, txn};
use steadfast_codec::limits;
use steadfast_raft::node::NodeTuning;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::head;
use super::metrics::{MetricsFormat, ProcessGauges};
use super::problem::{self, ErrorCode};
use super::query::{QueryParam, QueryParams};
use super::response::{HttpHandlerResult, json_response};
use crate::listener::WRITE_TIMEOUT;
use crate::tls::TlsContext;

pub(super) mod activity;
pub(super) mod backup;
pub(super) mod cache;
pub(super) mod dev;
pub(super) mod diagnostics;
pub(super) mod health;
pub(super) mod init;
pub(super) mod jobs;
pub(super) mod libraries;
pub(super) mod membership;
pub(super) mod moves;
pub(super) mod namespaces;
mod setting;
pub(super) mod shards;
pub(super) mod status;
pub(super) mod stops;
pub(super) mod users;
mod view;

/// Liveness probe. It checks nothing else, because a restart would not restore a quorum.
pub(super) fn handle_livez(_: &HttpSharedState) -> HttpHandlerResult {
    Ok("alive\n".into_response())
}

pub(super) fn handle_readyz(app: &HttpSharedState) -> HttpHandlerResult {
    let Some(why) = app.node.status().why_not_ready() else { return Ok("ready\n".into_response()) };
    // Rendered here, so that it gets a probe's `Allow` header too.
    Ok(problem::problem_response(&ErrorCode::NotReady.with_detail(why)))
}

pub(super) fn handle_metrics(app: &HttpSharedState, _: &HttpConnectionContext, request: &Request) -> HttpHandlerResult {
    QueryParams::parse(request.uri(), &[])?;
    let format = MetricsFormat::from_accept_header(request.headers());
    let certificate_s = app.tls.as_ref().map(TlsContext::seconds_left);
    let memory = &app.capacity.memory;
    let mut memory_parts = app.node.status().memory_usage_by_part();
    memory_parts.push(("requests", memory.requests_held_bytes()));
    let mut memory_parts_max = app.node.status().memory_max_by_part();
    memory_parts_max.push(("requests", memory.requests_bytes_max()));
    let holdings = ProcessGauges {
        certificate_s,
        token_s: health::token_lifetimes(&app.node).ending().map(|(_, _, left_ms)| left_ms / 1_000).min(),
        memory_limit_bytes: memory.limit_bytes,
        memory_parts,
        memory_parts_max,
    };
    let body = app.metrics.render(&app.node.status().render_metrics(), &holdings, &app.activity.redis_ports, format);
    Ok(([("content-type", format.content_type())], body).into_response())
}

pub(super) fn handle_version(_: &HttpSharedState) -> HttpHandlerResult {
    let version = Version { version: env!("CARGO_PKG_VERSION").to_owned(), api: "v1".to_owned() };
    Ok(json_response(StatusCode::OK, &version))
}

pub(super) fn handle_openapi(_: &HttpSharedState) -> HttpHandlerResult {
    Ok(([("content-type", "application/json")], include_str!("../../../../../docs/openapi.json")).into_response())
}

pub(super) fn handle_limits(app: &HttpSharedState) -> HttpHandlerResult {
    let data_bytes = app.node.status().data_bytes();
    let connections_max = app.capacity.connections.connections_max;
    let limits = effective_limits(app.node.tuning(), data_bytes, connections_max);
    Ok(json_response(StatusCode::OK, &limits))
}

pub(super) fn handle_routing(app: &HttpSharedState) -> HttpHandlerResult {
    Ok(json_response(StatusCode::OK, &view::routing_to_wire(&app.node.status().routing_info())))
}

pub(super) async fn handle_cluster_view(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    QueryParams::parse(uri, &[QueryParam::Node])?;
    Ok(json_response(StatusCode::OK, &local_view(app)))
}

fn local_view(app: &HttpSharedState) -> ClusterView {
    let node = &app.node;
    let certificate_days = app.tls.as_ref().map(TlsContext::days_left);
    let (status, conditions) = (node.status(), node.status().conditions());
    let (cluster, mut warnings) =
        (status.cluster(), health::local_facts(node, app.tls.as_ref(), &conditions).warnings());
    warnings.extend(cluster.formation_wait.clone().map(Warning::of_waiting_node));
    view::status_to_wire(&cluster, &conditions, status.why_not_ready(), certificate_days, warnings)
}

pub(super) fn list_nodes(app: &HttpSharedState) -> HttpHandlerResult {
    let status = app.node.status();
    Ok(json_response(
        StatusCode::OK,
        &view::nodes_to_wire(&status.cluster(), &status.node_reports(), &status.conditions()),
    ))
}

pub(super) fn list_shards(app: &HttpSharedState) -> HttpHandlerResult {
    Ok(json_response(
        StatusCode::OK,
        &view::shards_to_wire(&app.node.status().cluster(), &app.node.status().shard_reports()),
    ))
}

/// Returns the limits, including the configurable ones.
fn effective_limits(settings: &NodeTuning, data_bytes: u64, connections_max: u32) -> Limits {
    let by_default = limits::default_segments_max(data_bytes, settings.segment_bytes);
    let segments_max = 2 * settings.segments_max.unwrap_or(by_default) as u64;
    Limits {
        key_bytes_max: limits::KEY_BYTES_MAX as u64,
        value_bytes_max: settings.request_limits.value_bytes_max as u64,
        txn_items_max: txn::ITEMS_MAX as u64,
        many_items_max: many::ITEMS_MAX as u64,
        import_line_bytes_max: settings.request_limits.import_line_bytes_max() as u64,
        ttl_ms_max: limits::TTL_MS_MAX,
        timeout_ms_max: to_millis(limits::TIMEOUT_MAX),
        read_timeout_ms_default: to_millis(limits::READ_TIMEOUT_DEFAULT),
        write_timeout_ms_default: to_millis(limits::WRITE_TIMEOUT_DEFAULT),
        proposals_inflight_max: limits::PROPOSALS_INFLIGHT_MAX as u64,
        proposals_inflight_bytes_max: limits::PROPOSALS_INFLIGHT_BYTES_MAX as u64,
        reads_waiting_max: limits::READS_WAITING_MAX as u64,
        key_waits_max: limits::KEY_WAITS_MAX as u64,
        key_wait_ms_max: to_millis(limits::KEY_WAIT_MAX),
        memory_bytes_max: settings.memory_bytes_max,
        log_bytes_max: segments_max * settings.segment_bytes,
        log_memory_bytes_max: settings.log_memory_bytes_max,
        connections_max: u64::from(connections_max),
        target_bytes_max: head::TARGET_BYTES_MAX as u64,
        head_bytes_max: head::HEAD_BYTES_MAX as u64,
        headers_max: head::HEADERS_MAX as u64,
        head_ms_max: to_millis(head::HEAD_TIMEOUT),
        answer_stall_ms_max: to_millis(WRITE_TIMEOUT),
        init_bytes_max: init::BODY_BYTES_MAX as u64,
        nodes_max: limits::NODES_MAX as u64,
        shards_max: u64::from(limits::SHARDS_MAX),
        replicas_min: u64::from(limits::REPLICAS_MIN),
        snapshot_askers_max: limits::SNAPSHOT_WAITERS_MAX as u64,
    }
}

fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn limits_endpoint_follows_settings() {
        let set = NodeTuning {
            memory_bytes_max: Some(5 << 20),
            segments_max: Some(3),
            segment_bytes: 16 << 20,
            ..NodeTuning::default()
        };
        let limits = effective_limits(&set, 0, 500);
        assert_eq!(limits.memory_bytes_max, Some(5 << 20));
        assert_eq!(limits.log_bytes_max, 96 << 20);
    }
}
