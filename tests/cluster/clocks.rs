//! Nodes whose wall clocks are wrong, by libfaketime.

use std::time::{SystemTime, UNIX_EPOCH};

use steadfast_jepsen::LibfaketimeClockControl;

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, free_address};
use crate::redis::RedisTextClient;

const HOUR_MS: i64 = 3_600_000;

#[test]
#[ignore = "needs libfaketime: apt-get install faketime"]
fn a_leader_whose_clock_jumps_ahead_expires_no_key() {
    let (mut clocks, ports) = (Vec::new(), [free_address(), free_address(), free_address()]);
    let cluster = ProcessCluster::start_with_nodes(|root| {
        let nodes = ports.iter().enumerate().map(|(index, port)| {
            let mut node = NodeProcess::new(root, &format!("n{}", index + 1), STEADY);
            let clock = LibfaketimeClockControl::new(node.data.with_extension("clock")).expect("libfaketime");
            node.environment.extend(clock.env_vars());
            node.environment.push(("STEADFAST_REDIS", port.to_string().into()));
            clocks.push(clock);
            node
        });
        nodes.collect()
    });
    clocks.iter_mut().zip(&cluster.nodes).for_each(|(clock, node)| clock.track_pid_for_shm_cleanup(node.pid()));
    let cluster = cluster.into_bootstrapped(1);
    let leader = cluster.wait_for_leader();
    let mut redis = RedisTextClient::connect(ports[leader].port());
    assert_eq!(redis.run_command("SET lasting v EX 600"), "OK");
    for offset_ms in [24 * HOUR_MS, -24 * HOUR_MS] {
        clocks[leader].set_offset(offset_ms).expect("a temporary directory");
        let time = redis.run_command("TIME");
        let seconds = time[1..].split(',').next().and_then(|it| it.parse::<i64>().ok());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
        let ahead_ms = (seconds.expect("a time") - now.as_secs().cast_signed()) * 1_000;
        assert!((ahead_ms - offset_ms).abs() < HOUR_MS, "the node's clock is {ahead_ms} ms ahead");
        // Time goes on, at about its true rate.
        assert_eq!(redis.run_command("SET brief v PX 1200"), "OK");
        eventually("a key expires", || (redis.run_command("GET brief") == "nil").then_some(()));
        assert_eq!(redis.run_command("GET lasting"), "v");
    }
    cluster.assert_replicas_equal();
}
