//! Requests to nodes that are not peers yet, because they are about to form or join a cluster.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{GroupId, NodeId};
use steadfast_sys::net::PeerAddress;

use super::closing::DisconnectReason;
use super::frame::{PeerRequestKind, PeerRequestRefusal};
use super::hello::{ConnectionPurpose, HandshakeHello, HandshakeInfo};
use super::link::{PeerLink, PeerResponseError, RequestNotSent};
use super::peer_state::PeerState;
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use super::{PeerTransport, connect, outbound};

/// The error for an address that speaks HTTP.
pub const CLIENT_PORT_MESSAGE: &str = "is a node's HTTP port; use its peer address, as in its --advertise-peer";

#[derive(Debug, thiserror::Error)]
pub enum RequestToNonMemberError {
    #[error("the request to {address} was not sent: {why}")]
    NotSent { address: PeerAddress, why: String },
    /// The request was not sent, because the address speaks HTTP.
    #[error("{address} {CLIENT_PORT_MESSAGE}")]
    ClientPort { address: PeerAddress },
    /// The request was sent but not answered: its outcome is unknown.
    #[error("{address} did not respond")]
    Lost { address: PeerAddress },
    #[error("the handshake with {address} was refused: {refusal}")]
    HandshakeRejected {
        address: PeerAddress,
        /// Why, and what to do.
        refusal: ConnectionRefusal,
    },
    #[error("{address} refused: {refused}")]
    Refused { address: PeerAddress, refused: PeerRequestRefusal },
}

impl PeerTransport {
    /// Sends a request to any node at `address`, member or not, and waits for the response: for bootstrap.
    pub fn request_non_member<'a>(
        &'a self,
        address: &'a PeerAddress,
        kind: PeerRequestKind,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, RequestToNonMemberError>> {
        Box::pin(async move {
            let info = (self.inner.callbacks.handshake_info)();
            let hello = HandshakeHello { purpose: ConnectionPurpose::Bootstrap, to: None, info };
            let places = std::slice::from_ref(address);
            let reached = connect::connect_to_any(&self.inner, places, &hello, |_| Ok(())).await;
            let not_sent = |why: String| RequestToNonMemberError::NotSent { address: address.clone(), why };
            let (connection, theirs) = reached.map_err(|missed| not_sent_error(address, missed.cause))?;
            let node = theirs.member.map_or(NodeId::default(), |member| member.node);
            let link = PeerLink::new(node);
            let known = PeerState::new(node, address.clone());
            let opened = link.open();
            let asked = link.enqueue_request(kind, GroupId::default(), body);
            let waiting = asked.map_err(|error: RequestNotSent| not_sent(error.to_string()))?;
            let serving = outbound::serve_outbound(&self.inner, &known, &link, connection);
            let response = tokio::select! {
                biased;
                response = waiting => Some(response),
                _end = serving => None,
            };
            drop(opened);
            match response {
                Some(Ok(response)) => Ok(response),
                Some(Err(PeerResponseError::Refused(refused))) => {
                    Err(RequestToNonMemberError::Refused { address: address.clone(), refused })
                }
                Some(Err(PeerResponseError::Lost { .. })) | None => {
                    Err(RequestToNonMemberError::Lost { address: address.clone() })
                }
            }
        })
    }

    /// Returns the self-description of the node at `address`.
    pub fn fetch_node_info<'a>(
        &'a self,
        address: &'a PeerAddress,
    ) -> BoxFuture<'a, Result<HandshakeInfo, RequestToNonMemberError>> {
        Box::pin(async move {
            let info = (self.inner.callbacks.handshake_info)();
            let hello = HandshakeHello { purpose: ConnectionPurpose::Bootstrap, to: None, info };
            let places = std::slice::from_ref(address);
            match connect::connect_to_any(&self.inner, places, &hello, |_| Ok(())).await {
                Ok((_connection, theirs)) => Ok(theirs),
                Err(missed) => Err(not_sent_error(address, missed.cause)),
            }
        })
    }
}

fn not_sent_error(address: &PeerAddress, end: DisconnectReason) -> RequestToNonMemberError {
    let address = address.clone();
    match end {
        DisconnectReason::ClosedLocally(ConnectionRefusal { code: ConnectionRefusalCode::ClientPort, .. }) => {
            RequestToNonMemberError::ClientPort { address }
        }
        DisconnectReason::ClosedByPeer(refusal, _) | DisconnectReason::ClosedLocally(refusal) => {
            RequestToNonMemberError::HandshakeRejected { address, refusal }
        }
        DisconnectReason::Lost(_) | DisconnectReason::Drained => {
            RequestToNonMemberError::NotSent { address, why: end.to_string() }
        }
    }
}
