//! Fetches another node's response to a route that takes `node`, over the peer connection. The node that the client has
//! asked checks its permissions.
//!
//! ```text
//!   question   the target of a GET
//!   answer     1 | the body of a 200, or 0 | a problem
//! ```

use bytes::Bytes;
use http_body_util::BodyExt;
use steadfast_client::api::problem::Problem;
use steadfast_codec::types::NodeId;
use steadfast_service::status::inspect::InspectionTopic;

use super::app::HttpSharedState;
use super::problem::ErrorCode;
use super::response::HttpHandlerResult;

pub(super) async fn fetch(app: &HttpSharedState, node: NodeId, target: &str) -> Result<Bytes, Box<Problem>> {
    let unreachable =
        |why: String| ErrorCode::NodeUnreachable.with_detail(format!("node {node} gave no answer: {why}"));
    let answer = app
        .node
        .status()
        .inspect_peer(node, InspectionTopic::Http, target.to_owned().into())
        .await
        .map_err(unreachable)?;
    match answer.split_first() {
        Some((1, _)) => Ok(answer.slice(1..)),
        _ => Err(serde_json::from_slice(answer.get(1..).unwrap_or_default())
            .unwrap_or_else(|error| unreachable(error.to_string()))),
    }
}

pub(super) async fn encode_answer(handled: HttpHandlerResult) -> Option<Bytes> {
    let (is_success, body) = match handled {
        Ok(response) => (true, response.into_body().collect().await.ok()?.to_bytes()),
        Err(problem) => (false, serde_json::to_vec(&problem).ok()?.into()),
    };
    Some([&[u8::from(is_success)], &body[..]].concat().into())
}
