//! The network between nodes, with its partitions and delays.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::env::delay::{DelayDevice, FRAMES_MAX};
use crate::env::system::{
    CleanupLedger, HostProgramError, HostResourceToCleanUp, IP, LEDGER_DIR, TC, lock_host, run_blocking,
};
use crate::env::{DirectedLink, TestEnvironmentError, env_error};

/// The benchmarking address range (RFC 2544), which no real network uses.
const BENCHMARK_NETWORK_PREFIX: [u8; 2] = [198, 18];
const BRIDGE_HOST_OCTET: u8 = 254;

/// A network of network namespaces, one per node, on a bridge. Clients are in the root namespace.
///
/// ```text
///   clients -- bridge .254 --+-- port n1 -- [namespace n1: eth0 .1]
///                            +-- port n2 -- [namespace n2: eth0 .2]       sink: a pair of links
///                            +-- port n3 -- [namespace n3: eth0 .3]       that leads nowhere
/// ```
///
/// A cut from n1 to n2 is a rule at port n1 that redirects packets for n2 to the sink. The sender
/// sees only silence, as with a broken cable, and the rule's packet count is the evidence. It needs
/// no kernel features beyond those of the links.
///
/// A slow link is the same rule, which redirects to a [`DelayDevice`] on the bridge instead.
///
/// The network of a run.
#[derive(Debug)]
pub(super) struct NetnsBridge {
    /// What the names of all links and namespaces begin with.
    name: String,
    network: u8,
    /// The device of the links that are slow, and its delay.
    slow: Option<(DelayDevice, Duration)>,
}

impl NetnsBridge {
    /// Makes the network for this many nodes. `name` has at most 11 characters.
    pub(super) async fn create(
        name: &str,
        nodes: u32,
        ledger: &mut CleanupLedger,
    ) -> Result<Self, TestEnvironmentError> {
        // Hold the lock until the address below marks this network as taken.
        let turn = run_blocking(|| lock_host(Path::new(LEDGER_DIR))).await;
        let turn = turn.map_err(|error| env_error(&format!("{LEDGER_DIR} cannot be locked"), error))?;
        let network = find_free_subnet().await?;
        let bridge = Self { name: name.to_owned(), network, slow: None };
        let (trunk, sink) = (bridge.bridge_device_name(), bridge.sink_device_name());
        record_host_change(ledger, &HostResourceToCleanUp::Link(trunk.clone()))?;
        IP.run(&["link", "add", &trunk, "type", "bridge"]).await?;
        let address = format!("{}/24", bridge.host_address(BRIDGE_HOST_OCTET));
        IP.run(&["address", "add", &address, "dev", &trunk]).await?;
        drop(turn);
        IP.run(&["link", "set", &trunk, "up"]).await?;
        record_host_change(ledger, &HostResourceToCleanUp::Link(sink.clone()))?;
        let far = format!("{name}x");
        IP.run(&["link", "add", &sink, "type", "veth", "peer", "name", &far]).await?;
        IP.run(&["link", "set", &sink, "up"]).await?;
        IP.run(&["link", "set", &far, "up"]).await?;
        for node in 1..=nodes {
            bridge.add_node(node, ledger).await?;
        }
        Ok(bridge)
    }

