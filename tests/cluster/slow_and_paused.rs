//! A heavy day: a long command beside other clients, and a node that sleeps through a change.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::dev::{DevProcess, SIX_SHARDS};
use super::redis::RedisTextClient;

fn connect_redis(dev: &DevProcess, node: u16) -> RedisTextClient {
    RedisTextClient::connect(dev.base_port + 200 + node)
}

#[test]
#[ignore = "slow"]
fn a_long_write_does_not_hold_up_other_shards() {
    let mut dev = DevProcess::start_alone();
    dev.wait_until_up();
    let shard_of = |key: &str| {
        let response = dev.client(1).send("GET", &format!("/v1/kv/{key}"), &[], b"");
        response.expect("an answer").header("steadfast-shard").expect("it is named").to_owned()
    };
    let keys = (0..30).map(|number| format!("k{number}"));
    let mut others: BTreeMap<_, _> = keys.map(|key| (shard_of(&key), key)).collect();
    others.remove(&shard_of("z"));
    assert_eq!(others.len(), 5);
    let (mut slow, mut quick) = (connect_redis(&dev, 1), connect_redis(&dev, 1));
    for first in (0..10_000).step_by(1_000) {
        let members: String = (first..first + 1_000).map(|n| format!(" {n} m{n}")).collect();
        assert_eq!(slow.run_command(&format!("ZADD {{z}}{members}")), "1000");
    }
    let (began, mut slowest) = (Instant::now(), Duration::ZERO);
    let union = format!("ZUNIONSTORE {{z}}all 40{}", " {z}".repeat(40));
    let running = thread::spawn(move || slow.run_command(&union));
    while !running.is_finished() {
        for key in others.values() {
            let sent = Instant::now();
            assert_eq!(quick.run_command(&format!("SET {key} 1")), "OK");
            slowest = slowest.max(sent.elapsed());
        }
    }
    let took = began.elapsed();
    let reply = running.join().expect("it is answered");
    println!("the union took {took:?}, and the slowest other write {slowest:?}");
    // On a slow machine the deadline passes first.
    assert!(reply == "10000" || reply.starts_with("error UNKNOWN"), "{reply}");
    assert!(slowest < took / 2, "{slowest:?} of {took:?}");
}

#[test]
#[ignore = "slow"]
fn fcall_at_a_resumed_node_runs_the_latest_function_library() {
    let mut dev = DevProcess::start(SIX_SHARDS);
    let paused = Pid::from_raw(dev.wait_until_up()[2].cast_signed()).expect("a process");
    let (mut loader, mut caller) = (connect_redis(&dev, 1), connect_redis(&dev, 3));
    let mut load = |version: u32| {
        let code = format!("#!lua name=app\\nredis.register_function('version', function() return {version} end)");
        // The paused node may have led shard 0.
        super::eventually("the library is loaded", || {
            (loader.run_command(&format!("FUNCTION LOAD REPLACE \"{code}\"")) == "app").then_some(())
        });
    };
    load(1);
    assert_eq!(caller.run_command("FCALL version 1 k"), "1");
    kill_process(paused, Signal::STOP).expect("it is ours");
    load(2);
    caller.send("FCALL version 1 k\r\n");
    kill_process(paused, Signal::CONT).expect("it is ours");
    let reply = caller.read_reply();
    assert!(reply == "2" || reply.starts_with("error "), "{reply}");
    let again = || Some(caller.run_command("FCALL version 1 k")).filter(|it| !it.starts_with("error "));
    assert_eq!(super::eventually("it serves again", again), "2");
}
