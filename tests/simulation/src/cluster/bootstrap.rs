//! Bootstraps the cluster, while processes die: `init` is repeated until it succeeds, and there must be one cluster in
//! the end.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_raft::node::api::BootstrapRequest;
use tokio::time::{Instant, sleep, timeout};

use super::SimCluster;
use super::machine::{CrashDiskEffect, ServerMachine, peer_address};

/// How long a bootstrap without faults may take.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long nodes may take to form a cluster, after faults whose requests have yet to time out.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an operator waits for an answer while processes die.
const PATIENCE: Duration = Duration::from_secs(3);
/// Most disk changes that a process makes meanwhile before it dies.
const CHANGES_MAX: u64 = 80;
/// Time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Starts all machines and bootstraps the cluster.
pub(crate) async fn bootstrap_cluster(cluster: &SimCluster) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(cluster.seed ^ (0xf0d << 32));
    for machine in cluster.machines.iter() {
        cluster.report_if_error(machine.start().await);
    }
    if cluster.machines[0].forms_by_itself() {
        return wait_for_formation(cluster, &mut random).await;
    }
    for _ in 0..cluster.options.number("failed_inits", 0) {
        crash_during_bootstrap(cluster, &mut random).await;
    }
    let begun = Instant::now();
    loop {
        // Bootstrap can only be resumed on the node where it began.
        let mut errors = Vec::new();
        for machine in &cluster.machines[..cluster.founders] {
            match cluster.bootstrap_via(machine, PATIENCE).await {
                Ok(()) => {
                    cluster.add_note(&format!("founded after {} ms", begun.elapsed().as_millis()));
                    return;
                }
                Err(why) => errors.push(why),
            }
        }
        if INIT_TIMEOUT < begun.elapsed() {
            return cluster.report_violation(format!("the cluster was not founded: {errors:?}"));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until the nodes have formed a cluster, while some die at a disk change, or are cut off for a while.
async fn wait_for_formation(cluster: &SimCluster, random: &mut Xoshiro256PlusPlus) {
    let any = |random: &mut Xoshiro256PlusPlus| &cluster.machines[random.random_range(0..cluster.machines.len())];
    for _ in 0..cluster.options.number("failed_inits", 0) {
        let (victim, from, to) = (any(random), any(random).index, any(random).index);
        victim.hardware.disk.die_after(random.random_range(0..CHANGES_MAX));
        cluster.network.cut_link(from, to);
        sleep(Duration::from_millis(random.random_range(0..1_500))).await;
        cluster.add_note(&format!("m{} dies while the cluster forms", victim.index + 1));
        cluster.report_if_error(victim.crash(CrashDiskEffect::PowerCut).await);
        cluster.report_if_error(victim.start().await);
        cluster.network.heal_link(from, to);
    }
    let begun = Instant::now();
    while begun.elapsed() < FORMATION_TIMEOUT {
        if let Some((_, node)) = cluster.members().iter().find(|(_, node)| node.status().why_not_ready().is_none()) {
            *cluster.founded.lock() = node.cluster_id();
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
    let waits: Vec<_> = cluster.machines.iter().map(|it| it.node()?.status().why_not_ready()).collect();
    cluster.report_violation(format!("the cluster does not form: {waits:?}"));
}

/// Takes the disks of all but one of the nodes that the seeds name, and checks that the empty ones wait for the survivor
/// while it is dead, and beside it.
pub(crate) async fn check_that_lost_majority_waits(cluster: &SimCluster) {
    let survivor = usize::try_from(cluster.seed % cluster.founders as u64).expect("there are few machines");
    let others = || cluster.machines.iter().filter(|it| it.index != survivor);
    for machine in cluster.machines.iter() {
        cluster.report_if_error(machine.crash(CrashDiskEffect::Kill).await);
    }
    for machine in others() {
        cluster.report_if_error(machine.wipe().await.and(machine.start().await));
    }
    sleep(PATIENCE).await;
    cluster.report_if_error(cluster.machines[survivor].start().await);
    sleep(PATIENCE).await;
    if let Some(machine) = others().find(|it| it.node().is_some_and(|node| node.cluster_id().is_some())) {
        cluster.report_violation(format!("an empty node is in a cluster without a majority: m{}", machine.index + 1));
    }
}

/// Makes some processes die at a disk change, while one of them bootstraps the cluster.
async fn crash_during_bootstrap(cluster: &SimCluster, random: &mut Xoshiro256PlusPlus) {
    let founder = if random.random_bool(0.8) { 0 } else { random.random_range(0..cluster.founders) };
    let mut victims = Vec::new();
    for machine in cluster.machines.iter() {
        if random.random_bool(0.5) {
            continue;
        }
        machine.hardware.disk.die_after(random.random_range(0..CHANGES_MAX));
        victims.push(machine);
    }
    let response = cluster.bootstrap_via(&cluster.machines[founder], PATIENCE).await;
    cluster.add_note(&format!("m{} founds, {} to die: {response:?}", founder + 1, victims.len()));
    for machine in victims {
        let crash = if random.random_bool(0.5) { CrashDiskEffect::Kill } else { CrashDiskEffect::PowerCut };
        cluster.add_note(&format!("{crash:?} m{}", machine.index + 1));
        cluster.report_if_error(machine.crash(crash).await);
        cluster.report_if_error(machine.start().await);
    }
}

impl SimCluster {
    /// Asks a machine to bootstrap the cluster, or to resume that.
    async fn bootstrap_via(&self, machine: &ServerMachine, patience: Duration) -> Result<(), String> {
        let process = machine.process().ok_or("nothing runs there")?;
        let nodes = (0..self.founders).map(peer_address).collect();
        let request =
            BootstrapRequest { nodes, shards: Some(self.shards), replicas: self.options.number("replicas", 3) };
        let asking = async { process.node.admin().init_cluster(request, Instant::now() + patience).await };
        let response = timeout(patience, process.freezer.clone().run(asking)).await;
        let response = response.map_err(|_late| "no answer")?.map_err(|error| error.to_string())?;
        let known = *self.founded.lock().get_or_insert(response.cluster);
        if known != response.cluster {
            self.report_violation(format!("{} was founded beside {known}", response.cluster));
        }
        Ok(())
    }
}