    /// Makes the namespace of a node, and its link to the bridge.
    async fn add_node(&self, node: u32, ledger: &mut CleanupLedger) -> Result<(), TestEnvironmentError> {
        let (space, port) = (self.namespace_name(node), self.port_device_name(node));
        record_host_change(ledger, &HostResourceToCleanUp::Namespace(space.clone()))?;
        IP.run(&["netns", "add", &space]).await?;
        record_host_change(ledger, &HostResourceToCleanUp::Link(port.clone()))?;
        let pair = ["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &space];
        IP.run(&pair).await?;
        IP.run(&["link", "set", &port, "master", &self.bridge_device_name(), "up"]).await?;
        TC.run(&["qdisc", "add", "dev", &port, "clsact"]).await?;
        let address = format!("{}/24", self.node_address(node));
        IP.run(&["-n", &space, "address", "add", &address, "dev", "eth0"]).await?;
        IP.run(&["-n", &space, "link", "set", "lo", "up"]).await?;
        IP.run(&["-n", &space, "link", "set", "eth0", "up"]).await?;
        Ok(())
    }

    pub(super) fn namespace_name(&self, node: u32) -> String {
        format!("{}n{node}", self.name)
    }

    pub(super) fn node_address(&self, node: u32) -> Ipv4Addr {
        self.host_address(u8::try_from(node).expect("there are few nodes"))
    }

    /// Drops everything that one node sends to another.
    pub(super) async fn cut_link(&self, link: DirectedLink) -> Result<(), HostProgramError> {
        self.redirect_link(link, &self.sink_device_name()).await
    }

    pub(super) async fn delay_links(
        &mut self,
        links: &[DirectedLink],
        delay: Duration,
    ) -> Result<(), TestEnvironmentError> {
        let name = format!("{}d", self.name);
        let device = DelayDevice::create(&name, delay);
        self.slow = Some((device.map_err(|error| env_error("/dev/net/tun makes no device", error))?, delay));
        let (bridge, queue) = (self.bridge_device_name(), FRAMES_MAX.to_string());
        IP.run(&["link", "set", &name, "master", &bridge, "txqueuelen", &queue, "up"]).await?;
        // Otherwise the bridge would look for the senders of late frames at this port.
        IP.run(&["link", "set", &name, "type", "bridge_slave", "learning", "off", "flood", "off"]).await?;
        for &link in links {
            self.redirect_link(link, &name).await?;
        }
        Ok(())
    }

    pub(super) async fn end_delay_count_packets(&mut self, links: &[DirectedLink]) -> Result<u64, HostProgramError> {
        let mut packets = 0;
        for &link in links {
            packets += self.restore_link_count_packets(link).await?;
        }
        if let Some((_device, delay)) = self.slow.take() {
            // What is on its way still arrives.
            tokio::time::sleep(delay).await;
        }
        Ok(packets)
    }

    async fn redirect_link(&self, link: DirectedLink, device: &str) -> Result<(), HostProgramError> {
        let (port, priority) = (self.port_device_name(link.from), link.to.to_string());
        let address = format!("{}/32", self.node_address(link.to));
        let rule = ["filter", "add", "dev", &port, "ingress", "protocol", "ip", "prio", &priority];
        let matches = ["u32", "match", "ip", "dst", &address];
        let action = ["action", "mirred", "egress", "redirect", "dev", device];
        TC.run(&[&rule[..], &matches, &action].concat()).await.map(drop)
    }

    /// Restores a cut or slow link, and returns how many packets its rule met.
    pub(super) async fn restore_link_count_packets(&self, link: DirectedLink) -> Result<u64, HostProgramError> {
        let (port, priority) = (self.port_device_name(link.from), link.to.to_string());
        let rule = ["dev", &port, "ingress", "prio", &priority];
        let shown = TC.run(&[&["-s", "-j", "filter", "show"], &rule[..]].concat()).await?;
        TC.run(&[&["filter", "del"], &rule[..]].concat()).await?;
        Ok(parse_packet_count(&shown))
    }

    fn bridge_device_name(&self) -> String {
        format!("{}b", self.name)
    }

    fn sink_device_name(&self) -> String {
        format!("{}s", self.name)
    }

    fn port_device_name(&self, node: u32) -> String {
        format!("{}p{node}", self.name)
    }

    fn host_address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(BENCHMARK_NETWORK_PREFIX[0], BENCHMARK_NETWORK_PREFIX[1], self.network, host)
    }
}

/// Returns the number of a network that no link of this machine has.
async fn find_free_subnet() -> Result<u8, TestEnvironmentError> {
    let addresses = IP.run(&["-o", "-4", "address", "show"]).await?;
    let prefix = |number: &u8| format!(" {}.{}.{number}.", BENCHMARK_NETWORK_PREFIX[0], BENCHMARK_NETWORK_PREFIX[1]);
    let mut free = (1..=u8::MAX).filter(|number| !addresses.contains(&prefix(number)));
    free.next().ok_or_else(|| TestEnvironmentError::new("all networks of 198.18.0.0/16 are taken"))
}

