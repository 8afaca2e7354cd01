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
//! direction.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits::SIM_BACKLOG_MAX;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::{Address, Listener, Net, Nonce, Stream};

mod pipe;

use pipe::{Pipe, PipeReader, PipeWriter};

/// The network as a whole. Cheap to clone; all clones are one fabric.
#[derive(Clone)]
pub struct Fabric(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Notified when a link is healed.
    healed: Notify,
}

struct State {
    random: StdRng,
    latency_min: Duration,
    latency_max: Duration,
    listeners: BTreeMap<String, mpsc::Sender<(Stream, String)>>,
    /// Names, and the addresses that each leads to.
    names: BTreeMap<Address, Vec<Address>>,
    /// Links that are cut, from one host to another, and since when.
    cuts: BTreeMap<(String, String), Instant>,
    /// Links on which segments take longer, and by how much.
    slow: BTreeMap<(String, String), Duration>,
    /// Links with limited bandwidth.
    narrow: BTreeMap<(String, String), BandwidthLimit>,
    /// Both pipes of each connection that is not over.
    connections: Vec<[Arc<Pipe>; 2]>,
    next_port: u16,
}

/// A link that sends one segment after the other.
struct BandwidthLimit {
    bytes_per_second: u32,
    /// When the last of them has left.
    free_at: Instant,
}

/// The network as one host sees it.
#[derive(Clone, Debug)]
pub struct SimNet {
    fabric: Fabric,
    host: String,
}

#[derive(Debug)]
struct SimListener {
    address: Address,
    incoming: mpsc::Receiver<(Stream, String)>,
}

impl fmt::Debug for Fabric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fabric")
    }
}

