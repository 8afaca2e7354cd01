//! An in-process network for simulations: seeded, on tokio's clock, with configurable faults.
//!
//! ```text
//!   SimNet of host a ---+
//!   SimNet of host b ---+--- Fabric: who listens, who is connected, which links are cut
//!   SimNet of host c ---+
//! ```
//!
//! A connection is two pipes. Each segment has a random latency and arrives in order; a bandwidth-limited link sends
//! them one at a time. A cut link holds segments in flight; after 15 s, connections with bytes to deliver break. New
//! connections over a cut link hang, then time out. Acknowledgements are not modelled: a one-way cut blocks only that
//! direction. A lossy link delays a segment by TCP's retransmission timeouts, and all that are sent behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits::SIM_BACKLOG_MAX;
use steadfast_sys::net::{Nonce, PeerAddress, PeerListener, PeerNetwork, PeerStream};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

mod pipe;

use pipe::{SimPipe, SimPipeReader, SimPipeWriter};

/// Linux's shortest wait for an acknowledgement. It doubles with each loss of the same segment.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
const RETRANSMISSIONS_MAX: u32 = 6;

/// The whole simulated network. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct SimNetwork(Arc<SimNetworkShared>);

struct SimNetworkShared {
    state: Mutex<SimNetworkState>,
    healed: Notify,
}

struct SimNetworkState {
    random: StdRng,
    latency_min: Duration,
    latency_max: Duration,
    listeners: BTreeMap<String, mpsc::Sender<(PeerStream, String)>>,
    /// Names, and the addresses that each resolves to.
    names: BTreeMap<PeerAddress, Vec<PeerAddress>>,
    /// Links that are cut, from one host to another, and since when.
    cuts: BTreeMap<(String, String), Instant>,
    /// Links on which segments take longer, and by how much.
    delays: BTreeMap<(String, String), Duration>,
    bandwidth_limits: BTreeMap<(String, String), SimLinkBandwidth>,
    /// Links that lose packets, and which share of them.
    losses: BTreeMap<(String, String), f64>,
    /// Both pipes of each connection that is not over.
    connections: Vec<[Arc<SimPipe>; 2]>,
    next_port: u16,
}

/// Looks up a link without allocating its key, for tests that count allocations.
fn find_link<'m, V>(links: impl IntoIterator<Item = (&'m (String, String), V)>, from: &str, to: &str) -> Option<V> {
    links.into_iter().find(|(link, _)| link.0 == from && link.1 == to).map(|(_, value)| value)
}

/// A link that sends one TCP segment after the other.
struct SimLinkBandwidth {
    bytes_per_second: u32,
    /// When the last segment sent so far will have left the link.
    free_at: Instant,
}

#[derive(Clone, Debug)]
pub struct SimHostNetwork {
    fabric: SimNetwork,
    host: String,
}

#[derive(Debug)]
struct SimListener {
    address: PeerAddress,
    incoming: mpsc::Receiver<(PeerStream, String)>,
}

impl fmt::Debug for SimNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fabric")
    }
}

impl SimNetwork {
    /// Returns a network without faults, whose randomness comes from `seed`.
    pub fn new(seed: u64) -> Self {
        let state = SimNetworkState {
            random: StdRng::seed_from_u64(seed),
            latency_min: Duration::from_millis(1),
            latency_max: Duration::from_millis(3),
            listeners: BTreeMap::new(),
            names: BTreeMap::new(),
            cuts: BTreeMap::new(),
            delays: BTreeMap::new(),
            bandwidth_limits: BTreeMap::new(),
            losses: BTreeMap::new(),
            connections: Vec::new(),
            next_port: 49_152,
        };
        Self(Arc::new(SimNetworkShared { state: Mutex::new(state), healed: Notify::new() }))
    }

    pub fn host_network(&self, name: &str) -> SimHostNetwork {
        SimHostNetwork { fabric: self.clone(), host: name.into() }
    }

