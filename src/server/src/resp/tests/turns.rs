//! The order in which clients that are blocked at different nodes get their items.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::nodes::{PATIENCE, RedisTestNodes, with_nodes};
use super::pops::send_and_wait_until_blocked;
use super::*;
use crate::http::in_memory::HttpTestConnection;

/// Clients that arrive further apart than this are served in order.
const APART: Duration = Duration::from_millis(50);

impl RedisTestNodes {
    async fn block(&self, at: usize, command: &str) -> RespTestClient {
        let mut client = RespTestClient::connect(&self.ports[at]);
        send_and_wait_until_blocked(&self.ports[at], &mut client, command).await;
        sleep(APART).await;
        client
    }
}

async fn expect_item(client: &mut RespTestClient, item: usize) {
    let item = format!("item{item}");
    assert!(timeout(PATIENCE, client.read_until(&item)).await.is_ok(), "another client has got {item}");
}

#[test]
fn clients_at_any_nodes_get_items_in_the_order_of_their_arrival() {
    let mut random = StdRng::seed_from_u64(steadfast_sim::test_seed());
    with_nodes(4, 2, async |nodes| {
        nodes.network.set_latency(Duration::from_micros(100), Duration::from_millis(5));
        let (mut waiting, mut pushed) = (std::collections::VecDeque::new(), 0);
        for _ in 0..120 {
            sleep(APART).await;
            let at = random.random_range(0..4);
            match random.random_range(0..10) {
                0 if !waiting.is_empty() => drop(waiting.remove(random.random_range(0..waiting.len()))),
                1..5 if !waiting.is_empty() => {
                    pushed += 1;
                    assert_eq!(nodes.ask(at, &format!("RPUSH q item{pushed}")).await, ":1");
                    expect_item(&mut waiting.pop_front().unwrap(), pushed).await;
                }
                _ => {
                    let commands = ["BLPOP q 0", "BRPOP other q 0", "BLMOVE q taken LEFT LEFT 0"];
                    waiting.push_back(nodes.block(at, commands[random.random_range(0..3)]).await);
                }
            }
        }
    });
}

#[test]
fn a_count_that_is_older_than_the_first_pop_lets_the_third_client_overtake_nobody() {
    const MS: Duration = Duration::from_millis(1);
    with_nodes(4, 1, async |nodes| {
        let route = nodes.ports[0].node.status().first_shard_route().unwrap();
        let replicas: Vec<_> = route.replicas.iter().map(|node| node.0 as usize - 1).collect();
        let leader = nodes.leader(replicas[0]);
        let followers: Vec<_> = replicas.iter().copied().filter(|at| *at != leader).collect();
        let outsider = (0..4).find(|at| !replicas.contains(at)).unwrap();
        nodes.network.set_latency(2 * MS, 2 * MS);
        let delay =
            |to: usize, ms: u32| nodes.network.set_link_delay(&format!("m{leader}"), &format!("m{to}"), ms * MS);
        // The third client's replica lags. Or its node has none and polls, so the push comes at each phase of that.
        for (second_at, third_at, phases) in [(outsider, followers[1], 1_u32), (followers[1], outsider, 15)] {
            delay(second_at, 100);
            delay(third_at, 30);
            for phase in 0..phases {
                let mut first = nodes.block(followers[0], "BLPOP q 0").await;
                let mut second = nodes.block(second_at, "BLPOP q 0").await;
                let third = nodes.block(third_at, "BLPOP q 0").await;
                sleep(6 * phase * MS).await;
                assert_eq!(nodes.ask(leader, "RPUSH q item1 item1").await, ":2");
                expect_item(&mut first, 1).await;
                expect_item(&mut second, 1).await;
                drop(third);
                sleep(4 * APART).await;
            }
        }
    });
}

#[test]
fn a_pop_behind_a_push_leaves_the_item_to_a_client_that_waits_at_another_node() {
    with_nodes(3, 1, async |nodes| {
        for (item, (waits_at, pushes_at)) in [(0, 1), (1, 2), (2, 0), (1, 1)].into_iter().enumerate() {
            let mut waiting = nodes.block(waits_at, "BLPOP q 0").await;
            assert_eq!(nodes.ask(pushes_at, &format!("RPUSH q item{item}\r\nLPOP q")).await, ":1 $-1");
            expect_item(&mut waiting, item).await;
        }
    });
}

// See Known faults: a pop asks whether an item awaits a blocked client only before its node sends it.
#[test]
#[should_panic(expected = "a pop has taken a blocked client's item")]
fn known_fault_a_pop_that_is_on_its_way_takes_the_item_of_a_blocked_client() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let far = (leader + 1) % 3;
        nodes.network.set_link_delay(&format!("m{far}"), &format!("m{leader}"), 4 * APART);
        let _waiting = nodes.block(far, "BLPOP q 0").await;
        sleep(16 * APART).await;
        // The pop finds the list empty after one delay, and reaches the leader after two.
        let push = async {
            sleep(6 * APART).await;
            nodes.ask(leader, "RPUSH q item1").await
        };
        let (popped, pushed) = tokio::join!(nodes.ask(far, "LPOP q"), push);
        assert_eq!(pushed, ":1");
        assert_eq!(popped, "$-1", "a pop has taken a blocked client's item");
    });
}

