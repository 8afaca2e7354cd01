use std::time::Duration;

use steadfast_codec::types::{ClusterId, DirectoryId, ShardId, WalSequence};
use steadfast_sim::net::SimNetwork;
use steadfast_sys::net::{PeerStream, TcpNetwork};
use steadfast_sys::runtime::with_seed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::boots::BootChain;
use super::closing::DisconnectReason;
use super::frame::{GOODBYE, PeerFrameReader, PeerRefusalReason, REFUSED};
use super::hello::{ConnectionPurpose, HandshakeHello, HandshakeMessage, MemberId};
use super::link::{PeerResponseError, RequestNotSent};
use super::refusal::ConnectionRefusalCode;
use super::*;

mod bytes;
mod faults;
mod requests;
mod tokens;

const GROUP: GroupId = GroupId::first_attempt(ShardId(1));

#[derive(Clone)]
struct TestTransportSpec {
    cluster: u128,
    node: u32,
    token: ClusterToken,
    release: &'static str,
    /// Each with its nonce.
    boots: Vec<u64>,
    /// Its advertised address, if different.
    announces: Option<PeerAddress>,
    /// If set, every peer is rejected with this.
    refuse: Option<ConnectionRefusal>,
    refuse_exchange: Option<ConnectionRefusal>,
}

impl TestTransportSpec {
    fn for_node(node: u32) -> Self {
        Self {
            cluster: 9,
            node,
            token: ClusterToken::default(),
            release: env!("CARGO_PKG_VERSION"),
            boots: vec![70],
            announces: None,
            refuse: None,
            refuse_exchange: None,
        }
    }

    fn handshake_info(&self) -> HandshakeInfo {
        let directory = DirectoryId(u128::from(self.node));
        let mut boots = BootChain::with_first_boot(directory, self.boots[0]);
        self.boots[1..].iter().for_each(|nonce| boots.add_boot(*nonce));
        let member = MemberId { cluster: ClusterId(self.cluster), node: NodeId(self.node) };
        HandshakeInfo {
            member: (self.cluster != 0).then_some(member),
            directory,
            boots,
            recovered: WalSequence(5),
            synced: WalSequence(6),
            lease: Duration::from_millis(600),
            peer: self.announces.clone().unwrap_or_else(|| node_address(self.node)),
            http: format!("http://h{}:1", self.node),
            zone: "z".to_owned(),
            build: self.release.to_owned(),
        }
    }
}

fn node_address(node: u32) -> PeerAddress {
    PeerAddress(format!("h{node}:1"))
}

/// A transport whose handler echoes, and the requests that it received.
struct EchoTransportNode {
    transport: PeerTransport,
    asked: Arc<Mutex<Vec<Bytes>>>,
    exchanges: Arc<Mutex<Vec<NodeId>>>,
}

impl EchoTransportNode {
    async fn start(net: Arc<dyn PeerNetwork>, listen: &PeerAddress, spec: TestTransportSpec) -> Self {
        let (asked, exchanges) = (Arc::default(), Arc::default());
        let callbacks = echo_callbacks(&spec, &asked, &exchanges);
        let token = spec.token.clone();
        let transport = PeerTransport::start(net, listen, token, callbacks).await.unwrap();
        Self { transport, asked, exchanges }
    }

    fn received_requests(&self) -> Vec<Bytes> {
        self.asked.lock().clone()
    }

    fn request(&self, to: u32, body: &'static str) -> Result<link::PendingPeerResponse, RequestNotSent> {
        let peer = self.transport.peer(NodeId(to)).unwrap();
        peer.request(PeerRequestKind::Forward, GROUP, Bytes::from_static(body.as_bytes()))
    }

    fn is_connected(&self, to: u32) -> bool {
        self.transport.peer(NodeId(to)).unwrap().is_connected()
    }

    async fn wait_connected(&self, to: u32, connected: bool) {
        wait_until(|| self.is_connected(to) == connected).await;
    }
}

fn echo_callbacks(
    spec: &TestTransportSpec,
    asked: &Arc<Mutex<Vec<Bytes>>>,
    exchanges: &Arc<Mutex<Vec<NodeId>>>,
) -> TransportCallbacks {
    let (presented, asked, exchanges) = (spec.clone(), Arc::clone(asked), Arc::clone(exchanges));
    let (refuse, refuse_exchange) = (spec.refuse.clone(), spec.refuse_exchange.clone());
    TransportCallbacks {
        has_left: Arc::new(|_| false),
        is_newer_than_map: Arc::new(|_| false),
        handshake_info: Arc::new(move || presented.handshake_info()),
        accept: Arc::new(move |_| refuse.clone().map_or(Ok(()), Err)),
        make_exchange: Arc::new(PeerStatusMessage::default),
        on_exchange: Arc::new(move |node, _| {
            exchanges.lock().push(node);
            refuse_exchange.clone().map_or(Ok(()), Err)
        }),
        on_peer_lost: Arc::new(|_| {}),
        handle: Arc::new(move |incoming| {
            let asked = Arc::clone(&asked);
            Box::pin(async move {
                // Consume tokio's budget at the first poll, as a channel send does: the order of first polls is what
                // counts.
                tokio::task::consume_budget().await;
                asked.lock().push(incoming.body.clone());
                match &incoming.body[..] {
                    b"never" => std::future::pending().await,
                    b"slow" => sleep(Duration::from_secs(1)).await,
                    b"large" => {
                        sleep(Duration::from_secs(1)).await;
                        asked.lock().push("built".into());
                        return Ok(vec![0; 1 << 20].into());
                    }
                    b"huge" => return Ok(vec![7; 9 << 20].into()),
                    b"no" => return Err(PeerRequestRefusal::new(PeerRefusalReason::NotNow, "not now")),
                    _ => {}
                }
                Ok(incoming.body)
            })
        }),
    }
}

/// Waits until something holds, for half a minute of simulated time at most.
async fn wait_until(holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "it does not come to hold");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Starts nodes with these specs on hosts `h<id>`; each knows all others.
async fn start_nodes<const N: usize>(fabric: &SimNetwork, specs: [TestTransportSpec; N]) -> [EchoTransportNode; N] {
    let ids: Vec<u32> = specs.iter().map(|spec| spec.node).collect();
    let mut nodes = Vec::new();
    for spec in specs {
        let (net, address) = (fabric.host_network(&format!("h{}", spec.node)), node_address(spec.node));
        nodes.push(EchoTransportNode::start(Arc::new(net), &address, spec).await);
    }
    for (node, id) in nodes.iter().zip(&ids) {
        let others = ids.iter().filter(|other| *other != id);
        node.transport.set_peers(&others.map(|id| (NodeId(*id), node_address(*id))).collect());
    }
    nodes.try_into().unwrap_or_else(|_| unreachable!("as many nodes as specs"))
}

async fn start_node_pair(fabric: &SimNetwork) -> [EchoTransportNode; 2] {
    let pair = start_nodes(fabric, [TestTransportSpec::for_node(1), TestTransportSpec::for_node(2)]).await;
    pair[0].wait_connected(2, true).await;
    pair[1].wait_connected(1, true).await;
    pair
}
