//! The client side of a peer connection: the request queue and the requests in flight.
//!
//! A link outlives its connections: it is closed while there is none. A request is either refused at once, and then
//! certainly never sent ([`RequestNotSent`]), or queued; once queued it ends in a response, a refusal, or
//! [`PeerResponseError::Lost`] when the connection ends.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_codec::DecodeError;
use steadfast_codec::limits::{FRAMES_INFLIGHT_MAX, SEND_QUEUE_BYTES_MAX};
use steadfast_codec::types::{GroupId, NodeId};
use tokio::sync::{Notify, oneshot};

use super::frame::{
    BODY_BYTES_MAX, FrameWriteBuffer, PeerFrame, PeerRequestKind, PeerRequestRefusal, REFUSED, RESPONSE,
};

/// Why a request was not even queued: the other end will never see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestNotSent {
    #[error("there is no connection to {node}")]
    NotConnected { node: NodeId },
    /// Too much is in flight already.
    #[error("{what} to {node} are at their limit of {bound}")]
    QueueFull { node: NodeId, what: &'static str, bound: usize },
    /// No frame can hold the request.
    #[error("a body of {bytes} bytes does not fit into a frame of {BODY_BYTES_MAX}")]
    TooLarge { bytes: usize },
}

/// Why a queued request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerResponseError {
    /// The connection ended first. Whether the peer executed the request is unknown.
    #[error("the connection to {node} closed before the response arrived")]
    Lost { node: NodeId },
    /// The peer did not execute the request, and will not.
    #[error(transparent)]
    Refused(#[from] PeerRequestRefusal),
}

/// A pending response. Dropping it discards the response, but does not cancel the request.
#[derive(Debug)]
pub struct PendingPeerResponse {
    node: NodeId,
    response: oneshot::Receiver<Result<Bytes, PeerRequestRefusal>>,
}

impl Future for PendingPeerResponse {
    type Output = Result<Bytes, PeerResponseError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.response).poll(cx).map(|response| match response {
            Ok(response) => response.map_err(PeerResponseError::Refused),
            Err(_closed) => Err(PeerResponseError::Lost { node: self.node }),
        })
    }
}

/// The client side of successive connections to one node. Cheap to clone.
#[derive(Clone)]
pub(super) struct PeerLink(Arc<PeerLinkShared>);

struct PeerLinkShared {
    node: NodeId,
    state: Mutex<PeerLinkState>,
    /// Tells the connection that the queue is not empty.
    wake: Notify,
}

#[derive(Default)]
struct PeerLinkState {
    open: bool,
    queue: VecDeque<PeerFrame>,
    /// Bytes of frames that are queued or being written.
    unsent_bytes: usize,
    /// The requests that await a response, by correlation id.
    inflight: BTreeMap<u64, oneshot::Sender<Result<Bytes, PeerRequestRefusal>>>,
    correlation: u64,
}

impl fmt::Debug for PeerLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.0.node)
    }
}

impl PeerLink {
    pub(super) fn new(node: NodeId) -> Self {
        let state = Mutex::default();
        Self(Arc::new(PeerLinkShared { node, state, wake: Notify::new() }))
    }

    pub(super) fn enqueue_request(
        &self,
        kind: PeerRequestKind,
        group: GroupId,
        body: Bytes,
    ) -> Result<PendingPeerResponse, RequestNotSent> {
        let node = self.0.node;
        if BODY_BYTES_MAX < body.len() {
            return Err(RequestNotSent::TooLarge { bytes: body.len() });
        }
        let mut state = self.0.state.lock();
        state.check_can_enqueue(node, body.len())?;
        state.correlation += 1;
        let frame = PeerFrame { kind: kind as u8, group, correlation: state.correlation, body };
        let (sender, response) = oneshot::channel();
        state.unsent_bytes += frame.len();
        state.inflight.insert(frame.correlation, sender);
        state.queue.push_back(frame);
        drop(state);
        self.0.wake.notify_one();
        Ok(PendingPeerResponse { node, response })
    }

    pub(super) fn is_open(&self) -> bool {
        self.0.state.lock().open
    }

    /// Opens the link for as long as the returned value lives.
    pub(super) fn open(&self) -> OpenLinkGuard {
        let mut state = self.0.state.lock();
        assert!(!state.open, "a link has one connection at a time");
        state.open = true;
        drop(state);
        OpenLinkGuard(self.clone())
    }

    /// Accepts no more requests. Queued ones are still sent and answered.
    pub(super) fn stop_accepting_requests(&self) {
        self.0.state.lock().open = false;
    }

    /// Whether every request has been answered.
    pub(super) fn is_drained(&self) -> bool {
        self.0.state.lock().inflight.is_empty()
    }

    pub(super) async fn wait_for_queued(&self) {
        self.0.wake.notified().await;
    }

    /// Moves all queued frames to the write buffer. Earlier ones must have been written by now.
    pub(super) fn drain_queue_into(&self, outgoing: &mut FrameWriteBuffer) {
        assert!(outgoing.is_empty(), "the bytes being written stay counted until they are");
        let mut state = self.0.state.lock();
        let queue = std::mem::take(&mut state.queue);
        state.unsent_bytes = queue.iter().map(PeerFrame::len).sum();
        drop(state);
        queue.into_iter().for_each(|frame| outgoing.push(frame));
    }

    pub(super) fn deliver_response(&self, frame: PeerFrame) -> Result<(), DecodeError> {
        let response = match frame.kind {
            RESPONSE => Ok(frame.body),
            REFUSED => Err(PeerRequestRefusal::decode(frame.body)?),
            other => return Err(DecodeError::Invalid(format!("a response of kind {other}"))),
        };
        let sender = self.0.state.lock().inflight.remove(&frame.correlation);
        let sender = sender.ok_or_else(|| DecodeError::invalid("a response without a request"))?;
        // The waiter is gone if its deadline has passed.
        drop(sender.send(response));
        Ok(())
    }
}

impl PeerLinkState {
    fn check_can_enqueue(&self, node: NodeId, body_bytes: usize) -> Result<(), RequestNotSent> {
        if !self.open {
            return Err(RequestNotSent::NotConnected { node });
        }
        if FRAMES_INFLIGHT_MAX <= self.inflight.len() {
            let (what, bound) = ("pending requests", FRAMES_INFLIGHT_MAX);
            return Err(RequestNotSent::QueueFull { node, what, bound });
        }
        if SEND_QUEUE_BYTES_MAX < self.unsent_bytes + body_bytes {
            let (what, bound) = ("bytes in flight", SEND_QUEUE_BYTES_MAX);
            return Err(RequestNotSent::QueueFull { node, what, bound });
        }
        Ok(())
    }
}

/// An open link. Dropping it closes the link and fails unanswered requests.
pub(super) struct OpenLinkGuard(PeerLink);

impl Drop for OpenLinkGuard {
    fn drop(&mut self) {
        let mut state = self.0.0.state.lock();
        state.open = false;
        state.unsent_bytes = 0;
        let queue = std::mem::take(&mut state.queue);
        let unanswered = std::mem::take(&mut state.inflight);
        drop(state);
        drop((queue, unanswered));
    }
}
