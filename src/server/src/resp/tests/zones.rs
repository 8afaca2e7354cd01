//! The commits and round trips that each kind of request waits for while nodes are far apart (decision 56).

use futures_util::future::join_all;
use steadfast_codec::types::{Database, ShardId};
use tokio::time::{sleep, timeout};

use super::nodes::{PATIENCE, RedisTestNodes, with_configured_nodes};
use super::*;

const MS: Duration = Duration::from_millis(1);
const TRIP_MS: u32 = 20;
const SYNC_MS: u32 = 7;
const COMMIT_MS: u32 = TRIP_MS + SYNC_MS;
/// The node that leads all shards, and another.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

const INCR_SCRIPT: &str = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 n";

fn with_zones(shards: u32, test: impl AsyncFnOnce(RedisTestNodes)) {
    with_zones_and_settings(shards, &NodeTuning::default(), test);
}

fn with_zones_and_settings(shards: u32, settings: &NodeTuning, test: impl AsyncFnOnce(RedisTestNodes)) {
    with_configured_nodes(3, shards, settings, async |nodes| {
        let leader = &nodes.ports[LEADER].node;
        for shard in (0..=shards).map(ShardId) {
            leader.admin().transfer_leader(shard, leader.id(), Instant::now() + PATIENCE).await.unwrap();
        }
        nodes.network.set_latency(TRIP_MS / 2 * MS, TRIP_MS / 2 * MS);
        nodes.disks.iter().for_each(|disk| disk.set_sync_latency(SYNC_MS * MS));
        test(nodes).await;
    });
}

/// Returns the least of a few measurements, in milliseconds, since the cluster's own entries may delay one.
async fn least_ms(mut measure: impl AsyncFnMut() -> Duration) -> u32 {
    let mut least = Duration::MAX;
    for _ in 0..4 {
        sleep(170 * MS).await;
        least = least.min(measure().await);
    }
    least.as_millis().try_into().unwrap()
}

impl RedisTestNodes {
    /// Sends commands that must succeed, after `delay_ms`. Returns how long their replies take.
    async fn time(&self, at: usize, delay_ms: u32, commands: &str) -> Duration {
        sleep(delay_ms * MS).await;
        let sent = Instant::now();
        let replies = self.ask(at, commands).await;
        assert!(!replies.split(' ').any(|it| it.starts_with('-')), "{commands}: {replies}");
        sent.elapsed()
    }

    /// Returns how long `second` takes at the leader, if it is sent `delay_ms` after `first`.
    async fn ms_behind(&self, first: &str, delay_ms: u32, second: &str) -> u32 {
        least_ms(async || tokio::join!(self.time(LEADER, 0, first), self.time(LEADER, delay_ms, second)).1).await
    }
}

#[test]
fn a_request_on_one_shard_takes_one_commit_or_one_round_trip() {
    with_zones(1, async |nodes| {
        let library = "#!lua name=l\\nredis.register_function('f', function(k) return redis.call('INCR', k[1]) end)";
        nodes.time(LEADER, 0, &format!("FUNCTION LOAD \"{library}\"\r\nRPUSH q 1 2 3 4 5 6 7 8")).await;
        let transaction = "MULTI\r\nINCR n\r\nSET k v\r\nEXEC\r\n";
        let forwarded_ms = COMMIT_MS + TRIP_MS;
        let (mut found, mut expected) = (Vec::new(), Vec::new());
        for (commands, at_leader_ms, at_follower_ms) in [
            ("GET k", TRIP_MS, TRIP_MS),
            ("CLIENT CONSISTENCY lease\r\nGET k", 0, TRIP_MS),
            ("SET k v", COMMIT_MS, forwarded_ms),
            (INCR_SCRIPT, COMMIT_MS, forwarded_ms),
            (transaction, COMMIT_MS, forwarded_ms),
            (&transaction.repeat(30), COMMIT_MS, forwarded_ms),
            (&format!("SET k v\r\n{transaction}GET k\r\n{transaction}INCR n"), COMMIT_MS, forwarded_ms),
            ("GET k\r\nSET k v\r\nGET n\r\nINCR n\r\nGET k", COMMIT_MS, forwarded_ms),
            ("BLPOP q 1", COMMIT_MS, forwarded_ms),
            // The libraries are confirmed first.
            ("FCALL f 1 n", TRIP_MS + COMMIT_MS, TRIP_MS + forwarded_ms),
        ] {
            for (at, ms) in [(LEADER, at_leader_ms), (FOLLOWER, at_follower_ms)] {
                let name = format!("{commands:.50} at {at}");
                found.push((name.clone(), least_ms(async || nodes.time(at, 0, commands).await).await));
                expected.push((name, ms));
            }
        }
        assert_eq!(found, expected);
    });
}