/// Returns the sum of the packets that rules have seen, as `tc -j` prints them.
fn parse_packet_count(shown: &str) -> u64 {
    let Ok(rules) = serde_json::from_str::<serde_json::Value>(shown) else { return 0 };
    let actions = rules.as_array().into_iter().flatten();
    let actions = actions.filter_map(|rule| rule["options"]["actions"].as_array()).flatten();
    actions.filter_map(|action| action["stats"]["packets"].as_u64()).sum()
}

fn record_host_change(ledger: &mut CleanupLedger, made: &HostResourceToCleanUp) -> Result<(), TestEnvironmentError> {
    ledger.record(made).map_err(|error| env_error("the ledger cannot be written", error))
}

const HANDSHAKE_MAGIC: &[u8; 8] = b"steadfst";
const HANDSHAKE_HEAD_BYTES: usize = 40;
/// The offset of the dialling node's id in the handshake.
const DIALLER_ID_FIELD: std::ops::Range<usize> = 28..32;
const PROXY_BUFFER_BYTES: usize = 64 << 10;
/// How many reads of one connection may be on their way over a slow link.
const PROXY_CHUNKS_MAX: usize = 1024;

#[derive(Debug, Default)]
struct ProxyPartitionState {
    cut_links: watch::Sender<BTreeSet<DirectedLink>>,
    /// Bytes held back by a cut.
    held_bytes: AtomicU64,
    slow_links: Mutex<BTreeMap<DirectedLink, Duration>>,
    /// Bytes that the present slow links have delayed.
    delayed_bytes: AtomicU64,
    /// The machine of each node whose id is not its machine's number. No id is used twice.
    machines: Mutex<BTreeMap<u32, u32>>,
}

/// One direction of a connection. The dialler is known by node id, whose machine may be learned
/// later.
#[derive(Clone, Copy, Debug)]
struct ProxiedLinkDirection {
    node: u32,
    /// The machine that was dialled.
    machine: u32,
    /// Whether this direction leads back to the dialler.
    is_reverse: bool,
}

/// The network between nodes that all run at loopback: a proxy in front of each node's peer port.
///
/// ```text
///   n1 --dials--> [proxy of n2] --> n2        n2 tells its peers that it is where its proxy is
/// ```
///
/// The dialler is identified by the first bytes of a connection (below), whose layout is stable
/// (`raft/io/src/transport/handshake.rs`). Each direction is a separate link. On a cut link bytes are
/// held, like unacknowledged TCP data, and delivered in order after the heal. Their count is the
/// evidence.
///
/// ```text
///   0        8         10     11        12        28     32   36       40
///   | magic  | version | what | purpose | cluster | from | to | length | rest |
/// ```
///
/// The proxies of all nodes. They end when dropped.
#[derive(Debug, Default)]
pub(super) struct PartitionProxyNetwork {
    network: Arc<ProxyPartitionState>,
    tasks: JoinSet<()>,
}

impl PartitionProxyNetwork {
    /// Puts a proxy, which listens already, in front of the peer port of a node.
    pub(super) fn add_proxy(&mut self, listener: TcpListener, node: u32, peer: SocketAddr) {
        let network = Arc::clone(&self.network);
        self.tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    biased;
                    Some(_) = connections.join_next() => {}
                    accepted = listener.accept() => {
                        // Ignore a connection that closed before it was accepted.
                        if let Ok((stream, _)) = accepted {
                            let network = Arc::clone(&network);
                            connections.spawn(async move {
                                // Its ends see that it ended; nobody else needs to know.
                                drop(proxy_connection(stream, node, peer, &network).await);
                            });
                        }
                    }
                }
            }
        });
    }

    pub(super) fn set_node_machine(&self, node: u32, machine: u32) {
        self.network.machines.lock().insert(node, machine);
    }

    /// Holds what one machine sends to another.
    pub(super) fn cut_link(&self, link: DirectedLink) {
        self.network.cut_links.send_modify(|cut| {
            cut.insert(link);
        });
    }

    pub(super) fn restore_link(&self, link: DirectedLink) {
        self.network.cut_links.send_modify(|cut| {
            cut.remove(&link);
        });
    }

    pub(super) fn delay_links(&self, links: &[DirectedLink], delay: Duration) {
        *self.network.slow_links.lock() = links.iter().map(|link| (*link, delay)).collect();
    }

    pub(super) fn end_delay_count_bytes(&self) -> u64 {
        self.network.slow_links.lock().clear();
        self.network.delayed_bytes.swap(0, Ordering::Relaxed)
    }

    /// Returns how many bytes cuts have held back so far.
    pub(super) fn held_back_bytes(&self) -> u64 {
        self.network.held_bytes.load(Ordering::Relaxed)
    }
}

