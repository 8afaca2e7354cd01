//! The network between nodes, with mutual TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustls::Error;
use steadfast_raft::sys::net::{self, Address, Listener, Net, Nonce, TcpNet};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, split};
use tokio::net::{TcpListener, TcpStream};

use super::stream::Stream;
use super::{Port, Tls};

/// The network of this machine, where connections between nodes are encrypted.
#[derive(Debug)]
pub(crate) struct TlsNet(pub(crate) Tls);

/// Where peers are accepted.
#[derive(Debug)]
struct Accepting {
    listener: TcpListener,
    tls: Tls,
}

impl Net for TlsNet {
    fn nonce(&self) -> io::Result<Nonce> {
        TcpNet.nonce()
    }

    fn resolve<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Vec<Address>>> {
        TcpNet.resolve(address)
    }

    fn connect<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<net::Stream>> {
        async move {
            match self.0.connect(dial(address).await?).await {
                Err(error) if self.0.takes_plain() && speaks_no_tls(&error) => {
                    tracing::debug!(
                        %address,
                        %error,
                        "the peer has no TLS; connecting in plaintext"
                    );
                    Ok(halves(Stream::Plain(dial(address).await?)))
                }
                Err(error) if speaks_no_tls(&error) => {
                    let why = format!("the peer does not use TLS ({error}): check its --tls-cert");
                    Err(io::Error::new(error.kind(), why))
                }
                connected => Ok(halves(connected?)),
            }
        }
        .boxed()
    }

    fn listen<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        async {
            let listener = TcpListener::bind(address.0.as_str()).await?;
            Ok(Box::new(Accepting { listener, tls: self.0.clone() }) as Box<dyn Listener>)
        }
        .boxed()
    }
}

impl Listener for Accepting {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(net::Stream, String)>> {
        async {
            let (stream, from) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            let tls = self.tls.clone();
            let opening = async move { tls.accept(stream, Port::Peers).await }.boxed();
            Ok((halves(Opening::Shaking(opening)), from.to_string()))
        }
        .boxed()
    }

    fn address(&self) -> Address {
        let address = self.listener.local_addr().expect("it listens");
        Address(address.to_string())
    }
}

async fn dial(address: &Address) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address.0.as_str()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn halves(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> net::Stream {
    let (reader, writer) = split(stream);
    net::Stream { reader: Box::new(reader), writer: Box::new(writer) }
}

/// Whether the error suggests that the other end does not speak TLS.
fn speaks_no_tls(error: &io::Error) -> bool {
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
enum Opening {
    Shaking(BoxFuture<'static, io::Result<Stream>>),
    Open(Stream),
}

impl Opening {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        if let Self::Shaking(opening) = self {
            *self = Self::Open(ready!(opening.as_mut().poll(context))?);
        }
        match self {
            Self::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            Self::Shaking(_) => Poll::Pending,
        }
    }
}

impl AsyncRead for Opening {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Opening {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context))?.poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}
