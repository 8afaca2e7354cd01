//! Short commands that cost much, and clients that stall, keep a process within its `memory_limit`, and do not hold up
//! other clients.
//!
//! An unoptimised server gets through few commands, and its code alone takes some 70 MiB, so these need an optimised one.

mod cgroup;
mod clients;
mod commands;
mod neighbours;
mod sizes;
mod worst;

use std::io::Read;
use std::thread;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use self::cgroup::MemoryCgroup;
use self::clients::{Ports, connect_and_send, run_pipeline};
use crate::harness::ProcessCluster;
use crate::process::free_address;
use crate::redis::RedisTextClient;
use crate::test_seed;

const CLIENTS: u64 = 30;

/// Three nodes with a memory limit, and a large key of each type.
struct LimitedCluster {
    cluster: ProcessCluster,
    /// Those of the first node.
    ports: Ports,
    cgroups: Vec<MemoryCgroup>,
}

impl LimitedCluster {
    fn start(limit_mib: u64, shards: u32, policy: &str) -> Self {
        let mut cluster = ProcessCluster::bootstrap_exclusive(&format!("memory_limit = \"{limit_mib}MiB\"\n"), shards);
        let [redis, memcached] = [free_address(), free_address()];
        let (addresses, mut cgroups) = ([redis, memcached].map(|it| it.to_string()), Vec::new());
        let flags = ["--redis", &addresses[0], "--memcached", &addresses[1]];
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            let cgroup = MemoryCgroup::create(&number.to_string(), limit_mib << 20);
            node.kill();
            node.start_with_flags(if number == 0 { &flags } else { &[] });
            cgroups.extend(cgroup.inspect(|cgroup| cgroup.add(node.pid())));
        }
        cluster.wait_ready();
        let value_bytes = usize::try_from((limit_mib << 20) / 32).expect("some MiB");
        let ports = Ports { http: cluster.nodes[0].http, redis, memcached, value_bytes };
        let mut client = RedisTextClient::connect(redis.port());
        assert_eq!(client.run_command(&format!("CONFIG SET maxmemory-policy {policy}")), "OK");
        commands::store_originals().chunks(60).for_each(|commands| run_pipeline(&mut client, commands));
        assert_eq!(client.run_command("DBSIZE"), "7");
        Self { cluster, ports, cgroups }
    }
}

