//! Faults, drawn from the seed.
//!
//! | fault                   | what it does                                                       |
//! |-------------------------|--------------------------------------------------------------------|
//! | kill, power cut         | of one machine, also in the middle of a change to its disk; of all |
//! | stop                    | a leader hands over and the process ends                           |
//! | cut                     | one link, one way or both                                          |
//! | isolate                 | a minority, or the leader of some shard, from all others           |
//! | ring                    | each machine hears its predecessor and is heard by its successor   |
//! | freeze                  | the process stands still until it is thawed                        |
//! | slow link               | one way, so that acknowledgements or requests are late             |
//! | slow disk, full disk    | syncs that take long; no room for anything new                     |
//! | jump                    | of a wall clock                                                    |
//! | transfer                | an operator wants a shard led elsewhere                            |
//! | trap                    | several of these, made for one promise: [`scenarios`], [`commits`] |
//!
//! Dead processes are started again, everything else is healed, some time later.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_raft::sys::disk::sim::TornWriteMode;
use tokio::time::{sleep, timeout};

use crate::cluster::SimCluster;
use crate::machine::{CrashDiskEffect, SimMachine};

mod commits;
mod late_messages;
pub(crate) mod operators;
mod scenarios;

/// How long after its disk was told to fail a process may take to notice.
const DOOM_TIMEOUT: Duration = Duration::from_secs(2);
/// Most disk changes that a doomed process makes before it dies.
const DOOMED_CHANGES_MAX: u64 = 60;
/// Longest sync of a slow disk, in milliseconds.
const SLOW_SYNC_MS_MAX: u64 = 400;
/// Longest delay of a slow link, in milliseconds.
const SLOW_LINK_MS_MAX: u64 = 400;
/// One fault in this many is a trap.
const TRAP_EVERY: u32 = 5;
/// Most bytes that a disk that is about to be full has left.
const FREE_BYTES_MAX: u64 = 300 << 10;

/// Draws faults and carries them out, one after another.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    random: Xoshiro256PlusPlus,
    cluster: Arc<SimCluster>,
    cuts: Vec<(usize, usize)>,
}

impl FaultInjector {
    pub(crate) fn new(seed: u64, cluster: &Arc<SimCluster>) -> Self {
        let random = Xoshiro256PlusPlus::seed_from_u64(seed ^ (0xfa17 << 32));
        Self { random, cluster: Arc::clone(cluster), cuts: Vec::new() }
    }

    /// Carries out `steps` faults, every so often a trap, then heals everything. The last strikes a commit across shards.
    pub(crate) async fn run(mut self, steps: u32) {
        for step in 1..=steps {
            let longest_ms = if self.random.random_bool(0.2) { 5_000 } else { 900 };
            let pause_ms = self.random.random_range(10..longest_ms);
            sleep(Duration::from_millis(pause_ms)).await;
            self.check_no_node_failed();
            if step == steps && 1 < self.cluster.shards {
                Box::pin(self.interrupt_commit()).await;
            } else if step.is_multiple_of(TRAP_EVERY) {
                Box::pin(self.run_random_scenario()).await;
            } else {
                Box::pin(self.inject_random_fault()).await;
            }
        }
        self.heal_all();
        for machine in 0..self.machine_count() {
            self.start_machine(machine).await;
        }
    }

    fn check_no_node_failed(&self) {
        for machine in self.cluster.machines.iter() {
            if let Some(why) = machine.failure_reason() {
                self.cluster.report_violation(format!("m{} failed: {why}", machine.index + 1));
            }
        }
    }

    async fn inject_random_fault(&mut self) {
        let machine = self.random.random_range(0..self.machine_count());
        if self.machine(machine).process().is_none() && self.random.random_bool(0.7) {
            return self.start_machine(machine).await;
        }
        match self.random.random_range(0..100) {
            0..10 => self.crash_machine(machine).await,
            10..21 => self.crash_during_disk_write(machine).await,
            21..26 => self.crash_all().await,
            26..33 => self.stop_gracefully(machine).await,
            33..37 => self.transfer_random_leader(machine).await,
            37..41 => self.slow_random_link(machine),
            41..48 => self.cut_random_link(machine, false),
            48..55 => self.cut_random_link(machine, true),
            55..60 => self.partition_minority(machine),
            60..65 => self.isolate_leader(machine),
            65..68 => self.cut_ring(),
            68..75 => self.freeze_machine(machine),
            75..79 => self.slow_disk(machine),
            79..83 => self.fill_disk(machine),
            83..94 => self.heal_all(),
            94..100 => self.skew_clock(machine),
            _ => unreachable!("the range is 0..100"),
        }
    }

