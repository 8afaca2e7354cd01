//! Byte streams between nodes, over TCP or simulated. Framing, handshakes and reconnects are layered
//! above, so that simulations run them too.

use std::collections::BTreeSet;
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
pub use movable::MovableSocket;
use steadfast_codec::{TruncatingTextCodec, layout, limits};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, lookup_host};

mod movable;

/// Where a node listens for its peers: `host:port`, resolved anew at each connect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerAddress(pub String);

layout!(struct PeerAddress { 0: TruncatingTextCodec });

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A number that is used once. Nobody else can guess it before it is sent.
pub type Nonce = [u8; 32];

pub trait PeerNetwork: fmt::Debug + Send + Sync + 'static {
    /// Draws a nonce for a handshake: from the system, or from the seed of a simulation.
    fn nonce(&self) -> io::Result<Nonce>;
    /// Returns the addresses that `address` resolves to, at least one: a name may have several.
    fn resolve<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Vec<PeerAddress>>>;
    fn connect<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<PeerStream>>;
    /// Listens at `address`. Port 0 takes a free one.
    fn listen<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>>;
}

pub trait PeerListener: fmt::Debug + Send {
    /// Waits for the next stream. The second value is its origin, for messages.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(PeerStream, String)>>;
    fn address(&self) -> PeerAddress;
}

/// The two directions of a connection. Dropping both closes it.
pub struct PeerStream {
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
}

impl PeerStream {
    pub fn split(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

impl fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

/// The network of this machine.
///
/// Names are resolved anew before each connect, so a peer may move. Nagle's algorithm is off at both ends:
/// frames are gathered before they are written, and must not wait for more.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNetwork;

#[derive(Debug)]
struct TcpPeerListener {
    listener: TcpListener,
    address: PeerAddress,
}

impl PeerNetwork for TcpNetwork {
    fn nonce(&self) -> io::Result<Nonce> {
        let mut nonce = Nonce::default();
        getrandom::fill(&mut nonce)
            .map_err(|error| io::Error::other(format!("the system gives no randomness: {error}")))?;
        Ok(nonce)
    }

    fn resolve<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Vec<PeerAddress>>> {
        async {
            let found: BTreeSet<_> = lookup_host(address.0.as_str()).await?.collect();
            if found.is_empty() {
                return Err(io::Error::other("the name has no address"));
            }
            let each = found.into_iter().take(limits::NODES_MAX);
            Ok(each.map(|address| PeerAddress(address.to_string())).collect())
        }
        .boxed()
    }

    fn connect<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<PeerStream>> {
        async {
            let stream = TcpStream::connect(address.0.as_str()).await?;
            stream.set_nodelay(true)?;
            Ok(PeerStream::split(stream))
        }
        .boxed()
    }

    fn listen<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        async {
            let listener = TcpListener::bind(address.0.as_str()).await?;
            let address = PeerAddress(listener.local_addr()?.to_string());
            Ok(Box::new(TcpPeerListener { listener, address }) as Box<dyn PeerListener>)
        }
        .boxed()
    }
}

impl PeerListener for TcpPeerListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        async {
            let (stream, from) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            Ok((PeerStream::split(MovableSocket::from(stream)), from.to_string()))
        }
        .boxed()
    }

    fn address(&self) -> PeerAddress {
        self.address.clone()
    }
}
