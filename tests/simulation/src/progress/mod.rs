//! Seeds that judge progress *during* a fault: while a majority can talk and sync, the cluster serves.
//!
//! A seed leaves a minority [half alive](crate::faults::lasting), slows one link, or makes all nodes equally slow and takes
//! their leaders away. Clients at every node count, read, write across shards, and may fill the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use steadfast_codec::types::{ShardId, Slot};
use steadfast_raft::node::fitness::Fitness;
use steadfast_service::Node;
use steadfast_sys::runtime::task_rng;
use tokio::time::{Instant, sleep};

use self::load::RepeatingClient;
use crate::cluster::machine::{CrashDiskEffect, machine_of_node};
use crate::cluster::{LOOK_INTERVAL, SimCluster};
use crate::faults::FaultInjector;
use crate::faults::lasting::draw_lasting_fault;
use crate::seeds::{run_seeds, simulate_or_explain};
use crate::tools::site::Site;

mod copies;
mod load;

const FIXED_SEEDS: u64 = 8;
const SECOND: Duration = Duration::from_secs(1);
/// The longest that a client of a healthy node may wait.
const WAIT_MAX: Duration = Duration::from_secs(3);
// See exceptions.toml: stall-among-slow-disks.
/// How long it takes to tell a stalled disk from a slow one.
const STALL_TIME: Duration = Duration::from_secs(5);
/// How long a cluster may take to settle beside a fault.
const SETTLING_TIME: Duration = Duration::from_secs(7);
/// For how long a cluster that has settled is watched.
const WATCHING_TIME: Duration = Duration::from_secs(5);
/// An election takes five commits' time, and each may have to wait for the one before. Then a request takes three.
const COMMITS_PER_FAILOVER: u32 = 13;
const CLIENT_PAUSE: Duration = Duration::from_millis(100);

struct LoadedCluster {
    site: Arc<Site>,
    faults: FaultInjector,
    clients: Vec<RepeatingClient>,
    /// What the seed has drawn, for the message of a failure.
    drawn: String,
    /// When each machine was last seen not to be ready.
    unready_at: Mutex<BTreeMap<usize, Instant>>,
}

fn pick<T: Copy>(choices: &[T]) -> T {
    *choices.choose(&mut task_rng()).expect("there are some")
}

