//! What clients of Redis Cluster see: groups of nodes that keep their slots.

use std::collections::BTreeSet;

use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_codec::types::{ShardId, Slot};
use steadfast_io::transport::exchange::ClientPorts;
use tokio::time::sleep;

use super::nodes::{PATIENCE, RedisTestNodes, with_nodes};
use super::*;

const KEYS: usize = 60;

impl RedisTestNodes {
    /// Has the nodes advertise their cluster ports, and returns the nodes of each group, its master first.
    async fn groups(&self) -> Vec<Vec<usize>> {
        for port in &self.ports {
            port.node.status().set_advertised_client_ports(ClientPorts { http: 7301, redis_cluster: Some(7601) });
        }
        let node = &self.ports[0].node;
        node.wait_for_regrouping(0).await;
        // Simulated time, in which the other nodes learn them.
        sleep(Duration::from_secs(1)).await;
        node.node_groups().groups.iter().map(|group| group.nodes.iter().map(|it| it.0 as usize - 1).collect()).collect()
    }

    /// Returns those of the keys `k0`, `k1` and so on that a node's group has.
    fn keys_of(&self, at: usize) -> BTreeSet<String> {
        let slots = self.cluster_ports[at].node.counted_slots();
        (0..KEYS).map(|number| format!("k{number}")).filter(|key| slots.has_key(key.as_bytes())).collect()
    }

    async fn fill(&self) {
        self.ask(0, &(0..KEYS).map(|number| format!("SET k{number} v\r\n")).collect::<String>()).await;
    }

