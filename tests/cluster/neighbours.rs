//! What one client does by default costs another neither its data nor its messages.

use std::thread;

use crate::harness::{ProcessCluster, STEADY};
use crate::memcached::exchange;
use crate::process::free_address;
use crate::redis::{RedisTextClient, open_redis_ports};
use crate::shell::expect;

#[test]
#[ignore = "slow"]
fn a_flush_of_memcached_spares_other_keys_also_after_a_restore_or_an_import() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let port = free_address();
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_flags(&["--memcached", &port.to_string()]);
    cluster.wait_ready();
    expect(&cluster, 0, "steadfast do RPUSH jobs 1 && steadfast put lock mine", (0, ""));
    assert_eq!(exchange(port, "ms page 1|v|ms pickled 1 F1|v|"), "HD|HD|");
    expect(&cluster, 0, "steadfast export -f export && steadfast backup -f backup", (0, ""));
    for reload in ["true", "steadfast import export", "steadfast restore backup --prefix p --yes"] {
        expect(&cluster, 0, &format!("{reload} && steadfast list -o raw | xargs"), (0, "jobs lock page pickled\n"));
        assert_eq!(exchange(port, "flush_all|"), "OK|");
        expect(&cluster, 0, "steadfast list -o raw | xargs", (0, "jobs lock\n"));
    }
}

#[test]
#[ignore = "slow"]
fn the_keys_of_an_export_get_no_default_ttl_but_those_of_a_table_do() {
    let cluster = ProcessCluster::bootstrap_shards(STEADY, 2);
    let fill =
        "steadfast put a:1 v && steadfast do HSET a:2 f v && steadfast export -f export && steadfast del a:1 a:2";
    expect(&cluster, 0, &format!("{fill} && steadfast namespace set a --prefix a: --default-ttl 1h"), (0, ""));
    expect(&cluster, 0, "steadfast import export && printf 'key,value\\na:3,v\\n' | steadfast import -", (0, ""));
    let ttls = "for key in 1 2 3; do steadfast do TTL a:$key; done | xargs";
    expect(&cluster, 0, ttls, (0, "-1 -1 3"));
}

#[test]
#[ignore = "slow"]
fn the_messages_of_scripts_and_transactions_come_in_the_order_of_their_writes() {
    const EACH: usize = 100;
    const SCRIPT: &str = "EVAL return(redis.call(ARGV[1],KEYS[1],redis.call(ARGV[2],KEYS[1]))) 1 chat PUBLISH INCR";
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let ports = open_redis_ports(&mut cluster);
    let mut subscriber = RedisTextClient::connect(ports[0]);
    subscriber.run_command("SUBSCRIBE chat");
    let publish = |port| {
        let mut client = RedisTextClient::connect(port);
        let mut expected = Vec::new();
        for round in 0..EACH {
            client.run_command(SCRIPT);
            client.send(&format!("MULTI\r\nINCR chat\r\nPUBLISH chat {port}:{round}\r\nEXEC\r\n"));
            let reply = (0..4).map(|_| client.read_reply()).last().expect("there are four");
            let number = reply.split(|it: char| !it.is_ascii_digit()).find_map(|it| it.parse::<usize>().ok());
            expected.push((number.expect(&reply), format!("{port}:{round}")));
        }
        expected
    };
    let of_transactions = thread::scope(|scope| {
        let publishers = ports.map(|port| scope.spawn(move || publish(port)));
        std::collections::BTreeMap::from_iter(publishers.into_iter().flat_map(|it| it.join().expect("it publishes")))
    });
    for number in 1..=2 * EACH * ports.len() {
        let (message, expected) = (subscriber.read_reply(), of_transactions.get(&number).cloned());
        let payload = message.trim_end_matches(']').rsplit(' ').next().unwrap_or_default().to_owned();
        assert_eq!(payload, expected.unwrap_or_else(|| number.to_string()), "{message}");
    }
}

#[test]
#[ignore = "slow"]
fn the_workers_of_queues_get_their_replies_after_an_outage() {
    let mut cluster = ProcessCluster::bootstrap_shards(STEADY, 1);
    let port = open_redis_ports(&mut cluster)[cluster.wait_for_leader()];
    let [mut patient, mut acknowledging] = [(); 2].map(|()| RedisTextClient::connect(port));
    patient.run_command("RPUSH jobs a b");
    patient.run_command("BLPOP jobs 400");
    let followers = cluster.followers();
    followers.iter().for_each(|it| cluster.nodes[*it].freeze());
    acknowledging.send("MULTI\r\nHDEL unacked a\r\nEXEC\r\n");
    thread::sleep(std::time::Duration::from_secs(9));
    patient.send("INCR done\r\n");
    thread::sleep(std::time::Duration::from_secs(5));
    followers.iter().for_each(|it| cluster.nodes[*it].thaw());
    assert_eq!(patient.read_reply(), "1");
    let replies = [(); 3].map(|()| acknowledging.read_reply());
    assert!(replies[2].contains('0') && !replies[2].contains("UNKNOWN"), "{replies:?}");
}
