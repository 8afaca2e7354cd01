//! The links between the machines: which are cut, and since when the others hold.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_sim::net::{SimHostNetwork, SimNetwork};
use tokio::time::Instant;

use super::machine::host_name;

/// The network, and what the schedule has done to it.
#[derive(Debug)]
pub(crate) struct FaultyNetwork {
    fabric: SimNetwork,
    /// Where clients reach the machines. It draws no latencies, since the lengths of some replies are not seeded.
    pub(crate) clients: SimNetwork,
    links: Mutex<NetworkLinkFaults>,
}

#[derive(Debug, Default)]
struct NetworkLinkFaults {
    /// How often each direction is cut: by the schedule, by a crash of either end.
    cuts: BTreeMap<(usize, usize), u32>,
    /// When each direction was last healed.
    healed: BTreeMap<(usize, usize), Instant>,
    /// The directions that are slow, narrow or lossy.
    slow: BTreeSet<(usize, usize)>,
}

impl FaultyNetwork {
    pub(crate) fn new(seed: u64, latency_max: Duration) -> Self {
        let (fabric, clients) = (SimNetwork::new(seed), SimNetwork::new(seed));
        fabric.set_latency(Duration::ZERO, latency_max);
        clients.set_latency(Duration::ZERO, Duration::ZERO);
        Self { fabric, clients, links: Mutex::default() }
    }

    pub(crate) fn make_fast(&self) {
        self.fabric.set_latency(Duration::ZERO, Duration::from_millis(1));
    }

    pub(crate) fn net_for_machine(&self, machine: usize) -> SimHostNetwork {
        self.fabric.host_network(&host_name(machine))
    }

    /// Breaks all connections of a machine and forgets that it listens.
    pub(crate) fn disconnect_machine(&self, machine: usize) {
        self.fabric.crash_host(&host_name(machine));
        self.clients.crash_host(&host_name(machine));
    }

    /// Cuts one direction. Cuts add up.
    pub(crate) fn cut_link(&self, from: usize, to: usize) {
        *self.links.lock().cuts.entry((from, to)).or_default() += 1;
        self.fabric.cut_link(&host_name(from), &host_name(to));
    }

    /// Breaks the connections between two machines. They may connect again.
    pub(crate) fn break_connections(&self, one: usize, other: usize) {
        self.fabric.reset_between(&host_name(one), &host_name(other));
    }

    /// Adds latency in one direction.
    pub(crate) fn add_latency(&self, from: usize, to: usize, delay: Duration) {
        self.links.lock().slow.insert((from, to));
        self.fabric.set_link_delay(&host_name(from), &host_name(to), delay);
    }

    /// Limits the bandwidth of one direction.
    pub(crate) fn narrow(&self, from: usize, to: usize, bytes_per_second: u32) {
        self.links.lock().slow.insert((from, to));
        self.fabric.set_link_bandwidth(&host_name(from), &host_name(to), Some(bytes_per_second));
    }

    /// Makes one direction lose this share of its packets.
    pub(crate) fn lose_packets(&self, from: usize, to: usize, share: f64) {
        self.links.lock().slow.insert((from, to));
        self.fabric.set_link_loss(&host_name(from), &host_name(to), share);
    }

    /// Makes all links quick, wide and reliable again.
    pub(crate) fn clear_latency(&self) {
        for (from, to) in std::mem::take(&mut self.links.lock().slow) {
            let (from, to) = (host_name(from), host_name(to));
            self.fabric.set_link_delay(&from, &to, Duration::ZERO);
            self.fabric.set_link_bandwidth(&from, &to, None);
            self.fabric.set_link_loss(&from, &to, 0.0);
        }
    }

    /// Undoes one cut of one direction.
    pub(crate) fn heal_link(&self, from: usize, to: usize) {
        let mut links = self.links.lock();
        let cuts = links.cuts.get_mut(&(from, to)).expect("only what was cut is healed");
        *cuts -= 1;
        if *cuts == 0 {
            links.cuts.remove(&(from, to));
            links.healed.insert((from, to), Instant::now());
            self.fabric.heal_link(&host_name(from), &host_name(to));
        }
    }

    /// Returns since when two machines can talk, if they can: an inner `None` means from the start.
    pub(crate) fn connected_since(&self, one: usize, other: usize) -> Option<Option<Instant>> {
        let links = self.links.lock();
        let both = [(one, other), (other, one)];
        if both.iter().any(|link| links.cuts.contains_key(link)) {
            return None;
        }
        Some(both.iter().filter_map(|link| links.healed.get(link)).max().copied())
    }
}