    /// Sets the bounds between which the latency of each TCP segment is drawn.
    pub fn set_latency(&self, min: Duration, max: Duration) {
        let mut state = self.0.state.lock();
        (state.latency_min, state.latency_max) = (min, max);
    }

    pub fn set_dns_record(&self, name: &PeerAddress, addresses: Vec<PeerAddress>) {
        self.0.state.lock().names.insert(name.clone(), addresses);
    }

    /// Adds `delay` to TCP segments sent from now on, on the link from one host to another, in that direction.
    pub fn set_link_delay(&self, from: &str, to: &str, delay: Duration) {
        self.0.state.lock().delays.insert((from.into(), to.into()), delay);
    }

    /// Limits the bandwidth of the link from one host to another, in that direction, across all its connections.
    /// `None`: unlimited, also for the bytes that are queued behind the limit.
    pub fn set_link_bandwidth(&self, from: &str, to: &str, bytes_per_second: Option<u32>) {
        let link = (from.into(), to.into());
        let mut state = self.0.state.lock();
        match bytes_per_second {
            Some(bytes_per_second) => {
                let free_at = Instant::now();
                state.bandwidth_limits.insert(link, SimLinkBandwidth { bytes_per_second, free_at });
            }
            None if state.bandwidth_limits.remove(&link).is_some() => {
                let latest = Instant::now() + state.latency_max + state.delays.get(&link).copied().unwrap_or_default();
                let pipes = state.connections.iter().flatten().filter(|pipe| pipe.from == from && pipe.to == to);
                pipes.for_each(|pipe| pipe.deliver_by(latest));
            }
            None => {}
        }
    }

    /// Makes the link from one host to another lose this share of its packets, in that direction.
    pub fn set_link_loss(&self, from: &str, to: &str, share: f64) {
        self.0.state.lock().losses.insert((from.into(), to.into()), share);
    }

    pub fn cut_link(&self, from: &str, to: &str) {
        self.0.state.lock().cuts.entry((from.into(), to.into())).or_insert_with(Instant::now);
        self.wake_all_pipes();
    }

    /// Cuts the link between two hosts, in both directions.
    pub fn partition(&self, one: &str, other: &str) {
        self.cut_link(one, other);
        self.cut_link(other, one);
    }

    pub fn heal_link(&self, from: &str, to: &str) {
        self.0.state.lock().cuts.remove(&(from.into(), to.into()));
        self.wake_all_pipes();
    }

    pub fn heal_all(&self) {
        self.0.state.lock().cuts.clear();
        self.wake_all_pipes();
    }

    /// Takes a host's listeners and connections away at once, as when its process is killed. It
    /// may listen and connect again.
    pub fn crash_host(&self, host: &str) {
        self.0.state.lock().listeners.retain(|address, _| host_of(address) != host);
        self.reset_connections(|one, other| one == host || other == host);
    }

    /// Breaks the connections between two hosts. They may connect again.
    pub fn reset_between(&self, one: &str, other: &str) {
        self.reset_connections(|from, to| (from, to) == (one, other) || (from, to) == (other, one));
    }

    fn reset_connections(&self, which: impl Fn(&str, &str) -> bool) {
        let of = |pipes: &&[Arc<SimPipe>; 2]| which(&pipes[0].from, &pipes[0].to);
        let connections: Vec<_> = self.0.state.lock().connections.iter().filter(of).cloned().collect();
        connections.iter().flatten().for_each(|pipe| pipe.reset());
    }

    fn break_connection(&self, pipe: &Arc<SimPipe>) {
        let of = |pipes: &&[Arc<SimPipe>; 2]| pipes.iter().any(|one| Arc::ptr_eq(one, pipe));
        let connection = self.0.state.lock().connections.iter().find(of).cloned();
        connection.iter().flatten().for_each(|pipe| pipe.reset());
    }

    fn wake_all_pipes(&self) {
        let connections = self.0.state.lock().connections.clone();
        connections.iter().flatten().for_each(|pipe| pipe.wake());
        self.0.healed.notify_waiters();
    }

