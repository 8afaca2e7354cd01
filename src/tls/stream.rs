//! One type for plaintext, TLS and simulated connections, so the code above it is compiled once and plaintext costs only
//! a branch.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use steadfast_raft::sys::net::PeerStream;
use tokio::io::{self as tokio_io, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsStream;

#[derive(Debug)]
pub(crate) enum MaybeTlsStream {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<Self>>),
    /// The lock is never taken: it makes the stream `Sync`.
    Simulated(Mutex<PeerStream>),
}

#[derive(Debug)]
pub(crate) enum MaybeTlsReadHalf {
    Plain(OwnedReadHalf),
    /// The half of any other stream, with a byte that was peeked.
    Shared(tokio_io::ReadHalf<MaybeTlsStream>, Option<u8>),
}

#[derive(Debug)]
pub(crate) enum MaybeTlsWriteHalf {
    Plain(OwnedWriteHalf),
    Shared(tokio_io::WriteHalf<MaybeTlsStream>),
}

impl MaybeTlsStream {
    pub(crate) fn is_plaintext(&self) -> bool {
        !matches!(self, Self::Encrypted(_))
    }

    pub(super) fn socket(&mut self) -> Option<&mut TcpStream> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Encrypted(stream) => stream.get_mut().0.socket(),
            Self::Simulated(_) => None,
        }
    }

    pub(crate) fn into_split(self) -> (MaybeTlsReadHalf, MaybeTlsWriteHalf) {
        match self {
            Self::Plain(stream) => {
                let (reader, writer) = stream.into_split();
                (MaybeTlsReadHalf::Plain(reader), MaybeTlsWriteHalf::Plain(writer))
            }
            Self::Encrypted(_) | Self::Simulated(_) => {
                let (reader, writer) = tokio_io::split(self);
                (MaybeTlsReadHalf::Shared(reader, None), MaybeTlsWriteHalf::Shared(writer))
            }
        }
    }
}

impl MaybeTlsReadHalf {
    /// Peeks whether a byte is available. Returns false at end of input.
    pub(crate) fn poll_has_data_before_eof(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        match self {
            Self::Plain(reader) => reader.poll_peek(context, &mut buffer).map_ok(|read| 0 < read),
            Self::Shared(_, Some(_)) => Poll::Ready(Ok(true)),
            Self::Shared(reader, ahead) => {
                ready!(Pin::new(reader).poll_read(context, &mut buffer))?;
                *ahead = buffer.filled().first().copied();
                Poll::Ready(Ok(ahead.is_some()))
            }
        }
    }
}

impl AsyncRead for MaybeTlsReadHalf {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(reader) => Pin::new(reader).poll_read(context, buffer),
            Self::Shared(reader, ahead) => {
                if 0 < buffer.remaining()
                    && let Some(byte) = ahead.take()
                {
                    buffer.put_slice(&[byte]);
                    return Poll::Ready(Ok(()));
                }
                Pin::new(reader).poll_read(context, buffer)
            }
        }
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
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

/// Implements `AsyncWrite` by delegating to each variant. Those but `Plain` are listed, each with its writer.
macro_rules! writes {
    ($type:ty, $($variant:ident($stream:ident) => $writer:expr),*) => {
        impl AsyncWrite for $type {
            fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
                    $(Self::$variant($stream) => Pin::new($writer).poll_write(context, bytes),)*
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    Self::Plain(stream) => write_coalesced(Pin::new(stream), context, slices),
                    $(Self::$variant($stream) => Pin::new($writer).poll_write_vectored(context, slices),)*
                }
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Plain(stream) => Pin::new(stream).poll_flush(context),
                    $(Self::$variant($stream) => Pin::new($writer).poll_flush(context),)*
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
                    $(Self::$variant($stream) => Pin::new($writer).poll_shutdown(context),)*
                }
            }
        }
    };
}

writes!(MaybeTlsStream, Encrypted(stream) => stream, Simulated(stream) => &mut stream.get_mut().writer);
writes!(MaybeTlsWriteHalf, Shared(half) => half);
