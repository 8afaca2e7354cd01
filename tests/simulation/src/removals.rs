//! Seeds of clusters that shrink: from any shape, with dead nodes, and with data for up to 80 % of the memory that stays.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use steadfast_state::keyspace::charge::KEY_OVERHEAD_BYTES;
use steadfast_sys::runtime::task_rng;
use tokio::time::sleep;

use crate::cluster::machine::CrashDiskEffect;
use crate::seeds::{run_seeds, simulate_or_explain};
use crate::tools::site::{Site, words_of};

const FIXED_SEEDS: u64 = 2;
/// A node holds so many keys, of so many accounted bytes.
const NODE_KEYS: usize = 400;
const KEY_BYTES: usize = 1_000;
const FULL_PERCENT: usize = 80;
const SECOND: Duration = Duration::from_secs(1);
const SHRINK_SECONDS_MAX: usize = 300;

fn pick<T: Copy>(choices: &[T]) -> T {
    *choices.choose(&mut task_rng()).expect("there are some")
}

async fn run_shrink(seed: u64) {
    let nodes = task_rng().random_range(4..=9);
    let replicas = if 5 < nodes { pick(&[3, 3, 3, 5]) } else { 3 };
    let (shards, zones, memory_max) = (pick(&[1, 2, 2, 3, 3, 4, 6]), pick(&[0, 0, 3]), NODE_KEYS * KEY_BYTES);
    let shape = format!("nodes={nodes} shards={shards} replicas={replicas} zones={zones} memory_max={memory_max}");
    let site = Site::start(&format!("seed={seed} {shape}")).await;
    let machines = &site.clients.cluster.machines;
    // The first node is the one that is asked.
    let count = pick(&[1, task_rng().random_range(1..=nodes - replicas)]);
    let leaving = (1..nodes).sample(&mut task_rng(), count);
    let dead = draw_dead(&site, &leaving, replicas);
    let staying: Vec<_> = (0..nodes).filter(|it| !leaving.contains(it) && !dead.contains(it)).collect();
    let keys = fill(&site, staying.len() * NODE_KEYS * FULL_PERCENT / 100 / replicas).await;
    send(&site, r#"PUT /v1/eviction {"policy":"allkeys-lru"}"#).await;
    for index in &dead {
        machines[*index].crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
    }
    sleep(6 * SECOND).await;
    send(&site, &format!(r#"POST /v1/cluster/shards {{"auto":{}}}"#, pick(&[false, true]))).await;
    let ids = Vec::from_iter(leaving.iter().map(|index| (index + 1).to_string()));
    send(&site, &format!("DELETE /v1/cluster/nodes/{}?with={}", ids[0], ids.join(","))).await;
    if pick(&[false, true]) {
        let restarting = &machines[pick(&staying[1..])];
        sleep(Duration::from_millis(task_rng().random_range(0..3_000))).await;
        restarting.crash(CrashDiskEffect::PowerCut).await.expect("a node ends");
        sleep(pick(&[1, 10]) * SECOND).await;
        restarting.start().await.expect("a node starts");
    }
    let first = machines[0].node().expect("it stays");
    for second in (0..).take_while(|_| nodes - count < first.status().cluster().nodes.len()) {
        let running = || first.admin().membership_operations().into_iter().rfind(|it| it.record.ended.is_none());
        assert!(second < SHRINK_SECONDS_MAX, "a shrink does not end: {shape}, {:?}", running());
        sleep(SECOND).await;
    }
    for index in dead.iter().filter(|it| !leaving.contains(it)) {
        machines[*index].start().await.expect("a node starts");
    }
    site.wait_for_rest().await;
    let values = site.commands(&Vec::from_iter((0..keys).map(|number| format!("GET {number:04}")))).await;
    let lost = (0..keys).filter(|number| values[*number].bytes() != value_of(*number).as_bytes()).count();
    assert!(lost == 0, "a shrink has lost or evicted keys: {lost} of {keys}, {shape}");
}

async fn send(site: &Site, request: &str) {
    let reply = site.send_http(0, words_of(request)).await.expect("the first node answers");
    assert!(matches!(reply.get("status").as_int(), Some(200 | 202)), "a change is refused: {request}: {reply}");
}

/// Draws machines without which each shard has a majority, and enough nodes to go to.
fn draw_dead(site: &Site, leaving: &[usize], replicas: usize) -> BTreeSet<usize> {
    let members = site.clients.cluster.members();
    let shards: Vec<_> = members.iter().flat_map(|(_, node)| node.status().cluster().shards).collect();
    let mut dead = BTreeSet::new();
    for _ in 0..pick(&[0, 1, 1, 4]) {
        let more = &dead | &BTreeSet::from([pick(&[pick(leaving), task_rng().random_range(1..members.len())])]);
        let has_majorities = shards.iter().all(|shard| {
            2 * shard.voters.iter().filter(|node| more.contains(&(node.0 as usize - 1))).count() < shard.voters.len()
        });
        let living = (0..members.len()).filter(|it| !leaving.contains(it) && !more.contains(it)).count();
        if has_majorities && replicas <= living {
            dead = more;
        }
    }
    dead
}

fn value_of(number: usize) -> String {
    let bytes = KEY_BYTES - 4 - usize::try_from(KEY_OVERHEAD_BYTES).expect("it is small");
    format!("{number:0bytes$}")
}

/// Stores keys until there are `keys_max`, or a node is nearly full. Returns their number.
async fn fill(site: &Site, keys_max: usize) -> usize {
    let bytes_max = (NODE_KEYS * KEY_BYTES * 85 / 100) as u64;
    let has_room = || site.clients.cluster.members().iter().all(|(_, node)| node.status().data_bytes() < bytes_max);
    let mut keys = 0;
    while keys < keys_max && has_room() {
        let batch = keys..keys_max.min(keys + NODE_KEYS / 40);
        keys = batch.end;
        site.commands(&Vec::from_iter(batch.map(|number| format!("SET {number:04} {}", value_of(number))))).await;
    }
    keys
}

#[test]
#[ignore = "slow"]
fn seeds_shrink_without_loss() {
    run_seeds("removals", FIXED_SEEDS, |seed| simulate_or_explain(seed, async || run_shrink(seed).await));
}

/// In the first, a move between zones filled a node. In the second, a plan overlooked a move that had begun.
#[test]
#[ignore = "slow"]
fn seeds_that_once_failed_shrink_without_loss() {
    for seed in [125, 190] {
        assert_eq!(simulate_or_explain(seed, async || run_shrink(seed).await), Ok(()));
    }
}
