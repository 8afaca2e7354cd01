//! Membership changes under faults: no acknowledged write may be lost, and every change must complete or roll back by
//! itself.
//!
//! Bootstraps the cluster, while processes die: `init` is repeated until it succeeds, and there must be one cluster in
//! the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LogPosition, ShardId};
use steadfast_raft::cluster::membership::changes::MembershipChangeRequest;
use steadfast_raft::service::Node;
use steadfast_raft::sys::runtime;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::SimCluster;
use super::machine::CrashDiskEffect;
use crate::client::KEYS;
use crate::cluster::LOOK_INTERVAL;
use crate::faults::FaultInjector;
use crate::machine::SimMachine;
use crate::{CALM, PANICS, PROBLEMS_SHOWN, build_runtime, checks, env_number, install_panic_hook};

/// Spare machines that can join.
const SPARES: usize = 3;
/// Faults and operator requests per run.
const STEPS: u32 = 60;
/// Time between two comparisons of all replicas.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a cluster without faults may take until nothing is left to move.
const REST_TIMEOUT: Duration = Duration::from_secs(180);
/// How many seeds run by default.
const SEEDS: u64 = 1;

struct MembershipRunResult {
    notes: Vec<String>,
    problems: Vec<String>,
    /// Changes of shards' members that were made.
    changes: u32,
}

async fn simulate(seed: u64) -> MembershipRunResult {
    let cluster = Arc::new(SimCluster::new(seed, false, SPARES));
    Box::pin(bootstrap_cluster(seed, &cluster)).await;
    cluster.set_eviction().await;
    let watching = Arc::clone(&cluster);
    let watch = runtime::spawn(async move {
        loop {
            for machine in watching.machines.iter() {
                watching.compare_hashes(machine).await;
            }
            sleep(COMPARE_INTERVAL).await;
        }
    });
    let clients = cluster.start_clients();
    sleep(CALM).await;
    Box::pin(FaultInjector::new(seed, &cluster).run_with_operators(STEPS)).await;
    Box::pin(wait_for_quiescence(seed, &cluster)).await;
    let changes = count_membership_changes(&cluster);
    cluster.stop_clients(clients).await;
    read_all_keys(&cluster).await;
    watch.abort();
    for machine in cluster.machines.iter() {
        cluster.report_if_error(machine.stop().await);
    }
    let mut problems = cluster.violations();
    // Log time is only guaranteed to be continuous while the members stay.
    let always = (0..=cluster.shards).map(|shard| (shard, vec![(0, u64::MAX)])).collect();
    problems.extend(checks::check_history(&cluster.history.take_records(), &always, &cluster.keys, cluster.evicts));
    problems.extend(cluster.bank.find_violations());
    problems.extend(cluster.ledger.find_violations());
    MembershipRunResult { notes: cluster.notes(), problems, changes }
}

/// Returns the processes of nodes that are in the cluster.
fn member_nodes(cluster: &SimCluster) -> Vec<(&SimMachine, Node)> {
    let member = |machine| {
        let node = SimMachine::node(machine)?;
        node.status().cluster().member.is_some().then_some((machine, node))
    };
    cluster.machines.iter().filter_map(member).collect()
}

/// Waits until every operation has ended, nothing is left to move, and all replicas are equal.
async fn wait_for_quiescence(seed: u64, cluster: &Arc<SimCluster>) {
    let begun = Instant::now();
    let faults = FaultInjector::new(seed, cluster);
    let resting = timeout(REST_TIMEOUT, async {
        loop {
            faults.recycle_removed_machines().await;
            let members = member_nodes(cluster);
            if let Some((_, node)) = members.first() {
                for status in node.status().cluster().nodes {
                    let undrain = MembershipChangeRequest::Undrain { node: status.node };
                    // Most are not drained.
                    drop(
                        node.admin().begin_membership_change(&undrain, "", None, Instant::now() + LOOK_INTERVAL).await,
                    );
                }
            }
            let rests = |(_, node): &(&SimMachine, Node)| {
                node.admin().membership_operations().iter().all(|it| it.record.ended.is_some())
                    && node.admin().pending_placement_changes().is_empty()
                    && node.status().why_not_ready().is_none()
            };
            if !members.is_empty() && members.iter().all(rests) && are_replicas_equal(cluster).await {
                return;
            }
            sleep(LOOK_INTERVAL).await;
        }
    });
    if resting.await.is_err() {
        let say = |(machine, node): &(&SimMachine, Node)| {
            let running = node.admin().membership_operations().into_iter().filter(|it| it.record.ended.is_none());
            let running: Vec<_> = running.collect();
            let (shards, unready) = (node.status().cluster().shards, node.status().why_not_ready());
            format!("m{}: {unready:?} {running:#?} {shards:?}", machine.index + 1)
        };
        let said: Vec<_> = member_nodes(cluster).iter().map(say).collect();
        cluster.report_violation(format!("it does not come to rest: {}", said.join("\n")));
    }
    cluster.add_note(&format!("at rest after {} ms", begun.elapsed().as_millis()));
}