#[test]
fn many_outer_reads_stay_out_of_the_log() {
    with_zones(1, async |nodes| {
        let pipeline = format!("{}SET k v", "GET k\r\n".repeat(17));
        assert_eq!(least_ms(async || nodes.time(LEADER, 0, &pipeline).await).await, TRIP_MS + COMMIT_MS);
    });
}

#[test]
fn a_read_neither_joins_nor_awaits_a_running_quorum_check() {
    with_zones(1, async |nodes| assert_eq!(nodes.ms_behind("GET k", 2, "GET k").await, TRIP_MS));
}

#[test]
fn a_write_waits_only_for_the_leaders_sync_of_the_entry_in_flight() {
    with_zones(1, async |nodes| {
        for (first, second) in [("INCR n", "INCR n"), ("INCR n", INCR_SCRIPT), (INCR_SCRIPT, INCR_SCRIPT)] {
            assert_eq!(nodes.ms_behind(first, SYNC_MS + 1, second).await, COMMIT_MS, "{first}, then {second}");
        }
    });
}

#[test]
fn scripts_see_the_writes_in_flight() {
    with_zones(1, async |nodes| {
        let copy = "EVAL \"local n = redis.call('GET', KEYS[1]) + 1 redis.call('SET', KEYS[1], n) return n\" 1 n";
        nodes.ask(LEADER, "SET n 0").await;
        join_all((0..60).map(|at| nodes.time(LEADER, 3 * at, if at % 2 == 0 { copy } else { "INCR n" }))).await;
        assert_eq!(nodes.ask(FOLLOWER, "GET n").await, "$2 60");
    });
}

#[test]
fn no_write_waits_for_answered_clients_that_pause() {
    with_zones(1, async |nodes| {
        let after_others = async || {
            join_all((0..8).map(|_| nodes.time(LEADER, 0, "INCR n"))).await;
            nodes.time(LEADER, 0, "INCR n").await
        };
        assert_eq!(least_ms(after_others).await, COMMIT_MS);
    });
}

#[test]
fn a_request_across_shards_takes_two_commits_and_waits_for_two_of_the_last_batch() {
    with_zones(3, async |nodes| {
        // Each key is in another shard.
        let transaction = "MULTI\r\nINCR a\r\nINCR b\r\nINCR c\r\nEXEC";
        for commands in [transaction, "SET a 1\r\nSET b 1\r\nSET c 1\r\nSET a 1\r\nSET b 1"] {
            assert_eq!(least_ms(async || nodes.time(LEADER, 0, commands).await).await, 2 * COMMIT_MS, "{commands}");
        }
        // Its parts may wait for the syncs of the entries that finish the last batch.
        let behind_ms = nodes.ms_behind(transaction, 1, transaction).await;
        assert!(behind_ms <= 4 * COMMIT_MS + SYNC_MS, "{behind_ms}");
    });
}

#[test]
fn the_reply_to_a_commit_across_shards_is_followed_by_no_older_read() {
    with_zones(3, async |nodes| {
        for round in 1..10 {
            let (writer, reader) = (round % 3, round / 3 % 3);
            assert_eq!(nodes.ask(writer, &format!("MSETNX a{round} 1 b{round} 1 c{round} 1 d{round} 1")).await, ":1");
            let reads = ["a", "b", "c", "d"].map(|key| format!("GET {key}{round}"));
            assert_eq!(join_all(reads.iter().map(|read| nodes.ask(reader, read))).await, ["$1 1"; 4]);
        }
    });
}

