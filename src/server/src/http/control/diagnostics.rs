//! A node's facts for `steadfast doctor`, and doctor's findings for the console.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use steadfast_client::api::cluster::NodeView;
use steadfast_client::api::health::{HealthFacts, NodeFacts};
use steadfast_codec::types::NodeId;
use tokio::time::{Instant, timeout};

use super::{health, local_view, status, to_millis, view};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::peers;
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::http) async fn handle_diagnostics(app: &HttpSharedState, uri: &Uri) -> HttpHandlerResult {
    QueryParams::parse(uri, &[QueryParam::Node])?;
    Ok(json_response(StatusCode::OK, &app.diagnostics.gather(&app.node).await))
}

pub(in crate::http) async fn handle_doctor(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    QueryParams::parse(request.uri(), &[])?;
    let (status, began) = (status::settled_report(app).await, Instant::now());
    let nodes = local_view(app).nodes;
    let answering = nodes.iter().filter(|it| it.id == app.node.id().0 || it.is_heard());
    let mut facts = HealthFacts {
        status,
        nodes: join_all(answering.map(|node| facts_of(app, node, began))).await.into_iter().flatten().collect(),
        members: view::nodes_to_wire(
            &app.node.status().cluster(),
            &app.node.status().node_reports(),
            &app.node.status().conditions(),
        )
        .nodes,
        tokens: health::token_lifetimes(&app.node),
        may_name_users: true,
        ..HealthFacts::default()
    };
    facts.is_production = !facts.is_on_loopback();
    let mut examination = facts.examine();
    // Only a client can tell whether clients reach the nodes.
    examination.checks.retain(|check| check.name != "reachability");
    Ok(json_response(StatusCode::OK, &examination))
}

async fn facts_of(app: &HttpSharedState, node: &NodeView, began: Instant) -> Option<NodeFacts> {
    let is_own = node.id == app.node.id().0;
    let view = if is_own { local_view(app) } else { fetch_json(app, node, "/v1/cluster").await.ok()? };
    let sent_ms = to_millis(began.elapsed());
    let diagnostics = if is_own {
        Ok(app.diagnostics.gather(&app.node).await)
    } else {
        fetch_json(app, node, "/v1/diagnostics").await
    };
    Some(NodeFacts {
        endpoint: node.http.clone().unwrap_or_else(|| node.peer.clone()),
        view,
        diagnostics,
        asked_ms: sent_ms..=to_millis(began.elapsed()) + 1,
    })
}

async fn fetch_json<T: DeserializeOwned>(app: &HttpSharedState, node: &NodeView, target: &str) -> Result<T, String> {
    let fetched = timeout(PEER_TIMEOUT, peers::fetch(app, NodeId(node.id), target)).await;
    let body = fetched.map_err(|_late| "no response in time")?.map_err(|problem| problem.detail)?;
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
