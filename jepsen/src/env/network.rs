//! The network between nodes, and partitions of it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::env::system::{HostChange, IP, LEDGERS, Ledger, TC, ToolError, run_blocking, turn};
use crate::env::{EnvError, Link, cannot};

/// The benchmarking address range (RFC 2544), which no real network uses.
const NETWORKS: [u8; 2] = [198, 18];
/// The bridge's own.
const HOST: u8 = 254;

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
/// The network of a run.
#[derive(Debug)]
pub(super) struct Bridge {
    /// What the names of all links and namespaces begin with.
    name: String,
    network: u8,
}

impl Bridge {
    /// Makes the network for this many nodes. `name` has at most 11 characters.
    pub(super) async fn make(
        name: &str,
        nodes: u32,
        ledger: &mut Ledger,
    ) -> Result<Self, EnvError> {
        // Hold the lock until the address below marks this network as taken.
        let turn = run_blocking(|| turn(Path::new(LEDGERS))).await;
        let turn = turn.map_err(|error| cannot(&format!("{LEDGERS} cannot be locked"), error))?;
        let network = free_network().await?;
        let bridge = Self { name: name.to_owned(), network };
        let (trunk, sink) = (bridge.trunk(), bridge.sink());
        note(ledger, &HostChange::Link(trunk.clone()))?;
        IP.run(&["link", "add", &trunk, "type", "bridge"]).await?;
        let address = format!("{}/24", bridge.address_at(HOST));
        IP.run(&["address", "add", &address, "dev", &trunk]).await?;
        drop(turn);
        IP.run(&["link", "set", &trunk, "up"]).await?;
        note(ledger, &HostChange::Link(sink.clone()))?;
        let far = format!("{name}x");
        IP.run(&["link", "add", &sink, "type", "veth", "peer", "name", &far]).await?;
        IP.run(&["link", "set", &sink, "up"]).await?;
        IP.run(&["link", "set", &far, "up"]).await?;
        for node in 1..=nodes {
            bridge.add(node, ledger).await?;
        }
        Ok(bridge)
    }

