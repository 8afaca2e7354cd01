//! Lets a node ask what another reports about itself, so that one address is enough to see a whole cluster. Questions
//! and answers are the protocol's own; this only carries them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_io::transport::call::{PeerCall, RawBody};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};
use steadfast_raft::node::is_age_within;
use tokio::time::{Instant, timeout};

use super::StatusHandle;
use crate::NodeInner;

pub(crate) const INSPECT_HTTP: PeerCall<RawBody, RawBody> = PeerCall::new(PeerRequestKind::InspectHttp);
pub(crate) const INSPECT_REDIS_CLIENTS: PeerCall<RawBody, RawBody> =
    PeerCall::new(PeerRequestKind::InspectRedisClients);

/// How long an inspected peer may be silent. An answer may take longer, but a live peer is heard from meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Answers a peer's question about this node. `None`: the question cannot be answered now.
pub type InspectionHandler = Box<dyn Fn(Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

/// The protocol whose state a peer asks about, and whose handler answers the question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InspectionTopic {
    Http,
    RedisClients,
}

impl<'a> StatusHandle<'a> {
    /// Sets the handler that answers the peers' questions on a topic. Only the first call for a topic counts.
    pub fn set_inspection_handler(self, topic: InspectionTopic, handler: InspectionHandler) {
        self.inner.inspection_handlers[topic as usize].get_or_init(|| handler);
    }

    /// Asks a peer about itself. Returns the answer, or why there is none.
    pub fn inspect_peer(
        self,
        node: NodeId,
        topic: InspectionTopic,
        question: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let call = match topic {
                InspectionTopic::Http => INSPECT_HTTP,
                InspectionTopic::RedisClients => INSPECT_REDIS_CLIENTS,
            };
            let peer = self.inner.ctx.transport().peer(node).ok_or("it is no member of this cluster")?;
            let mut answer = peer.call(call, GroupId::default(), &RawBody(question));
            let started = Instant::now();
            while started.elapsed() < limits::TIMEOUT_MAX {
                if let Ok(answer) = timeout(SILENCE_CHECK_INTERVAL, &mut answer).await {
                    return answer.map(|answer| answer.0).map_err(|error| error.to_string());
                }
                if !is_age_within(peer.heard_ms_ago(), SILENCE_MAX) {
                    break;
                }
            }
            Err("it does not respond".into())
        })
    }
}

impl NodeInner {
    pub(crate) async fn handle_inspection(
        self: Arc<Self>,
        topic: InspectionTopic,
        question: RawBody,
    ) -> Result<RawBody, PeerRequestRefusal> {
        let refusal = || PeerRequestRefusal::new(PeerRefusalReason::NotNow, "it cannot answer that now");
        let handler = self.inspection_handlers[topic as usize].get().ok_or_else(refusal)?;
        handler(question.0).await.map(RawBody).ok_or_else(refusal)
    }
}
