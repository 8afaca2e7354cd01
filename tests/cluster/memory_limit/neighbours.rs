//! Measures one client's small writes beside each costly client in turn.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::LimitedCluster;
use super::clients::{Ports, connect_and_send, run_pipeline};
use super::commands::{Amplifier, Words, declared, words};
use crate::redis::RedisTextClient;
use crate::test_seed;

const TURN: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Repeats `costly` for a turn. Returns the rate of small writes meanwhile, and their longest wait.
fn measure_beside(ports: Ports, mut costly: impl FnMut() + Send) -> (f64, Duration) {
    let (mut client, is_over) = (RedisTextClient::connect(ports.redis.port()), AtomicBool::new(false));
    let (began, mut waits) = (Instant::now(), Vec::new());
    thread::scope(|scope| {
        scope.spawn(|| {
            while began.elapsed() < TURN {
                costly();
            }
            is_over.store(true, Relaxed);
        });
        while !is_over.load(Relaxed) {
            let sent = Instant::now();
            assert_eq!(client.run_command(&format!("SET small:{} 1", waits.len() % 60)), "OK");
            waits.push(sent.elapsed());
        }
    });
    (waits.len() as f64 / began.elapsed().as_secs_f64(), waits.into_iter().max().unwrap_or_default())
}

/// Returns, for each client, the share of their rate that small writes keep, and their longest wait.
fn measure_all(shards: u32) -> Vec<(f64, Duration)> {
    let (limited, random) =
        (LimitedCluster::start(1_024, shards, "noeviction"), &mut StdRng::seed_from_u64(test_seed()));
    let (ports, idle) = (limited.ports, || thread::park_timeout(TURN));
    let mut client = RedisTextClient::connect(ports.redis.port());
    let mut results = Vec::new();
    let mut judge = |name: &str, alone: f64, (rate, wait): (f64, Duration)| {
        println!("{shards} shards, {name}: {:.2} of {alone:.0} writes/s, and a wait of {wait:.0?}", rate / alone);
        results.push((rate / alone, wait));
    };
    let alone = || (0..2).map(|_| measure_beside(ports, idle).0).sum::<f64>() / 2.0;
    let mut rate = alone();
    for (number, spec) in declared().into_iter().enumerate() {
        if number % 20 == 19 {
            rate = alone();
        }
        let amplifier = Amplifier::new(spec, random);
        let calls: Vec<_> = (0..20).filter_map(|_| amplifier.draw_call(random)).collect();
        let mut next = calls.iter().cycle();
        run_pipeline(&mut client, &[amplifier.refill()]);
        let call = || next.next().into_iter().for_each(|words| run_pipeline(&mut client, std::slice::from_ref(words)));
        judge(spec.name, rate, measure_beside(ports, call));
        // Otherwise the node fills up, and refuses what the next client sends.
        let new = (0..500).map(|number| format!("new:{number}"));
        let large = amplifier.refill().pop();
        run_pipeline(&mut client, &[["DEL".to_owned()].into_iter().chain(new).chain(large).collect()]);
    }
    for (address, request) in ports.stalling_requests(random) {
        let _stalled = connect_and_send(address, &request);
        judge(&format!("stalled after {:.32?}", &request[..request.len().min(32)]), rate, measure_beside(ports, idle));
    }
    for port in 0..3 {
        judge(
            &format!("largest value to port {port}"),
            rate,
            measure_beside(ports, || ports.store_largest_value(port, 0)),
        );
    }
    results
}

#[test]
#[ignore = "needs an optimised server: .ci/all neighbours"]
fn no_small_write_waits_a_second_beside_any_client() {
    for shards in [1, 6] {
        let results = measure_all(shards);
        // The rate depends on how many cores are left beside a client that keeps the nodes busy, so it is only shown.
        // See exceptions.toml: rate-beside-costly-clients.
        let halved = results.iter().filter(|(share, _)| *share < 0.5).count();
        let longest = results.iter().map(|(_, wait)| *wait).max().expect("there are clients");
        let least = results.iter().map(|(share, _)| *share).fold(f64::INFINITY, f64::min);
        println!(
            "{shards} shards: under half the rate beside {halved} of {} clients; least {least:.2}; \
             longest wait {longest:.0?}",
            results.len()
        );
        assert!(longest < WAIT_MAX);
    }
}

#[test]
#[ignore = "needs an optimised server: .ci/all neighbours"]
fn small_writes_keep_a_quarter_of_their_rate_beside_large_commands() {
    let limited = LimitedCluster::start(1_024, 1, "noeviction");
    let mut client = RedisTextClient::connect(limited.ports.redis.port());
    let set = |bytes| (format!("SET of {bytes} bytes"), format!("SET large {}", "v".repeat(bytes)));
    let wide = |head: &str, count: u32| {
        let numbers: Words = (0..count).map(|number| number.to_string()).collect();
        (format!("{head} with {count} arguments"), format!("{head} {}", numbers.join(" ")))
    };
    let commands = [set(100_000), set(300_000), set(2_000_000), wide("SADD wide", 5_000), wide("MSET", 20_000)];
    let shares = commands.map(|(name, line)| {
        let pipeline = [words(&line)];
        // The stalls that large writes cause hit only some turns, and a median would leave them out.
        let (mut alone, mut beside) = (0.0, 0.0);
        for _ in 0..10 {
            alone += measure_beside(limited.ports, || thread::park_timeout(TURN)).0;
            beside += measure_beside(limited.ports, || run_pipeline(&mut client, &pipeline)).0;
        }
        println!("{name}: {:.2}", beside / alone);
        beside / alone
    });
    assert!(shares.iter().all(|share| 0.25 <= *share), "{shares:.2?}");
}
