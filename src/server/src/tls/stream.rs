//! One type for plaintext, TLS, Unix and simulated connections, so the code above it is compiled once and plaintext costs only
//! a branch.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use steadfast_sys::net::{MovableSocket, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_rustls::TlsStream;

#[derive(Debug)]
pub(crate) enum MaybeTlsStream {
    Plain(MovableSocket),
    Unix(MovableSocket<UnixStream>),
    Encrypted(Box<TlsStream<Self>>),
    /// The lock is never taken: it makes the stream `Sync`.
    #[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "only a simulation has such connections"))]
    Simulated(Mutex<PeerStream>),
}

impl MaybeTlsStream {
    pub(crate) fn is_plaintext(&self) -> bool {
        !matches!(self, Self::Encrypted(_))
    }

    fn writer(&mut self) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self {
            Self::Plain(stream) => Pin::new(stream),
            Self::Unix(stream) => Pin::new(stream),
            Self::Encrypted(stream) => Pin::new(stream),
            Self::Simulated(stream) => Pin::new(&mut stream.get_mut().writer),
        }
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Encrypted(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Simulated(stream) => Pin::new(&mut stream.get_mut().reader).poll_read(context, buffer),
        }
    }
}

/// Writes few bytes as one buffer: `send` goes straight to the socket, `writev` through the file layer.
fn write_coalesced(
    stream: Pin<&mut impl AsyncWrite>,
    context: &mut Context<'_>,
    slices: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    const JOINED_BYTES_MAX: usize = 2 << 10;
    match slices {
        [only] => stream.poll_write(context, only),
        [head, body] if head.len() + body.len() <= JOINED_BYTES_MAX => {
            let (mut joined, len) = ([0; JOINED_BYTES_MAX], head.len() + body.len());
            joined[..head.len()].copy_from_slice(head);
            joined[head.len()..len].copy_from_slice(body);
            stream.poll_write(context, &joined[..len])
        }
        _ => stream.poll_write_vectored(context, slices),
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => write_coalesced(Pin::new(stream), context, slices),
            other @ (Self::Unix(_) | Self::Encrypted(_) | Self::Simulated(_)) => {
                other.writer().poll_write_vectored(context, slices)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().writer().poll_shutdown(context)
    }
}
