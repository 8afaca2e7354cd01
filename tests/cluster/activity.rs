//! What the console reads: any node reports on all, also without a quorum.

use serde_json::{Value, json};

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::redis::{RedisTextClient, open_redis_ports};

fn get(cluster: &ProcessCluster, target: &str) -> Value {
    cluster.client(0).send("GET", target, &[], b"").expect("an answer").json()
}

#[test]
#[ignore = "slow"]
fn one_node_reports_the_clients_activity_and_verdict_of_all() {
    let mut cluster = ProcessCluster::bootstrap(STEADY);
    cluster.nodes.iter_mut().for_each(|node| node.runs_probe = true);
    let mut redis = RedisTextClient::connect(open_redis_ports(&mut cluster)[1]);
    for command in ["CLIENT SETNAME shop", "CONFIG SET slowlog-log-slower-than 0", "SET k v"] {
        assert_eq!(redis.run_command(command), "OK");
    }
    assert_eq!(cluster.nodes[1].metric("steadfast_redis_commands_total{command=\"set\"}"), 1);
    let clients = get(&cluster, "/v1/clients?node=2");
    assert!(clients["clients"].as_array().expect("a list").iter().any(|it| it["name"] == "shop"), "{clients}");
    let slowlog = get(&cluster, "/v1/slowlog?node=2");
    let set =
        slowlog["requests"].as_array().expect("a list").iter().find(|it| it["request"] == json!(["SET", "k", "v"]));
    assert!(set.is_some_and(|it| it["commit_us"].as_u64().is_some_and(|us| 0 < us)), "{slowlog}");
    assert_eq!(get(&cluster, "/v1/cache/keys?node=2&by=luck")["code"], "bad-parameter");
    eventually("the commands are sampled, and the probe has run", || {
        let activity = get(&cluster, "/v1/activity?node=2");
        let requests: u64 = activity["samples"].as_array()?.iter().filter_map(|it| it["requests"].as_u64()).sum();
        let probe = &activity["probe"];
        assert_eq!(probe["violations"], 0);
        (requests == 3 && probe["failures"].as_u64() < probe["operations"].as_u64()).then_some(())
    });
    eventually("it is healthy", || (get(&cluster, "/v1/cluster/status")["verdict"] == "healthy").then_some(()));

    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    eventually("it tells what to do without a quorum", || {
        let status = get(&cluster, "/v1/cluster/status");
        let advises = status["problems"][0]["next"].as_str()?.contains("cluster recover");
        (advises && status["headline"].as_str()?.starts_with("unavailable")).then_some(())
    });
    assert_eq!(get(&cluster, "/v1/activity?node=2")["code"], "node-unreachable");
    assert_eq!(get(&cluster, "/v1/kv?consistency=stale")["items"][0]["key"], "k");
}

#[test]
#[ignore = "slow"]
fn hot_keys_are_known_without_eviction() {
    let mut cluster = ProcessCluster::bootstrap(STEADY);
    let mut redis = RedisTextClient::connect(open_redis_ports(&mut cluster)[0]);
    for command in ["MSET read 1 cold 1", "GET read", "MGET read", "GET read", "INCR written", "INCR written"] {
        redis.run_command(command);
    }
    let tops = (1..=3).map(|node| get(&cluster, &format!("/v1/cache/keys?node={node}&by=uses")));
    let keys = tops.flat_map(|top| top["keys"].as_array().expect("a list").clone());
    let mut uses: Vec<_> = keys.map(|it| format!("{} {}", it["recent_uses"], it["key"])).collect();
    uses.sort();
    assert_eq!(uses, [r#"1 "cold""#, r#"2 "written""#, r#"4 "read""#]);
}
