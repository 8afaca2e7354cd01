//! Framed connections between nodes. The transport knows nothing of Raft: it carries a kind, a group and bytes, and
//! returns a response.
//!
//! ```text
//!   Peer::request --> queue --> one vectored write ====> frames ==> Handler, in order of arrival
//!   Waiting <------------------ correlation <=========== frames <== answers, in any order
//!        (dialled)                                            (accepted)
//! ```
//!
//! Each node dials each other node: the dialler sends requests, the acceptor responds.
//! All that is queued when a connection gets to write goes out in one write, so the heartbeats of many
//! groups cost one packet. A snapshot gets a connection of its own.
//!
//! Nodes that change address at the same time find each other through any node that both reach: peers gossip addresses
//! once a second ([`exchange`]).
//!
//! A node that stops drains its connections first, so that no request is left with an unknown outcome:
//!
//! ```text
//!   acceptor: listens no more; "go away" ==>
//!                                          <== what was queued, then the end of the stream: dialler
//!   acceptor: the last answers, then the end of the stream ==>
//! ```
//!
//! # Invariants
//!
//! 1. No frame passes before both ends have identified themselves, proved that they know the token ([`token`]) and
//!    validated each other ([`handshake`]). Nothing is recorded about an unauthenticated end, and its messages are
//!    never attributed to a member.
//! 2. A request that was [`link::NotSent`] never reaches the other end.
//! 3. Requests of one connection are handed to the [`Handler`], and polled first, in the order in
//!    which they were queued.
//! 4. Once a newer boot of a peer is accepted, connections of its older boots close. If a peer reports that this node
//!    is the older boot, this node stops.
//! 5. A connection that receives nothing for [`limits::PEER_SILENCE_MAX`] is closed.
//! 6. Unsent bytes, unanswered requests, unfinished handshakes and connections are bounded.
//! 7. A draining node answers the requests it has received, if it can before the deadline.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{Boot, GroupId, NodeId};
use tokio::time::{Instant, timeout_at};

use crate::sys::net::{Address, Net};
use crate::sys::runtime::{self, Task, watch};

pub mod boots;
pub mod bootstrap;
pub mod exchange;
pub mod frame;
pub mod handshake;
pub mod link;
pub mod peer;
pub mod refusal;
pub mod token;

mod accepted;
mod closing;
mod connect;
mod dialled;
pub mod hello;
mod non_member;
pub mod peer_state;
#[cfg(test)]
mod tests;

use closing::End;
use exchange::{Exchange, SeenAddress};
use frame::{Kind, Refused};
use hello::PeerInfo;
pub use non_member::{AskError, CLIENT_PORT};
use peer::Peer;
use peer_state::PeerState;
use refusal::Refusal;
use token::Token;

/// Time without a repetition after which a message is logged again.
const TOLD_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// Most distinct messages in that time.
const TOLD_MAX: usize = 64;

/// A request from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The sender. Node 0: no id yet, only for [`Kind::Claim`] and [`Kind::Release`].
    pub from: NodeId,
    /// The kind of request.
    pub kind: Kind,
    /// The target group.
    pub group: GroupId,
    /// The payload.
    pub body: Bytes,
}

/// Answers requests. It is called in the order of arrival, and each future is polled once before
/// the next call, so that what a first poll enqueues keeps that order.
pub type Handler =
    Arc<dyn Fn(Incoming) -> BoxFuture<'static, Result<Bytes, Refused>> + Send + Sync>;

/// Validates a peer.
pub type Accept = dyn Fn(&PeerInfo) -> Result<(), Refusal> + Send + Sync;
/// Handles a peer's exchange, once a second.
pub type TakeExchange = dyn Fn(NodeId, &Exchange) -> Result<(), Refusal> + Send + Sync;

/// The transport's callbacks into the node. None may block.
#[derive(Clone)]
pub struct Callbacks {
    /// Returns this node's current description.
    pub present: Arc<dyn Fn() -> PeerInfo + Send + Sync>,
    /// Whether a node was removed from the cluster map.
    pub has_left: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// Whether a node joined after the latest map that this node has seen.
    pub is_news: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// Validates a peer's directory and boots, and records it if it passes.
    pub accept: Arc<Accept>,
    /// Builds this node's part of an exchange.
    pub make_exchange: Arc<dyn Fn() -> Exchange + Send + Sync>,
    /// Handles a peer's part. An error closes the connection.
    pub take_exchange: Arc<TakeExchange>,
    /// Called when a connection to a peer breaks unannounced: its process may have died.
    pub lost: Arc<dyn Fn(NodeId) + Send + Sync>,
    /// Answers all other requests.
    pub handle: Handler,
}