    fn machine_count(&self) -> usize {
        self.cluster.machines.len()
    }

    fn machine(&self, machine: usize) -> &SimMachine {
        &self.cluster.machines[machine]
    }

    fn add_note(&self, what: &str) {
        self.cluster.add_note(what);
    }

    /// Draws what the crash of a machine does to its disk.
    fn random_crash_kind(&mut self, machine: usize) -> CrashDiskEffect {
        let tearing = if self.random.random_bool(0.5) { TornWriteMode::Sectors } else { TornWriteMode::Garbage };
        self.machine(machine).disk.set_tearing(tearing);
        if self.random.random_bool(0.5) { CrashDiskEffect::Kill } else { CrashDiskEffect::PowerCut }
    }

    async fn start_machine(&mut self, machine: usize) {
        if self.machine(machine).process().is_some() {
            return;
        }
        // Free the disk before starting a process, as an operator would.
        self.machine(machine).disk.set_free_bytes(u64::MAX);
        self.add_note(&format!("start m{}", machine + 1));
        if let Err(why) = self.machine(machine).start().await {
            self.cluster.report_violation(format!("m{} does not start: {why}", machine + 1));
        }
    }

    async fn crash_machine(&mut self, machine: usize) {
        let crash = self.random_crash_kind(machine);
        self.add_note(&format!("{crash:?} m{}", machine + 1));
        let ended = self.machine(machine).crash(crash).await;
        self.cluster.report_if_error(ended);
        if self.random.random_bool(0.3) {
            self.start_machine(machine).await;
        }
    }

    /// Makes a process die in the middle of a disk change: soon, or during startup.
    async fn crash_during_disk_write(&mut self, machine: usize) {
        let changes = self.random.random_range(0..DOOMED_CHANGES_MAX);
        let crash = self.random_crash_kind(machine);
        self.add_note(&format!("{crash:?} m{} after {changes} changes", machine + 1));
        let disk = self.machine(machine).disk.clone();
        disk.die_after(changes);
        if self.machine(machine).process().is_none() && self.machine(machine).start().await.is_err() {
            self.add_note("died as it started");
        }
        if let Some(node) = self.machine(machine).node() {
            // Idle processes may live on.
            drop(timeout(DOOM_TIMEOUT, node.wait_for_failure()).await);
        }
        let ended = self.machine(machine).crash(crash).await;
        self.cluster.report_if_error(ended);
    }

    /// Cuts the power, or kills the processes, of all machines at once.
    async fn crash_all(&mut self) {
        let crash = self.random_crash_kind(0);
        self.add_note(&format!("{crash:?} all"));
        let cluster = Arc::clone(&self.cluster);
        let nodes: Vec<_> = cluster.machines.iter().map(SimMachine::cut_off_process).collect();
        for (machine, node) in cluster.machines.iter().zip(nodes) {
            self.cluster.report_if_error(machine.reap_process(node, crash).await);
        }
        let first = self.random.random_range(0..self.machine_count());
        for machine in 0..self.machine_count() {
            if self.random.random_bool(0.8) {
                self.start_machine((first + machine) % self.machine_count()).await;
            }
        }
    }

    /// Stops a process gracefully: a leader hands over.
    async fn stop_gracefully(&mut self, machine: usize) {
        self.add_note(&format!("stop m{}", machine + 1));
        let stopped = self.machine(machine).stop().await;
        self.cluster.report_if_error(stopped);
        if self.random.random_bool(0.5) {
            self.start_machine(machine).await;
        }
    }

    fn cut_random_link(&mut self, machine: usize, both_ways: bool) {
        let count = self.machine_count();
        let other = (machine + self.random.random_range(1..count)) % count;
        self.cut_link(machine, other);
        if both_ways {
            self.cut_link(other, machine);
        }
    }

    fn partition_minority(&mut self, machine: usize) {
        let count = self.machine_count();
        let mut minority = vec![machine];
        while minority.len() < count / 2 && self.random.random_bool(0.5) {
            minority.push((minority[minority.len() - 1] + 1) % count);
        }
        self.isolate(&minority);
    }

