//! The console's address: a TCP proxy to a running node, so that the page outlives the node that served it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The console's port, which passes connections on to a node. Dropping it closes the port and all connections.
#[derive(Debug)]
pub(super) struct ConsoleProxy {
    pub(super) address: SocketAddr,
    /// The running nodes, in order of preference.
    targets: watch::Sender<Vec<SocketAddr>>,
    _accepting: JoinSet<()>,
}

impl ConsoleProxy {
    /// Listens on `port`, or on any port if `port` is not available.
    pub(super) async fn listen(port: u16) -> io::Result<Self> {
        let choices = [port, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let listener = TcpListener::bind(choices.as_slice()).await?;
        let address = listener.local_addr()?;
        let targets = watch::Sender::default();
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, targets.subscribe()));
        Ok(Self { address, targets, _accepting: accepting })
    }

    /// Drops the connections to nodes that are not `running`. New connections go to the node that has run longest.
    pub(super) fn set_targets(&self, running: impl IntoIterator<Item = SocketAddr>) {
        let mut running: Vec<_> = running.into_iter().collect();
        self.targets.send_modify(|targets| {
            running.sort_by_key(|node| targets.iter().position(|it| it == node).unwrap_or(usize::MAX));
            *targets = running;
        });
    }

    /// Keeps the connections to a node, but prefers any other for new ones.
    pub(super) fn avoid(&self, node: SocketAddr) {
        self.targets.send_modify(|targets| targets.sort_by_key(|it| *it == node));
    }
}

async fn accept(listener: TcpListener, targets: watch::Receiver<Vec<SocketAddr>>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => drop(connections.spawn(forward(client, targets.clone()))),
                Err(error) => {
                    tracing::warn!(%error, "the console's port cannot accept a connection");
                    sleep(ACCEPT_RETRY_PAUSE).await;
                }
            },
            Some(Ok(Err(error))) = connections.join_next() => tracing::debug!(%error, "a console connection broke"),
        }
    }
}

async fn forward(mut client: TcpStream, mut targets: watch::Receiver<Vec<SocketAddr>>) -> io::Result<()> {
    let choices = targets.borrow().clone();
    // Tries each in turn: a node that has just started does not listen yet.
    let mut node = TcpStream::connect(choices.as_slice()).await?;
    let address = node.peer_addr()?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    tokio::select! {
        copied = copy_bidirectional(&mut client, &mut node) => copied.map(drop),
        // A paused node would leave its clients waiting.
        _ = targets.wait_for(|running| !running.contains(&address)) => Ok(()),
    }
}
