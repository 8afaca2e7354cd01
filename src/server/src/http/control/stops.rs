//! `POST /v1/cluster/stops`

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_client::api::health::{StopRequest, StopView};
use steadfast_codec::types::NodeId;

use super::setting;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::response::{HttpHandlerResult, json_response};

pub(in crate::http) async fn reserve_stop(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (StopRequest { node, beside }, deadline) =
        setting::read_json_request(app, request, "use `steadfast node may-stop`").await?;
    let status = app.node.status().cluster();
    if !status.nodes.iter().any(|it| it.node.0 == node) {
        return Err(
            ErrorCode::NoSuchNode.with_hint(format!("n{node} is no node of the cluster"), "steadfast node list")
        );
    }
    let beside = Vec::from_iter(beside.into_iter().map(NodeId));
    let others = app.node.admin().reserve_stop(NodeId(node), &beside, deadline).await;
    let others = others.map_err(|it| request_error_to_problem(&it, RequestKind::Write, &status))?;
    let reserved = others.iter().all(|it| beside.contains(it));
    Ok(json_response(StatusCode::OK, &StopView { reserved, stopping: others.iter().map(|it| it.0).collect() }))
}
