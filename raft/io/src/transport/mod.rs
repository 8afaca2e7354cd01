//! Framed connections between nodes. The transport knows nothing of Raft: it carries a kind, a group and bytes, and
//! returns a response. A [`call`] gives those bytes their types.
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
//! 2. A request that was [`link::RequestNotSent`] never reaches the other end.
//! 3. Requests of one connection are handed to the [`PeerRequestHandler`], and polled first, in the order in
//!    which they were queued.
//! 4. Once a newer boot of a peer is accepted, connections of its older boots close. If a peer reports that this node
//!    is the older boot, this node stops.
//! 5. A connection that receives nothing for [`limits::PEER_SILENCE_MAX`] is closed, and so is one whose token has been
//!    removed.
//! 6. Unsent bytes, unanswered requests, unfinished handshakes and connections are bounded.
//! 7. A draining node answers the requests it has received, if it can before the deadline.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use steadfast_codec::types::{BootNumber, GroupId, NodeId};
use steadfast_codec::{CollectMap, Decode, Encode, limits};
use steadfast_sys::net::{PeerAddress, PeerNetwork};
use steadfast_sys::runtime::{self, Task, watch};
use tokio::time::{Instant, timeout_at};

use self::offload::RequestOffloader;

pub mod boots;
pub mod bootstrap;
pub mod call;
pub mod exchange;
pub mod frame;
pub mod handshake;
pub mod link;
pub mod peer;
pub mod refusal;
pub mod token;

mod closing;
mod connect;
pub mod hello;
mod inbound;
mod non_member;
pub mod offload;
mod outbound;
pub mod peer_state;
mod pieces;
mod release;
#[cfg(test)]
mod tests;

use call::{PeerCall, PendingCall};
use closing::DisconnectReason;
use exchange::{GossipedAddress, PeerStatusMessage};
use frame::{PeerRequestKind, PeerRequestRefusal};
use hello::HandshakeInfo;
pub use non_member::{CLIENT_PORT_MESSAGE, RequestToNonMemberError};
use peer::PeerHandle;
use peer_state::PeerState;
use refusal::ConnectionRefusal;
use token::ClusterToken;

/// Time without a repetition after which a message is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Most distinct messages that are logged within `LOG_REPEAT_INTERVAL`.
const LOGGED_MESSAGES_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct IncomingPeerRequest {
    /// The sender. Node 0: no id yet, only for [`PeerRequestKind::Claim`] and [`PeerRequestKind::Unclaim`].
    pub from: NodeId,
    pub kind: PeerRequestKind,
    pub group: GroupId,
    pub body: Bytes,
    /// The offloader of the request's connection.
    pub offloader: RequestOffloader,
}

/// Answers requests. It is called in the order of arrival, and each future is polled once before
/// the next call, so that what a first poll enqueues keeps that order.
pub type PeerRequestHandler =
    Arc<dyn Fn(IncomingPeerRequest) -> BoxFuture<'static, Result<Bytes, PeerRequestRefusal>> + Send + Sync>;

pub(crate) type AcceptPeerCallback = dyn Fn(&HandshakeInfo) -> Result<(), ConnectionRefusal> + Send + Sync;
/// Handles a peer's exchange, once a second.
pub(crate) type PeerStatusCallback = dyn Fn(NodeId, &PeerStatusMessage) -> Result<(), ConnectionRefusal> + Send + Sync;

/// The transport's callbacks into the node. None may block.
#[derive(Clone)]
pub struct TransportCallbacks {
    pub handshake_info: Arc<dyn Fn() -> HandshakeInfo + Send + Sync>,
    /// Whether a node was removed from the cluster map.
    pub has_left: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// Whether a node joined after the latest map that this node has seen.
    pub is_newer_than_map: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
    /// Validates a peer's directory and boots, and records it if it passes.
    pub accept: Arc<AcceptPeerCallback>,
    pub make_exchange: Arc<dyn Fn() -> PeerStatusMessage + Send + Sync>,
    /// Handles a peer's part of a status exchange. An error closes the connection.
    pub on_exchange: Arc<PeerStatusCallback>,
    /// Called when a connection to a peer breaks unannounced: its process may have died.
    pub on_peer_lost: Arc<dyn Fn(NodeId) + Send + Sync>,
    /// Answers all other requests.
    pub handle: PeerRequestHandler,
}

/// All connections of a node. Cheap to clone; all clones are one transport.
#[derive(Clone)]
pub struct PeerTransport {
    inner: Arc<PeerTransportInner>,
    address: PeerAddress,
}

impl fmt::Debug for TransportCallbacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callbacks")
    }
}

