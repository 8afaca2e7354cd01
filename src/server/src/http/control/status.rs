//! The cluster's verdict, from the views of all nodes that this one reaches.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use futures_util::FutureExt;
use futures_util::future::join_all;
use steadfast_client::api::cluster::{ClusterView, NodeView};
use steadfast_client::api::health::{ClusterReport, EndpointStatusResult, survey_until_settled};
use steadfast_codec::types::NodeId;
use tokio::time::timeout;

use super::membership::operation_to_wire;
use super::{local_view, view};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::peers;
use crate::http::query::QueryParams;
use crate::http::response::{HttpHandlerResult, json_response};

/// How long to wait for a node's view of the cluster. A slower node is judged by what it last reported.
const VIEW_TIMEOUT: Duration = Duration::from_millis(500);

pub(in crate::http) async fn handle_verdict(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    QueryParams::parse(request.uri(), &[])?;
    let mut report = settled_report(app).await;
    report.add_operation_notices(
        &app.node.admin().membership_operations().iter().map(operation_to_wire).collect::<Vec<_>>(),
    );
    Ok(json_response(StatusCode::OK, &report.into_status(app.node.cluster_id().map(|_| app.node.id().0))))
}

pub(super) async fn settled_report(app: &HttpSharedState) -> ClusterReport {
    let Ok(report) = survey_until_settled(|| survey(app).map(Ok::<_, Infallible>)).await;
    report
}

async fn survey(app: &HttpSharedState) -> ClusterReport {
    let nodes = local_view(app).nodes;
    let (own, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.id == app.node.id().0);
    let mut views = join_all(others.into_iter().map(|node| fetch_view(app, node))).await;
    let endpoint = own.into_iter().map(endpoint_of).next().unwrap_or_default();
    views.push(EndpointStatusResult { endpoint, view: Ok(local_view(app)) });
    let reported = view::shards_to_wire(&app.node.status().cluster(), &app.node.status().shard_reports());
    let mut report = ClusterReport::from_status_and_peer_reports(views, &[reported]);
    // A node that is reachable may have been too slow to give its view.
    let builds = app.node.status().node_reports();
    for node in report.nodes.iter_mut().filter(|node| node.well && node.version.is_none()) {
        node.version = builds.iter().find(|it| it.node.0 == node.id).map(|it| it.build.clone());
        node.state = "up".to_owned();
    }
    report
}

async fn fetch_view(app: &HttpSharedState, node: &NodeView) -> EndpointStatusResult {
    let fetching = async {
        let body = peers::fetch(app, NodeId(node.id), "/v1/cluster").await.map_err(|problem| problem.detail)?;
        serde_json::from_slice::<ClusterView>(&body).map_err(|error| error.to_string())
    };
    // A silent node is not waited for, or the console would be slow just when it is needed.
    let patience = if node.is_heard() { VIEW_TIMEOUT } else { Duration::ZERO };
    let view = timeout(patience, fetching).await.unwrap_or_else(|_| Err("no response in time".to_owned()));
    EndpointStatusResult { endpoint: endpoint_of(node), view }
}

fn endpoint_of(node: &NodeView) -> String {
    node.http.clone().unwrap_or_else(|| node.peer.clone())
}
