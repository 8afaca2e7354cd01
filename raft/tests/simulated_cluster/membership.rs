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
use steadfast_raft::cluster::membership::changes::ChangeRequest;
use steadfast_raft::service::Node;
use steadfast_raft::sys::runtime;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::Cluster;
use super::machine::Crash;
use crate::client::KEYS;
use crate::cluster::LOOK_INTERVAL;
use crate::faults::Faults;
use crate::machine::Machine;
use crate::{CALM, PANICS, PROBLEMS_SHOWN, checks, number, prepare, runtime as paused};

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

/// The result of a run.
struct Run {
    notes: Vec<String>,
    problems: Vec<String>,
    /// Changes of shards' members that were made.
    changes: u32,
}

async fn simulate(seed: u64) -> Run {
    let cluster = Arc::new(Cluster::new(seed, false, SPARES));
    Box::pin(found(seed, &cluster)).await;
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
    Box::pin(Faults::new(seed, &cluster).run_with_operators(STEPS)).await;
    Box::pin(come_to_rest(seed, &cluster)).await;
    let changes = changes_made(&cluster);
    cluster.stop_clients(clients).await;
    read_all(&cluster).await;
    watch.abort();
    for machine in cluster.machines.iter() {
        cluster.expect(machine.stop().await);
    }
    let mut problems = cluster.problems();
    // Log time is only guaranteed to be continuous while the members stay.
    let always = (0..=cluster.shards).map(|shard| (shard, vec![(0, u64::MAX)])).collect();
    problems.extend(checks::check(&cluster.history.take(), &always, &cluster.keys, cluster.evicts));
    problems.extend(cluster.bank.check());
    Run { notes: cluster.notes(), problems, changes }
}

/// Returns the processes of nodes that are in the cluster.
fn members(cluster: &Cluster) -> Vec<(&Machine, Node)> {
    let member = |machine| {
        let node = Machine::node(machine)?;
        node.status().member.is_some().then_some((machine, node))
    };
    cluster.machines.iter().filter_map(member).collect()
}

/// Waits until every operation has ended, nothing is left to move, and all replicas are equal.
async fn come_to_rest(seed: u64, cluster: &Arc<Cluster>) {
    let begun = Instant::now();
    let faults = Faults::new(seed, cluster);
    let resting = timeout(REST_TIMEOUT, async {
        loop {
            faults.renew_those_who_left().await;
            let members = members(cluster);
            if let Some((_, node)) = members.first() {
                for status in node.status().nodes {
                    let undrain = ChangeRequest::Undrain { node: status.node };
                    // Most are not drained.
                    drop(node.begin(&undrain, "", None, Instant::now() + LOOK_INTERVAL).await);
                }
            }
            let rests = |(_, node): &(&Machine, Node)| {
                node.operations().iter().all(|it| it.record.ended.is_some())
                    && node.changes_to_come().is_empty()
                    && node.unready().is_none()
            };
            if !members.is_empty() && members.iter().all(rests) && are_equal(cluster).await {
                return;
            }
            sleep(LOOK_INTERVAL).await;
        }
    });
    if resting.await.is_err() {
        let say = |(machine, node): &(&Machine, Node)| {
            let running = node.operations().into_iter().filter(|it| it.record.ended.is_none());
            let running: Vec<_> = running.collect();
            let (shards, unready) = (node.status().shards, node.unready());
            format!("m{}: {unready:?} {running:#?} {shards:?}", machine.index + 1)
        };
        let said: Vec<_> = members(cluster).iter().map(say).collect();
        cluster.problem(format!("it does not come to rest: {}", said.join("\n")));
    }
    cluster.note(&format!("at rest after {} ms", begun.elapsed().as_millis()));
}

/// Whether all replicas of each shard have applied the same, and there are as many as there should be.
async fn are_equal(cluster: &Cluster) -> bool {
    let mut replicas: BTreeMap<ShardId, Vec<LogPosition>> = BTreeMap::new();
    for machine in cluster.machines.iter() {
        for (shard, position) in cluster.compare_hashes(machine).await {
            replicas.entry(shard).or_default().push(position);
        }
    }
    let nodes = members(cluster).len();
    replicas.iter().all(|(shard, positions)| {
        let wanted = if *shard == ShardId::META { nodes } else { 3 };
        positions.len() == wanted && positions.iter().all(|position| *position == positions[0])
    })
}

fn changes_made(cluster: &Cluster) -> u32 {
    let members = members(cluster);
    let operations = members.first().map(|(_, node)| node.operations()).unwrap_or_default();
    operations.iter().map(|it| it.record.changes_made).sum()
}

/// Reads every key through every node of the cluster.
async fn read_all(cluster: &Cluster) {
    let mut client = cluster.new_client();
    for (machine, _) in members(cluster) {
        for key in 0..KEYS {
            if !cluster.read(&mut client, machine, key).await {
                let m = machine.index + 1;
                cluster.problem(format!("m{m} cannot read key {key} with all well"));
            }
        }
    }
}

fn run(seed: u64) -> Run {
    prepare();
    PANICS.with_borrow_mut(Vec::clear);
    let runtime = paused();
    let mut run = runtime.block_on(runtime::with_seed(seed, simulate(seed)));
    drop(runtime);
    run.problems.extend(PANICS.with_borrow_mut(std::mem::take));
    run
}

#[test]
fn nodes_come_and_go_and_nothing_acknowledged_is_lost() {
    let (first, count) = (number("SIM_FIRST"), number("SIM_SEEDS"));
    let first = first.unwrap_or(1);
    let count = count.unwrap_or(if number("SIM_FIRST").is_some() { 1 } else { SEEDS });
    let (mut changes, mut failed) = (0, Vec::new());
    for seed in first..first + count {
        let run = run(seed);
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
pub(crate) async fn found(seed: u64, cluster: &Arc<Cluster>) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed ^ (0xf0d << 32));
    for machine in cluster.machines.iter() {
        cluster.expect(machine.start().await);
    }
    for _ in 0..random.random_range(0..=DISTURBED_MAX) {
        disturb(cluster, &mut random).await;
    }
    let begun = Instant::now();
    loop {
        // Bootstrap can only be resumed on the node where it began.
        let mut errors = Vec::new();
        for machine in cluster.machines.iter() {
            match cluster.init(machine, PATIENCE).await {
                Ok(()) => {
                    cluster.note(&format!("founded after {} ms", begun.elapsed().as_millis()));
                    return;
                }
                Err(why) => errors.push(why),
            }
        }
        if INIT_TIMEOUT < begun.elapsed() {
            return cluster.problem(format!("the cluster was not founded: {errors:?}"));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Makes some processes die at a disk change, while one of them bootstraps the cluster.
async fn disturb(cluster: &Cluster, random: &mut Xoshiro256PlusPlus) {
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
    let answer = cluster.init(&cluster.machines[founder], PATIENCE).await;
    cluster.note(&format!("m{} founds, {} to die: {answer:?}", founder + 1, victims.len()));
    for machine in victims {
        let crash = if random.random_bool(0.5) { Crash::Kill } else { Crash::PowerCut };
        cluster.note(&format!("{crash:?} m{}", machine.index + 1));
        cluster.expect(machine.crash(crash).await);
        cluster.expect(machine.start().await);
    }
}
