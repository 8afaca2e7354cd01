//! What one node has been doing, and for whom.

use axum::http::{StatusCode, Uri};
use steadfast_client::api::activity::{
    ActivityView, ClientProtocol, ClientView, ClientsView, Election, Outage, ProbeView, SlowlogView,
};
use steadfast_cluster::status::outages::{OutageEvent, ShardList};
use steadfast_service::Node;

use super::to_millis;
use crate::http::activity::SAMPLE_INTERVAL_MS;
use crate::http::app::HttpSharedState;
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};

const ELECTIONS_MAX: usize = 500;
const CLIENTS_MAX: usize = 1_000;

pub(in crate::http) async fn show_activity(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    let after_ms = QueryParams::parse(uri, &[QueryParam::AfterMs, QueryParam::Node])?.number(QueryParam::AfterMs)?;
    let now_ms = app.node.wall_ms();
    let elections = app.node.status().recent_elections();
    let latest = elections[elections.len().saturating_sub(ELECTIONS_MAX)..].iter().map(|(at, shard, term)| Election {
        at_ms: now_ms.saturating_sub(to_millis(at.elapsed())),
        shard: shard.0,
        term: term.to_string(),
        leader: term.leader.node().0,
    });
    let outages = app.node.status().recent_outages().into_iter();
    let view = ActivityView {
        now_ms,
        interval_ms: SAMPLE_INTERVAL_MS,
        samples: app.activity.samples_after(after_ms.unwrap_or(0)),
        elections: latest.collect(),
        outages: outages.map(|(at, it)| outage_to_wire(now_ms.saturating_sub(to_millis(at.elapsed())), &it)).collect(),
        probe: probe_view(&app.node),
    };
    Ok(json_response(StatusCode::OK, &view))
}

fn outage_to_wire(at_ms: u64, event: &OutageEvent) -> Outage {
    let is_over = matches!(event, OutageEvent::PeerBack(_) | OutageEvent::MajorityBack(_));
    let (peer, shards) = match event {
        OutageEvent::PeerLost(peer, _) | OutageEvent::PeerBack(peer) => (Some(peer.0), Vec::new()),
        OutageEvent::MajorityLost(ShardList(shards)) | OutageEvent::MajorityBack(ShardList(shards)) => {
            (None, shards.iter().map(|shard| shard.0).collect())
        }
    };
    Outage { at_ms, is_over, peer, shards }
}

fn probe_view(node: &Node) -> ProbeView {
    let stats = node.status().probe_stats();
    let (enabled, stats) = (stats.is_some(), stats.unwrap_or_default());
    ProbeView {
        enabled,
        operations: stats.latency.count() + stats.failures,
        failures: stats.failures,
        violations: stats.violations,
        latency_p99_us: stats.latency.quantile_us(990),
        last_violation: stats.last_violation,
    }
}

pub(in crate::http) async fn list_clients(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    QueryParams::parse(uri, &[QueryParam::Node])?;
    let http = app.capacity.connections.list().into_iter().map(|(address, age, idle, last)| ClientView {
        protocol: ClientProtocol::Http,
        address: address.to_string(),
        user: last.user,
        name: None,
        db: None,
        age_ms: to_millis(age),
        idle_ms: idle.map(to_millis),
        command: last.route.map(|(method, path)| format!("{method} {path}")),
    });
    let mut clients: Vec<_> = http.chain(app.activity.redis_ports.clients()).collect();
    let total = clients.len() as u64;
    clients.sort_by_key(|client| client.idle_ms);
    clients.truncate(CLIENTS_MAX);
    Ok(json_response(StatusCode::OK, &ClientsView { total, clients }))
}

pub(in crate::http) async fn show_slowlog(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    QueryParams::parse(uri, &[QueryParam::Node])?;
    Ok(json_response(StatusCode::OK, &SlowlogView { requests: app.activity.slow_requests() }))
}
