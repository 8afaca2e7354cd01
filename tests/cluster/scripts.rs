//! Scripts that take long, or write much.

use std::time::Duration;

use crate::eventually;
use crate::harness::ProcessCluster;
use crate::redis::{RedisTextClient, open_redis_ports};

const NOT_BUSY: &str = "error NOTBUSY No scripts in execution right now.";

#[test]
fn script_kill_at_any_node_ends_a_script_that_has_delayed_no_write() {
    let mut cluster = ProcessCluster::bootstrap_shards("script_timeout_ms = 10000\n", 6);
    let ports = open_redis_ports(&mut cluster);
    let [mut caller, mut other] = [ports[0], ports[1]].map(RedisTextClient::connect);
    assert_eq!(other.run_command("SCRIPT KILL"), NOT_BUSY);
    for keys in ["1 a", "2 a b"] {
        assert_eq!(other.run_command("SET a 1"), "OK");
        let script =
            "redis.call('DEL', unpack(KEYS)) redis.log(redis.LOG_WARNING, KEYS[#KEYS] .. ' runs') while true do end";
        caller.send(&format!("EVAL \"{script}\" {keys}\r\n"));
        // A brief run and a short trial come first, and a brief run again once the request has a longer deadline.
        let said = format!("{} runs", &keys[keys.len() - 1..]);
        let runs = || cluster.nodes.iter().map(|node| node.log_output().matches(&said).count()).sum::<usize>();
        eventually("the script has its full time", || (4 <= runs()).then_some(()));
        assert_eq!(other.run_command("INCR a"), "2");
        assert_eq!(other.run_command("SCRIPT KILL"), "OK");
        assert_eq!(caller.read_reply(), "error ERR the script was ended by SCRIPT KILL; nothing was changed");
        assert_eq!(other.run_command("GET a"), "2");
    }
}

#[test]
fn killed_script_in_a_pipeline_does_not_run_again() {
    let mut cluster = ProcessCluster::bootstrap("script_timeout_ms = 10000\n");
    let ports = open_redis_ports(&mut cluster);
    let [mut caller, mut other] = [ports[0], ports[1]].map(RedisTextClient::connect);
    caller.send("INCR a\r\nEVAL \"redis.log(redis.LOG_WARNING, 'it runs') while true do end\" 1 a\r\nINCR a\r\n");
    let runs = || cluster.nodes.iter().map(|node| node.log_output().matches("it runs").count()).sum::<usize>();
    eventually("the script has its full time", || (4 <= runs()).then_some(()));
    assert_eq!(other.run_command("SCRIPT KILL"), "OK");
    let replies = [(); 3].map(|()| caller.read_reply());
    assert_eq!(replies, ["1", "error ERR the script was ended by SCRIPT KILL; nothing was changed", "2"]);
}

#[test]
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
