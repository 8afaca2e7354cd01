//! Faults that leave a machine half alive until they are healed: `fault half-alive M KIND AMOUNT`.
//!
//! | `KIND` | What happens |
//! |---|---|
//! | `reads`, `writes`, `syncs`, `disk` | These calls of the log, or all, take `AMOUNT` ms. At 0 they do not end. |
//! | `round-trips`, `hears-late` | Messages from and to the machine, or only those to it, add `AMOUNT` ms to a round trip. |
//! | `loss` | Its links lose `AMOUNT` per cent of their packets. |
//! | `narrow` | Its links carry `AMOUNT` bytes a second. |
//! | `deaf`, `unheard` | Its links carry messages only one way. |
//! | `flapping` | Its links are down and up in turn, for `AMOUNT` ms each. |
//! | `starved` | The process runs for a moment, and stands still for `AMOUNT` ms, in turn. |

use std::future::pending;

use rand::seq::IndexedRandom;
use steadfast_sys::disk::DiskLatencies;
use steadfast_sys::runtime;

use super::*;
use crate::cluster::machine::STALLED;

/// Each kind, and the amounts that are drawn for it.
const LASTING_FAULTS: [(&str, &[u64]); 12] = [
    ("reads", &[0, 1_500]),
    ("writes", &[0, 0, 700, 2_500]),
    ("syncs", &[0, 0, 350, 1_500, 4_000]),
    ("disk", &[0]),
    ("round-trips", &[250, 450, 700, 1_000, 1_500]),
    ("hears-late", &[300, 700, 1_200]),
    ("loss", &[5, 15, 30]),
    ("narrow", &[2_000, 20_000, 200_000]),
    ("deaf", &[0]),
    ("unheard", &[0]),
    ("flapping", &[500, 2_000]),
    ("starved", &[150, 450, 900]),
];
/// For how long a starved process runs at a time.
const TIME_SLICE: Duration = Duration::from_millis(20);

pub(crate) fn draw_lasting_fault(random: &mut impl rand::Rng) -> (&'static str, u64) {
    let (kind, amounts) = LASTING_FAULTS.choose(random).expect("there are some");
    (kind, *amounts.choose(random).expect("there are some"))
}

/// The links from and to a machine, which are cut until this is dropped.
struct Isolation<'a> {
    cluster: &'a SimCluster,
    links: &'a [(usize, usize)],
}

impl<'a> Isolation<'a> {
    fn begin(cluster: &'a SimCluster, links: &'a [(usize, usize)]) -> Self {
        links.iter().for_each(|&(from, to)| cluster.network.cut_link(from, to));
        Self { cluster, links }
    }
}

impl Drop for Isolation<'_> {
    fn drop(&mut self) {
        self.links.iter().for_each(|&(from, to)| self.cluster.network.heal_link(from, to));
    }
}

impl FaultInjector {
    pub(crate) fn make_half_alive(&mut self, machine: usize, kind: &str, amount: u64) {
        self.add_note(&format!("m{} is half alive: {kind} {amount}", machine + 1));
        let (cluster, time) = (Arc::clone(&self.cluster), Duration::from_millis(amount));
        let others = (0..self.machine_count()).filter(|other| *other != machine);
        let (inbound, outbound): (Vec<_>, Vec<_>) = others.map(|other| ((other, machine), (machine, other))).unzip();
        let (both_ways, network) = ([&inbound[..], &outbound[..]].concat(), &cluster.network);
        match kind {
            "reads" | "writes" | "syncs" | "disk" => self.slow_down_disk(machine, kind, time),
            "round-trips" => both_ways.iter().for_each(|&(from, to)| network.add_latency(from, to, time / 2)),
            "hears-late" => inbound.iter().for_each(|&(from, to)| network.add_latency(from, to, time)),
            "loss" => both_ways.iter().for_each(|&(from, to)| network.lose_packets(from, to, amount as f64 / 100.0)),
            "narrow" => {
                let bytes_per_second = u32::try_from(amount).expect("a narrow link carries little");
                both_ways.iter().for_each(|&(from, to)| network.narrow(from, to, bytes_per_second));
            }
            "deaf" => inbound.iter().for_each(|&(from, to)| self.cut_link(from, to)),
            "unheard" => outbound.iter().for_each(|&(from, to)| self.cut_link(from, to)),
            "flapping" => self.recurring.push(AbortOnDrop(runtime::spawn(flap(cluster, both_ways, time)))),
            "starved" => self.recurring.push(AbortOnDrop(runtime::spawn(starve(cluster, machine, time)))),
            _ => panic!("there is no lasting fault {kind}"),
        }
    }

    fn slow_down_disk(&self, machine: usize, calls: &str, time: Duration) {
        let slow = if time.is_zero() { STALLED } else { time };
        let of = |name, usual| if [name, "disk"].contains(&calls) { slow } else { usual };
        let ServerMachine { hardware, sync_latency, .. } = self.machine(machine);
        let [read, write] = ["reads", "writes"].map(|name| of(name, Duration::ZERO));
        hardware.disk.set_latencies(DiskLatencies { read, write, sync: of("syncs", *sync_latency) });
    }
}

async fn flap(cluster: Arc<SimCluster>, links: Vec<(usize, usize)>, time: Duration) -> Infallible {
    loop {
        let isolation = Isolation::begin(&cluster, &links);
        sleep(time).await;
        drop(isolation);
        sleep(time).await;
    }
}

async fn starve(cluster: Arc<SimCluster>, machine: usize, pause: Duration) -> Infallible {
    let machine = &cluster.machines[machine];
    // A process that stops or crashes must be able to end, so no handle to it is kept.
    let running = || machine.process().map(|it| it.number);
    let starved = running();
    while starved.is_some() && running() == starved {
        machine.freeze();
        sleep(pause).await;
        machine.thaw();
        sleep(TIME_SLICE).await;
    }
    pending().await
}
