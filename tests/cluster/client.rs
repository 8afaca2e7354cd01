//! The Rust client at a real cluster: it finds leaders by itself, and its examples do what they say.

use steadfast_client::Client;
use steadfast_client::api::ops::{Op, OpResult};
use steadfast_client::api::problem::Outcome;
use steadfast_client::api::routing::Routing;
use steadfast_client::api::slot;
use steadfast_client::kv::{Condition, Consistency};
use steadfast_client::list::Listing;

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY};

#[expect(dead_code, reason = "its main is for whoever runs it by itself")]
#[path = "../../cli/client/examples/compare_and_swap.rs"]
mod compare_and_swap;
#[expect(dead_code, reason = "its main is for whoever runs it by itself")]
#[path = "../../cli/client/examples/counter.rs"]
mod counter;
#[expect(dead_code, reason = "its main is for whoever runs it by itself")]
#[path = "../../cli/client/examples/every_call.rs"]
mod every_call;
#[expect(dead_code, reason = "its main is for whoever runs it by itself")]
#[path = "../../cli/client/examples/read_your_writes.rs"]
mod read_your_writes;

/// Shards of these clusters.
const SHARDS: u32 = 6;
/// Clients that race, and what each does.
const RACERS: usize = 4;
const STEPS: usize = 20;

fn client_for_node(cluster: &ProcessCluster, node: usize) -> Client {
    let endpoint = format!("http://{}", cluster.nodes[node].http);
    Client::new(&[endpoint], None).expect("a good endpoint")
}

fn build_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    build_runtime().block_on(future)
}

fn fetch_routing(cluster: &ProcessCluster, node: usize) -> Routing {
    let response = cluster.client(node).send("GET", "/v1/routing", &[], b"").expect("an answer");
    serde_json::from_slice(&response.body).expect("a routing table")
}

/// Waits until every node knows a leader of every shard.
fn wait_for_all_leaders(cluster: &ProcessCluster) {
    for node in 0..cluster.nodes.len() {
        eventually("each shard is led", || {
            let routing = fetch_routing(cluster, node);
            let led = routing.shards.iter().filter(|shard| shard.leader.is_some()).count();
            (led == SHARDS as usize).then_some(())
        });
    }
}

