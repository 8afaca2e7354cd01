//! The faults of a script. Machines count from 1, and a number that is too high wraps around.
//!
//! | Words after `fault` | What happens |
//! |---|---|
//! | `kill M`, `power-cut M` | The process dies, and may start again at once. A power cut also loses what was not synced. |
//! | `crash-writing M`, `crash-all` | Either happens in the middle of a change to the disk, or to all machines. |
//! | `lose-disk M` | The process dies, and its disk is emptied, unless the last node that lost one is still a member, or no other seed stays one. |
//! | `stop M` | The process hands over and ends. |
//! | `cut M N`, `sever M N` | One link is cut one way, or both ways. |
//! | `reset M N` | The connections between two machines break. |
//! | `isolate M`, `isolate-leader M` | A minority, or the leader of some shard, is cut from all others. |
//! | `ring` | Each machine hears its predecessor and is heard by its successor. |
//! | `freeze M` | The process stands still, or goes on again. |
//! | `slow-link M N MS`, `slow-disk M MS`, `fill-disk M BYTES` | Messages or syncs take long, or the disk has little room. |
//! | `half-alive M KIND AMOUNT` | The machine's disk, links or CPU get one of the [`lasting`] faults. |
//! | `clock M MS` | The wall clock is off by so much. |
//! | `transfer M` | An operator wants some shard led elsewhere. |
//! | `split M`, `merge M` | An operator has some shard split, or merged with the next. That excuses no error. |
//! | `trap`, `trap-commit` | Several of these, made for one promise: [`scenarios`], [`commits`]. |
//! | `heal` | Dead processes start, and all else but the clocks is mended. |

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_raft::node::api::NodeReachability;
use steadfast_sim::disk::TornWriteMode;
use steadfast_state::machine::meta::NodePhase;
use steadfast_sys::runtime::AbortOnDrop;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::SimCluster;
use crate::cluster::machine::{CrashDiskEffect, ServerMachine};
use crate::script::Line;

mod commits;
pub(crate) mod lasting;
mod late_messages;
mod scenarios;

/// How long after its disk was told to fail a process may take to notice.
const DOOM_TIMEOUT: Duration = Duration::from_secs(2);
/// Most disk changes that a doomed process makes before it dies.
const DOOMED_CHANGES_MAX: u64 = 60;

/// How long the next fault may be delayed by a request for a split or merge.
const RESHARD_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Carries out faults, one after another.
#[derive(Debug)]
pub(crate) struct FaultInjector {
    random: Xoshiro256PlusPlus,
    cluster: Arc<SimCluster>,
    cuts: Vec<(usize, usize)>,
    /// The tasks of the faults that come and go by themselves.
    recurring: Vec<AbortOnDrop<Infallible>>,
}

impl FaultInjector {
    pub(crate) fn new(cluster: &Arc<SimCluster>) -> Self {
        let random = Xoshiro256PlusPlus::seed_from_u64(cluster.seed);
        Self { random, cluster: Arc::clone(cluster), cuts: Vec::new(), recurring: Vec::new() }
    }

    /// Carries out the faults of a script, then heals everything.
    pub(crate) async fn run(mut self, lines: Vec<Line>, start: Instant) {
        for line in lines {
            sleep_until(start + Duration::from_millis(line.at_ms)).await;
            // What a fault draws must not depend on the lines that shrinking removes.
            self.random = Xoshiro256PlusPlus::seed_from_u64(self.cluster.seed ^ line.at_ms << 32);
            self.cluster.recycle_removed_machines().await;
            Box::pin(self.inject(&line.words)).await;
        }
        self.heal_and_start_all().await;
    }