fn check_peak(limit_mib: u64, shards: u32, policy: &str) {
    let (seed, limited) = (test_seed(), LimitedCluster::start(limit_mib, shards, policy));
    let (ports, random) = (limited.ports, &mut StdRng::seed_from_u64(seed));
    if policy != "noeviction" {
        // The clients need the memory that a full cache has borrowed.
        sizes::store(ports.redis, "full", 0..(limit_mib << 20) / 4_000, 4_000, || {});
    }
    let stalling = (0..3).flat_map(|_| ports.stalling_requests(random));
    let _stalled: Vec<_> = stalling.map(|(address, request)| connect_and_send(address, &request)).collect();
    let end = Instant::now() + Duration::from_secs(30);
    let amplify = |number| {
        let random = &mut StdRng::seed_from_u64(seed.wrapping_add(number));
        (0..).take_while(|_| Instant::now() < end).map(|_| ports.amplify(random)).count()
    };
    let bursts: usize = thread::scope(|scope| {
        let clients: Vec<_> = (1..=CLIENTS).map(|number| scope.spawn(move || amplify(number))).collect();
        clients.into_iter().map(|client| client.join().expect("it is answered")).sum()
    });
    let nodes = &limited.cluster.nodes;
    let peaks_mib: Vec<_> = nodes.iter().map(|node| node.memory_bytes("VmHWM") >> 20).collect();
    let (data_mib, cgroups) = (nodes[0].metric("steadfast_memory_bytes{part=\"data\"}") >> 20, limited.cgroups.len());
    println!(
        "{shards} shards, {policy}, {bursts} bursts, {data_mib} MiB of data at the end, {cgroups} cgroups: \
         peaks of {peaks_mib:?} MiB under a limit of {limit_mib} MiB"
    );
    assert!(peaks_mib.iter().all(|peak| *peak < limit_mib), "{peaks_mib:?}");
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn one_shard_without_eviction_stays_within_256_mib() {
    check_peak(256, 1, "noeviction");
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn six_shards_with_eviction_stay_within_256_mib() {
    check_peak(256, 6, "allkeys-lru");
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn one_shard_with_eviction_stays_within_1_gib() {
    check_peak(1_024, 1, "allkeys-lru");
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn six_shards_without_eviction_stay_within_1_gib() {
    check_peak(1_024, 6, "noeviction");
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn unread_responses_stay_within_256_mib() {
    let limited = LimitedCluster::start(256, 1, "noeviction");
    let (ports, node) = (limited.ports, &limited.cluster.nodes[0]);
    ports.store_largest_value(0, 0);
    for (address, request) in ports.posts_that_return("v0") {
        let mut unread: Vec<_> = (0..60).map(|_| connect_and_send(address, &request)).collect();
        // Each is answered, refused or cut off in the end.
        let heads = unread.iter_mut().map(|stream| {
            let mut head = [0; 12];
            stream.read_exact(&mut head).map(|()| head)
        });
        assert_ne!(heads.filter(|head| head.as_ref().is_ok_and(|it| it.ends_with(b"200"))).count(), 0);
        let peak_mib = node.memory_bytes("VmHWM") >> 20;
        println!("60 unread responses to {request:.16}: a peak of {peak_mib} MiB under a limit of 256 MiB");
        assert!(peak_mib < 256);
    }
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn replies_of_many_short_items_stay_within_the_limit() {
    const RETURN_40_TIMES: &str =
        "local all, list = {}, redis.call('LRANGE', KEYS[1], 0, -1) for n = 1, 40 do all[n] = list end return all";
    for (limit_mib, shards) in [(256, 1), (256, 6), (1_024, 1)] {
        let limited = LimitedCluster::start(limit_mib, shards, "noeviction");
        let connect = || RedisTextClient::connect(limited.ports.redis.port());
        let push = |list: u64| commands::words(&format!("RPUSH list:{list}{}", " 1".repeat(10_000)));
        run_pipeline(&mut connect(), &(0..6 * 20).map(|number| push(number % 6)).collect::<Vec<_>>());
        let transaction = |lists: u64| {
            let reads = (0..lists).map(|number| format!("LRANGE list:{} 0 -1", number % 6));
            let lines = ["MULTI".to_owned()].into_iter().chain(reads).chain(["EXEC".to_owned()]);
            lines.map(|line| commands::words(&line)).collect::<Vec<_>>()
        };
        let script = vec![["EVAL", RETURN_40_TIMES, "1", "list:0"].map(str::to_owned).to_vec()];
        for (name, clients, pipeline) in
            [("a transaction", 2, transaction(40)), ("a script", 2, script), ("many clients", CLIENTS, transaction(1))]
        {
            thread::scope(|scope| {
                (0..clients).for_each(|_| drop(scope.spawn(|| run_pipeline(&mut connect(), &pipeline))));
            });
            let peaks_mib: Vec<_> = limited.cluster.nodes.iter().map(|it| it.memory_bytes("VmHWM") >> 20).collect();
            println!("{shards} shards, {name}: peaks of {peaks_mib:?} MiB under a limit of {limit_mib} MiB");
            assert!(peaks_mib.iter().all(|peak| *peak < limit_mib), "{peaks_mib:?}");
        }
    }
}

#[test]
#[ignore = "needs an optimised server: .ci/all memory"]
fn the_other_shapes_stay_within_their_limits() {
    check_peak(256, 1, "allkeys-lru");
    check_peak(256, 6, "noeviction");
    check_peak(1_024, 1, "noeviction");
    check_peak(1_024, 6, "allkeys-lru");
}