#[test]
#[ignore = "slow"]
fn routing_table_names_leaders_even_without_majority() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    wait_for_all_leaders(&cluster);
    let table = fetch_routing(&cluster, 0);
    let slots: u32 =
        table.shards.iter().flat_map(|shard| &shard.slots).map(|(first, last)| u32::from(last - first) + 1).sum();
    assert_eq!(slots, u32::from(slot::COUNT), "every slot once: {table:?}");
    for (number, node) in (1..).zip(&cluster.nodes) {
        let known = table.nodes.iter().find(|known| known.id == number).expect("it is listed");
        assert_eq!(known.http, format!("http://{}", node.http));
    }
    let survivor = 0;
    [1, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    let alone = fetch_routing(&cluster, survivor);
    assert_eq!((alone.map_epoch, alone.shards.len()), (table.map_epoch, table.shards.len()));
    eventually("its age shows that nobody confirms it", || {
        fetch_routing(&cluster, survivor).age_ms.is_none_or(|age_ms| 2_000 < age_ms).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn reported_limits_are_the_enforced_ones() {
    let cluster = ProcessCluster::bootstrap(&format!("{STEADY}memory_max = \"5MiB\"\n"));
    let limits = cluster.client(0).send("GET", "/v1/limits", &[], b"").expect("an answer").json();
    assert_eq!(limits["memory_bytes_max"], 5 << 20);
    // Clients and balancers keep idle connections for 60 s, and must be those who close them.
    assert!(Some(75_000) <= limits["head_ms_max"].as_u64(), "{limits}");
    let key_bytes_max = limits["key_bytes_max"].as_u64().expect("a number");
    for (bytes, status) in [(key_bytes_max, 201), (key_bytes_max + 1, 400)] {
        let target = format!("/v1/kv/{}", "k".repeat(usize::try_from(bytes).expect("short")));
        let response = cluster.client(0).send("PUT", &target, &[], b"v").expect("an answer");
        assert_eq!(response.status, status, "{}", response.text());
    }
}

#[test]
#[ignore = "slow"]
fn a_client_given_one_node_routes_to_every_leader() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, SHARDS);
    wait_for_all_leaders(&cluster);
    let requests = |node: usize, status: u16| {
        let name = format!("steadfast_http_requests_total{{route=\"kv\",method=\"PUT\",status=\"{status}\"}}");
        let metrics = cluster.client(node).send("GET", "/metrics", &[], b"").expect("metrics");
        let text = metrics.text();
        let mut lines = text.lines().filter_map(|line| line.strip_prefix(&name));
        lines.next().map_or(0, |count| count.trim().parse::<u64>().expect("a number"))
    };
    let client = client_for_node(&cluster, 0).routed();
    block_on(async {
        for n in 0..60 {
            let key = format!("key{n}");
            let stored = client.put(key.as_bytes(), "v".into(), None, &Condition::Always).await;
            let facts = stored.expect("it is stored").facts;
            assert_eq!(facts.leader, Some(facts.node));
        }
    });
    let stored: Vec<_> = (0..3).map(|node| requests(node, 201)).collect();
    assert_eq!(stored.iter().sum::<u64>(), 60);
    assert!(stored.iter().all(|count| 0 < *count), "each node leads something: {stored:?}");
}

#[test]
#[ignore = "slow"]
fn client_batches_keep_their_order_while_a_leader_dies() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    wait_for_all_leaders(&cluster);
    let requests = |node: usize, route: &str| {
        let name = format!("steadfast_http_requests_total{{route=\"{route}\",");
        let metrics = cluster.client(node).send("GET", "/metrics", &[], b"").expect("metrics");
        metrics.text().lines().filter(|line| line.starts_with(&name)).count()
    };
    let client = client_for_node(&cluster, 0).routed();
    let runtime = build_runtime();
    let keys: Vec<_> = (0..200).map(|n| format!("many{n}").into_bytes()).collect();
    let ops: Vec<_> = keys.iter().map(|key| Op::put(key, key, None)).collect();
    let stored = runtime.block_on(client.batch(ops)).expect("it is answered");
    assert!(stored.results.iter().all(|item| item.status == 201), "{:?}", stored.results);
    let check = || {
        let read = runtime.block_on(client.mget(&keys, Consistency::Linearizable)).expect("an answer");
        let values = read.results.iter().map(|item| match &item.result {
            Some(OpResult::Get(got)) => got.value.clone().map(String::into_bytes),
            _ => None,
        });
        values.collect::<Option<Vec<_>>>()
    };
    assert_eq!(check().as_ref(), Some(&keys), "each in its place");
    for node in 0..3 {
        assert!(0 < requests(node, "batch") && 0 < requests(node, "mget"), "node {node} has a part");
    }
    // The client's only endpoint dies; it knows the others from its table.
    cluster.nodes[0].kill();
    eventually("all are read again", || check().filter(|values| *values == keys));
    let listing = Listing { prefix: b"many".to_vec(), ..Listing::default() };
    let page = runtime.block_on(client.list(&listing, None)).expect("another node lists");
    assert_eq!(page.items.len(), keys.len());
}

#[test]
#[ignore = "slow"]
fn routing_client_survives_leader_moves_and_deaths() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    wait_for_all_leaders(&cluster);
    let endpoints: Vec<_> = cluster.nodes.iter().map(|node| format!("http://{}", node.http)).collect();
    let client = Client::new(&endpoints, None).expect("good endpoints").routed();
    let runtime = build_runtime();
    let put = |n: usize| {
        let key = format!("key{n}");
        runtime.block_on(client.put(key.as_bytes(), "v".into(), None, &Condition::Always))
    };
    (0..30).for_each(|n| drop(put(n).expect("it is stored")));
    for shard in 1..=SHARDS {
        let leader = fetch_routing(&cluster, 0).shards[shard as usize - 1].leader.expect("it is led");
        let to = leader % 3 + 1;
        let target = format!("/v1/shards/{shard}/transfer-leader");
        let body = format!("{{\"to\":{to}}}");
        let json = [("Content-Type", "application/json")];
        eventually("the leader moves", || {
            let moved = cluster.client(0).send("POST", &target, &json, body.as_bytes()).ok()?;
            (moved.status == 200).then_some(())
        });
        // Its table still names the old leader.
        (0..30).for_each(|n| drop(put(n).expect("it is stored")));
    }
    cluster.nodes[2].kill();
    for n in 0..30 {
        // Only a connection that breaks with the request in flight gives an unknown outcome.
        if let Err(error) = put(n) {
            assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        }
    }
    (0..30).for_each(|n| drop(put(n).expect("the dead node is known by now")));
    let read = runtime.block_on(client.get(b"key7", Consistency::Linearizable)).expect("it is read");
    assert!(read.found.is_some());
}