    async fn change(&self, request: MembershipChangeRequest) {
        let admin = self.ports[0].node.admin();
        admin.begin_membership_change(&request, "test", None, Instant::now() + PATIENCE).await.expect("it may begin");
        while admin.membership_operations().iter().any(|it| it.record.ended.is_none()) {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the keys in the rest of a scan.
    async fn scan_from(&self, at: usize, mut cursor: String) -> Vec<String> {
        let mut keys = Vec::new();
        loop {
            let page = self.ask_cluster_port(at, &format!("SCAN {cursor} COUNT 7")).await;
            keys.extend(keys_in(&page));
            cursor = page.split(' ').nth(2).expect("it has a cursor").to_owned();
            if cursor == "0" {
                return keys;
            }
        }
    }

    /// Checks that each way to ask a node about all keys gives those of its group, once.
    async fn assert_covers_its_group(&self, at: usize) {
        let expected = Vec::from_iter(self.keys_of(at));
        assert_eq!(self.ask_cluster_port(at, "DBSIZE").await, format!(":{}", expected.len()));
        assert_eq!(keys_in(&self.ask_cluster_port(at, "KEYS *").await), expected);
        let mut scanned = self.scan_from(at, "0".to_owned()).await;
        scanned.sort();
        assert_eq!(scanned, expected);
        let drawn = keys_in(&self.ask_cluster_port(at, &["RANDOMKEY"; 20].join("\r\n")).await);
        assert!(drawn.len() == 20 && drawn.iter().all(|key| expected.contains(key)), "{drawn:?}");
        let streamed =
            self.cluster_ports[at].node.keys().stream_keys(Default::default(), "*".into(), Instant::now() + PATIENCE);
        let page = streamed.await.expect("it is open").next_page().await.expect("it is read");
        assert_eq!(page.len(), expected.len() + 2, "the keys lie between a beginning and an end");
    }
}

fn keys_in(reply: &str) -> Vec<String> {
    reply.split(' ').filter(|word| word.starts_with('k')).map(str::to_owned).collect()
}

#[test]
fn three_nodes_are_one_group_whose_map_outlasts_leaders_and_splits() {
    with_nodes(3, 2, async |nodes| {
        let master = nodes.groups().await[0][0];
        let slots = nodes.ask_cluster_port(0, "CLUSTER SLOTS").await;
        assert!(slots.starts_with(&format!("*1 *5 :0 :16383 *4 $2 m{master} :7601 ")), "{slots}");
        assert_eq!(nodes.ask_cluster_port(0, "CLUSTER SHARDS").await.matches(" replica ").count(), 2);
        let id = nodes.ask_cluster_port(master, "CLUSTER MYID").await.replace("$40 ", "");
        assert_eq!(nodes.ask_cluster_port(master, "CLUSTER NODES").await.matches(&format!(" slave {id} ")).count(), 2);
        assert!(nodes.ask_cluster_port(0, &format!("CLUSTER REPLICAS {id}")).await.starts_with("*2 "));
        assert!(nodes.ask_cluster_port(master, "ROLE").await.starts_with("*3 $6 master :0 *2 "));
        let replica = (master + 1) % 3;
        assert_eq!(
            nodes.ask_cluster_port(replica, "ROLE").await,
            format!("*5 $5 slave $2 m{master} :7601 $9 connected :0")
        );
        assert!(nodes.ask_cluster_port(replica, "HELLO").await.contains(" role $7 replica "));
        let info = nodes.ask_cluster_port(replica, "INFO replication").await;
        assert!(info.contains(&format!(" role:slave master_host:m{master} ")), "{info}");

        nodes.transfer_all(replica).await;
        nodes.change(MembershipChangeRequest::Split { shard: ShardId(1) }).await;
        for at in 0..3 {
            nodes.fill().await;
            assert_eq!(nodes.ask_cluster_port(at, "CLUSTER SLOTS").await, slots);
            nodes.assert_covers_its_group(at).await;
            assert_eq!(nodes.ask_cluster_port(at, "INCR a\r\nINCR b\r\nFLUSHALL").await, ":1 :1 +OK");
            assert_eq!(nodes.ask(0, "DBSIZE").await, ":0");
        }
    });
}

#[test]
fn a_master_that_is_cut_off_sends_its_clients_away_and_returns_as_a_replica_that_serves() {
    with_nodes(3, 2, async |nodes| {
        let old = nodes.groups().await[0][0];
        let (mut client, other) = (RespTestClient::connect(&nodes.cluster_ports[old]), (old + 1) % 3);
        assert_eq!(client.run_inline("SET a 1").await, "+OK");
        nodes.cut_off(old);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(client.read_to_end().await, "");
        for at in [old, other] {
            let slots = nodes.ask_cluster_port(at, "CLUSTER SLOTS").await;
            assert!(!slots.contains(&format!(":16383 *4 $2 m{old} ")), "{slots}");
        }
        for (at, state) in [(old, "cluster_state:fail"), (other, "cluster_state:ok")] {
            assert!(nodes.ask_cluster_port(at, "CLUSTER INFO").await.contains(state));
        }
        assert!(nodes.ask_cluster_port(other, "CLUSTER SLOTS").await.starts_with("*1 *4 "));
        assert!(nodes.ask_cluster_port(other, "CLUSTER NODES").await.contains(" slave,fail "));
        let new = nodes.ports[other].node.node_groups().groups[0].nodes[0].0 as usize - 1;
        nodes.network.heal_all();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(nodes.groups().await[0][0], new);
        assert_eq!(nodes.ask_cluster_port(old, "INCR a\r\nDBSIZE").await, ":2 :1");
    });
}

#[test]
fn readonly_changes_nothing_at_a_master() {
    with_nodes(3, 1, async |nodes| {
        let master = nodes.groups().await[0][0];
        let mut client = RespTestClient::connect(&nodes.cluster_ports[master]);
        assert_eq!(client.run_inline("READONLY").await, "+OK");
        for count in 1..10 {
            // A follower learns of a commit after the client has.
            nodes.transfer_all((master + 1) % 3).await;
            assert_eq!(client.run_inline("INCR n").await, format!(":{count}"));
            assert_eq!(client.run_inline("GET n").await, format!("$1 {count}"));
        }
    });
}

#[test]
fn each_group_covers_exactly_its_slots_also_in_a_shard_that_has_those_of_another() {
    with_nodes(6, 2, async |nodes| {
        let groups = nodes.groups().await;
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3]);
        let (slots, [first, second]) = (nodes.ask_cluster_port(0, "CLUSTER SLOTS").await, [groups[0][0], groups[1][0]]);
        nodes.fill().await;
        let page = nodes.ask_cluster_port(first, "SCAN 0 COUNT 3").await;
        nodes.assert_covers_its_group(first).await;

        nodes.change(MembershipChangeRequest::Merge { shards: [ShardId(1), ShardId(2)] }).await;
        assert_eq!(nodes.ask_cluster_port(0, "CLUSTER SLOTS").await, slots);
        let rest = nodes.scan_from(groups[0][1], page.split(' ').nth(2).unwrap().to_owned()).await;
        assert_eq!(keys_in(&page).into_iter().chain(rest).collect::<BTreeSet<_>>(), nodes.keys_of(first));
        let mut estimated = 0;
        for group in &groups {
            nodes.assert_covers_its_group(group[0]).await;
            nodes.assert_covers_its_group(group[2]).await;
            let info = nodes.ask_cluster_port(group[0], "INFO keyspace").await;
            estimated += info.split_once("db0:keys=").unwrap().1.split(',').next().unwrap().parse::<usize>().unwrap();
        }
        assert_eq!(estimated, KEYS);
        assert_eq!(nodes.ask_cluster_port(first, "FLUSHALL\r\nDBSIZE\r\nRANDOMKEY").await, "+OK :0 $-1");
        assert_eq!(BTreeSet::from_iter(keys_in(&nodes.ask(0, "KEYS *").await)), nodes.keys_of(second));
    });
}