    async fn inject(&mut self, words: &[String]) {
        let number = |at: usize| words.get(at).map_or(1, |word| word.parse::<i64>().expect("a fault has numbers"));
        let count = self.machine_count();
        let machine_at = |at| usize::try_from(number(at) - 1).unwrap_or(0) % count;
        let (machine, amount) = (machine_at(1), number(words.len().max(2) - 1).unsigned_abs());
        if words[0] == "half-alive" {
            return self.make_half_alive(machine, &words[2], amount);
        }
        let other = machine_at(2);
        match words[0].as_str() {
            "kill" => self.crash_machine(machine, CrashDiskEffect::Kill).await,
            "power-cut" => self.crash_machine(machine, CrashDiskEffect::PowerCut).await,
            "crash-writing" => self.crash_during_disk_write(machine).await,
            "crash-all" => self.crash_all().await,
            "lose-disk" => self.lose_disk(machine).await,
            "stop" => self.stop_gracefully(machine).await,
            "cut" | "sever" | "reset" | "slow-link" if machine == other => {}
            "cut" => self.cut_link(machine, other),
            "sever" => self.cut_both_ways(machine, other),
            "reset" => self.cluster.network.break_connections(machine, other),
            "isolate" => self.partition_minority(machine),
            "isolate-leader" => self.isolate_leader(machine),
            "ring" => self.cut_ring(),
            "freeze" => self.freeze_machine(machine),
            "slow-link" => self.slow_link(machine, other, amount),
            "slow-disk" => self.machine(machine).hardware.disk.set_sync_latency(Duration::from_millis(amount)),
            "fill-disk" => self.machine(machine).hardware.disk.set_free_bytes(amount),
            "clock" => self.machine(machine).hardware.clock.skew_ms.store(number(2), Ordering::Relaxed),
            "transfer" => self.transfer_random_leader(machine).await,
            "split" | "merge" => Box::pin(self.reshard(machine, words[0] == "merge")).await,
            "trap" => Box::pin(self.run_random_scenario()).await,
            "trap-commit" => Box::pin(self.interrupt_commit()).await,
            "heal" => self.heal_and_start_all().await,
            kind => panic!("there is no fault {kind}"),
        }
    }

    async fn heal_and_start_all(&mut self) {
        self.heal_all();
        for machine in 0..self.machine_count() {
            self.start_machine(machine).await;
        }
    }

    fn machine_count(&self) -> usize {
        self.cluster.machines.len()
    }

    fn machine(&self, machine: usize) -> &ServerMachine {
        &self.cluster.machines[machine]
    }

    fn add_note(&self, what: &str) {
        self.cluster.add_note(what);
    }

    fn random_crash_kind(&mut self) -> CrashDiskEffect {
        if self.random.random_bool(0.5) { CrashDiskEffect::Kill } else { CrashDiskEffect::PowerCut }
    }

    /// Draws what a power cut makes of the writes that a machine has not synced.
    fn draw_tearing(&mut self, machine: usize) {
        let tearing = if self.random.random_bool(0.5) { TornWriteMode::Sectors } else { TornWriteMode::Garbage };
        self.machine(machine).hardware.disk.set_tearing(tearing);
    }

    async fn start_machine(&mut self, machine: usize) {
        if self.machine(machine).process().is_some() {
            return;
        }
        // Free the disk before starting a process, as an operator would.
        self.machine(machine).hardware.disk.set_free_bytes(u64::MAX);
        self.add_note(&format!("start m{}", machine + 1));
        if let Err(why) = self.machine(machine).start().await {
            self.cluster.report_violation(format!("m{} does not start: {why}", machine + 1));
        }
    }

    async fn crash_machine(&mut self, machine: usize, crash: CrashDiskEffect) {
        self.draw_tearing(machine);
        self.add_note(&format!("{crash:?} m{}", machine + 1));
        let ended = self.machine(machine).crash(crash).await;
        self.cluster.report_if_error(ended);
        if self.random.random_bool(0.3) {
            self.start_machine(machine).await;
        }
    }