    /// Makes the namespace of a node, and its link to the bridge.
    async fn add(&self, node: u32, ledger: &mut Ledger) -> Result<(), EnvError> {
        let (space, port) = (self.namespace(node), self.port(node));
        note(ledger, &HostChange::Namespace(space.clone()))?;
        IP.run(&["netns", "add", &space]).await?;
        note(ledger, &HostChange::Link(port.clone()))?;
        let pair = ["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &space];
        IP.run(&pair).await?;
        IP.run(&["link", "set", &port, "master", &self.trunk(), "up"]).await?;
        TC.run(&["qdisc", "add", "dev", &port, "clsact"]).await?;
        let address = format!("{}/24", self.address(node));
        IP.run(&["-n", &space, "address", "add", &address, "dev", "eth0"]).await?;
        IP.run(&["-n", &space, "link", "set", "lo", "up"]).await?;
        IP.run(&["-n", &space, "link", "set", "eth0", "up"]).await?;
        Ok(())
    }

    pub(super) fn namespace(&self, node: u32) -> String {
        format!("{}n{node}", self.name)
    }

    pub(super) fn address(&self, node: u32) -> Ipv4Addr {
        self.address_at(u8::try_from(node).expect("there are few nodes"))
    }

    /// Drops everything that one node sends to another.
    pub(super) async fn cut(&self, link: Link) -> Result<(), ToolError> {
        let (port, priority) = (self.port(link.from), link.to.to_string());
        let address = format!("{}/32", self.address(link.to));
        let rule = ["filter", "add", "dev", &port, "ingress", "protocol", "ip", "prio", &priority];
        let matches = ["u32", "match", "ip", "dst", &address];
        let sink = self.sink();
        let action = ["action", "mirred", "egress", "redirect", "dev", &sink];
        TC.run(&[&rule[..], &matches, &action].concat()).await.map(drop)
    }

    /// Removes the cut. Returns how many packets were dropped.
    pub(super) async fn heal(&self, link: Link) -> Result<u64, ToolError> {
        let (port, priority) = (self.port(link.from), link.to.to_string());
        let rule = ["dev", &port, "ingress", "prio", &priority];
        let shown = TC.run(&[&["-s", "-j", "filter", "show"], &rule[..]].concat()).await?;
        TC.run(&[&["filter", "del"], &rule[..]].concat()).await?;
        Ok(packets(&shown))
    }

    fn trunk(&self) -> String {
        format!("{}b", self.name)
    }

    fn sink(&self) -> String {
        format!("{}s", self.name)
    }

    fn port(&self, node: u32) -> String {
        format!("{}p{node}", self.name)
    }

    fn address_at(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(NETWORKS[0], NETWORKS[1], self.network, host)
    }
}

/// Returns the number of a network that no link of this machine has.
async fn free_network() -> Result<u8, EnvError> {
    let addresses = IP.run(&["-o", "-4", "address", "show"]).await?;
    let prefix = |number: &u8| format!(" {}.{}.{number}.", NETWORKS[0], NETWORKS[1]);
    let mut free = (1..=u8::MAX).filter(|number| !addresses.contains(&prefix(number)));
    free.next().ok_or_else(|| EnvError::new("all networks of 198.18.0.0/16 are taken"))
}

/// Returns the sum of the packets that rules have seen, as `tc -j` prints them.
fn packets(shown: &str) -> u64 {
    let Ok(rules) = serde_json::from_str::<serde_json::Value>(shown) else { return 0 };
    let actions = rules.as_array().into_iter().flatten();
    let actions = actions.filter_map(|rule| rule["options"]["actions"].as_array()).flatten();
    actions.filter_map(|action| action["stats"]["packets"].as_u64()).sum()
}

fn note(ledger: &mut Ledger, made: &HostChange) -> Result<(), EnvError> {
    ledger.note(made).map_err(|error| cannot("the ledger cannot be written", error))
}

/// What every connection between peers begins with.
const MAGIC: &[u8; 8] = b"steadfst";
const HEAD_BYTES: usize = 40;
/// The offset of the dialling node's id in the handshake.
const FROM: std::ops::Range<usize> = 28..32;
const CHUNK_BYTES: usize = 64 << 10;

/// What proxies know of the network.
#[derive(Debug)]
struct Network {
    cut: watch::Sender<BTreeSet<Link>>,
    /// Bytes held back by a cut.
    held: AtomicU64,
    /// The machines of nodes that are not on the one of their own number. No id is used twice.
    machines: Mutex<BTreeMap<u32, u32>>,
}

/// One direction of a connection. The dialler is known by node id, whose machine may be learned
/// later.
#[derive(Clone, Copy, Debug)]
struct ProxyStream {
    node: u32,
    /// The machine that was dialled.
    machine: u32,
    /// Whether it leads back to who dialled.
    back: bool,
}

/// The network between nodes that all run at loopback: a proxy in front of each node's peer port.
///
/// ```text
///   n1 --dials--> [proxy of n2] --> n2        n2 tells its peers that it is where its proxy is
/// ```
///
/// The dialler is identified by the first bytes of a connection (below), whose layout is stable
/// (`raft/src/transport/handshake.rs`). Each direction is a separate link. On a cut link bytes are
/// held, like unacknowledged TCP data, and delivered in order after the heal. Their count is the
/// evidence.
///
/// ```text
///   0        8         10     11        12        28     32   36       40
///   | magic  | version | what | purpose | cluster | from | to | length | rest |
/// ```
///
/// The proxies of all nodes. They end when dropped.
#[derive(Debug)]
pub(super) struct Proxies {
    network: Arc<Network>,
    tasks: JoinSet<()>,
}

impl Default for Proxies {
    fn default() -> Self {
        let (held, machines) = (AtomicU64::new(0), Mutex::default());
        let network = Network { cut: watch::Sender::default(), held, machines };
        Self { network: Arc::new(network), tasks: JoinSet::new() }
    }
}

impl Proxies {
    /// Puts a proxy, which listens already, in front of the peer port of a node.
    pub(super) fn add(&mut self, listener: TcpListener, node: u32, peer: SocketAddr) {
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
                                drop(carry(stream, node, peer, &network).await);
                            });
                        }
                    }
                }
            }
        });
    }

    pub(super) fn set_machine(&self, node: u32, machine: u32) {
        self.network.machines.lock().unwrap_or_else(PoisonError::into_inner).insert(node, machine);
    }

    /// Holds what one machine sends to another.
    pub(super) fn cut(&self, link: Link) {
        self.network.cut.send_modify(|cut| {
            cut.insert(link);
        });
    }

    pub(super) fn heal(&self, link: Link) {
        self.network.cut.send_modify(|cut| {
            cut.remove(&link);
        });
    }

    /// Returns how many bytes met a cut so far.
    pub(super) fn held(&self) -> u64 {
        self.network.held.load(Ordering::Relaxed)
    }
}