#[test]
#[ignore = "slow"]
fn concurrent_set_adds_are_all_kept() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    wait_for_all_leaders(&cluster);
    let racer = |number: usize, client: Client| {
        move || {
            let runtime = build_runtime();
            for step in 0..STEPS {
                let item = format!("{number}.{step}");
                let added = runtime.block_on(compare_and_swap::add(&client, b"set", &item));
                assert!(added.expect("it is added").lines().any(|line| line == item));
            }
        }
    };
    std::thread::scope(|scope| {
        let ends: Vec<_> = (0..RACERS)
            .map(|number| scope.spawn(racer(number, client_for_node(&cluster, number % 2).routed())))
            .collect();
        // One that may lead, and that no racer knows by itself.
        cluster.nodes[2].kill();
        ends.into_iter().for_each(|end| end.join().expect("no racer panics"));
    });
    let set = String::from_utf8(cluster.get(0, "set").expect("it is there")).expect("text");
    assert_eq!(set.lines().count(), RACERS * STEPS, "each once: {set}");
}

#[test]
#[ignore = "slow"]
fn counter_has_acknowledged_increments_and_perhaps_unknown_ones() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    wait_for_all_leaders(&cluster);
    let racer = |client: Client| {
        move || {
            let (mut counted, mut doubtful) = (0, 0);
            let runtime = build_runtime();
            for _ in 0..STEPS {
                match runtime.block_on(counter::increment(&client, b"counter")) {
                    Ok(_) => counted += 1,
                    Err(error) if error.outcome() == Outcome::Unknown => doubtful += 1,
                    Err(error) => panic!("{error}"),
                }
            }
            (counted, doubtful)
        }
    };
    let (counted, doubtful) = std::thread::scope(|scope| {
        let ends: Vec<_> =
            (0..RACERS).map(|number| scope.spawn(racer(client_for_node(&cluster, number % 2).routed()))).collect();
        cluster.nodes[2].kill();
        ends.into_iter()
            .map(|end| end.join().expect("no racer panics"))
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    });
    let count = cluster.get(0, "counter").expect("it is there");
    let count: i32 = String::from_utf8_lossy(&count).parse().expect("a number");
    assert!((counted..=counted + doubtful).contains(&count), "{counted} {doubtful}: {count}");

    cluster.put(0, "name", b"alice");
    let refused = block_on(counter::increment(&client_for_node(&cluster, 0), b"name")).expect_err("no number");
    assert_eq!(refused.outcome(), Outcome::NotApplied, "{refused}");
}

#[test]
#[ignore = "slow"]
fn a_session_reads_its_own_writes_at_any_node() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, SHARDS);
    wait_for_all_leaders(&cluster);
    block_on(async {
        let mut session = read_your_writes::OwnWrites::default();
        for n in 0..60 {
            let (writes, reads) = (client_for_node(&cluster, n % 3).routed(), client_for_node(&cluster, (n + 1) % 3));
            let value = n.to_string();
            session.put(&writes, b"own", value.clone().into()).await.expect("it is stored");
            let read = session.get(&reads, b"own").await.expect("it is read");
            assert_eq!(read.as_deref(), Some(value.as_bytes()));
        }
    });
}

#[test]
fn every_client_call_in_the_example_succeeds_on_a_real_cluster() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, SHARDS);
    wait_for_all_leaders(&cluster);
    let client = client_for_node(&cluster, 0).routed();
    block_on(async {
        every_call::keys(&client).await.expect("keys");
        every_call::many(&client).await.expect("many keys");
        every_call::sessions(&client).await.expect("sessions");
        every_call::cluster(&client).await.expect("the cluster");
        every_call::users(&client).await.expect("its users");
        every_call::members(&client).await.expect("its members");
    });
}
