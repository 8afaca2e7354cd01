//! Every way of reading reports current times, and none finds what another has found expired.

use tokio::time::sleep;

use super::nodes::with_nodes;
use super::order::key_of_each_shard;
use super::*;

#[test]
fn every_read_reports_the_time_that_is_left_now() {
    with_nodes(3, 6, async |nodes| {
        let [a, b, lease, ..] = key_of_each_shard(&nodes.ports[0].node);
        let stored = Instant::now();
        RespTestClient::connect(&nodes.ports[0]).run_inline(&format!("SET {lease} v PX 600000")).await;
        for (port, (mode, around)) in nodes.ports.iter().flat_map(|port| {
            [("PING", "MGET"), ("PING", "GET"), ("CLIENT CONSISTENCY LEASE", "ECHO"), ("READONLY", "ECHO")]
                .map(|it| (port, it))
        }) {
            let mut client = RespTestClient::connect(port);
            client.run_inline(mode).await;
            sleep(Duration::from_millis(700)).await;
            let around = if around == "MGET" { format!("MGET {a} {b}") } else { format!("{around} {a}") };
            let replies = client.run_inline(&format!("{around}\r\nPTTL {lease}\r\n{around}")).await;
            let left_ms: u128 = replies.split(' ').find_map(|word| word.strip_prefix(':')?.parse().ok()).unwrap();
            assert!((left_ms + stored.elapsed().as_millis()).abs_diff(600_000) <= 20, "{mode}, {around}: {left_ms}");
        }
    });
}

#[test]
fn what_a_transaction_across_shards_has_found_expired_stays_expired() {
    with_port(6, async |port| {
        let [key, other, ..] = key_of_each_shard(&port.node);
        let [mut client, mut at_hand] = [(); 2].map(|()| RespTestClient::connect(&port));
        // The state's own time alone decides what this one sees.
        at_hand.run_inline("READONLY").await;
        for ttl_ms in 30..50 {
            // The tick for the first deadline delays that for the second.
            client.run_inline(&format!("SET {{{key}}}first v PX {}\r\nSET {key} v PX {ttl_ms}", ttl_ms - 5)).await;
            while !client
                .run_inline(&format!("MULTI\r\nEXISTS {key}\r\nEXISTS {other}\r\nEXEC"))
                .await
                .ends_with(":0 :0")
            {
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(at_hand.run_inline(&format!("GET {key}")).await, "$-1");
        }
    });
}