async fn run_progress(seed: u64) {
    let (nodes, replicas) = pick(&[(3, 3), (3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
    let is_slow_all_over = task_rng().random_bool(0.2);
    let fills_log = !is_slow_all_over && task_rng().random_bool(0.3);
    let shape = format!(
        "seed={seed} nodes={nodes} replicas={replicas} shards={} latency_ms={} sync_ms={} {}\n\
         0 settings correctness_probe={}",
        pick(&[1, 1, 2, 6]),
        pick(&[1, 3]),
        pick(&[1, 4]),
        if fills_log { pick(&["log_memory_bytes_max=524288", "segments_max=3"]) } else { "" },
        pick(&[true, false]),
    );
    let mut cluster = LoadedCluster::start(&shape).await;
    cluster.start_clients(!is_slow_all_over, fills_log);
    sleep(Duration::from_millis(task_rng().random_range(1_000..3_000))).await;
    if is_slow_all_over {
        cluster.slow_down_all_nodes().await;
    } else if nodes == replicas && task_rng().random_bool(0.15) {
        cluster.slow_down_one_link().await;
    } else {
        cluster.impair_minority(task_rng().random_range(1..=replicas / 2)).await;
    }
    cluster.heal_and_check_counts().await;
}

impl LoadedCluster {
    async fn start(shape: &str) -> Self {
        let site = Site::start(shape).await;
        let faults = FaultInjector::new(&site.clients.cluster);
        Self {
            site,
            faults,
            clients: Vec::new(),
            drawn: shape.replace("\n0 settings", ""),
            unready_at: Mutex::default(),
        }
    }

    fn cluster(&self) -> &SimCluster {
        &self.site.clients.cluster
    }

    fn node(&self, machine: usize) -> Node {
        self.cluster().machines[machine].node().expect("it runs")
    }

    fn machines(&self) -> std::ops::Range<usize> {
        0..self.cluster().machines.len()
    }

    fn check(&self, holds: bool, violation: impl FnOnce() -> String) {
        assert!(holds, "{}\n{}", violation(), self.drawn);
    }

    /// Returns a hash tag of each shard.
    fn tags(&self) -> Vec<String> {
        let tag_in = |slots: &std::ops::RangeInclusive<Slot>| {
            (0..).map(|number| format!("{{{number}}}")).find(|tag| slots.contains(&Slot::for_key_bytes(tag.as_bytes())))
        };
        self.node(0).status().cluster().slots.iter().filter_map(|(slots, _)| tag_in(slots)).collect()
    }

    fn start_clients(&mut self, crosses_shards: bool, fills_log: bool) {
        let tags = self.tags();
        let crosses_shards = crosses_shards && 1 < tags.len() && task_rng().random_bool(0.5);
        for machine in self.machines() {
            let some = tags.iter().sample(&mut task_rng(), 2);
            let (first, last) = (some[0], some[some.len() - 1]);
            let reads = pick(&["redis", "redis", "redis reads=lease"]);
            let commands = [
                Some(("redis", format!("INCR {first}{machine}"))),
                Some((reads, format!("GET {last}{machine}"))),
                crosses_shards.then(|| ("redis", format!("MSET {first}a 1 {last}b 1"))),
                fills_log.then(|| ("redis", format!("SET {last}page {}", "x".repeat(20_000)))),
            ];
            let start = |(protocol, command)| {
                RepeatingClient::start(&self.site.clients, machine, protocol, command, CLIENT_PAUSE)
            };
            self.clients.extend(Vec::from_iter(commands.into_iter().flatten().map(start)));
        }
        self.drawn += &format!(" crosses_shards={crosses_shards}");
    }

    fn some_leader(&self) -> usize {
        let shard = pick(&[ShardId::META, ShardId(1), ShardId(self.cluster().shards)]);
        self.cluster().leader_among(shard, &Vec::from_iter(self.machines())).unwrap_or(0)
    }

    fn inject(&mut self, machine: usize, (kind, amount): (&str, u64)) {
        self.drawn += &format!("; m{} has {kind} {amount}", machine + 1);
        self.faults.make_half_alive(machine, kind, amount);
    }

    /// Has a client at `machine` write to each shard now and then. Nothing shows that a disk has stalled until it is used.
    fn use_all_disks(&mut self, machine: usize) {
        // Shard 0 has the functions.
        let commands = self.tags().into_iter().map(|tag| format!("SET {tag}disk 1")).chain(["FUNCTION FLUSH".into()]);
        let start = |command| RepeatingClient::start(&self.site.clients, machine, "redis", command, SECOND);
        self.clients.extend(Vec::from_iter(commands.map(start)));
    }

    /// Checks for how long the clients of `machines` have waited since the last check, and forgets the others' waits.
    fn check_waits(&self, machines: &[usize], wait_max: Duration, whose: &str) {
        for client in &self.clients {
            let (waited, m) = (client.take_longest_wait(), client.machine + 1);
            self.check(waited <= client.pause + wait_max || !machines.contains(&client.machine), || {
                let last = client.record().last_failure;
                format!("a client of {whose} waits too long: {:.20} at m{m} took {waited:?}; {last}", client.command)
            });
        }
    }

    /// Runs `look` on each of `machines` again and again, for `time`.
    async fn watch(&self, time: Duration, machines: &[usize], look: impl Fn(usize, &Node)) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            machines.iter().for_each(|machine| look(*machine, &self.node(*machine)));
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn check_is_fit(&self, machine: usize, node: &Node) {
        let fitness = node.status().fitness();
        self.check(fitness == Fitness::Fit, || {
            format!("a node gives up without cause: m{} is {fitness:?}", machine + 1)
        });
    }

    fn check_is_ready(&self, machine: usize, node: &Node) {
        let why = node.status().why_not_ready();
        // A look may fall into the milliseconds of a leader's transfer.
        // See exceptions.toml: unready-for-one-look.
        let looked_at = Instant::now();
        let before = why.as_ref().and_then(|_| self.unready_at.lock().insert(machine, looked_at));
        self.check(before.is_none_or(|at| LOOK_INTERVAL * 2 <= looked_at - at), || {
            format!("a node that should serve is not ready: m{} says {why:?}", machine + 1)
        });
    }

    async fn impair_minority(&mut self, count: usize) {
        let mut impaired = vec![if task_rng().random_bool(0.8) { self.some_leader() } else { 0 }];
        impaired.extend(self.machines().filter(|it| *it != impaired[0]).sample(&mut task_rng(), count - 1));
        let healthy: Vec<_> = self.machines().filter(|it| !impaired.contains(it)).collect();
        let faults: Vec<_> = impaired.iter().map(|machine| (*machine, draw_lasting_fault(&mut task_rng()))).collect();
        self.check_waits(&healthy, SECOND, "a cluster without faults");
        // See exceptions.toml: fresh-seeds-without-loss.
        if std::env::var_os("SIM_SKIP_LOSS").is_some() && faults.iter().any(|(_, (kind, _))| *kind == "loss") {
            return;
        }
        faults.iter().for_each(|(machine, fault)| self.inject(*machine, *fault));
        let with = |matches: fn(&str, u64) -> bool| {
            Vec::from_iter(
                faults.iter().filter(|(_, (kind, amount))| matches(kind, *amount)).map(|(machine, _)| *machine),
            )
        };
        let stalled = with(|kind, amount| ["writes", "syncs", "disk"].contains(&kind) && amount == 0);
        if !stalled.is_empty() {
            self.use_all_disks(healthy[0]);
        }
        self.watch(SETTLING_TIME, &healthy, |machine, node| self.check_is_fit(machine, node)).await;

        // A node whose disk has stalled still forwards.
        let served = [&healthy[..], &stalled].concat();
        self.check_waits(&served, WAIT_MAX, "a node with quick links");
        let unfit = [&stalled[..], &with(|kind, _| ["round-trips", "hears-late"].contains(&kind))].concat();
        let look = |machine, node: &Node| {
            if healthy.contains(&machine) {
                self.check_is_fit(machine, node);
                self.check_shuns(node, &unfit);
                // Its leaders may still move, if another node is only slow at times.
                if unfit.len() == count {
                    self.check_is_ready(machine, node);
                }
            } else {
                self.check(node.status().why_not_ready().is_some(), || {
                    format!("an unfit node is ready: m{}", machine + 1)
                });
            }
        };
        self.watch(WATCHING_TIME, &[&healthy[..], &unfit].concat(), look).await;
        self.check_waits(&served, WAIT_MAX, "a node with quick links");
    }

    /// Checks that a node knows of the `unfit` ones, and takes none of them for a leader or for Sentinel's master.
    fn check_shuns(&self, node: &Node, unfit: &[usize]) {
        let is_unfit = |node| unfit.contains(&machine_of_node(node));
        let leaders = node.status().cluster().shards.into_iter().filter_map(|shard| shard.leader);
        let leader = leaders.into_iter().find(|leader| is_unfit(*leader));
        self.check(leader.is_none(), || format!("an unfit node leads: {leader:?}"));
        let master = node.status().sentinel_master().filter(|master| is_unfit(master.node));
        self.check(master.is_none(), || format!("Sentinel names an unfit node: {master:?}"));
    }

    /// Both ends of the link reach a majority in time, so neither is unfit.
    async fn slow_down_one_link(&mut self) {
        let (all, leader, ms) = (Vec::from_iter(self.machines()), self.some_leader(), pick(&[350, 700, 2_000]));
        let other = self.machines().filter(|it| *it != leader).choose(&mut task_rng()).expect("there are several");
        self.drawn += &format!("; m{} and m{} are {ms} ms apart", leader + 1, other + 1);
        for (from, to) in [(leader, other), (other, leader)] {
            self.cluster().network.add_latency(from, to, Duration::from_millis(ms));
        }
        self.watch(SETTLING_TIME, &all, |machine, node| self.check_is_fit(machine, node)).await;
        self.check_waits(&all, WAIT_MAX + 2 * Duration::from_millis(ms), "a node with one slow link");
        self.watch(WATCHING_TIME, &all, |machine, node| self.check_is_ready(machine, node)).await;
        self.check_waits(&all, SECOND, "a node whose slow link leads to no leader");
    }

    async fn slow_down_all_nodes(&mut self) {
        let fault @ (_, ms) = pick(&[("syncs", 350), ("syncs", 1_000), ("round-trips", 250), ("round-trips", 700)]);
        let (all, wait_max) =
            (Vec::from_iter(self.machines()), WAIT_MAX + COMMITS_PER_FAILOVER * Duration::from_millis(ms));
        all.iter().for_each(|machine| self.inject(*machine, fault));
        self.watch(SETTLING_TIME, &all, |machine, node| self.check_is_fit(machine, node)).await;
        if fault.0 == "syncs" && task_rng().random_bool(0.3) {
            return self.stall_leader_among_slow_nodes(STALL_TIME + wait_max).await;
        }

        let (is_restart, leader) = (task_rng().random_bool(0.5), self.some_leader());
        self.drawn +=
            &format!("; {} killed", if is_restart { "all are".to_owned() } else { format!("m{} is", leader + 1) });
        for machine in self.cluster().machines.iter().filter(|it| is_restart || it.index == leader) {
            machine.crash(CrashDiskEffect::Kill).await.expect("a node ends");
        }
        let running: Vec<_> = all.into_iter().filter(|machine| is_restart || *machine != leader).collect();
        self.start_dead_machines(&running).await;
        // New connections take some round trips.
        let wait_max = if is_restart { wait_max + WAIT_MAX } else { wait_max };
        self.watch(wait_max + SECOND, &running, |machine, node| self.check_is_fit(machine, node)).await;
        self.check_waits(&running, wait_max, "a slow cluster");
        self.watch(WATCHING_TIME, &running, |machine, node| self.check_is_ready(machine, node)).await;
    }

    async fn stall_leader_among_slow_nodes(&mut self, wait_max: Duration) {
        let leader = self.some_leader();
        let others: Vec<_> = self.machines().filter(|it| *it != leader).collect();
        self.inject(leader, ("syncs", 0));
        self.use_all_disks(others[0]);
        self.watch(wait_max + SECOND, &others, |machine, node| self.check_is_fit(machine, node)).await;
        self.check_waits(&others, wait_max, "a slow cluster with a stalled disk");
        self.watch(WATCHING_TIME, &others, |_, node| self.check_shuns(node, &[leader])).await;
    }

    async fn start_dead_machines(&self, machines: &[usize]) {
        let dead = self.cluster().machines.iter().filter(|it| it.process().is_none() && machines.contains(&it.index));
        for started in futures_util::future::join_all(dead.map(|machine| machine.start())).await {
            started.expect("a node starts");
        }
    }

    async fn heal_and_check_counts(mut self) {
        self.faults.heal_all();
        self.start_dead_machines(&Vec::from_iter(self.machines())).await;
        self.check_counts().await;
    }

    async fn check_counts(mut self) {
        sleep(SECOND).await;
        let counters: Vec<_> = self.clients.drain(..).map(|it| (it.command.clone(), it.record())).collect();
        self.site.wait_for_rest().await;
        for (key, record) in counters.iter().filter_map(|(command, it)| Some((command.strip_prefix("INCR ")?, it))) {
            let count = self.site.commands(&[format!("INCRBY {key} 0")]).await[0].as_int().expect("it is a count");
            // One more request may have been in flight.
            let possible = record.successes..=record.successes + record.failures + 1;
            self.check(possible.contains(&count), || {
                format!("a count is wrong: {key} is {count}, not in {possible:?}")
            });
        }
    }
}

#[test]
#[ignore = "slow"]
fn seeds_serve_during_faults() {
    run_seeds("progress", FIXED_SEEDS, |seed| simulate_or_explain(seed, async || run_progress(seed).await));
}