// See Known faults: each node sends the pops of its own clients as soon as there are items enough.
#[test]
#[should_panic(expected = "the first client has got a later item")]
fn known_fault_clients_of_different_nodes_take_the_items_of_one_push_in_any_order() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let slow = (leader + 1) % 3;
        nodes.network.set_link_delay(&format!("m{leader}"), &format!("m{slow}"), APART);
        let mut first = nodes.block(slow, "BLPOP q 0").await;
        sleep(4 * APART).await;
        let _second = nodes.block(leader, "BLPOP q 0").await;
        assert_eq!(nodes.ask(leader, "RPUSH q item1 item2").await, ":2");
        sleep(16 * APART).await;
        let reply = first.pushes().await;
        assert!(reply.contains("item"), "{reply}");
        assert!(reply.ends_with("item1"), "the first client has got a later item");
    });
}

#[test]
fn a_client_of_several_keys_leaves_an_item_to_an_earlier_client() {
    with_nodes(3, 1, async |nodes| {
        for (first_at, second_at) in [(0, 0), (0, 1), (1, 2), (2, 0)] {
            for (high, low) in [("a", "b"), ("b", "a")] {
                let mut first = nodes.block(first_at, &format!("BLPOP {high} 0")).await;
                let mut second = nodes.block(second_at, &format!("BLPOP {high} {low} 0")).await;
                nodes.ask(0, &format!("MULTI\r\nRPUSH {low} item2\r\nRPUSH {high} item1\r\nEXEC")).await;
                expect_item(&mut first, 1).await;
                expect_item(&mut second, 2).await;
                sleep(APART).await;
            }
        }
    });
}

#[test]
fn clients_whose_turns_are_on_different_keys_pop_in_order() {
    with_nodes(3, 1, async |nodes| {
        for at in 0..3 {
            for [one, other] in [["a", "b"], ["b", "a"]] {
                let mut first = nodes.block(at, "BLMPOP 0 2 a b LEFT").await;
                let mut second = nodes.block(at, "BLMPOP 0 2 a b LEFT COUNT 10").await;
                let push = |key: &str| format!("RPUSH {key} {}", if key == "a" { "item1 item2" } else { "item3" });
                nodes.ask(0, &format!("MULTI\r\n{}\r\n{}\r\nEXEC", push(one), push(other))).await;
                expect_item(&mut first, 1).await;
                expect_item(&mut second, 2).await;
                assert_eq!(nodes.ask(0, "DEL b").await, ":1");
            }
        }
    });
}

// See Known faults: a client that its first key wakes pops at once, and any other reads its other shards first.
#[test]
#[should_panic(expected = "another client has got item1")]
fn known_fault_clients_whose_keys_are_in_several_shards_overtake_each_other() {
    with_nodes(3, 2, async |nodes| {
        nodes.network.set_latency(Duration::from_micros(100), Duration::from_millis(5));
        // Either shard may be the first to apply the pushes, and so to give a turn.
        for at in (0..3).cycle().take(12) {
            for (high, low) in [("a", "b"), ("b", "a")] {
                let mut first = nodes.block(at, &format!("BLMPOP 0 2 {high} {low} LEFT")).await;
                let mut second = nodes.block(at, &format!("BLMPOP 0 2 {high} {low} LEFT COUNT 10")).await;
                nodes.ask(0, &format!("MULTI\r\nRPUSH {high} item1 item2\r\nRPUSH {low} item3\r\nEXEC")).await;
                expect_item(&mut first, 1).await;
                expect_item(&mut second, 2).await;
                assert_eq!(nodes.ask(0, &format!("DEL {low}")).await, ":1");
            }
        }
    });
}

#[test]
fn an_http_request_leaves_the_item_to_a_blocked_client() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let slow = (leader + 1) % 3;
        nodes.network.set_link_delay(&format!("m{leader}"), &format!("m{slow}"), APART);
        let requests = [("POST /v1/command", r#"["LPOP", "q"]"#), ("DELETE /v1/kv/q", "")];
        for (item, (line, body)) in requests.into_iter().enumerate() {
            let mut waiting = nodes.block(slow, "BLPOP q 0").await;
            sleep(4 * APART).await;
            HttpTestConnection::run_without_login(nodes.ports[leader].node.clone(), async |http| {
                assert_eq!(nodes.ask(leader, &format!("RPUSH q item{item}")).await, ":1");
                assert!(http.send_request(None, line, body).await.status().is_success());
            })
            .await;
            expect_item(&mut waiting, item).await;
        }
    });
}