impl Fabric {
    /// Returns a network without faults, whose randomness comes from `seed`.
    pub fn new(seed: u64) -> Self {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            latency_min: Duration::from_millis(1),
            latency_max: Duration::from_millis(3),
            listeners: BTreeMap::new(),
            names: BTreeMap::new(),
            cuts: BTreeMap::new(),
            slow: BTreeMap::new(),
            narrow: BTreeMap::new(),
            connections: Vec::new(),
            next_port: 49_152,
        };
        Self(Arc::new(Shared { state: Mutex::new(state), healed: Notify::new() }))
    }

    /// Returns the network as the host of this name sees it.
    pub fn host(&self, name: &str) -> SimNet {
        SimNet { fabric: self.clone(), host: name.into() }
    }

    /// Sets the bounds between which the latency of each segment is drawn.
    pub fn set_latency(&self, min: Duration, max: Duration) {
        let mut state = self.state();
        (state.latency_min, state.latency_max) = (min, max);
    }

    /// Makes a name resolve to these addresses.
    pub fn name(&self, name: &Address, addresses: Vec<Address>) {
        self.state().names.insert(name.clone(), addresses);
    }

    /// Adds `delay` to segments sent from now on, on the link from one host to another, in that direction.
    pub fn slow(&self, from: &str, to: &str, delay: Duration) {
        self.state().slow.insert((from.into(), to.into()), delay);
    }

    /// Limits the bandwidth of the link from one host to another, in that direction, across all its connections.
    /// `None`: unlimited.
    pub fn narrow(&self, from: &str, to: &str, bytes_per_second: Option<u32>) {
        let link = (from.into(), to.into());
        let mut state = self.state();
        match bytes_per_second {
            Some(bytes_per_second) => {
                let free_at = Instant::now();
                state.narrow.insert(link, BandwidthLimit { bytes_per_second, free_at });
            }
            None => drop(state.narrow.remove(&link)),
        }
    }

    /// Cuts the link from one host to another, in that direction.
    pub fn cut(&self, from: &str, to: &str) {
        self.state().cuts.entry((from.into(), to.into())).or_insert_with(Instant::now);
        self.wake();
    }

    /// Cuts the link between two hosts, in both directions.
    pub fn partition(&self, one: &str, other: &str) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Heals the link from one host to another, in that direction.
    pub fn heal(&self, from: &str, to: &str) {
        self.state().cuts.remove(&(from.into(), to.into()));
        self.wake();
    }

    /// Heals all links.
    pub fn heal_all(&self) {
        self.state().cuts.clear();
        self.wake();
    }

    /// Takes a host's listeners and connections away at once, as when its process is killed. It
    /// may listen and connect again.
    pub fn crash(&self, host: &str) {
        self.state().listeners.retain(|address, _| host_of(address) != host);
        self.reset_connections(|one, other| one == host || other == host);
    }

    /// Breaks the connections between two hosts. They may connect again.
    pub fn reset(&self, one: &str, other: &str) {
        self.reset_connections(|from, to| (from, to) == (one, other) || (from, to) == (other, one));
    }

    fn reset_connections(&self, which: impl Fn(&str, &str) -> bool) {
        let of = |pipes: &&[Arc<Pipe>; 2]| which(&pipes[0].from, &pipes[0].to);
        let connections: Vec<_> = self.state().connections.iter().filter(of).cloned().collect();
        connections.iter().flatten().for_each(|pipe| pipe.reset());
    }

    /// Breaks the connection that this pipe is part of.
    fn give_up(&self, pipe: &Arc<Pipe>) {
        let of = |pipes: &&[Arc<Pipe>; 2]| pipes.iter().any(|one| Arc::ptr_eq(one, pipe));
        let connection = self.state().connections.iter().find(of).cloned();
        connection.iter().flatten().for_each(|pipe| pipe.reset());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no step under this lock panics")
    }

    fn wake(&self) {
        let connections = self.state().connections.clone();
        connections.iter().flatten().for_each(|pipe| pipe.wake());
        self.0.healed.notify_waiters();
    }

    /// Draws the latency of a segment.
    fn latency(&self, from: &str, to: &str) -> Duration {
        let mut state = self.state();
        let (min, max) = (state.latency_min, state.latency_max);
        let delay = state.slow.get(&(from.into(), to.into())).copied().unwrap_or_default();
        state.random.random_range(min..=max) + delay
    }

    /// Returns when a segment that is sent now has left.
    fn leaves(&self, from: &str, to: &str, bytes: usize) -> Instant {
        let now = Instant::now();
        let mut state = self.state();
        let Some(link) = state.narrow.get_mut(&(from.into(), to.into())) else { return now };
        let takes = Duration::from_secs_f64(bytes as f64 / f64::from(link.bytes_per_second));
        link.free_at = link.free_at.max(now) + takes;
        link.free_at
    }

    fn patience(&self) -> Duration {
        pipe::PATIENCE
    }

    fn cut_since(&self, from: &str, to: &str) -> Option<Instant> {
        self.state().cuts.get(&(from.into(), to.into())).copied()
    }

    fn is_cut(&self, one: &str, other: &str) -> bool {
        self.cut_since(one, other).or(self.cut_since(other, one)).is_some()
    }

    /// Makes a connection, and returns the ends of the dialler and of the acceptor.
    fn pipes(&self, dialler: &str, acceptor: &str) -> (Stream, Stream) {
        let (there, back) = (Pipe::new(dialler, acceptor), Pipe::new(acceptor, dialler));
        let mut state = self.state();
        state.connections.retain(|pipes| !pipes.iter().all(|pipe| pipe.is_over()));
        state.connections.push([Arc::clone(&there), Arc::clone(&back)]);
        drop(state);
        (self.stream(&back, &there), self.stream(&there, &back))
    }

    fn stream(&self, read: &Arc<Pipe>, write: &Arc<Pipe>) -> Stream {
        let writer = PipeWriter { pipe: Arc::clone(write), fabric: self.clone() };
        let reader = PipeReader::new(Arc::clone(read), self.clone());
        Stream { reader: Box::new(reader), writer: Box::new(writer) }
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

impl Net for SimNet {
    fn nonce(&self) -> io::Result<Nonce> {
        Ok(self.fabric.state().random.random())
    }

    fn resolve<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Vec<Address>>> {
        let named = self.fabric.state().names.get(address).cloned();
        Box::pin(std::future::ready(Ok(named.unwrap_or_else(|| vec![address.clone()]))))
    }

    fn connect<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Stream>> {
        async {
            let to = host_of(&address.0);
            let linked = timeout(pipe::PATIENCE, self.fabric.wait_for_link(&self.host, to)).await;
            linked.map_err(|_late| io::Error::from(io::ErrorKind::TimedOut))?;
            let there = self.fabric.latency(&self.host, to);
            sleep(there + self.fabric.latency(to, &self.host)).await;
            let listener = self.fabric.state().listeners.get(&address.0).cloned();
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let listener = listener.ok_or_else(refused)?;
            let (ours, theirs) = self.fabric.pipes(&self.host, to);
            let sent = listener.try_send((theirs, self.host.clone()));
            sent.map(|()| ours).map_err(|_gone| refused())
        }
        .boxed()
    }

    fn listen<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let listening = self.fabric.listen(&self.host, address);
        Box::pin(std::future::ready(listening))
    }
}