#[test]
fn a_script_covers_only_its_group_in_a_shard_that_has_all_slots() {
    with_nodes(6, 2, async |nodes| {
        let groups = nodes.groups().await;
        let [first, second] = [groups[0][0], groups[1][0]];
        nodes.change(MembershipChangeRequest::Merge { shards: [ShardId(1), ShardId(2)] }).await;
        nodes.fill().await;
        let call = async |at: usize, words: &str| {
            nodes.ask_cluster_port(at, &format!("EVAL \"return redis.call({words})\" 0")).await
        };
        for at in [first, second] {
            let expected = Vec::from_iter(nodes.keys_of(at));
            assert_eq!(call(at, "'DBSIZE'").await, format!(":{}", expected.len()));
            assert_eq!(keys_in(&call(at, "'KEYS', '*'").await), expected);
            assert_eq!(keys_in(&call(at, "'SCAN', 0, 'COUNT', 100").await), expected);
            assert!(expected.contains(&keys_in(&call(at, "'RANDOMKEY'").await)[0]));
        }
        assert!(call(first, "'SWAPDB', 0, 1").await.contains("SWAPDB is not allowed"));
        assert_eq!(call(first, "'FLUSHALL'").await, "+OK");
        assert_eq!(call(first, "'RANDOMKEY'").await, "$-1");
        assert_eq!(BTreeSet::from_iter(keys_in(&nodes.ask(0, "KEYS *").await)), nodes.keys_of(second));
    });
}

#[test]
fn only_the_slots_of_another_group_are_redirected() {
    with_nodes(6, 2, async |nodes| {
        let groups = nodes.groups().await;
        let key = nodes.keys_of(groups[0][0]).pop_first().unwrap();
        let moved = format!("-MOVED {} m{}:7601", Slot::for_key_bytes(key.as_bytes()).number(), groups[0][0]);
        for (count, at) in (1..).zip(&groups[0]) {
            assert_eq!(nodes.ask_cluster_port(*at, &format!("INCR {key}")).await, format!(":{count}"));
        }
        for at in groups[1].iter().copied() {
            for command in [
                "INCR KEY",
                "GET KEY",
                "WATCH KEY",
                "BLPOP KEY 0",
                "SSUBSCRIBE KEY",
                "SPUBLISH KEY 1",
                "EVAL return 1 KEY",
            ] {
                assert_eq!(nodes.ask_cluster_port(at, &command.replace("KEY", &key)).await, moved, "{command}");
            }
            let queued = nodes.ask_cluster_port(at, &format!("MULTI\r\nINCR {key}\r\nEXEC")).await;
            assert!(queued.starts_with(&format!("+OK {moved} -EXECABORT ")), "{queued}");
        }
        for at in 0..6 {
            assert_eq!(nodes.ask_cluster_port(at, "EVAL return(1) 0").await, ":1");
        }
    });
}