/// Pushes an item for a client behind a slow link, and returns what a script pops at once.
async fn pop_by_script_behind_a_push(nodes: &RedisTestNodes, key_count: usize) -> String {
    let leader = nodes.leader(0);
    let slow = (leader + 1) % 3;
    nodes.network.set_link_delay(&format!("m{leader}"), &format!("m{slow}"), APART);
    let _waiting = nodes.block(slow, "BLPOP q 0").await;
    sleep(4 * APART).await;
    assert_eq!(nodes.ask(leader, "RPUSH q item1").await, ":1");
    nodes.ask(leader, &format!("EVAL \"return redis.call('LPOP', 'q')\" {key_count} q")).await
}

#[test]
fn a_script_leaves_the_item_of_a_declared_key_to_a_blocked_client() {
    with_nodes(3, 1, async |nodes| assert_eq!(pop_by_script_behind_a_push(&nodes, 1).await, "$-1"));
}

#[test]
fn a_script_leaves_the_item_of_an_undeclared_key_to_a_blocked_client() {
    for shards in [1, 3] {
        with_nodes(3, shards, async |nodes| assert_eq!(pop_by_script_behind_a_push(&nodes, 0).await, "$-1"));
    }
}

#[test]
fn a_script_leaves_an_item_that_its_pipeline_has_pushed_but_not_one_of_its_own() {
    with_nodes(3, 1, async |nodes| {
        let mut waiting = nodes.block(1, "BLPOP q 0").await;
        let own = "EVAL \"redis.call('RPUSH', 'q', 'own') return redis.call('LPOP', 'q')\" 0";
        assert_eq!(nodes.ask(0, own).await, "$3 own");
        assert_eq!(nodes.ask(0, "RPUSH q item1\r\nEVAL \"return redis.call('LPOP', 'q')\" 0").await, ":1 $-1");
        expect_item(&mut waiting, 1).await;
    });
}

#[test]
fn a_script_that_only_adds_waits_for_no_blocked_client() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let slow = (leader + 1) % 3;
        nodes.network.set_link_delay(&format!("m{leader}"), &format!("m{slow}"), 4 * APART);
        let _waiting = nodes.block(slow, "BLPOP q 0").await;
        sleep(16 * APART).await;
        for length in [":1", ":2"] {
            assert_eq!(nodes.ask(leader, "EVAL \"return redis.call('RPUSH', KEYS[1], 'job')\" 1 q").await, length);
        }
    });
}

#[test]
fn the_first_client_of_a_node_that_is_cut_off_holds_up_nobody() {
    with_nodes(3, 1, async |nodes| {
        let lost = nodes.leader(0);
        let (_first, mut second) =
            (nodes.block(lost, "BLPOP q 0").await, nodes.block((lost + 1) % 3, "BLPOP q 0").await);
        nodes.cut_off(lost);
        sleep(Duration::from_secs(3)).await;
        let pushed = Instant::now();
        assert_eq!(nodes.ask((lost + 2) % 3, "RPUSH q item1").await, ":1");
        expect_item(&mut second, 1).await;
        assert!(pushed.elapsed() < Duration::from_secs(1), "{:?}", pushed.elapsed());
    });
}

#[test]
fn a_client_of_a_frozen_node_is_waited_for_once_and_then_when_that_is_back() {
    for pop in ["EVAL \"return redis.call('LPOP', KEYS[1])\" 1 @", "LPOP @", "BLPOP @ 0"] {
        with_nodes(3, 1, async |nodes| {
            let leader = nodes.leader(0);
            let frozen = (leader + 1) % 3;
            let mut waiting = nodes.block(frozen, "BLPOP q other 0").await;
            nodes.cut_off(frozen);
            for (round, key) in ["q", "q", "other"].into_iter().enumerate() {
                assert_eq!(nodes.ask(leader, &format!("RPUSH {key} job")).await, ":1");
                let pushed = Instant::now();
                assert!(nodes.ask(leader, &pop.replace('@', key)).await.ends_with("job"));
                assert!(round == 0 || pushed.elapsed() < 5 * APART, "{pop} has waited again for {key}");
            }
            nodes.network.heal_all();
            sleep(Duration::from_secs(5)).await;
            assert_eq!(nodes.ask(nodes.leader(leader), "RPUSH q item1\r\nLPOP q").await, ":1 $-1");
            expect_item(&mut waiting, 1).await;
        });
    }
}

#[test]
fn a_script_that_gives_up_on_a_frozen_node_leaves_other_keys_to_their_clients() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let (frozen, healthy) = ((leader + 1) % 3, (leader + 2) % 3);
        let _frozen_client = nodes.block(frozen, "BLPOP q 0").await;
        let mut waiting = nodes.block(healthy, "BLPOP other 0").await;
        nodes.cut_off(frozen);
        assert_eq!(nodes.ask(leader, "RPUSH q job").await, ":1");
        let pop_both = "EVAL \"return {redis.call('LPOP', KEYS[1]), redis.call('LPOP', KEYS[2])}\" 2 q other";
        assert_eq!(nodes.ask(leader, pop_both).await, "*2 $3 job $-1");
        assert_eq!(nodes.ask(leader, "RPUSH other item1\r\nLPOP other").await, ":1 $-1");
        expect_item(&mut waiting, 1).await;
    });
}
