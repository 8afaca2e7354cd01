//! Bootstraps the cluster, while processes die: `init` is repeated until it succeeds, and there must be one cluster in
//! the end.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_raft::node::api::BootstrapRequest;
use tokio::time::{Instant, sleep, timeout};

use super::SimCluster;
use super::machine::{CrashDiskEffect, SimMachine, peer_address};

/// How long a bootstrap without faults may take.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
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

/// Makes some processes die at a disk change, while one of them bootstraps the cluster.
async fn crash_during_bootstrap(cluster: &SimCluster, random: &mut Xoshiro256PlusPlus) {
    let founder = if random.random_bool(0.8) { 0 } else { random.random_range(0..cluster.founders) };
    let mut victims = Vec::new();
    for machine in cluster.machines.iter() {
        if random.random_bool(0.5) {
            continue;
        }
        machine.disk.die_after(random.random_range(0..CHANGES_MAX));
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
    async fn bootstrap_via(&self, machine: &SimMachine, patience: Duration) -> Result<(), String> {
        let process = machine.process().ok_or("nothing runs there")?;
        let nodes = (0..self.founders).map(peer_address).collect();
        let request = BootstrapRequest { nodes, shards: self.shards, replicas: self.options.number("replicas", 3) };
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