    async fn lose_disk(&mut self, machine: usize) {
        let (members, lost) = (self.cluster.members(), *self.cluster.lost.lock());
        let maps: Vec<_> = members.iter().map(|(_, node)| node.status().cluster()).collect();
        let Some(id) = members.iter().find(|(it, _)| it.index == machine).map(|(_, node)| node.id()) else { return };
        // Spares are no seeds, so the emptied node could not find a cluster that has only those left.
        let is_leaving = |it: &&NodeReachability| matches!(it.phase, NodePhase::Leaving { .. });
        let stays = |node| maps.iter().flat_map(|map| &map.nodes).filter(is_leaving).all(|it| it.node != node);
        if !members.iter().any(|(it, node)| it.index != machine && it.is_seed() && stays(node.id())) {
            return;
        }
        drop(members);
        let is_redundant = |nodes: Vec<_>| 3 <= nodes.len() && lost.is_none_or(|lost| !nodes.contains(&lost));
        if maps.iter().all(|map| is_redundant(map.nodes.iter().map(|it| it.node).collect())) {
            self.add_note(&format!("m{} loses its disk", machine + 1));
            *self.cluster.lost.lock() = Some(id);
            self.cluster.report_if_error(self.machine(machine).wipe().await);
            self.start_machine(machine).await;
        }
    }

    /// Makes a process die in the middle of a disk change: soon, or during startup.
    async fn crash_during_disk_write(&mut self, machine: usize) {
        let changes = self.random.random_range(0..DOOMED_CHANGES_MAX);
        let crash = self.random_crash_kind();
        self.draw_tearing(machine);
        self.add_note(&format!("{crash:?} m{} after {changes} changes", machine + 1));
        let disk = self.machine(machine).hardware.disk.clone();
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
        let crash = self.random_crash_kind();
        self.add_note(&format!("{crash:?} all"));
        let cluster = Arc::clone(&self.cluster);
        let nodes: Vec<_> = cluster.machines.iter().map(ServerMachine::cut_off_process).collect();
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
        for machine in (0..self.machine_count()).filter(|_| 1 < self.cluster.machines.len()).collect::<Vec<_>>() {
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

    /// Begins a split or merge, which a node may refuse. The only shard is split in either case.
    async fn reshard(&mut self, machine: usize, prefers_merge: bool) {
        let Some(process) = self.machine(machine).process() else { return };
        let shards: Vec<_> = process.node.status().cluster().slots.into_iter().map(|(_, shard)| shard).collect();
        let request = match shards.windows(2).choose(&mut self.random).filter(|_| prefers_merge) {
            Some(pair) => MembershipChangeRequest::Merge { shards: [pair[0], pair[1]] },
            None => MembershipChangeRequest::Split {
                shard: shards.into_iter().choose(&mut self.random).unwrap_or_default(),
            },
        };
        self.add_note(&format!("an operator asks m{} for {request:?}", machine + 1));
        let deadline = Instant::now() + RESHARD_REQUEST_TIMEOUT;
        let asking = async { process.node.admin().begin_membership_change(&request, "test", None, deadline).await };
        if let Ok(Err(refusal)) = timeout(RESHARD_REQUEST_TIMEOUT, process.freezer.clone().run(asking)).await {
            self.add_note(&format!("the operator is told: {refusal}"));
        }
    }

    fn cut_link(&mut self, from: usize, to: usize) {
        if !self.cuts.contains(&(from, to)) {
            self.add_note(&format!("cut m{} -> m{}", from + 1, to + 1));
            self.cluster.network.cut_link(from, to);
            self.cuts.push((from, to));
        }
    }

    fn cut_both_ways(&mut self, one: usize, other: usize) {
        self.cut_link(one, other);
        self.cut_link(other, one);
    }

    pub(crate) fn heal_all(&mut self) {
        self.add_note("heal");
        self.recurring.clear();
        for (from, to) in self.cuts.drain(..) {
            self.cluster.network.heal_link(from, to);
        }
        self.cluster.network.clear_latency();
        for machine in self.cluster.machines.iter() {
            machine.thaw();
            machine.hardware.disk.set_free_bytes(u64::MAX);
            machine.mend_disk();
        }
    }
}