/// All connections of a node. Cheap to clone; all clones are one transport.
#[derive(Clone)]
pub struct Transport {
    inner: Arc<Inner>,
    address: Address,
}

impl fmt::Debug for Callbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callbacks")
    }
}

struct Inner {
    net: Arc<dyn Net>,
    token: Token,
    callbacks: Callbacks,
    peers: Mutex<BTreeMap<NodeId, Dialled>>,
    /// The task that accepts connections.
    listening: Mutex<Vec<Task<()>>>,
    /// Accepted connections. `None` after the shutdown.
    tasks: Mutex<Option<Vec<Task<()>>>>,
    /// Whether this node is draining its inbound connections.
    closing: watch::Sender<bool>,
    stop: watch::Sender<Option<Refusal>>,
    /// The rejections already logged, and when each last occurred.
    told: Mutex<BTreeMap<String, Instant>>,
}

/// A peer and the task that keeps a connection to it.
struct Dialled {
    known: Arc<PeerState>,
    task: Task<()>,
}

impl Inner {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Dialled>> {
        self.peers.lock().expect("no step under this lock panics")
    }

    fn known(&self, node: NodeId) -> Option<Arc<PeerState>> {
        self.peers().get(&node).map(|dialled| Arc::clone(&dialled.known))
    }

    /// Returns a node that has just authenticated. One that is newer than the local map becomes a peer, because it may
    /// be the one that delivers the newer map.
    fn meet(self: &Arc<Self>, node: NodeId, address: &Address) -> Option<Arc<PeerState>> {
        let is_news = (self.callbacks.is_news)(node);
        let mut peers = self.peers();
        if is_news && !peers.contains_key(&node) && peers.len() < limits::NODES_MAX {
            peers.insert(node, self.dial(node, address));
        }
        peers.get(&node).map(|dialled| Arc::clone(&dialled.known))
    }

    /// Returns the peers' advertised addresses, to gossip to one of them.
    fn sightings(&self, to: NodeId) -> Vec<SeenAddress> {
        let peers = self.peers();
        let others = peers.values().filter(|dialled| dialled.known.node != to);
        others.filter_map(|dialled| dialled.known.sighting()).collect()
    }

    /// Records the peer addresses that another node gossips.
    fn take_sightings(self: &Arc<Self>, seen: Vec<SeenAddress>) {
        for SeenAddress { node, boot, address } in seen {
            if let Some(known) = self.meet(node, &address) {
                known.sight(boot, &address);
            }
        }
    }

    fn dial(self: &Arc<Self>, node: NodeId, address: &Address) -> Dialled {
        let known = Arc::new(PeerState::new(node, address.clone()));
        let keeping = dialled::keep(Arc::clone(self), Arc::clone(&known));
        Dialled { known, task: runtime::spawn(keeping) }
    }

    /// Takes all tasks that serve inbound connections.
    fn take_tasks(&self) -> Vec<Task<()>> {
        let mut tasks = std::mem::take(&mut *self.listening());
        let accepted = self.tasks.lock().expect("no step under this lock panics").take();
        tasks.extend(accepted.into_iter().flatten());
        tasks
    }

    fn listening(&self) -> MutexGuard<'_, Vec<Task<()>>> {
        self.listening.lock().expect("no step under this lock panics")
    }

    /// Runs a task until it or the transport ends.
    fn keep(&self, future: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock().expect("no step under this lock panics");
        let Some(tasks) = tasks.as_mut() else { return };
        tasks.retain(|task| !task.is_finished());
        if limits::CONNECTIONS_MAX <= tasks.len() {
            return tracing::warn!("too many peer connections");
        }
        tasks.push(runtime::spawn(future));
    }

    /// Returns whether rejecting `from` because of `end` is worth logging. A rejected node retries at once, for days.
    fn is_news(&self, from: &str, end: &End) -> bool {
        if end.weight() == 0 {
            return true;
        }
        let host = from.rsplit_once(':').map_or(from, |(host, _port)| host);
        let mut told = self.told.lock().expect("no step under this lock panics");
        told.retain(|_, at| at.elapsed() < TOLD_AGAIN_AFTER);
        told.len() < TOLD_MAX && told.insert(format!("{host} {end}"), Instant::now()).is_none()
    }

    /// Reports that this node must stop. The first reason is kept.
    fn stop(&self, refusal: &Refusal) {
        if refusal.code != refusal::Code::Left {
            tracing::error!(%refusal, "a peer reports that this node must stop");
        }
        self.stop.send_if_modified(|stop| {
            let first = stop.is_none();
            stop.get_or_insert_with(|| refusal.clone());
            first
        });
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.address)
    }
}

