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
// See exceptions.toml: rate-beside-costly-clients.
/// The share of their rate that small writes keep beside any client.
const SHARE_MIN: f64 = 0.1;
/// A lower share is measured again, up to so many times in all: a turn is short, and may meet a stall of the machine.
const TURNS_MAX: usize = 3;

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

fn measure_idle(ports: Ports) -> (f64, Duration) {
    measure_beside(ports, || thread::park_timeout(TURN))
}

/// What small writes have met beside one costly client.
struct Neighbour {
    name: String,
    /// The share of their rate that they have kept.
    share: f64,
    longest_wait: Duration,
}

/// Compares `measure` with the rate `alone`, which is renewed if the share is too low.
fn compare(name: &str, ports: Ports, alone: &mut f64, mut measure: impl FnMut() -> (f64, Duration)) -> Neighbour {
    let mut found = Neighbour { name: name.to_owned(), share: 0.0, longest_wait: Duration::ZERO };
    for turn in 0..TURNS_MAX {
        if 0 < turn {
            *alone = measure_idle(ports).0;
        }
        let (rate, wait) = measure();
        (found.share, found.longest_wait) = (rate / *alone, found.longest_wait.max(wait));
        println!("{name}: {:.2} of {alone:.0} writes/s, and a wait of {wait:.0?}", found.share);
        if SHARE_MIN <= found.share {
            break;
        }
    }
    found
}

fn measure_all(shards: u32) -> Vec<Neighbour> {
    let (limited, random) =
        (LimitedCluster::start(1_024, shards, "noeviction"), &mut StdRng::seed_from_u64(test_seed()));
    let ports = limited.ports;
    let mut client = RedisTextClient::connect(ports.redis.port());
    let mut results = Vec::new();
    let alone = || (0..2).map(|_| measure_idle(ports).0).sum::<f64>() / 2.0;
    let mut rate = alone();
    for (number, spec) in declared().into_iter().enumerate() {
        if number % 20 == 19 {
            rate = alone();
        }
        let amplifier = Amplifier::new(spec, random);
        let calls: Vec<_> = (0..20).filter_map(|_| amplifier.draw_call(random)).collect();
        let mut next = calls.iter().cycle();
        results.push(compare(spec.name, ports, &mut rate, || {
            run_pipeline(&mut client, &[amplifier.refill()]);
            let call =
                || next.next().into_iter().for_each(|words| run_pipeline(&mut client, std::slice::from_ref(words)));
            let measured = measure_beside(ports, call);
            // Otherwise the node fills up, and refuses what the next client sends.
            let new = (0..500).map(|number| format!("new:{number}"));
            let large = amplifier.refill().pop();
            run_pipeline(&mut client, &[["DEL".to_owned()].into_iter().chain(new).chain(large).collect()]);
            measured
        }));
    }
    for (address, request) in ports.stalling_requests(random) {
        let name = format!("stalled after {:.32?}", &request[..request.len().min(32)]);
        results.push(compare(&name, ports, &mut rate, || {
            let _stalled = connect_and_send(address, &request);
            measure_idle(ports)
        }));
    }
    for port in 0..3 {
        let measure = || measure_beside(ports, || ports.store_largest_value(port, 0));
        results.push(compare(&format!("largest value to port {port}"), ports, &mut rate, measure));
    }
    results
}

#[test]
#[ignore = "needs an optimised server: .ci/all neighbours"]
fn small_writes_keep_a_tenth_of_their_rate_and_never_wait_a_second_beside_any_client() {
    for shards in [1, 6] {
        let results = measure_all(shards);
        let halved = results.iter().filter(|it| it.share < 0.5).count();
        println!("{shards} shards: under half the rate beside {halved} of {} clients", results.len());
        let harmful = results.iter().filter(|it| it.share < SHARE_MIN || WAIT_MAX <= it.longest_wait);
        let harmful: Vec<_> = harmful
            .map(|it| format!("{}: {:.2} of the rate, a wait of {:.0?}", it.name, it.share, it.longest_wait))
            .collect();
        assert!(harmful.is_empty(), "{shards} shards: {harmful:#?}");
        assert!(2 * halved < results.len(), "{shards} shards: most clients halve the rate");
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
            alone += measure_idle(limited.ports).0;
            beside += measure_beside(limited.ports, || run_pipeline(&mut client, &pipeline)).0;
        }
        println!("{name}: {:.2}", beside / alone);
        beside / alone
    });
    assert!(shares.iter().all(|share| 0.25 <= *share), "{shares:.2?}");
}