struct PeerTransportInner {
    net: Arc<dyn PeerNetwork>,
    token: ClusterToken,
    callbacks: TransportCallbacks,
    peers: Mutex<BTreeMap<NodeId, DialledPeer>>,
    /// A copy of `peers` that every forwarded request reads, so without a lock.
    peer_states: ArcSwap<BTreeMap<NodeId, Arc<PeerState>>>,
    /// The task that accepts connections.
    listening: Mutex<Vec<Task<()>>>,
    /// Accepted connections. `None` after the shutdown.
    tasks: Mutex<Option<Vec<Task<()>>>>,
    /// Whether this node is draining its inbound connections.
    closing: watch::LatestValueSender<bool>,
    stop: watch::LatestValueSender<Option<ConnectionRefusal>>,
    /// The rejections already logged, and when each last occurred.
    logged_rejections: Mutex<BTreeMap<String, Instant>>,
}

/// A peer and the task that keeps a connection to it.
struct DialledPeer {
    state: Arc<PeerState>,
    task: Task<()>,
}

impl PeerTransportInner {
    fn peer_state(&self, node: NodeId) -> Option<Arc<PeerState>> {
        self.peer_states.load().get(&node).cloned()
    }

    /// Copies the peers into `peer_states`. Must follow each change of the peers, under their lock.
    fn publish_peers(&self, peers: &BTreeMap<NodeId, DialledPeer>) {
        let states = peers.iter().map(|(node, dialled)| (*node, Arc::clone(&dialled.state)));
        self.peer_states.store(Arc::new(states.collect_map()));
    }

    /// Returns a node that has just authenticated. One that is newer than the local map becomes a peer, because it may
    /// be the one that delivers the newer map.
    fn get_or_add_peer(self: &Arc<Self>, node: NodeId, address: &PeerAddress) -> Option<Arc<PeerState>> {
        let is_news = (self.callbacks.is_newer_than_map)(node);
        let mut peers = self.peers.lock();
        if is_news && !peers.contains_key(&node) && peers.len() < limits::NODES_MAX {
            peers.insert(node, self.spawn_dialler(node, address));
            self.publish_peers(&peers);
        }
        peers.get(&node).map(|dialled| Arc::clone(&dialled.state))
    }

    /// Returns the peers' advertised addresses, to gossip to one of them.
    fn addresses_to_gossip(&self, to: NodeId) -> Vec<GossipedAddress> {
        let peers = self.peers.lock();
        let others = peers.values().filter(|dialled| dialled.state.node != to);
        others.filter_map(|dialled| dialled.state.gossiped_address()).collect()
    }

    fn record_gossiped_addresses(self: &Arc<Self>, seen: Vec<GossipedAddress>) {
        for GossipedAddress { node, boot, address } in seen {
            if let Some(known) = self.get_or_add_peer(node, &address) {
                known.record_address(boot, &address);
            }
        }
    }

    fn spawn_dialler(self: &Arc<Self>, node: NodeId, address: &PeerAddress) -> DialledPeer {
        let state = Arc::new(PeerState::new(node, address.clone()));
        let keeping = outbound::maintain_connection(Arc::clone(self), Arc::clone(&state));
        DialledPeer { state, task: runtime::spawn(keeping) }
    }

    fn take_inbound_tasks(&self) -> Vec<Task<()>> {
        let mut tasks = std::mem::take(&mut *self.listening.lock());
        let accepted = self.tasks.lock().take();
        tasks.extend(accepted.into_iter().flatten());
        tasks
    }

    /// Runs a task until it or the transport ends.
    fn spawn_owned_task(&self, future: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        let Some(tasks) = tasks.as_mut() else { return };
        tasks.retain(|task| !task.is_finished());
        if limits::CONNECTIONS_MAX <= tasks.len() {
            return tracing::warn!("too many peer connections");
        }
        tasks.push(runtime::spawn(future));
    }

    /// Returns whether rejecting `from` because of `end` is worth logging. A rejected node retries at once, for days.
    fn should_log_rejection(&self, from: &str, end: &DisconnectReason) -> bool {
        if end.informativeness() == 0 {
            return true;
        }
        let host = from.rsplit_once(':').map_or(from, |(host, _port)| host);
        let mut told = self.logged_rejections.lock();
        told.retain(|_, at| at.elapsed() < LOG_REPEAT_INTERVAL);
        told.len() < LOGGED_MESSAGES_MAX && told.insert(format!("{host} {end}"), Instant::now()).is_none()
    }

    /// Reports that this node must stop. The first reason is kept.
    fn request_node_stop(&self, refusal: &ConnectionRefusal) {
        if refusal.code != refusal::ConnectionRefusalCode::Left {
            tracing::error!(%refusal, "a peer reports that this node must stop");
        }
        self.stop.send_if_modified(|stop| {
            let first = stop.is_none();
            stop.get_or_insert_with(|| refusal.clone());
            first
        });
    }
}

impl fmt::Debug for PeerTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.address)
    }
}