#[test]
fn each_master_notifies_of_its_own_keys_and_the_plain_port_of_all() {
    with_nodes(6, 2, async |nodes| {
        let masters: Vec<_> = nodes.groups().await.iter().map(|group| group[0]).collect();
        nodes.ask(0, "CONFIG SET notify-keyspace-events E$").await;
        let ports = [&nodes.cluster_ports[masters[0]], &nodes.cluster_ports[masters[1]], &nodes.ports[masters[0]]];
        let mut listeners = ports.map(RespTestClient::connect);
        for listener in &mut listeners {
            listener.send("SUBSCRIBE __keyevent@0__:set\r\n").await;
            listener.read_until(":1").await;
        }
        nodes.fill().await;
        sleep(Duration::from_secs(2)).await;
        let mut heard = Vec::new();
        for listener in &mut listeners {
            listener.send("PING end\r\n").await;
            let text = listener.read_until("end").await;
            heard.push(text.split_whitespace().filter(|word| word.starts_with('k')).count());
        }
        assert_eq!(heard, [nodes.keys_of(masters[0]).len(), nodes.keys_of(masters[1]).len(), KEYS]);
    });
}

#[test]
fn after_a_regrouping_replicas_redirect_and_end_their_shard_subscriptions() {
    with_nodes(6, 2, async |nodes| {
        let groups = nodes.groups().await;
        let mut clients = Vec::new();
        for (at, port) in nodes.cluster_ports.iter().enumerate() {
            let ([mut writer, mut listener], key) =
                ([port, port].map(RespTestClient::connect), nodes.keys_of(at).pop_first().unwrap());
            assert_eq!(writer.run_inline(&format!("SET {key} 1")).await, "+OK");
            listener.send(format!("SSUBSCRIBE {key}\r\n")).await;
            listener.read_until(":1").await;
            clients.push((writer, listener, key));
        }
        let leaving = groups.concat().into_iter().rfind(|at| *at != 0).unwrap();
        nodes.change(MembershipChangeRequest::Remove { node: nodes.ports[leaving].node.id() }).await;
        nodes.ports[0].node.wait_for_regrouping(1).await;
        let [group] = &nodes.groups().await[..] else { panic!("five nodes are one group") };
        for at in group.iter().copied() {
            let (writer, listener, key) = &mut clients[at];
            let written = writer.run_inline(&format!("SET {key} 2")).await;
            assert_eq!(nodes.ask_cluster_port(at, &format!("SET {key} 3")).await, written, "on a new connection");
            if at == group[0] {
                assert_eq!(written, "+OK");
                assert_eq!(nodes.ask_cluster_port(at, &format!("SPUBLISH {key} 1")).await, ":1");
            } else {
                assert!(
                    written.starts_with("-MOVED ") && written.ends_with(&format!(" m{}:7601", group[0])),
                    "{written}"
                );
                assert!(listener.read_until(":0").await.contains(" sunsubscribe "));
            }
        }
    });
}

#[test]
fn a_master_that_leaves_ends_its_shard_subscriptions_and_a_node_that_stays_does_not() {
    with_nodes(5, 2, async |nodes| {
        nodes.groups().await;
        let remove = async |at: usize| {
            nodes.change(MembershipChangeRequest::Remove { node: nodes.ports[at].node.id() }).await;
        };
        remove(1).await;
        let master = nodes.groups().await[0][0];
        let mut listeners = [master, 0].map(|at| RespTestClient::connect(&nodes.cluster_ports[at]));
        assert_eq!(listeners[1].run_inline("READONLY").await, "+OK");
        for listener in &mut listeners {
            listener.send("SSUBSCRIBE news\r\n").await;
            listener.read_until(":1").await;
        }
        // A departure without data would end before the group has another master.
        nodes.disks.iter().for_each(|disk| disk.set_sync_latency(Duration::from_millis(100)));
        remove(master).await;
        assert_eq!(nodes.ports[0].node.regroupings(), 1);
        assert!(listeners[0].read_until(":0").await.contains(" sunsubscribe "));
        nodes.ask(0, "SPUBLISH news end").await;
        assert!(!listeners[1].read_until("end").await.contains(" sunsubscribe "));
    });
}

