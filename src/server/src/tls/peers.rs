//! The network between nodes, with mutual TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustls::Error;
use steadfast_sys::net::{Nonce, PeerAddress, PeerListener, PeerNetwork, PeerStream, TcpNetwork};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

use super::stream::MaybeTlsStream;
use super::{TlsContext, TlsPortKind};

/// The real network, with TLS between nodes.
#[derive(Debug)]
pub(crate) struct TlsNet(pub(crate) TlsContext);

#[derive(Debug)]
struct PeerTlsListener {
    listener: TcpListener,
    tls: TlsContext,
}

impl PeerNetwork for TlsNet {
    fn nonce(&self) -> io::Result<Nonce> {
        TcpNetwork.nonce()
    }

    fn resolve<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Vec<PeerAddress>>> {
        TcpNetwork.resolve(address)
    }

    fn connect<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<PeerStream>> {
        async move {
            match self.0.connect(connect_tcp(address).await?).await {
                Err(error) if self.0.allows_plaintext() && suggests_plaintext_peer(&error) => {
                    tracing::debug!(
                        %address,
                        %error,
                        "the peer has no TLS; connecting in plaintext"
                    );
                    Ok(PeerStream::split(MaybeTlsStream::Plain(connect_tcp(address).await?.into())))
                }
                Err(error) if suggests_plaintext_peer(&error) => {
                    let why = format!("the peer does not use TLS ({error}): check its --tls-cert");
                    Err(io::Error::new(error.kind(), why))
                }
                connected => Ok(PeerStream::split(connected?)),
            }
        }
        .boxed()
    }

    fn listen<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        async {
            let listener = TcpListener::bind(address.0.as_str()).await?;
            Ok(Box::new(PeerTlsListener { listener, tls: self.0.clone() }) as Box<dyn PeerListener>)
        }
        .boxed()
    }
}

impl PeerListener for PeerTlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        async {
            let (stream, from) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            let (tls, stream) = (self.tls.clone(), stream.into());
            let opening = async move { tls.accept_tls_or_plaintext(stream, TlsPortKind::Peers).await }.boxed();
            Ok((PeerStream::split(LazyHandshakeStream::Handshaking(opening)), from.to_string()))
        }
        .boxed()
    }

    fn address(&self) -> PeerAddress {
        let address = self.listener.local_addr().expect("it listens");
        PeerAddress(address.to_string())
    }
}

async fn connect_tcp(address: &PeerAddress) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address.0.as_str()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Whether the error suggests that the other end does not speak TLS.
fn suggests_plaintext_peer(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(error) => matches!(error, Error::InvalidMessage(_)),
        None => {
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset)
        }
    }
}

/// A stream whose handshake runs on first read, under the reader's timeout, so it does not block
/// the accept loop.
enum LazyHandshakeStream {
    Handshaking(BoxFuture<'static, io::Result<MaybeTlsStream>>),
    Open(MaybeTlsStream),
}

impl LazyHandshakeStream {
    fn poll_handshake(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut MaybeTlsStream>>> {
        if let Self::Handshaking(opening) = self {
            *self = Self::Open(ready!(opening.as_mut().poll(context))?);
        }
        match self {
            Self::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Handshaking(_) => Poll::Pending,
        }
    }
}

impl AsyncRead for LazyHandshakeStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_handshake(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for LazyHandshakeStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_handshake(context))?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_handshake(context))?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_handshake(context))?.poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_handshake(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}