impl ProxyPartitionState {
    /// Waits until the link is healed. Held bytes are counted once.
    async fn wait_until_link_is_up(&self, way: ProxiedLinkDirection, bytes: usize) {
        let link = self.link_of(way);
        let mut cut = self.cut_links.subscribe();
        if cut.borrow().contains(&link) {
            self.held_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        // It fails only if the network is gone, and we hold it.
        drop(cut.wait_for(|cut| !cut.contains(&link)).await);
    }

    /// Returns when bytes that are sent now may arrive, if the link is slow, and counts them.
    fn delay_bytes(&self, way: ProxiedLinkDirection, bytes: usize) -> Option<Instant> {
        let link = self.link_of(way);
        let delay = *self.slow_links.lock().get(&link)?;
        self.delayed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Some(Instant::now() + delay)
    }

    fn link_of(&self, ProxiedLinkDirection { node, machine, is_reverse }: ProxiedLinkDirection) -> DirectedLink {
        let machines = self.machines.lock();
        let dialler = machines.get(&node).copied().unwrap_or(node);
        let (from, to) = if is_reverse { (machine, dialler) } else { (dialler, machine) };
        DirectedLink { from, to }
    }
}

async fn proxy_connection(
    mut near: TcpStream,
    node: u32,
    peer: SocketAddr,
    network: &ProxyPartitionState,
) -> io::Result<()> {
    let mut head = [0; HANDSHAKE_HEAD_BYTES];
    near.read_exact(&mut head).await?;
    let from = parse_dialler_id(&head).ok_or(io::ErrorKind::InvalidData)?;
    let there = ProxiedLinkDirection { node: from, machine: node, is_reverse: false };
    let back = ProxiedLinkDirection { is_reverse: true, ..there };
    network.wait_until_link_is_up(there, HANDSHAKE_HEAD_BYTES).await;
    let mut far = TcpStream::connect(peer).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    far.write_all(&head).await?;
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    // An end that breaks breaks both ways, as it does without a proxy.
    tokio::try_join!(forward_bytes(near_in, far_out, there, network), forward_bytes(far_in, near_out, back, network))?;
    Ok(())
}

async fn forward_bytes(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    way: ProxiedLinkDirection,
    network: &ProxyPartitionState,
) -> io::Result<()> {
    // Reading goes on while earlier bytes wait, so that a slow link is no narrower than a quick one.
    let (sender, mut in_flight) = mpsc::channel(PROXY_CHUNKS_MAX);
    let take = async {
        let mut buffer = vec![0; PROXY_BUFFER_BYTES];
        loop {
            let read = from.read(&mut buffer).await?;
            network.wait_until_link_is_up(way, read).await;
            let sent = sender.send((network.delay_bytes(way, read), buffer[..read].to_vec())).await;
            if read == 0 || sent.is_err() {
                return Ok(());
            }
        }
    };
    let give = async {
        while let Some((due, chunk)) = in_flight.recv().await {
            if let Some(due) = due {
                tokio::time::sleep_until(due).await;
            }
            if chunk.is_empty() {
                break;
            }
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(take, give).map(drop)
}

/// Returns the dialler's id: 0 for a node without a cluster. `None`: not a peer.
fn parse_dialler_id(head: &[u8; HANDSHAKE_HEAD_BYTES]) -> Option<u32> {
    let from = head[DIALLER_ID_FIELD].try_into().expect("it has four bytes");
    head.starts_with(HANDSHAKE_MAGIC).then(|| u32::from_be_bytes(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_counts_of_all_tc_rules_are_parsed_and_summed() {
        let shown = r#"[{"kind":"u32"},{"options":{"actions":[{"stats":{"packets":3}}]}},
        {"options":{"actions":[{"stats":{"packets":4}}]}}]"#;
        assert_eq!(parse_packet_count(shown), 7);
        assert_eq!(parse_packet_count(""), 0);
    }

    /// A hello of a node to another, as the product lays it out.
    fn handshake_head(from: u32, to: u32) -> [u8; HANDSHAKE_HEAD_BYTES] {
        let mut head = [0; HANDSHAKE_HEAD_BYTES];
        head[..8].copy_from_slice(HANDSHAKE_MAGIC);
        head[9] = 2;
        head[10] = 1;
        head[28..32].copy_from_slice(&from.to_be_bytes());
        head[32..36].copy_from_slice(&to.to_be_bytes());
        head
    }

    #[test]
    fn dialler_id_is_parsed_from_the_handshake() {
        assert_eq!(parse_dialler_id(&handshake_head(3, 1)), Some(3));
        assert_eq!(parse_dialler_id(&handshake_head(0, 0)), Some(0));
        assert_eq!(parse_dialler_id(&[b'x'; HANDSHAKE_HEAD_BYTES]), None);
    }

    #[tokio::test]
    async fn slow_proxy_link_delays_writes_side_by_side_and_keeps_their_order() {
        let listen = async || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("loopback has a port");
        let (peer, proxy) = (listen().await, listen().await);
        let mut near = TcpStream::connect(proxy.local_addr().expect("it listens")).await.expect("it listens");
        let mut proxies = PartitionProxyNetwork::default();
        proxies.add_proxy(proxy, 1, peer.local_addr().expect("it listens"));
        near.set_nodelay(true).expect("it is TCP");
        near.write_all(&handshake_head(2, 1)).await.expect("it is buffered");
        let (mut far, _) = peer.accept().await.expect("the proxy dials");
        far.read_exact(&mut [0; HANDSHAKE_HEAD_BYTES]).await.expect("the head is passed on");

        let (delay, began) = (Duration::from_millis(300), Instant::now());
        proxies.delay_links(&[DirectedLink { from: 2, to: 1 }], delay);
        let sent: Vec<u8> = (0..20).collect();
        for &byte in &sent {
            near.write_u8(byte).await.expect("it is buffered");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let mut received = vec![far.read_u8().await.expect("it arrives")];
        assert!(delay <= began.elapsed());
        near.shutdown().await.expect("it is open");
        far.read_to_end(&mut received).await.expect("all arrives");
        assert!(began.elapsed() < 10 * delay, "the delays do not add up");
        assert_eq!((received, proxies.end_delay_count_bytes()), (sent, 20));
    }

    #[tokio::test]
    async fn cut_proxy_link_holds_one_directions_bytes_until_restored() {
        let target = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it listens");
        let mut proxies = PartitionProxyNetwork::default();
        proxies.add_proxy(listener, 1, target.local_addr().expect("it listens"));
        let mut near = TcpStream::connect(address).await.expect("it listens");
        near.write_all(&handshake_head(2, 1)).await.expect("it is read");
        let (mut far, _) = target.accept().await.expect("it is dialled");
        let mut head = [0; HANDSHAKE_HEAD_BYTES];
        far.read_exact(&mut head).await.expect("the head is passed on");
        assert_eq!(head, handshake_head(2, 1));

        let link = DirectedLink { from: 2, to: 1 };
        proxies.cut_link(link);
        near.write_all(b"there").await.expect("it is buffered");
        far.write_all(b"back!").await.expect("it is buffered");
        let mut five = [0; 5];
        near.read_exact(&mut five).await.expect("the other way is whole");
        assert_eq!(&five, b"back!");
        let waited = tokio::time::timeout(Duration::from_millis(50), far.read_exact(&mut five));
        assert!(waited.await.is_err(), "what is cut does not arrive");
        assert_eq!(proxies.held_back_bytes(), 5);
        proxies.restore_link(link);
        far.read_exact(&mut five).await.expect("what waited arrives");
        assert_eq!(&five, b"there");

        // The node turns out to be on another machine, so a cut of that one is one of this connection.
        proxies.set_node_machine(2, 4);
        proxies.cut_link(DirectedLink { from: 4, to: 1 });
        near.write_all(b"again").await.expect("it is buffered");
        let waited = tokio::time::timeout(Duration::from_millis(50), far.read_exact(&mut five));
        assert!(waited.await.is_err(), "what is cut does not arrive");
    }
}
