//! Short commands that add much data, and clients that read nothing, keep a process within its `memory_limit`.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::harness::ProcessCluster;
use crate::process::free_address;
use crate::redis::RedisTextClient;
use crate::test_seed;

const CLIENTS: u64 = 40;
const ROUNDS: usize = 3;
/// A slow script may wait for memory for its reply, use its first deadline, and then get 30 s more.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// Each `@` becomes a key, and `#` an offset of up to 7.5 MB, in bits or in bytes.
/// `BITOP` grows as `COPY` does, but would take seconds in an unoptimised build.
const AMPLIFIERS: [&str; 7] = [
    "SETBIT @ #0 1",
    "SETRANGE @ # x",
    "BITFIELD @ SET u8 #0 1",
    "COPY big @ REPLACE",
    "APPEND big x",
    "EVAL \"for n = 1, 90 do redis.call('SETRANGE', KEYS[1] .. n, #, 'x') end\" 1 @",
    "EVAL \"for n = 1, 90 do redis.call('SETRANGE', '{s}' .. n, #, 'x') end\" 1 {s}",
];

fn draw_command(random: &mut StdRng) -> String {
    let mut command = (*AMPLIFIERS.choose(random).expect("there are some")).to_owned();
    while command.contains('@') {
        command = command.replacen('@', &format!("k{}", random.random_range(0..500)), 1);
    }
    command.replace('#', &random.random_range(3_000_000..6_000_000).to_string())
}

/// Sends single commands and transactions. Each may be refused.
fn amplify(port: u16, mut random: StdRng) {
    let mut client = RedisTextClient::connect(port);
    client.set_reply_timeout(REPLY_TIMEOUT);
    for _ in 0..ROUNDS {
        let mut commands = vec![draw_command(&mut random)];
        if random.random_ratio(1, 4) {
            commands.extend((0..60).map(|_| draw_command(&mut random)));
            commands = [vec!["MULTI".to_owned()], commands, vec!["EXEC".to_owned()]].concat();
        }
        client.send(&(commands.join("\r\n") + "\r\n"));
        commands.iter().for_each(|_| drop(client.read_frame()));
    }
}

fn ask_without_reading(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.write_all(request.as_bytes()).expect("it reads");
    stream
}

fn check_peak(limit_mib: u64, shards: u32, policy: &str) {
    let (seed, settings) = (test_seed(), format!("memory_limit = \"{limit_mib}MiB\"\n"));
    let mut cluster = ProcessCluster::bootstrap_exclusive(&settings, shards);
    let [redis, memcached] = [free_address(), free_address()];
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_flags(&["--redis", &redis.to_string(), "--memcached", &memcached.to_string()]);
    cluster.wait_ready();
    let mut client = RedisTextClient::connect(redis.port());
    assert_eq!(client.run_command(&format!("CONFIG SET maxmemory-policy {policy}")), "OK");
    assert_eq!(client.run_command("SETRANGE big 5000000 x"), "5000001");
    let unread = [
        (redis, "GET big\r\nGET big\r\n"),
        (memcached, "get big big\r\n"),
        (cluster.nodes[0].http, "GET /v1/kv/big HTTP/1.1\r\nHost: localhost\r\n\r\n"),
        (cluster.nodes[0].http, "GET /v1/export HTTP/1.1\r\nHost: localhost\r\n\r\n"),
    ];
    let _readers: Vec<_> = unread.iter().cycle().take(24).map(|(to, it)| ask_without_reading(*to, it)).collect();
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            scope.spawn(move || amplify(redis.port(), StdRng::seed_from_u64(seed.wrapping_add(number))));
        }
    });
    let peaks_mib: Vec<_> = cluster.nodes.iter().map(|node| node.memory_bytes("VmHWM") >> 20).collect();
    println!("{shards} shards, {policy}: peaks of {peaks_mib:?} MiB under a limit of {limit_mib} MiB");
    assert!(peaks_mib.iter().all(|peak| *peak < limit_mib), "{peaks_mib:?}");
}

#[test]
fn one_shard_without_eviction_stays_within_256_mib() {
    check_peak(256, 1, "noeviction");
}

#[test]
fn six_shards_with_eviction_stay_within_256_mib() {
    check_peak(256, 6, "allkeys-lru");
}

#[test]
fn one_shard_with_eviction_stays_within_1_gib() {
    check_peak(1_024, 1, "allkeys-lru");
}

#[test]
fn six_shards_without_eviction_stay_within_1_gib() {
    check_peak(1_024, 6, "noeviction");
}
