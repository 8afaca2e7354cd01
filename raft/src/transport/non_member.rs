//! Requests to nodes that are not peers yet, because they are about to form or join a cluster.

use bytes::Bytes;
use steadfast_codec::types::{GroupId, NodeId};

use super::closing::End;
use super::frame::{Kind, Refused};
use super::hello::{Hello, PeerInfo, Purpose};
use super::link::{Link, NoAnswer, NotSent};
use super::peer_state::PeerState;
use super::refusal::{Code, Refusal};
use super::{Transport, connect, dialled};
use crate::sys::net::Address;

/// The error for an address that speaks HTTP.
pub const CLIENT_PORT: &str =
    "is a node's HTTP port; use its peer address, as in its --advertise-peer";

/// Why a request to a non-member failed.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The request was not sent.
    #[error("the request to {address} was not sent: {why}")]
    NotSent {
        /// Where it should be.
        address: Address,
        /// What went wrong.
        why: String,
    },
    /// The request was not sent, because the address speaks HTTP.
    #[error("{address} {CLIENT_PORT}")]
    ClientPort {
        /// Where that is.
        address: Address,
    },
    /// The request was sent but not answered: its outcome is unknown.
    #[error("{address} did not respond")]
    Lost {
        /// Where it is.
        address: Address,
    },
    /// One of the two ends rejected the handshake.
    #[error("the handshake with {address} was refused: {refusal}")]
    TurnedAway {
        /// Where it is.
        address: Address,
        /// Why, and what to do.
        refusal: Refusal,
    },
    /// It refused.
    #[error("{address} refused: {refused}")]
    Refused {
        /// Where it is.
        address: Address,
        /// Why it refused.
        refused: Refused,
    },
}

impl Transport {
    /// Sends a request to any node at `address`, member or not, and waits for the response: for bootstrap.
    pub async fn ask(&self, address: &Address, kind: Kind, body: Bytes) -> Result<Bytes, AskError> {
        let presented = (self.inner.callbacks.present)();
        let hello = Hello { purpose: Purpose::Bootstrap, to: None, presented };
        let places = std::slice::from_ref(address);
        let reached = connect::reach(&self.inner, places, &hello, |_| Ok(())).await;
        let not_sent = |why: String| AskError::NotSent { address: address.clone(), why };
        let (connection, theirs) = reached.map_err(|missed| not_reached(address, missed.end))?;
        let node = theirs.member.map_or(NodeId::default(), |member| member.node);
        let (link, known) = (Link::new(node), PeerState::new(node, address.clone()));
        let opened = link.open();
        let asked = link.request(kind, GroupId::default(), body);
        let waiting = asked.map_err(|error: NotSent| not_sent(error.to_string()))?;
        let serving = dialled::serve(&self.inner, &known, &link, connection);
        let answer = tokio::select! {
            biased;
            answer = waiting => Some(answer),
            _end = serving => None,
        };
        drop(opened);
        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(NoAnswer::Refused(refused))) => {
                Err(AskError::Refused { address: address.clone(), refused })
            }
            Some(Err(NoAnswer::Lost { .. })) | None => {
                Err(AskError::Lost { address: address.clone() })
            }
        }
    }

    /// Returns the self-description of the node at `address`.
    pub async fn meet(&self, address: &Address) -> Result<PeerInfo, AskError> {
        let presented = (self.inner.callbacks.present)();
        let hello = Hello { purpose: Purpose::Bootstrap, to: None, presented };
        let places = std::slice::from_ref(address);
        match connect::reach(&self.inner, places, &hello, |_| Ok(())).await {
            Ok((_connection, theirs)) => Ok(theirs),
            Err(missed) => Err(not_reached(address, missed.end)),
        }
    }
}

/// Explains why no request was sent to `address`.
fn not_reached(address: &Address, end: End) -> AskError {
    let address = address.clone();
    match end {
        End::Closing(Refusal { code: Code::ClientPort, .. }) => AskError::ClientPort { address },
        End::Told(refusal, _) | End::Closing(refusal) => AskError::TurnedAway { address, refusal },
        End::Lost(_) | End::Answered => AskError::NotSent { address, why: end.to_string() },
    }
}
