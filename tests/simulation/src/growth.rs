//! A cluster of three nodes and one shard grows by `node add` alone, and is filled again at each size.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use steadfast_codec::types::{Database, Key, Value};
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_service::Node;
use steadfast_sim::paused_runtime;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use steadfast_state::values::collection::ReportedValue;
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep};

use crate::audit::Audit;
use crate::clients::Clients;
use crate::cluster::SimCluster;
use crate::cluster::bootstrap::bootstrap_cluster;
use crate::cluster::machine::peer_address;
use crate::env_number;
use crate::run::STACK_BYTES;
use crate::script::Script;

const NODE_BYTES_MAX: usize = 1 << 20;
const VALUE_BYTES: usize = 2_000;
/// How much of all nodes' memory the values' three copies take at each size.
const FILLED_PERCENT: usize = 65;
/// How long a full shard may refuse a write, and the cluster may take to come to rest.
const PATIENCE: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

fn key_and_value(number: usize) -> (Key, Value) {
    let key = Key::new(Database::ZERO, format!("key-{number}").into()).expect("it is short");
    (key, Value::try_from(Bytes::from(format!("{number:VALUE_BYTES$}"))).expect("it is short"))
}

/// Stores a key. Returns how often that was refused for lack of memory, which is the only error allowed.
async fn store(node: &Node, number: usize) -> usize {
    let (key, value) = key_and_value(number);
    let (request, began) = (WriteRequest::single(KeyCommand::Put { key, value, ttl: None }, None), Instant::now());
    for refusals in 0.. {
        let Err(error) = node.keys().write(request.clone(), Instant::now() + REQUEST_TIMEOUT).await else {
            return refusals;
        };
        let is_full = matches!(error, RequestError::NotApplied(RequestRefusal::MemoryFull { .. }));
        assert!(is_full && began.elapsed() < PATIENCE, "key {number}: {error}");
        sleep(Duration::from_millis(500)).await;
    }
    unreachable!("the patience ends first")
}

async fn grow(script: &Script, clients: &Arc<Clients>) {
    let (cluster, audit) = (&clients.cluster, Audit::new(script, clients));
    let wait_for_rest = async || audit.eventually(PATIENCE, async || cluster.find_unrest().await).await;
    Box::pin(bootstrap_cluster(cluster)).await;
    audit.administer(r#"POST /v1/cluster/shards {"auto":true}"#, &[200, 202]).await;
    let node = |index: usize| cluster.machines[index].node().expect("it runs");
    let (mut nodes, mut keys) = (3, 0);
    loop {
        let wanted = nodes * NODE_BYTES_MAX * FILLED_PERCENT / 100 / 3 / VALUE_BYTES;
        let write = async |writer| {
            let mut refusals = 0;
            for number in (keys + writer..wanted).step_by(nodes) {
                refusals += store(&node(writer), number).await;
                sleep(Duration::from_millis(100)).await;
            }
            refusals
        };
        let refusals: usize = join_all((0..nodes).map(write)).await.into_iter().sum();
        keys = wanted;
        assert!(wait_for_rest().await, "{:?}", cluster.violations());
        let full: Vec<_> = (0..nodes).map(|at| 100 * node(at).status().data_bytes() / NODE_BYTES_MAX as u64).collect();
        let (least, most) = (full.iter().min().expect("some"), full.iter().max().expect("some"));
        let (shards, seconds) = (node(0).status().cluster().slots.len(), cluster.history.now_ms() / 1_000);
        eprintln!(
            "{seconds} s: {nodes} nodes, {shards} shards, {keys} keys, {least} to {most} % full, {refusals} refusals"
        );
        assert!(*most <= 100);
        let halves = std::iter::successors(Some(cluster.machines.len()), |count| Some(count / 2));
        let Some(next) = halves.take_while(|count| nodes < *count).last() else { break };
        for index in nodes..next {
            let peer = peer_address(index);
            audit.administer(&format!(r#"POST /v1/cluster/nodes {{"peer":"{peer}"}}"#), &[200, 202]).await;
        }
        assert!(wait_for_rest().await, "{:?}", cluster.violations());
        nodes = next;
    }
    let read = async |number| {
        let ((key, value), deadline) = (key_and_value(number), Instant::now() + REQUEST_TIMEOUT);
        let found = node(number % nodes).keys().get(key, ReadConsistency::Linearizable, deadline).await;
        assert_eq!(found.expect("all is well").body.map(|it| it.content), Some(ReportedValue::Value(value)));
    };
    for numbers in Vec::from_iter(0..keys).chunks(256) {
        join_all(numbers.iter().copied().map(read)).await;
    }
    assert_eq!(cluster.violations(), [] as [&str; 0]);
}

#[test]
#[ignore = "slow"]
fn cluster_grows_by_adding_nodes_and_uses_them_all() {
    let spares = env_number("SIM_NODES").unwrap_or(5) - 3;
    let script = Script::parse(&format!("0 cluster nodes=3 spares={spares} memory_max={NODE_BYTES_MAX}"));
    let run = move || {
        paused_runtime().block_on(async {
            let cluster = SimCluster::new(&script, false);
            runtime::with_seed(cluster.seed, Box::pin(grow(&script, &Clients::new(&cluster, false)))).await;
        });
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).expect("a thread starts").join().expect("it passes");
}