    fn random_latency(&self, from: &str, to: &str) -> Duration {
        let mut state = self.0.state.lock();
        let (min, max) = (state.latency_min, state.latency_max);
        let delay = find_link(&state.delays, from, to).copied().unwrap_or_default();
        state.random.random_range(min..=max) + delay
    }

    /// Draws how long a segment takes until one of its transmissions is not lost.
    fn retransmission_delay(&self, from: &str, to: &str) -> Duration {
        let mut state = self.0.state.lock();
        let share = find_link(&state.losses, from, to).copied().unwrap_or_default();
        let lost = (0..RETRANSMISSIONS_MAX).take_while(|_| 0.0 < share && state.random.random_bool(share));
        lost.map(|earlier_losses| RETRANSMISSION_TIMEOUT * (1 << earlier_losses)).sum()
    }

    /// Returns when a TCP segment of `bytes` that is sent now will have left its sender.
    fn departure_time(&self, from: &str, to: &str, bytes: usize) -> Instant {
        let now = Instant::now();
        let mut state = self.0.state.lock();
        let Some(link) = find_link(&mut state.bandwidth_limits, from, to) else { return now };
        let takes = Duration::from_secs_f64(bytes as f64 / f64::from(link.bytes_per_second));
        link.free_at = link.free_at.max(now) + takes;
        link.free_at
    }

    fn cut_timeout(&self) -> Duration {
        pipe::CUT_TIMEOUT
    }

    fn cut_since(&self, from: &str, to: &str) -> Option<Instant> {
        find_link(&self.0.state.lock().cuts, from, to).copied()
    }

    fn is_cut(&self, one: &str, other: &str) -> bool {
        self.cut_since(one, other).or(self.cut_since(other, one)).is_some()
    }

    /// Makes a connection, and returns the ends of the dialler and of the acceptor.
    fn create_connection(&self, dialler: &str, acceptor: &str) -> (PeerStream, PeerStream) {
        let (there, back) = (SimPipe::new(dialler, acceptor), SimPipe::new(acceptor, dialler));
        let mut state = self.0.state.lock();
        state.connections.retain(|pipes| !pipes.iter().all(|pipe| pipe.is_closed()));
        state.connections.push([Arc::clone(&there), Arc::clone(&back)]);
        drop(state);
        (self.stream_from_pipes(&back, &there), self.stream_from_pipes(&there, &back))
    }

    fn stream_from_pipes(&self, read: &Arc<SimPipe>, write: &Arc<SimPipe>) -> PeerStream {
        let writer = SimPipeWriter { pipe: Arc::clone(write), fabric: self.clone() };
        let reader = SimPipeReader::new(Arc::clone(read), self.clone());
        PeerStream { reader: Box::new(reader), writer: Box::new(writer) }
    }

    async fn wait_for_link(&self, one: &str, other: &str) {
        loop {
            let healed = self.0.healed.notified();
            tokio::pin!(healed);
            healed.as_mut().enable();
            if !self.is_cut(one, other) {
                return;
            }
            healed.await;
        }
    }
}

impl PeerNetwork for SimHostNetwork {
    fn nonce(&self) -> io::Result<Nonce> {
        Ok(self.fabric.0.state.lock().random.random())
    }

    fn resolve<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Vec<PeerAddress>>> {
        let named = self.fabric.0.state.lock().names.get(address).cloned();
        Box::pin(std::future::ready(Ok(named.unwrap_or_else(|| vec![address.clone()]))))
    }

    fn connect<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<PeerStream>> {
        async {
            let to = host_of(&address.0);
            let linked = timeout(pipe::CUT_TIMEOUT, self.fabric.wait_for_link(&self.host, to)).await;
            linked.map_err(|_late| io::Error::from(io::ErrorKind::TimedOut))?;
            let there = self.fabric.random_latency(&self.host, to);
            sleep(there + self.fabric.random_latency(to, &self.host)).await;
            let listener = self.fabric.0.state.lock().listeners.get(&address.0).cloned();
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let listener = listener.ok_or_else(refused)?;
            let (ours, theirs) = self.fabric.create_connection(&self.host, to);
            let sent = listener.try_send((theirs, self.host.clone()));
            sent.map(|()| ours).map_err(|_gone| refused())
        }
        .boxed()
    }

