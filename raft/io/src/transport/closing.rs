//! How a connection between peers ends, and why.

use std::time::Duration;
use std::{fmt, io};

use steadfast_codec::DecodeError;
use steadfast_codec::types::GroupId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::frame::{FrameWriteBuffer, GOODBYE, PeerFrame, PeerFrameReader};
use super::hello::{HandshakeReadError, MemberId};
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};

/// Timeout for sending the reason when closing a connection.
pub(super) const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) enum DisconnectReason {
    /// The stream broke, or was never established.
    Lost(io::Error),
    /// The peer sent its reason for closing. `Some`: it is an authenticated member.
    ClosedByPeer(ConnectionRefusal, Option<MemberId>),
    ClosedLocally(ConnectionRefusal),
    /// The acceptor is about to stop, and has answered all requests.
    Drained,
}

impl fmt::Display for DisconnectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(error) => error.fmt(f),
            Self::ClosedByPeer(refusal, _) => write!(f, "the peer says: {refusal}"),
            Self::ClosedLocally(refusal) => write!(f, "refused here: {refusal}"),
            Self::Drained => f.write_str("the peer is stopping, and all requests are complete"),
        }
    }
}

impl DisconnectReason {
    /// Returns the text with which this node has refused the peer's release.
    pub(super) fn release_refusal(&self) -> Option<String> {
        let Self::ClosedLocally(refusal) = self else { return None };
        (refusal.code == ConnectionRefusalCode::Version).then(|| refusal.text.clone())
    }

    /// Ranks how informative the reason is, for a node with several addresses.
    pub(super) fn informativeness(&self) -> u8 {
        match self {
            Self::Lost(_) | Self::Drained => 0,
            Self::ClosedLocally(_) => 1,
            Self::ClosedByPeer(refusal, _) if refusal.requires_node_stop() => 3,
            Self::ClosedByPeer(..) => 2,
        }
    }
}

impl From<io::Error> for DisconnectReason {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl From<DecodeError> for DisconnectReason {
    fn from(malformed: DecodeError) -> Self {
        Self::ClosedLocally(malformed.into())
    }
}

impl From<HandshakeReadError> for DisconnectReason {
    fn from(unread: HandshakeReadError) -> Self {
        match unread {
            HandshakeReadError::Lost(error) => Self::Lost(error),
            HandshakeReadError::Refused(refusal) => Self::ClosedLocally(refusal),
        }
    }
}

/// Flushes pending bytes, then sends the reason for closing.
pub(super) async fn send_goodbye<W, R>(
    mut outgoing: FrameWriteBuffer,
    writer: &mut W,
    reader: &mut PeerFrameReader<R>,
    refusal: &ConnectionRefusal,
) where
    W: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    let body = refusal.encode();
    outgoing.push(PeerFrame { kind: GOODBYE, group: GroupId::default(), correlation: 0, body });
    let steps = async {
        outgoing.flush(writer).await?;
        shutdown_and_drain(writer, reader).await
    };
    // The connection ends either way.
    drop(timeout(GOODBYE_TIMEOUT, steps).await);
}

/// Shuts down the write side, and reads until the peer closes too. Closing a socket with unread bytes discards what it
/// has sent, including the reason.
pub(super) async fn shutdown_and_drain<W, R>(writer: &mut W, reader: &mut PeerFrameReader<R>) -> io::Result<()>
where
    W: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    writer.shutdown().await?;
    loop {
        reader.fill_buffer().await?;
        reader.discard_buffered();
    }
}