    fn isolate(&mut self, some: &[usize]) {
        for &one in some {
            for other in (0..self.machine_count()).filter(|other| !some.contains(other)) {
                self.cut_link(one, other);
                self.cut_link(other, one);
            }
        }
    }

    /// Isolates the leader of a random shard, as this machine knows it.
    fn isolate_leader(&mut self, machine: usize) {
        let status = self.machine(machine).node().map(|node| node.status().cluster());
        let shards = status.map(|status| status.shards).unwrap_or_default();
        if shards.is_empty() {
            return self.isolate(&[machine]);
        }
        let leader = shards[self.random.random_range(0..shards.len())].leader;
        let leader = leader.and_then(|leader| usize::try_from(leader.0).ok()?.checked_sub(1));
        self.isolate(&[leader.filter(|&leader| leader < self.machine_count()).unwrap_or(machine)]);
    }

    /// Cuts one direction of each link, all the way round.
    fn cut_ring(&mut self) {
        for machine in 0..self.machine_count() {
            self.cut_link((machine + 1) % self.machine_count(), machine);
        }
    }

    fn freeze_machine(&mut self, machine: usize) {
        let frozen = self.machine(machine).is_frozen();
        self.add_note(&format!("{} m{}", if frozen { "thaw" } else { "freeze" }, machine + 1));
        if frozen {
            self.machine(machine).thaw();
        } else {
            self.machine(machine).freeze();
        }
    }

    fn slow_disk(&mut self, machine: usize) {
        let sync_ms = self.random.random_range(0..SLOW_SYNC_MS_MAX);
        self.add_note(&format!("syncs of m{} take {sync_ms} ms", machine + 1));
        self.machine(machine).disk.set_sync_latency(Duration::from_millis(sync_ms));
    }

    fn fill_disk(&mut self, machine: usize) {
        let free_bytes = self.random.random_range(0..FREE_BYTES_MAX);
        self.add_note(&format!("the disk of m{} has {free_bytes} bytes left", machine + 1));
        self.machine(machine).disk.set_free_bytes(free_bytes);
    }

    fn slow_random_link(&mut self, machine: usize) {
        let count = self.machine_count();
        let other = (machine + self.random.random_range(1..count)) % count;
        let delay_ms = self.random.random_range(0..SLOW_LINK_MS_MAX);
        self.slow_link(machine, other, delay_ms);
    }

    fn slow_link(&self, from: usize, to: usize, delay_ms: u64) {
        self.add_note(&format!("m{} -> m{} takes {delay_ms} ms more", from + 1, to + 1));
        self.cluster.network.add_latency(from, to, Duration::from_millis(delay_ms));
    }

    /// Asks a machine, as an operator, to transfer a random shard to a random machine.
    async fn transfer_random_leader(&mut self, machine: usize) {
        let shard = self.cluster.random_shard(&mut self.random);
        let to = self.random.random_range(0..self.machine_count());
        self.cluster.transfer_leader(machine, shard, to).await;
    }

    fn cut_link(&mut self, from: usize, to: usize) {
        if !self.cuts.contains(&(from, to)) {
            self.add_note(&format!("cut m{} -> m{}", from + 1, to + 1));
            self.cluster.network.cut_link(from, to);
            self.cuts.push((from, to));
        }
    }

    fn heal_all(&mut self) {
        self.add_note("heal");
        for (from, to) in self.cuts.drain(..) {
            self.cluster.network.heal_link(from, to);
        }
        self.cluster.network.clear_latency();
        for machine in self.cluster.machines.iter() {
            machine.thaw();
            machine.disk.set_free_bytes(u64::MAX);
            machine.disk.set_sync_latency(machine.sync_latency);
        }
    }

    fn skew_clock(&mut self, machine: usize) {
        let skew_ms = match self.random.random_range(0..4) {
            0 => 0,
            1 => self.random.random_range(-3_600_000..3_600_000),
            _ => self.random.random_range(-2_000..2_000),
        };
        self.add_note(&format!("the clock of m{} is off by {skew_ms} ms", machine + 1));
        self.machine(machine).clock.skew_ms.store(skew_ms, Ordering::Relaxed);
    }
}