    fn listen<'a>(&'a self, address: &'a PeerAddress) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        let listening = self.fabric.listen(&self.host, address);
        Box::pin(std::future::ready(listening))
    }
}

impl SimNetwork {
    fn listen(&self, host: &str, address: &PeerAddress) -> io::Result<Box<dyn PeerListener>> {
        if host_of(&address.0) != host {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let mut state = self.0.state.lock();
        let address = if address.0.ends_with(":0") {
            state.next_port += 1;
            PeerAddress(format!("{host}:{}", state.next_port))
        } else {
            address.clone()
        };
        if state.listeners.get(&address.0).is_some_and(|listener| !listener.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, incoming) = mpsc::channel(SIM_BACKLOG_MAX);
        state.listeners.insert(address.0.clone(), sender);
        Ok(Box::new(SimListener { address, incoming }))
    }
}

impl PeerListener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(PeerStream, String)>> {
        async {
            let gone = || io::Error::from(io::ErrorKind::ConnectionAborted);
            self.incoming.recv().await.ok_or_else(gone)
        }
        .boxed()
    }

    fn address(&self) -> PeerAddress {
        self.address.clone()
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _port)| host)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn connected_pair(fabric: &SimNetwork) -> (PeerStream, PeerStream) {
        let address = PeerAddress("b:1".into());
        let mut listener = fabric.host_network("b").listen(&address).await.unwrap();
        let a = fabric.host_network("a");
        let (connected, accepted) = tokio::join!(a.connect(&address), listener.accept());
        (connected.unwrap(), accepted.unwrap().0)
    }

    #[track_caller]
    fn assert_connection_reset<T: fmt::Debug>(result: io::Result<T>) {
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test(start_paused = true)]
    async fn sim_network_delivers_bytes_delayed_and_in_order() {
        let fabric = SimNetwork::new(1);
        let (mut a, mut b) = connected_pair(&fabric).await;
        let sent: Vec<u8> = (0..200_000_u32).map(|n| n.to_be_bytes()[3]).collect();
        let before = Instant::now();
        let mut read = vec![0; sent.len()];
        let (written, received) = tokio::join!(a.writer.write_all(&sent), b.reader.read_exact(&mut read));
        written.unwrap();
        received.unwrap();
        assert_eq!(read, sent);
        assert!(Duration::from_millis(1) <= before.elapsed());
        drop(a);
        assert_eq!(b.reader.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn sim_link_delay_applies_in_one_direction() {
        let fabric = SimNetwork::new(1);
        let (mut a, mut b) = connected_pair(&fabric).await;
        fabric.set_link_delay("a", "b", Duration::from_millis(100));
        let took = async |from: &mut PeerStream, to: &mut PeerStream| {
            let began = Instant::now();
            from.writer.write_all(b"x").await.unwrap();
            to.reader.read_exact(&mut [0]).await.unwrap();
            began.elapsed()
        };
        assert!(Duration::from_millis(100) < took(&mut a, &mut b).await);
        assert!(took(&mut b, &mut a).await < Duration::from_millis(5));
        fabric.set_link_delay("a", "b", Duration::ZERO);
        assert!(took(&mut a, &mut b).await < Duration::from_millis(5));
    }

    #[tokio::test(start_paused = true)]
    async fn bandwidth_limit_is_shared_by_all_connections_of_a_link() {
        let fabric = SimNetwork::new(1);
        let (mut one, mut other) = (connected_pair(&fabric).await, connected_pair(&fabric).await);
        fabric.set_link_bandwidth("a", "b", Some(100_000));
        let took = async |(a, b): &mut (PeerStream, PeerStream)| {
            let began = Instant::now();
            let mut read = vec![0; 50_000];
            let sent = a.writer.write_all(&[7; 50_000]);
            let (sent, received) = tokio::join!(sent, b.reader.read_exact(&mut read));
            sent.unwrap();
            received.unwrap();
            began.elapsed()
        };
        let (first, second) = tokio::join!(took(&mut one), took(&mut other));
        let last = first.max(second).as_millis();
        assert!((1_000..1_010).contains(&last), "{first:?}, {second:?}");
        fabric.set_link_bandwidth("a", "b", None);
        assert!(Box::pin(took(&mut one)).await < Duration::from_millis(10));
    }

    #[tokio::test(start_paused = true)]
    async fn sim_network_partition_holds_bytes_until_it_heals() {
        let fabric = SimNetwork::new(2);
        let (mut a, mut b) = connected_pair(&fabric).await;
        fabric.cut_link("a", "b");
        a.writer.write_all(b"held").await.unwrap();
        b.writer.write_all(b"passes").await.unwrap();
        let mut passes = [0; 6];
        a.reader.read_exact(&mut passes).await.unwrap();
        let mut held = [0; 4];
        let late = timeout(Duration::from_secs(10), b.reader.read_exact(&mut held)).await;
        assert!(late.is_err());
        fabric.heal_link("a", "b");
        b.reader.read_exact(&mut held).await.unwrap();
        assert_eq!(&held, b"held");
    }

    #[tokio::test(start_paused = true)]
    async fn long_sim_network_partition_breaks_the_connection() {
        let fabric = SimNetwork::new(3);
        let (mut a, mut b) = connected_pair(&fabric).await;
        fabric.partition("a", "b");
        a.writer.write_all(b"lost").await.unwrap();
        assert_connection_reset(b.reader.read(&mut [0]).await);
        assert_connection_reset(a.reader.read(&mut [0]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn full_sim_network_connection_blocks_its_writer() {
        let fabric = SimNetwork::new(4);
        let (mut a, mut b) = connected_pair(&fabric).await;
        let bytes = vec![7; steadfast_codec::limits::SIM_PIPE_BYTES + 1];
        let full = timeout(Duration::from_secs(1), a.writer.write_all(&bytes)).await;
        assert!(full.is_err());
        b.reader.read_exact(&mut [0; 10]).await.unwrap();
        a.writer.write_all(&[7]).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn sim_host_crash_closes_its_listeners_and_connections() {
        let fabric = SimNetwork::new(5);
        let (mut a, mut b) = connected_pair(&fabric).await;
        fabric.crash_host("b");
        assert_connection_reset(a.writer.write(&[1]).await);
        assert_connection_reset(b.reader.read(&mut [0]).await);
        let again = fabric.host_network("a").connect(&PeerAddress("b:1".into())).await;
        assert_eq!(again.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        connected_pair(&fabric).await;
    }

    #[tokio::test(start_paused = true)]
    async fn sim_connect_across_a_partition_hangs_and_then_times_out() {
        let fabric = SimNetwork::new(6);
        let mut listener = fabric.host_network("b").listen(&PeerAddress("b:0".into())).await.unwrap();
        let (a, address) = (fabric.host_network("a"), listener.address());
        fabric.cut_link("b", "a");
        assert_eq!(a.connect(&address).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let healing = async {
            sleep(Duration::from_secs(1)).await;
            fabric.heal_all();
        };
        let (connected, accepted, ()) = tokio::join!(a.connect(&address), listener.accept(), healing);
        connected.unwrap();
        assert_eq!(accepted.unwrap().1, "a");
    }

    #[tokio::test(start_paused = true)]
    async fn sim_network_is_deterministic_per_seed() {
        async fn arrival_time(seed: u64) -> Duration {
            let before = Instant::now();
            let fabric = SimNetwork::new(seed);
            fabric.set_latency(Duration::from_millis(1), Duration::from_secs(1));
            let (mut a, mut b) = connected_pair(&fabric).await;
            a.writer.write_all(b"x").await.unwrap();
            b.reader.read_exact(&mut [0]).await.unwrap();
            before.elapsed()
        }
        assert_eq!(arrival_time(7).await, arrival_time(7).await);
        assert_ne!(arrival_time(7).await, arrival_time(8).await);
    }
}