impl Network {
    /// Waits until the link is healed. Held bytes are counted once.
    async fn pass(&self, way: ProxyStream, bytes: usize) {
        let link = self.link(way);
        let mut cut = self.cut.subscribe();
        if cut.borrow().contains(&link) {
            self.held.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        // It fails only if the network is gone, and we hold it.
        drop(cut.wait_for(|cut| !cut.contains(&link)).await);
    }

    fn link(&self, ProxyStream { node, machine, back }: ProxyStream) -> Link {
        let machines = self.machines.lock().unwrap_or_else(PoisonError::into_inner);
        let dialler = machines.get(&node).copied().unwrap_or(node);
        let (from, to) = if back { (machine, dialler) } else { (dialler, machine) };
        Link { from, to }
    }
}

/// Carries one connection to its end.
async fn carry(
    mut near: TcpStream,
    node: u32,
    peer: SocketAddr,
    network: &Network,
) -> io::Result<()> {
    let mut head = [0; HEAD_BYTES];
    near.read_exact(&mut head).await?;
    let from = dialler(&head).ok_or(io::ErrorKind::InvalidData)?;
    let there = ProxyStream { node: from, machine: node, back: false };
    let back = ProxyStream { back: true, ..there };
    network.pass(there, HEAD_BYTES).await;
    let mut far = TcpStream::connect(peer).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    far.write_all(&head).await?;
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    // An end that breaks breaks both ways, as it does without a proxy.
    tokio::try_join!(
        pump(near_in, far_out, there, network),
        pump(far_in, near_out, back, network)
    )?;
    Ok(())
}

/// Passes on the bytes of one way.
async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    way: ProxyStream,
    network: &Network,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = from.read(&mut chunk).await?;
        network.pass(way, read).await;
        if read == 0 {
            return to.shutdown().await;
        }
        to.write_all(&chunk[..read]).await?;
    }
}

/// Returns who dials: 0 is a node of no cluster. `None`: it is no peer.
fn dialler(head: &[u8; HEAD_BYTES]) -> Option<u32> {
    let from = head[FROM].try_into().expect("it has four bytes");
    head.starts_with(MAGIC).then(|| u32::from_be_bytes(from))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn packets_of_all_rules_are_counted() {
        let shown = r#"[{"kind":"u32"},{"options":{"actions":[{"stats":{"packets":3}}]}},
        {"options":{"actions":[{"stats":{"packets":4}}]}}]"#;
        assert_eq!(packets(shown), 7);
        assert_eq!(packets(""), 0);
    }

    /// A hello of a node to another, as the product lays it out.
    fn hello(from: u32, to: u32) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(MAGIC);
        head[9] = 2;
        head[10] = 1;
        head[28..32].copy_from_slice(&from.to_be_bytes());
        head[32..36].copy_from_slice(&to.to_be_bytes());
        head
    }

    #[test]
    fn the_dialler_is_read_from_the_head() {
        assert_eq!(dialler(&hello(3, 1)), Some(3));
        assert_eq!(dialler(&hello(0, 0)), Some(0));
        assert_eq!(dialler(&[b'x'; HEAD_BYTES]), None);
    }

    #[tokio::test]
    async fn cut_holds_one_direction_and_heal_delivers() {
        let target = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it listens");
        let mut proxies = Proxies::default();
        proxies.add(listener, 1, target.local_addr().expect("it listens"));
        let mut near = TcpStream::connect(address).await.expect("it listens");
        near.write_all(&hello(2, 1)).await.expect("it is read");
        let (mut far, _) = target.accept().await.expect("it is dialled");
        let mut head = [0; HEAD_BYTES];
        far.read_exact(&mut head).await.expect("the head is passed on");
        assert_eq!(head, hello(2, 1));

        let link = Link { from: 2, to: 1 };
        proxies.cut(link);
        near.write_all(b"there").await.expect("it is buffered");
        far.write_all(b"back!").await.expect("it is buffered");
        let mut five = [0; 5];
        near.read_exact(&mut five).await.expect("the other way is whole");
        assert_eq!(&five, b"back!");
        let waited = tokio::time::timeout(Duration::from_millis(50), far.read_exact(&mut five));
        assert!(waited.await.is_err(), "what is cut does not arrive");
        assert_eq!(proxies.held(), 5);
        proxies.heal(link);
        far.read_exact(&mut five).await.expect("what waited arrives");
        assert_eq!(&five, b"there");

        // The node turns out to be on another machine, so a cut of that one is one of this connection.
        proxies.set_machine(2, 4);
        proxies.cut(Link { from: 4, to: 1 });
        near.write_all(b"again").await.expect("it is buffered");
        let waited = tokio::time::timeout(Duration::from_millis(50), far.read_exact(&mut five));
        assert!(waited.await.is_err(), "what is cut does not arrive");
    }
}