impl Transport {
    /// Listens for peers, accepting only those that know `token`. Call it inside [`crate::sys::runtime::with_seed`].
    pub async fn start(
        net: Arc<dyn Net>,
        listen: &Address,
        token: Token,
        callbacks: Callbacks,
    ) -> io::Result<Self> {
        let listener = net.listen(listen).await?;
        let address = listener.address();
        let inner = Arc::new(Inner {
            net,
            token,
            callbacks,
            peers: Mutex::default(),
            listening: Mutex::default(),
            tasks: Mutex::new(Some(Vec::new())),
            closing: watch::Sender::default(),
            stop: watch::Sender::default(),
            told: Mutex::default(),
        });
        inner.listening().push(runtime::spawn(accepted::listen(Arc::clone(&inner), listener)));
        Ok(Self { inner, address })
    }

    /// Returns the bound address.
    pub fn address(&self) -> Address {
        self.address.clone()
    }

    /// Sets the other nodes of the cluster: the new ones are dialled, those that left are
    /// dropped, and with them their connections.
    pub fn set_peers(&self, nodes: &BTreeMap<NodeId, Address>) {
        assert!(nodes.len() <= limits::NODES_MAX, "a cluster has at most that many nodes");
        let mut peers = self.inner.peers();
        peers.retain(|node, dialled| {
            let stays = nodes.contains_key(node);
            if !stays {
                dialled.task.abort();
                dialled.known.newest.send_modify(|newest| newest.gone = true);
            }
            stays
        });
        for (node, address) in nodes {
            match peers.get(node) {
                Some(dialled) => dialled.known.list(address.clone()),
                None => drop(peers.insert(*node, self.inner.dial(*node, address))),
            }
        }
    }

    /// Returns a node of the cluster, other than this one.
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        let known = self.inner.known(node)?;
        Some(Peer { known, inner: Arc::clone(&self.inner) })
    }

    /// Returns all other nodes of the cluster, by id.
    pub fn peers(&self) -> Vec<Peer> {
        let peers = self.inner.peers();
        let of = |dialled: &Dialled| Peer {
            known: Arc::clone(&dialled.known),
            inner: Arc::clone(&self.inner),
        };
        peers.values().map(of).collect()
    }

    /// Records where a node was seen, if it is a peer.
    pub fn sighted(&self, node: NodeId, boot: Boot, address: Address) {
        self.inner.take_sightings(vec![SeenAddress { node, boot, address }]);
    }

    /// Triggers an immediate exchange with every peer.
    pub fn tell_all(&self) {
        self.inner.peers().values().for_each(|dialled| dialled.known.tell.notify_one());
    }

    /// Returns the panic of the listener task or of a task that dials a peer. A panic while serving one inbound
    /// connection affects nothing else.
    pub fn panicked(&self) -> Option<String> {
        // The task of a peer goes on for as long as the peer is listed.
        let lost = |dialled: &Dialled| {
            let node = dialled.known.node;
            dialled
                .task
                .is_finished()
                .then(|| format!("the task that connects to {node} has exited"))
        };
        let lost = self.inner.peers().values().find_map(lost);
        lost.or_else(|| runtime::reap(&mut self.inner.listening()))
    }

    /// Resolves when a peer reports that this node must stop: its directory was replaced or rolled back.
    pub async fn must_stop(&self) -> Refusal {
        let mut stop = self.inner.stop.subscribe();
        let told = stop.wait_for(Option::is_some).await;
        let told = told.expect("the sender lives as long as the transport");
        told.expect("it was waited for")
    }

    /// Drains inbound connections: stops new requests, answers those received, then closes. At the deadline the rest
    /// are cut off.
    ///
    /// Outbound connections stay open.
    pub async fn take_leave(&self, deadline: Instant) {
        self.inner.closing.send_replace(true);
        for mut task in self.inner.take_tasks() {
            if timeout_at(deadline, &mut task).await.is_err() {
                tracing::warn!("a peer was still waiting for responses at shutdown");
                task.abort();
            }
        }
    }

    /// Closes all connections and ends all tasks. Unanswered requests are lost.
    pub async fn shutdown(&self) {
        let mut tasks = self.inner.take_tasks();
        let peers = std::mem::take(&mut *self.inner.peers());
        tasks.extend(peers.into_values().map(|dialled| dialled.task));
        tasks.iter().for_each(Task::abort);
        for task in tasks {
            // It was cancelled; its result does not matter.
            drop(task.await);
        }
    }
}
