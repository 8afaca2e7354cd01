//! Byte streams between nodes, over TCP or simulated. Framing, handshakes and reconnects are layered
//! above, so that simulations run them too.

use std::collections::BTreeSet;
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, lookup_host};

pub use sim::SimNet;

pub mod sim;

/// Where a node listens for its peers: `host:port`, resolved anew at each connect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(pub String);

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A number that is used once. Nobody else can guess it before it is sent.
pub type Nonce = [u8; 32];

/// Connects to and accepts byte streams.
pub trait Net: fmt::Debug + Send + Sync + 'static {
    /// Draws a nonce for a handshake: from the system, or from the seed of a simulation.
    fn nonce(&self) -> io::Result<Nonce>;
    /// Returns the addresses that `address` resolves to, at least one: a name may have several.
    fn resolve<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Vec<Address>>>;
    /// Connects to `address`.
    fn connect<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Stream>>;
    /// Listens at `address`. Port 0 takes a free one.
    fn listen<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
}

/// Accepts byte streams.
pub trait Listener: fmt::Debug + Send {
    /// Waits for the next stream. The second value is its origin, for messages.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>>;
    /// Returns the bound address.
    fn address(&self) -> Address;
}

/// The two directions of a connection. Dropping both closes it.
pub struct Stream {
    /// What the other end sends.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// What this end sends.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

/// The network of this machine.
///
/// Names are resolved anew before each connect, so a peer may move. Nagle's algorithm is off at both ends:
/// frames are gathered before they are written, and must not wait for more.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet;

#[derive(Debug)]
struct Tcp {
    listener: TcpListener,
    address: Address,
}

impl Net for TcpNet {
    fn nonce(&self) -> io::Result<Nonce> {
        let mut nonce = Nonce::default();
        getrandom::fill(&mut nonce).map_err(|error| {
            io::Error::other(format!("the system gives no randomness: {error}"))
        })?;
        Ok(nonce)
    }

    fn resolve<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Vec<Address>>> {
        async {
            let found: BTreeSet<_> = lookup_host(address.0.as_str()).await?.collect();
            if found.is_empty() {
                return Err(io::Error::other("the name has no address"));
            }
            let each = found.into_iter().take(limits::NODES_MAX);
            Ok(each.map(|address| Address(address.to_string())).collect())
        }
        .boxed()
    }

    fn connect<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Stream>> {
        async { split(TcpStream::connect(address.0.as_str()).await?) }.boxed()
    }

    fn listen<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        async {
            let listener = TcpListener::bind(address.0.as_str()).await?;
            let address = Address(listener.local_addr()?.to_string());
            Ok(Box::new(Tcp { listener, address }) as Box<dyn Listener>)
        }
        .boxed()
    }
}

impl Listener for Tcp {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        async {
            let (stream, from) = self.listener.accept().await?;
            Ok((split(stream)?, from.to_string()))
        }
        .boxed()
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

fn split(stream: TcpStream) -> io::Result<Stream> {
    stream.set_nodelay(true)?;
    let (reader, writer) = stream.into_split();
    Ok(Stream { reader: Box::new(reader), writer: Box::new(writer) })
}
