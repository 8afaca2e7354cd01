//! Scripts that take long, or write much.

use std::time::Duration;

use crate::eventually;
use crate::harness::ProcessCluster;
use crate::redis::{RedisTextClient, open_redis_ports};

const NOT_BUSY: &str = "error NOTBUSY No scripts in execution right now.";
const KILLED: &str = "error ERR the script was ended by SCRIPT KILL; nothing was changed";
const SHARDS: u32 = 6;

/// Returns the command for an endless script that deletes its keys, and logs that it runs with the last one.
fn endless_script(keys: &str) -> String {
    let log = "redis.log(redis.LOG_WARNING, KEYS[#KEYS] .. ' runs')";
    format!("EVAL \"redis.call('DEL', unpack(KEYS)) {log} while true do end\" {keys}\r\n")
}

/// Waits until [`endless_script`] has its full time.
fn wait_for_full_trial(cluster: &ProcessCluster, keys: &str) {
    let said = format!("{} runs", &keys[keys.len() - 1..]);
    let runs = || cluster.nodes.iter().map(|node| node.log_output().matches(&said).count()).sum::<usize>();
    // A brief run and a short trial come first, and a brief run again once the request has a longer deadline.
    eventually("the script has its full time", || (4 <= runs()).then_some(()));
}

/// Makes a node the leader of all shards, which also keeps their leaders from being rebalanced.
fn transfer_leaders(cluster: &ProcessCluster, node: usize) {
    let (json, body) = ([("Content-Type", "application/json")], format!(r#"{{"to": {}}}"#, node + 1));
    for shard in 0..=SHARDS {
        let target = format!("/v1/shards/{shard}/transfer-leader");
        let transfer = || cluster.client(node).send("POST", &target, &json, body.as_bytes()).expect("an answer");
        eventually("the node leads", || (transfer().status == 200).then_some(()));
    }
}

/// Returns a cluster that this node leads, and clients of the first two nodes.
fn cluster_led_by(node: usize) -> (ProcessCluster, [RedisTextClient; 2]) {
    let mut cluster = ProcessCluster::bootstrap_shards("script_timeout_ms = 10000\n", SHARDS);
    let ports = open_redis_ports(&mut cluster);
    transfer_leaders(&cluster, node);
    (cluster, [ports[0], ports[1]].map(RedisTextClient::connect))
}

#[test]
#[ignore = "slow"]
fn script_kill_at_any_node_ends_a_script_that_has_delayed_no_write() {
    let (cluster, [mut caller, mut other]) = cluster_led_by(2);
    assert_eq!(other.run_command("SCRIPT KILL"), NOT_BUSY);
    for keys in ["1 a", "2 a b"] {
        assert_eq!(other.run_command("SET a 1"), "OK");
        caller.send(&endless_script(keys));
        wait_for_full_trial(&cluster, keys);
        assert_eq!(other.run_command("INCR a"), "2");
        assert_eq!(other.run_command("SCRIPT KILL"), "OK");
        assert_eq!(caller.read_reply(), KILLED);
        assert_eq!(other.run_command("GET a"), "2");
    }
}

#[test]
#[ignore = "slow"]
fn script_kill_after_a_change_of_leader_ends_the_script_for_good() {
    let (cluster, [mut caller, mut other]) = cluster_led_by(0);
    for (keys, next) in [("1 a", 1), ("1 c", 0), ("2 a b", 2)] {
        caller.send(&endless_script(keys));
        wait_for_full_trial(&cluster, keys);
        transfer_leaders(&cluster, next);
        // The script begins anew at the next leader, where its brief run cannot be killed.
        eventually("a script is killed", || (other.run_command("SCRIPT KILL") == "OK").then_some(()));
        assert_eq!(caller.read_reply(), KILLED, "{keys}");
    }
}

#[test]
#[ignore = "slow"]
fn killed_script_in_a_pipeline_fails_alone_and_does_not_run_again() {
    let (cluster, [mut caller, mut other]) = cluster_led_by(2);
    let quick = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 a\r\n";
    caller.send(&format!("INCR a\r\n{quick}{}{quick}INCR a\r\n", endless_script("1 a")));
    wait_for_full_trial(&cluster, "1 a");
    assert_eq!(other.run_command("SCRIPT KILL"), "OK");
    assert_eq!([(); 5].map(|()| caller.read_reply()), ["1", "2", KILLED, "3", "4"]);
}

#[test]
#[ignore = "slow"]
fn script_writes_as_often_as_its_setting_allows() {
    // Unoptimised and beside other tests, so many writes outlast the longest deadline that a request can have.
    let mut cluster = ProcessCluster::bootstrap_exclusive("script_writes_max = 101000\nscript_timeout_ms = 10000\n", 1);
    let mut client = RedisTextClient::connect(open_redis_ports(&mut cluster)[0]);
    client.set_reply_timeout(Duration::from_secs(60));
    let mut count =
        |times| client.run_command(&format!("EVAL \"for _ = 1, {times} do redis.call('INCR', 'n') end\" 0"));
    assert_eq!(count(101_000), "nil");
    let refusal = count(101_001);
    assert!(refusal.contains("a script writes 101000 times at most (script_writes_max)"), "{refusal}");
    assert_eq!(client.run_command("GET n"), "101000");
}