impl PeerTransport {
    /// Listens for peers, accepting only those that know `token`. Call it inside [`steadfast_sys::runtime::with_seed`].
    pub fn start(
        net: Arc<dyn PeerNetwork>,
        listen: &PeerAddress,
        token: ClusterToken,
        callbacks: TransportCallbacks,
    ) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            let listener = net.listen(listen).await?;
            let address = listener.address();
            let inner = Arc::new(PeerTransportInner {
                net,
                token,
                callbacks,
                peers: Mutex::default(),
                peer_states: ArcSwap::default(),
                listening: Mutex::default(),
                tasks: Mutex::new(Some(Vec::new())),
                closing: watch::LatestValueSender::default(),
                stop: watch::LatestValueSender::default(),
                logged_rejections: Mutex::default(),
            });
            inner.listening.lock().push(runtime::spawn(inbound::accept_connections(Arc::clone(&inner), listener)));
            Ok(Self { inner, address })
        })
    }

    #[cfg(test)]
    pub(crate) fn local_address(&self) -> PeerAddress {
        self.address.clone()
    }

    /// Sets the other nodes of the cluster: the new ones are dialled, those that left are
    /// dropped, and with them their connections.
    pub fn set_peers(&self, nodes: &BTreeMap<NodeId, PeerAddress>) {
        assert!(nodes.len() <= limits::NODES_MAX, "a cluster has at most that many nodes");
        let mut peers = self.inner.peers.lock();
        peers.retain(|node, dialled| {
            let stays = nodes.contains_key(node);
            if !stays {
                dialled.task.abort();
                dialled.state.newest.send_modify(|newest| newest.has_left = true);
            }
            stays
        });
        for (node, address) in nodes {
            match peers.get(node) {
                Some(dialled) => dialled.state.set_listed_address(address.clone()),
                None => drop(peers.insert(*node, self.inner.spawn_dialler(*node, address))),
            }
        }
        self.inner.publish_peers(&peers);
    }

    /// Returns a node of the cluster, other than this one.
    pub fn peer(&self, node: NodeId) -> Option<PeerHandle> {
        let state = self.inner.peer_state(node)?;
        Some(PeerHandle { state, inner: Arc::clone(&self.inner) })
    }

    /// Returns all other nodes of the cluster, by id.
    pub fn peers(&self) -> Vec<PeerHandle> {
        let peers = self.inner.peers.lock();
        let of =
            |dialled: &DialledPeer| PeerHandle { state: Arc::clone(&dialled.state), inner: Arc::clone(&self.inner) };
        peers.values().map(of).collect()
    }

    /// Makes a call that concerns no group to every peer. The responses come in the order of their arrival.
    pub fn call_all<Request: Encode + Decode, Response: Encode + Decode>(
        &self,
        call: PeerCall<Request, Response>,
        request: &Request,
    ) -> FuturesUnordered<PendingCall<Request, Response>> {
        let body = call.encode_request(request);
        self.peers().iter().map(|peer| peer.call_encoded(call, GroupId::default(), body.clone())).collect()
    }

    /// Records where a node was seen, if it is a peer.
    pub fn record_peer_address(&self, node: NodeId, boot: BootNumber, address: PeerAddress) {
        self.inner.record_gossiped_addresses(vec![GossipedAddress { node, boot, address }]);
    }

    pub fn trigger_status_exchange(&self) {
        self.inner.peers.lock().values().for_each(|dialled| dialled.state.exchange_now.notify_one());
    }

    /// Returns the panic of the listener task or of a task that dials a peer. A panic while serving one inbound
    /// connection affects nothing else.
    pub fn dead_background_task_error(&self) -> Option<String> {
        // The task of a peer goes on for as long as the peer is listed.
        let lost = |dialled: &DialledPeer| {
            let node = dialled.state.node;
            dialled.task.is_finished().then(|| format!("the task that connects to {node} has exited"))
        };
        let lost = self.inner.peers.lock().values().find_map(lost);
        lost.or_else(|| runtime::reap_tasks_returning_panic(&mut self.inner.listening.lock()))
    }

    /// Resolves when a peer reports that this node must stop: its directory was replaced or rolled back.
    pub fn wait_for_stop_demand(&self) -> BoxFuture<'_, ConnectionRefusal> {
        Box::pin(async move {
            let mut stop = self.inner.stop.subscribe();
            let told = stop.wait_for(Option::is_some).await;
            let told = told.expect("the sender lives as long as the transport");
            told.expect("it was waited for")
        })
    }

    /// Drains inbound connections: stops new requests, answers those received, then closes. At the deadline the rest
    /// are cut off.
    ///
    /// Outbound connections stay open.
    pub fn drain_inbound(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.closing.send_replace(true);
            for mut task in self.inner.take_inbound_tasks() {
                if timeout_at(deadline, &mut task).await.is_err() {
                    tracing::warn!("a peer was still waiting for responses at shutdown");
                    task.abort();
                }
            }
        })
    }

    /// Closes all connections and ends all tasks. Unanswered requests are lost.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut tasks = self.inner.take_inbound_tasks();
            let peers = std::mem::take(&mut *self.inner.peers.lock());
            self.inner.publish_peers(&BTreeMap::new());
            tasks.extend(peers.into_values().map(|dialled| dialled.task));
            tasks.iter().for_each(Task::abort);
            for task in tasks {
                // It was cancelled; its result does not matter.
                drop(task.await);
            }
        })
    }
}
