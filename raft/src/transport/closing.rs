//! How a connection between peers ends, and why.

use std::time::Duration;
use std::{fmt, io};

use steadfast_codec::DecodeError;
use steadfast_codec::types::GroupId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::frame::{Frame, FrameReader, GOODBYE, Outgoing};
use super::hello::{Member, ReadError};
use super::refusal::Refusal;

/// Timeout for sending the reason when closing a connection.
pub(super) const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ended, or was not made.
#[derive(Debug)]
pub(super) enum End {
    /// The stream broke, or was never established.
    Lost(io::Error),
    /// The peer sent its reason for closing. `Some`: it is a member whose word on this counts.
    Told(Refusal, Option<Member>),
    /// This end closes.
    Closing(Refusal),
    /// The acceptor is about to stop, and has answered all requests.
    Answered,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(error) => error.fmt(f),
            Self::Told(refusal, _) => write!(f, "the peer says: {refusal}"),
            Self::Closing(refusal) => write!(f, "refused here: {refusal}"),
            Self::Answered => f.write_str("the peer is stopping, and all requests are complete"),
        }
    }
}

impl End {
    /// Ranks how informative this is, for a node with several addresses.
    pub(super) fn weight(&self) -> u8 {
        match self {
            Self::Lost(_) | Self::Answered => 0,
            Self::Closing(_) => 1,
            Self::Told(refusal, _) if refusal.stops() => 3,
            Self::Told(..) => 2,
        }
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl From<DecodeError> for End {
    fn from(malformed: DecodeError) -> Self {
        Self::Closing(malformed.into())
    }
}

impl From<ReadError> for End {
    fn from(unread: ReadError) -> Self {
        match unread {
            ReadError::Lost(error) => Self::Lost(error),
            ReadError::Refused(refusal) => Self::Closing(refusal),
        }
    }
}

/// Flushes pending bytes, then sends the reason for closing.
pub(super) async fn say_goodbye<W, R>(
    mut outgoing: Outgoing,
    writer: &mut W,
    reader: &mut FrameReader<R>,
    refusal: &Refusal,
) where
    W: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    let body = refusal.encode();
    outgoing.push(Frame { kind: GOODBYE, group: GroupId::default(), correlation: 0, body });
    let steps = async {
        outgoing.flush(writer).await?;
        hang_up(writer, reader).await
    };
    // The connection ends either way.
    drop(timeout(GOODBYE_TIMEOUT, steps).await);
}

/// Shuts down the write side, and reads until the peer closes too. Closing a socket with unread bytes discards what it
/// has sent, including the reason.
pub(super) async fn hang_up<W, R>(writer: &mut W, reader: &mut FrameReader<R>) -> io::Result<()>
where
    W: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    writer.shutdown().await?;
    loop {
        reader.fill().await?;
        reader.discard();
    }
}