/// Whether all replicas of each shard have applied the same, and there are as many as there should be.
async fn are_replicas_equal(cluster: &SimCluster) -> bool {
    let mut replicas: BTreeMap<ShardId, Vec<LogPosition>> = BTreeMap::new();
    for machine in cluster.machines.iter() {
        for (shard, position) in cluster.compare_hashes(machine).await {
            replicas.entry(shard).or_default().push(position);
        }
    }
    let nodes = member_nodes(cluster).len();
    replicas.iter().all(|(shard, positions)| {
        let wanted = if *shard == ShardId::META { nodes } else { 3 };
        positions.len() == wanted && positions.iter().all(|position| *position == positions[0])
    })
}

fn count_membership_changes(cluster: &SimCluster) -> u32 {
    let members = member_nodes(cluster);
    let operations = members.first().map(|(_, node)| node.admin().membership_operations()).unwrap_or_default();
    operations.iter().map(|it| it.record.changes_made).sum()
}

/// Reads every key through every node of the cluster.
async fn read_all_keys(cluster: &SimCluster) {
    let mut client = cluster.new_client();
    for (machine, _) in member_nodes(cluster) {
        cluster.check_nothing_is_prepared(machine).await;
        for key in 0..KEYS {
            if !cluster.try_read_key(&mut client, machine, key).await {
                let m = machine.index + 1;
                cluster.report_violation(format!("m{m} cannot read key {key} with all well"));
            }
        }
    }
}

fn run_seed(seed: u64) -> MembershipRunResult {
    install_panic_hook();
    PANICS.with_borrow_mut(Vec::clear);
    let runtime = build_runtime();
    let mut run = runtime.block_on(runtime::with_seed(seed, simulate(seed)));
    drop(runtime);
    run.problems.extend(PANICS.with_borrow_mut(std::mem::take));
    run
}

#[test]
fn membership_changes_lose_no_acknowledged_write() {
    let (first, count) = (env_number("SIM_FIRST"), env_number("SIM_SEEDS"));
    let first = first.unwrap_or(1);
    let count = count.unwrap_or(if env_number("SIM_FIRST").is_some() { 1 } else { SEEDS });
    let (mut changes, mut failed) = (0, Vec::new());
    for seed in first..first + count {
        let run = run_seed(seed);
        changes += run.changes;
        if !run.problems.is_empty() || count == 1 {
            eprintln!("seed {seed}: {} changes; SIM_FIRST={seed} repeats it", run.changes);
            for line in run.notes.iter().chain(run.problems.iter().take(PROBLEMS_SHOWN)) {
                eprintln!("  {line}");
            }
        }
        if !run.problems.is_empty() {
            failed.push(seed);
        }
    }
    eprintln!("{changes} changes of shards' members");
    assert!(failed.is_empty(), "seeds with problems: {failed:?}; each says how to repeat it");
    assert!(0 < changes, "no shard's members ever changed");
}

/// How long a bootstrap without faults may take.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an operator waits for an answer while processes die.
const PATIENCE: Duration = Duration::from_secs(3);
/// Most bootstrap attempts that are disturbed.
const DISTURBED_MAX: u32 = 4;
/// Most disk changes that a process makes meanwhile before it dies.
const CHANGES_MAX: u64 = 80;
/// Time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Starts all machines and bootstraps the cluster.
pub(crate) async fn bootstrap_cluster(seed: u64, cluster: &Arc<SimCluster>) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed ^ (0xf0d << 32));
    for machine in cluster.machines.iter() {
        cluster.report_if_error(machine.start().await);
    }
    for _ in 0..random.random_range(0..=DISTURBED_MAX) {
        crash_during_bootstrap(cluster, &mut random).await;
    }
    let begun = Instant::now();
    loop {
        // Bootstrap can only be resumed on the node where it began.
        let mut errors = Vec::new();
        for machine in cluster.machines.iter() {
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
    let count = cluster.machines.len();
    let founder = if random.random_bool(0.8) { 0 } else { random.random_range(0..count) };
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