#[test]
fn keys_must_share_a_slot_and_only_a_lone_group_offers_all_keys_to_scripts() {
    for count in [3, 6] {
        with_nodes(count, 2, async |nodes| {
            let groups = nodes.groups().await;
            let has_a = |at: &usize| nodes.cluster_ports[*at].node.counted_slots().has_key(b"a");
            let at = groups.iter().map(|group| group[0]).find(has_a).unwrap();
            let ask = async |commands: &str| nodes.ask_cluster_port(at, commands).await;
            for command in ["MSET a 1 b 2", "MGET a b", "RENAME a b", "BLPOP a b 0", "EVAL \"return 1\" 2 a b"] {
                assert_eq!(ask(command).await, "-CROSSSLOT Keys in request don't hash to the same slot");
            }
            assert!(ask("MULTI\r\nSET a 1\r\nSET {a}x 1\r\nSET d 1\r\nEXEC").await.contains("-CROSSSLOT"));
            let undeclared = ask("EVAL \"return redis.call('SET', 'b', 1)\" 1 a").await;
            let in_script = ask("EVAL \"return redis.call('KEYS', '*')\" 0").await;
            let in_transaction = ask("MULTI\r\nFLUSHALL\r\nEXEC").await;
            if groups.len() == 1 {
                assert_eq!([undeclared, in_script, in_transaction], ["+OK", "*1 $1 b", "+OK +QUEUED *1 +OK"]);
            } else {
                assert!(
                    undeclared.starts_with("-ERR Script attempted to access a key in another slot"),
                    "{undeclared}"
                );
                assert!(in_script.starts_with("-ERR") && in_script.contains("to the port of --redis"), "{in_script}");
                assert!(in_transaction.contains("without MULTI -EXECABORT"), "{in_transaction}");
            }
            assert_eq!(ask("MULTI\r\nDBSIZE\r\nEXEC").await, "+OK +QUEUED *1 :0");
        });
    }
}

#[test]
fn until_groups_are_recorded_leaders_are_masters_and_a_flush_misses_nothing() {
    // No node advertises the port, so no groups are recorded, as during an upgrade.
    with_nodes(3, 3, async |nodes| {
        let ask = async |at: usize, commands: &str| nodes.ask_cluster_port(at, commands).await;
        assert_eq!(ask(0, "SET a 1\r\nSET b 1\r\nSET c 1").await, "+OK +OK +OK");
        assert_eq!(nodes.ports[0].node.node_groups().groups.len(), 3);
        for at in 0..3 {
            assert_eq!(ask(at, "DBSIZE\r\nSCAN 0").await, ":1 *2 $1 0 *3 $1 b $1 c $1 a");
        }
        assert_eq!(ask(0, "FLUSHALL\r\nSCAN 0").await, "+OK *2 $1 0 *0");
    });
}

#[test]
fn the_count_of_expired_keys_outlasts_a_split() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "SET a 1 PX 50\r\nSET b 1 PX 50").await;
        sleep(Duration::from_secs(2)).await;
        nodes.ask(0, "CONFIG RESETSTAT").await;
        nodes.change(MembershipChangeRequest::Split { shard: ShardId(1) }).await;
        // Simulated time, in which the parent's replicas close.
        sleep(PATIENCE).await;
        nodes.ask(0, "SET c 1 PX 50").await;
        sleep(Duration::from_secs(2)).await;
        for (at, line) in [(0, " expired_keys:1 "), (1, " expired_keys:3 ")] {
            let info = nodes.ask(at, "INFO stats").await;
            assert!(info.contains(line), "{line} in {info}");
        }
    });
}
