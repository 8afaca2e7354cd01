//! Publish and subscribe between nodes, one of which dies, and a subscriber who never reads.

use crate::eventually;
use crate::harness::ProcessCluster;
use crate::redis::{RedisTextClient, open_redis_ports};

/// Starts a cluster whose nodes serve Redis clients, and returns their ports.
fn start_with_redis_ports() -> (ProcessCluster, [u16; 3]) {
    let mut cluster = ProcessCluster::bootstrap("");
    let ports = open_redis_ports(&mut cluster);
    (cluster, ports)
}

/// Subscribes at a node, and waits until `publisher`'s knows of so many subscribers.
fn subscribe(port: u16, publisher: &mut RedisTextClient, count: usize) -> RedisTextClient {
    let mut subscriber = RedisTextClient::connect(port);
    assert_eq!(subscriber.run_command("SUBSCRIBE news"), "[subscribe, news, 1]");
    eventually("the nodes are connected", || {
        (publisher.run_command("PUBSUB NUMSUB news") == format!("[news, {count}]")).then_some(())
    });
    subscriber
}

/// Publishes numbers, each to at most so many subscribers: a node on a busy machine may answer too late to count.
fn publish_numbers(publisher: &mut RedisTextClient, numbers: std::ops::Range<usize>, subscribers: usize) {
    let commands = numbers.clone().map(|n| format!("PUBLISH news {n}\r\n"));
    publisher.send(&commands.collect::<String>());
    // See exceptions.toml: uncounted-subscribers.
    numbers.for_each(|_| assert!((1..=subscribers).contains(&publisher.read_reply().parse().expect("a count"))));
}

fn expect_messages(subscriber: &mut RedisTextClient, numbers: std::ops::Range<usize>) {
    for number in numbers {
        assert_eq!(subscriber.read_reply(), format!("[message, news, {number}]"));
    }
}

#[test]
fn pubsub_messages_reach_subscribers_at_every_node_once() {
    let (mut cluster, ports) = start_with_redis_ports();
    let mut publisher = RedisTextClient::connect(ports[0]);
    let mut here = subscribe(ports[0], &mut publisher, 1);
    let mut lost = subscribe(ports[1], &mut publisher, 2);
    let mut other = subscribe(ports[2], &mut publisher, 3);
    publish_numbers(&mut publisher, 0..3_000, 3);
    for subscriber in [&mut here, &mut lost, &mut other] {
        expect_messages(subscriber, 0..3_000);
    }

    // A subscriber at a node that dies misses messages until it reconnects. No other subscriber does.
    cluster.nodes[1].kill();
    publish_numbers(&mut publisher, 3_000..4_000, 2);
    cluster.nodes[1].start_with_flags(&["--redis", &format!("127.0.0.1:{}", ports[1])]);
    cluster.wait_ready();
    let mut back = subscribe(ports[1], &mut publisher, 3);
    publish_numbers(&mut publisher, 4_000..5_000, 3);
    expect_messages(&mut back, 4_000..5_000);
    expect_messages(&mut here, 3_000..5_000);
    expect_messages(&mut other, 3_000..5_000);
}

#[test]
#[ignore = "slow"]
fn a_subscriber_that_never_reads_is_disconnected_and_delays_nobody() {
    let (cluster, ports) = start_with_redis_ports();
    let mut publisher = RedisTextClient::connect(ports[0]);
    let mut reader = subscribe(ports[1], &mut publisher, 1);
    let _silent = subscribe(ports[1], &mut publisher, 2);
    // Not from the first reading, nor by the kernel's peak: those include what the node's start has freed.
    let (mut lowest_bytes, mut grown_bytes) = (u64::MAX, 0);
    let payload = "x".repeat(1 << 20);
    let message = format!("*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$1048576\r\n{payload}\r\n");
    for _ in 0..150 {
        publisher.send(&message);
        assert!(publisher.read_reply().parse::<usize>().expect("a count") <= 2);
        assert_eq!(reader.read_reply(), format!("[message, news, {payload}]"));
        let resident_bytes = cluster.nodes[1].memory_bytes("VmRSS");
        lowest_bytes = lowest_bytes.min(resident_bytes);
        grown_bytes = grown_bytes.max(resident_bytes - lowest_bytes);
    }
    assert_eq!(publisher.run_command("PUBSUB NUMSUB news"), "[news, 1]");
    assert!(grown_bytes < 100 << 20, "{grown_bytes}");
}