impl Fabric {
    fn listen(&self, host: &str, address: &Address) -> io::Result<Box<dyn Listener>> {
        if host_of(&address.0) != host {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let mut state = self.state();
        let address = if address.0.ends_with(":0") {
            state.next_port += 1;
            Address(format!("{host}:{}", state.next_port))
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

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        async {
            let gone = || io::Error::from(io::ErrorKind::ConnectionAborted);
            self.incoming.recv().await.ok_or_else(gone)
        }
        .boxed()
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

/// Returns the host of an address.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _port)| host)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn pair(fabric: &Fabric) -> (Stream, Stream) {
        let address = Address("b:1".into());
        let mut listener = fabric.host("b").listen(&address).await.unwrap();
        let a = fabric.host("a");
        let (connected, accepted) = tokio::join!(a.connect(&address), listener.accept());
        (connected.unwrap(), accepted.unwrap().0)
    }

    #[track_caller]
    fn is_reset<T: fmt::Debug>(result: io::Result<T>) {
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_arrive_late_and_in_order() {
        let fabric = Fabric::new(1);
        let (mut a, mut b) = pair(&fabric).await;
        let sent: Vec<u8> = (0..200_000_u32).map(|n| n.to_be_bytes()[3]).collect();
        let before = Instant::now();
        let mut read = vec![0; sent.len()];
        let (written, received) =
            tokio::join!(a.writer.write_all(&sent), b.reader.read_exact(&mut read));
        written.unwrap();
        received.unwrap();
        assert_eq!(read, sent);
        assert!(Duration::from_millis(1) <= before.elapsed());
        drop(a);
        assert_eq!(b.reader.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_link_is_slow_one_way() {
        let fabric = Fabric::new(1);
        let (mut a, mut b) = pair(&fabric).await;
        fabric.slow("a", "b", Duration::from_millis(100));
        let took = async |from: &mut Stream, to: &mut Stream| {
            let began = Instant::now();
            from.writer.write_all(b"x").await.unwrap();
            to.reader.read_exact(&mut [0]).await.unwrap();
            began.elapsed()
        };
        assert!(Duration::from_millis(100) < took(&mut a, &mut b).await);
        assert!(took(&mut b, &mut a).await < Duration::from_millis(5));
        fabric.slow("a", "b", Duration::ZERO);
        assert!(took(&mut a, &mut b).await < Duration::from_millis(5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_narrow_link_takes_its_time_over_all_connections() {
        let fabric = Fabric::new(1);
        let (mut one, mut other) = (pair(&fabric).await, pair(&fabric).await);
        fabric.narrow("a", "b", Some(100_000));
        let took = async |(a, b): &mut (Stream, Stream)| {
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
        fabric.narrow("a", "b", None);
        assert!(Box::pin(took(&mut one)).await < Duration::from_millis(10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cut_holds_bytes_until_it_heals() {
        let fabric = Fabric::new(2);
        let (mut a, mut b) = pair(&fabric).await;
        fabric.cut("a", "b");
        a.writer.write_all(b"held").await.unwrap();
        b.writer.write_all(b"passes").await.unwrap();
        let mut passes = [0; 6];
        a.reader.read_exact(&mut passes).await.unwrap();
        let mut held = [0; 4];
        let late = timeout(Duration::from_secs(10), b.reader.read_exact(&mut held)).await;
        assert!(late.is_err());
        fabric.heal("a", "b");
        b.reader.read_exact(&mut held).await.unwrap();
        assert_eq!(&held, b"held");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_cut_breaks_the_connection() {
        let fabric = Fabric::new(3);
        let (mut a, mut b) = pair(&fabric).await;
        fabric.partition("a", "b");
        a.writer.write_all(b"lost").await.unwrap();
        is_reset(b.reader.read(&mut [0]).await);
        is_reset(a.reader.read(&mut [0]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_pipe_makes_its_writer_wait() {
        let fabric = Fabric::new(4);
        let (mut a, mut b) = pair(&fabric).await;
        let bytes = vec![7; steadfast_codec::limits::SIM_PIPE_BYTES + 1];
        let full = timeout(Duration::from_secs(1), a.writer.write_all(&bytes)).await;
        assert!(full.is_err());
        b.reader.read_exact(&mut [0; 10]).await.unwrap();
        a.writer.write_all(&[7]).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_crash_takes_listeners_and_connections() {
        let fabric = Fabric::new(5);
        let (mut a, mut b) = pair(&fabric).await;
        fabric.crash("b");
        is_reset(a.writer.write(&[1]).await);
        is_reset(b.reader.read(&mut [0]).await);
        let again = fabric.host("a").connect(&Address("b:1".into())).await;
        assert_eq!(again.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        pair(&fabric).await;
    }

    #[tokio::test(start_paused = true)]
    async fn connecting_over_a_cut_hangs_and_then_times_out() {
        let fabric = Fabric::new(6);
        let mut listener = fabric.host("b").listen(&Address("b:0".into())).await.unwrap();
        let (a, address) = (fabric.host("a"), listener.address());
        fabric.cut("b", "a");
        assert_eq!(a.connect(&address).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let healing = async {
            sleep(Duration::from_secs(1)).await;
            fabric.heal_all();
        };
        let (connected, accepted, ()) =
            tokio::join!(a.connect(&address), listener.accept(), healing);
        connected.unwrap();
        assert_eq!(accepted.unwrap().1, "a");
    }

    #[tokio::test(start_paused = true)]
    async fn a_seed_repeats_itself() {
        async fn arrival(seed: u64) -> Duration {
            let before = Instant::now();
            let fabric = Fabric::new(seed);
            fabric.set_latency(Duration::from_millis(1), Duration::from_secs(1));
            let (mut a, mut b) = pair(&fabric).await;
            a.writer.write_all(b"x").await.unwrap();
            b.reader.read_exact(&mut [0]).await.unwrap();
            before.elapsed()
        }
        assert_eq!(arrival(7).await, arrival(7).await);
        assert_ne!(arrival(7).await, arrival(8).await);
    }
}
