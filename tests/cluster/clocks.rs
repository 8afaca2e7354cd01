//! Nodes whose wall clocks are wrong, by libfaketime.

use std::time::{SystemTime, UNIX_EPOCH};

use steadfast_jepsen::Clock;

use crate::eventually;
use crate::harness::{Cluster, STEADY};
use crate::process::{Process, free};
use crate::redis::Redis;

const HOUR_MS: i64 = 3_600_000;

#[test]
#[ignore = "needs libfaketime: apt-get install faketime"]
fn a_leader_whose_clock_jumps_ahead_expires_no_key() {
    let (mut clocks, ports) = (Vec::new(), [free(), free(), free()]);
    let cluster = Cluster::start_with(|root| {
        let nodes = ports.iter().enumerate().map(|(index, port)| {
            let mut node = Process::new(root, &format!("n{}", index + 1), STEADY);
            let clock = Clock::new(node.data.with_extension("clock")).expect("libfaketime");
            node.environment.extend(clock.environment());
            node.environment.push(("STEADFAST_REDIS", port.to_string().into()));
            clocks.push(clock);
            node
        });
        nodes.collect()
    });
    clocks.iter_mut().zip(&cluster.nodes).for_each(|(clock, node)| clock.adopt(node.pid()));
    let cluster = cluster.founded(1);
    let leader = cluster.leader();
    let mut redis = Redis::connect(ports[leader].port());
    assert_eq!(redis.ask("SET lasting v EX 600"), "OK");
    for offset_ms in [24 * HOUR_MS, -24 * HOUR_MS] {
        clocks[leader].set(offset_ms).expect("a temporary directory");
        let time = redis.ask("TIME");
        let seconds = time[1..].split(',').next().and_then(|it| it.parse::<i64>().ok());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
        let ahead_ms = (seconds.expect("a time") - now.as_secs().cast_signed()) * 1_000;
        assert!((ahead_ms - offset_ms).abs() < HOUR_MS, "the node's clock is {ahead_ms} ms ahead");
        // Time goes on, at about its true rate.
        assert_eq!(redis.ask("SET brief v PX 1200"), "OK");
        eventually("a key expires", || (redis.ask("GET brief") == "nil").then_some(()));
        assert_eq!(redis.ask("GET lasting"), "v");
    }
    cluster.check_equal();
}