#[test]
fn a_watch_has_no_event_of_a_commit_across_shards_that_was_acknowledged_before_it() {
    with_zones(3, async |nodes| {
        for port in &nodes.ports {
            nodes.time(LEADER, 0, "MULTI\r\nINCR a\r\nINCR b\r\nINCR c\r\nEXEC").await;
            let opening = port.node.events().watch(Database::ZERO, "".into(), None, Instant::now() + PATIENCE);
            let mut watch = opening.await.unwrap();
            let item = timeout(300 * MS, watch.next_item()).await;
            assert!(matches!(item, Err(_) | Ok(Ok(None))), "{item:?}");
        }
    });
}

#[test]
fn info_counts_the_keys_of_an_acknowledged_commit_across_shards() {
    with_zones(3, async |nodes| {
        for at in [LEADER, FOLLOWER] {
            nodes.ask(at, "MULTI\r\nINCR a\r\nINCR b\r\nINCR c\r\nEXEC").await;
            assert!(nodes.ask(LEADER, "INFO keyspace").await.contains(" db0:keys=3,"));
            assert!(nodes.ask(LEADER, "FLUSHALL\r\nINFO keyspace").await.ends_with("# Keyspace"));
        }
    });
}

#[test]
fn totals_by_prefix_have_the_keys_of_an_acknowledged_commit_across_shards() {
    with_zones(3, async |nodes| {
        nodes.time(LEADER, 0, "MULTI\r\nINCR a\r\nINCR b\r\nINCR c\r\nEXEC").await;
        let (_, totals) = nodes.ports[LEADER].node.status().prefix_totals(Database::ZERO, &[Vec::new()]).await;
        assert_eq!(totals[0].0, 3);
    });
}

#[test]
fn a_write_is_admitted_by_what_an_acknowledged_commit_across_shards_has_added_or_freed() {
    let settings = NodeTuning { memory_bytes_max: Some(2 << 20), ..NodeTuning::default() };
    with_zones_and_settings(3, &settings, async |nodes| {
        let fill = |keys: [&str; 3]| keys.map(|key| format!("SETRANGE {key} 450000 x\r\n")).concat();
        nodes.time(LEADER, 0, &format!("MULTI\r\n{}EXEC", fill(["a", "b", "c"]))).await;
        let refused = nodes.ask(LEADER, &format!("MULTI\r\n{}EXEC", fill(["{a}1", "{a}2", "{a}3"]))).await;
        assert!(refused.contains("OOM"), "{refused}");

        let mut keys = 0..;
        let mut add = async || nodes.ask(LEADER, &format!("SETRANGE k{} 20000 x", keys.next().unwrap())).await;
        while add().await == ":20001" {}
        assert_eq!(nodes.ask(LEADER, "DEL k0 k1 k2").await, ":3");
        assert_eq!(add().await, ":20001");
    });
}

#[test]
fn a_waiter_at_a_follower_hears_at_once_of_a_push_and_of_its_lock() {
    with_zones(1, async |nodes| {
        let time_to_wake = async |wait: &str, wake: &str| {
            let woken = async {
                nodes.time(FOLLOWER, 0, wait).await;
                Instant::now()
            };
            let sent = Instant::now() + 500 * MS;
            tokio::join!(woken, nodes.time(LEADER, 500, wake)).0 - sent
        };
        let news_ms = COMMIT_MS + TRIP_MS / 2;
        let pop_ms = least_ms(async || time_to_wake("BLPOP q 5", "RPUSH q 1").await).await;
        assert_eq!(pop_ms, news_ms + TRIP_MS + COMMIT_MS);

        let open = async || nodes.ask(LEADER, "SESSION OPEN 60000").await.split_off(1);
        let (first, second) = (open().await, open().await);
        let hand_over = async || {
            nodes.time(LEADER, 0, &format!("LOCK job {first}")).await;
            let took = time_to_wake(&format!("LOCK job {second} WAIT 5000"), &format!("UNLOCK job {first}")).await;
            nodes.time(LEADER, 0, &format!("UNLOCK job {second}")).await;
            took
        };
        assert_eq!(least_ms(hand_over).await, news_ms);
    });
}
