//! In a cluster with more nodes than replicas, small requests across shards need no coordinator.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use steadfast_cluster::membership::changes::MembershipChangeRequest::{Merge, Split};
use steadfast_codec::types::Database;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::request::Condition;

use super::cross_shard::{bootstrap, call, count, is_anything_prepared, isolate, leader_of, parse, shard_of};
use super::*;

const MS: Duration = Duration::from_millis(1);

/// Runs a test on five nodes with six shards, and gives it a key of each shard. A message takes 5 ms.
fn with_five_nodes(seed: u64, test: impl AsyncFnOnce(&[SimHost], &SimNetwork, [&'static str; 6])) {
    with_seeded_hosts(seed, 5, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        sleep(Duration::from_secs(2)).await;
        fabric.set_latency(4 * MS, 6 * MS);
        test(&hosts, &fabric, keys).await;
    });
}

async fn wait_until(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            sleep(MS).await;
        }
    };
    timeout(PATIENCE, waiting).await.expect("it comes about");
}

fn direct_commits(hosts: &[SimHost]) -> u64 {
    hosts.iter().map(|host| host.node.inner.router.coordinator.stats.direct_commits.get()).sum()
}

fn last_index(hosts: &[SimHost], shard: ShardId) -> u64 {
    let leader = hosts[leader_of(hosts, shard)].node.inner.replicas.get(shard).expect("it leads");
    leader.read_applied_state().position.expect("it has entries").index
}

fn has_decisions(hosts: &[SimHost]) -> bool {
    let mut replicas = hosts.iter().flat_map(|host| host.node.inner.replicas.all());
    replicas.any(|replica| !replica.read_applied_state().state.direct_decisions().is_empty())
}

fn values(texts: &[&'static str]) -> RedisReply {
    let value = |text: &&'static str| if text.is_empty() { RedisReply::Nil } else { RedisReply::Bytes((*text).into()) };
    RedisReply::List(texts.iter().map(value).collect())
}

/// Returns `count` keys of the shard of `key`.
fn keys_beside(hosts: &[SimHost], key: &str, count: usize) -> Vec<String> {
    (0..).map(|it| format!("key {it}")).filter(|it| shard_of(hosts, it) == shard_of(hosts, key)).take(count).collect()
}

#[test]
fn a_write_to_two_shards_takes_three_entries_and_none_of_shard_0() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        let indexes = || [shard_of(hosts, a), shard_of(hosts, b), ShardId::META].map(|shard| last_index(hosts, shard));
        let [home, participant, meta] = indexes();
        for _ in 0..10 {
            assert_eq!(call(&hosts[0], &["MSET", a, "1", b, "2"]).await, Ok(RedisReply::Done));
        }
        assert_eq!((indexes(), direct_commits(hosts)), ([home + 10, participant + 20, meta], 10));
        assert_eq!(call(&hosts[1], &["MGET", a, b]).await, Ok(values(&["1", "2"])));
        wait_until(|| !has_decisions(hosts)).await;
    });
}

#[test]
fn contended_keys_go_to_the_coordinator_at_once_until_they_have_cooled_down() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        let write = async || assert_eq!(call(&hosts[0], &["MSET", a, "1", b, "2"]).await, Ok(RedisReply::Done));
        let client = async |_| {
            for _ in 0..20 {
                write().await;
            }
        };
        join_all((0..8).map(client)).await;
        let fallbacks = hosts[0].node.inner.router.coordinator.stats.direct_fallbacks.get();
        assert!((1..=8).contains(&fallbacks), "each client gives up once at most, not {fallbacks} times in all");
        sleep(Duration::from_secs(5)).await;
        let before = direct_commits(hosts);
        write().await;
        assert_eq!(direct_commits(hosts), before + 1);
    });
}

#[test]
fn a_share_that_disagrees_leaves_all_shards_unchanged() {
    with_five_nodes(1, async |hosts, _, [a, b, c, ..]| {
        call(&hosts[0], &["SET", a, "text"]).await.expect("it is stored");
        for [first, second, third] in [[a, b, c], [b, a, c]] {
            let refused = call(&hosts[0], &["MSETNX", first, "1", second, "1", third, "1"]).await;
            assert_eq!(refused, Ok(RedisReply::Integer(0)));
        }
        assert_eq!(call(&hosts[1], &["MGET", a, b, c]).await, Ok(values(&["text", "", ""])));
        // A failed call does not undo its transaction, which is left to the coordinator.
        let replies = count(&hosts[0], &[b, a]).await.expect("it runs");
        assert!(replies[0] == RedisReply::Integer(1) && replies[1].failure().is_some(), "{replies:?}");
        assert_eq!(direct_commits(hosts), 0);
    });
}

#[test]
fn a_refused_update_revokes_the_miss_lease_of_its_missing_key() {
    with_five_nodes(1, async |hosts, _, [a, b, c, d, ..]| {
        for [stored, missing, first, second] in [[a, b, a, b], [c, d, d, c]] {
            call(&hosts[0], &["SET", stored, "old"]).await.expect("it is stored");
            let gets_lease = async || {
                matches!(call(&hosts[1], &["MISSLEASE", missing, "60000"]).await, Ok(RedisReply::Integer(1..)))
            };
            assert_eq!([gets_lease().await, gets_lease().await], [true, false]);
            let refused = call(&hosts[0], &["MSETEX", "2", first, "new", second, "new", "XX"]).await;
            assert_eq!(refused, Ok(RedisReply::Integer(0)));
            assert!(gets_lease().await);
            assert_eq!(call(&hosts[1], &["MGET", stored, missing]).await, Ok(values(&["old", ""])));
        }
        assert_eq!(hosts[0].node.inner.router.coordinator.stats.direct_fallbacks.get(), 0);
    });
}

#[test]
fn a_transaction_that_leaves_a_key_alone_revokes_its_miss_lease_without_the_coordinator() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        let key = |name: &'static str| Key::new(Database::default(), name.into()).expect("it is short");
        let value = |text: &'static str| Value::try_from(Bytes::from(text)).expect("it is short");
        let put = |name| KeyCommand::Put { key: key(name), value: value("new"), ttl: None };
        let on = |name, predicate| Condition { key: key(name), predicate };
        let is = |name, text| on(name, Predicate::ValueIs(value(text)));
        let gets_lease =
            async || matches!(call(&hosts[1], &["MISSLEASE", b, "60000"]).await, Ok(RedisReply::Integer(1..)));
        let run = async |conditions, then, otherwise| {
            let request = WriteRequest::transaction(conditions, then, otherwise, 1 << 20);
            let outcome = hosts[0].node.inner.router.commit_directly(&request, Instant::now() + PATIENCE).await;
            let result = outcome.expect("it needs no coordinator").expect("it runs").body;
            let WriteResult::Executed { succeeded, results, .. } = result else { panic!("{result:?}") };
            (succeeded, results.len())
        };
        call(&hosts[0], &["SET", a, "old"]).await.expect("it is stored");
        assert_eq!([gets_lease().await, gets_lease().await], [true, false]);
        assert_eq!(run(vec![is(a, "other")], vec![put(a), put(b)], vec![]).await, (false, 0));
        assert!(!gets_lease().await, "it has not missed the key");
        for conditions in [vec![is(a, "old"), is(b, "old")], vec![is(b, "old"), is(a, "other")]] {
            assert_eq!(run(conditions, vec![put(a), put(b)], vec![]).await, (false, 0));
            assert!(gets_lease().await);
        }
        assert_eq!(call(&hosts[1], &["MGET", a, b]).await, Ok(values(&["old", ""])));
        assert_eq!(run(vec![on(b, Predicate::Absent)], vec![put(a)], vec![put(b)]).await, (true, 1));
        assert!(gets_lease().await);
        assert_eq!(call(&hosts[1], &["MGET", a, b]).await, Ok(values(&["new", ""])));

        call(&hosts[0], &["SET", b, "old"]).await.expect("it is stored");
        let indexes = || [a, b].map(|key| last_index(hosts, shard_of(hosts, key)));
        wait_until(|| !has_decisions(hosts)).await;
        let [home, participant] = indexes();
        assert_eq!(run(vec![is(a, "new"), is(b, "other")], vec![put(a), put(b)], vec![]).await, (false, 0));
        assert_eq!(indexes(), [home + 1, participant + 1], "another value is no reason to try again");
        assert_eq!(call(&hosts[1], &["MGET", a, b]).await, Ok(values(&["new", "old"])));
    });
}

#[test]
fn an_update_never_misses_a_value_that_a_lease_holder_stores_meanwhile() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        call(&hosts[0], &["SET", a, "old"]).await.expect("it is stored");
        let update = ["MSETEX", "2", a, "new", b, "new", "XX"];
        let mut outcomes = BTreeSet::new();
        for delay_ms in 0..80 {
            call(&hosts[0], &["DEL", b]).await.expect("it runs");
            let Ok(RedisReply::Integer(lease)) = call(&hosts[1], &["MISSLEASE", b, "60000"]).await else { panic!() };
            let fill = async {
                sleep(delay_ms * MS).await;
                call(&hosts[1], &["MC.SET", b, "old", "CAS", &lease.to_string()]).await.expect("it runs")
            };
            let (updated, filled) = join(call(&hosts[0], &update), fill).await;
            let is_filled = matches!(filled, RedisReply::Integer(_));
            assert_eq!(updated, Ok(RedisReply::Integer(is_filled.into())), "after {delay_ms} ms");
            outcomes.insert(is_filled);
        }
        assert_eq!(outcomes.len(), 2, "each of the two came first");
    });
}

#[test]
fn a_decided_commit_is_applied_although_its_node_has_gone() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        let leaders = [a, b].map(|key| leader_of(hosts, shard_of(hosts, key)));
        let host = &hosts[(0..).find(|host| !leaders.contains(host)).expect("there are five")];
        let write = ["MSET", a, "1", b, "2"];
        tokio::select! {
            biased;
            () = wait_until(|| has_decisions(hosts)) => {}
            reply = call(host, &write) => panic!("{reply:?} came before the decision"),
        }
        assert_eq!(call(host, &["MGET", a, b]).await, Ok(values(&["1", "2"])));
    });
}

#[test]
#[ignore = "slow"]
fn a_commit_is_whole_or_absent_whenever_its_node_is_cut_off() {
    let outcomes = Cell::new([0, 0]);
    for (seed, after_ms) in (steadfast_sim::test_seed()..).zip((5..90).step_by(12)) {
        with_five_nodes(seed, async |hosts, fabric, [a, b, c, ..]| {
            let write = ["MSET", a, "1", b, "1", c, "1"];
            let read = async {
                sleep(after_ms * MS).await;
                isolate(fabric, hosts.len(), 0);
                sleep(2_000 * MS).await;
                let seen = call(&hosts[1], &["MGET", a, b, c]).await.expect("the others go on");
                fabric.heal_all();
                seen
            };
            let (written, seen) = join(call(&hosts[0], &write), read).await;
            let was_decided = seen == values(&["1"; 3]);
            assert!(was_decided || seen == values(&[""; 3]), "torn: {seen:?}");
            outcomes
                .update(|[decided, absent]| if was_decided { [decided + 1, absent] } else { [decided, absent + 1] });
            assert_eq!(written, Ok(RedisReply::Done));
            assert_eq!(call(&hosts[1], &["MGET", a, b, c]).await, Ok(values(&["1"; 3])));
            wait_until(|| !is_anything_prepared(hosts) && !has_decisions(hosts)).await;
        });
    }
    assert!(!outcomes.get().contains(&0), "{:?}", outcomes.get());
}

/// Runs `meanwhile` while eight clients count in pairs of keys of two shards, and checks that each counts once.
async fn beside_direct_commits(hosts: &[SimHost], [a, b]: [&str; 2], meanwhile: impl Future<Output = ()>) {
    let (firsts, seconds, is_done) = (keys_beside(hosts, a, 8), keys_beside(hosts, b, 8), Cell::new(false));
    let client = async |client: usize| {
        let mut keys = [&firsts[client][..], &seconds[client][..]];
        keys.rotate_left(client % 2);
        sleep(7 * MS * u32::try_from(client).expect("there are few")).await;
        for sum in (1..).take_while(|_| !is_done.get()) {
            assert_eq!(count(&hosts[client % hosts.len()], &keys).await, Ok(vec![RedisReply::Integer(sum); 2]));
        }
    };
    let meanwhile = async {
        sleep(200 * MS).await;
        meanwhile.await;
        is_done.set(true);
    };
    join(join_all((0..8).map(client)), meanwhile).await;
    assert!(8 < direct_commits(hosts));
}

#[test]
#[ignore = "slow"]
fn what_needs_a_whole_shard_gets_its_turn_between_overlapping_commits() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        beside_direct_commits(hosts, [a, b], async {
            for host in hosts {
                let started = Instant::now();
                assert_eq!(host.node.keys().count_keys(Database::ZERO, started + PATIENCE).await, Ok(16));
                let script = ["EVAL", "return redis.call('DEL', KEYS[1], KEYS[2])", "2", a, b];
                assert_eq!(call(host, &script).await, Ok(RedisReply::Integer(0)));
                assert!(started.elapsed() < 600 * MS, "{:?}", started.elapsed());
            }
        })
        .await;
    });
}

#[test]
fn a_stale_read_stays_fresh_beside_overlapping_commits() {
    with_five_nodes(1, async |hosts, _, [a, b, ..]| {
        let (host, busy) = (&hosts[leader_of(hosts, shard_of(hosts, a))], keys_beside(hosts, a, 8));
        beside_direct_commits(hosts, [a, b], async {
            let (stale, end) = (
                ReadConsistency::Stale { max_staleness: Some(500 * MS), min_applied: None },
                Instant::now() + 1_500 * MS,
            );
            while Instant::now() < end {
                for key in &busy {
                    let (mut read, soon) = (vec![parse(host, &["GET", key])], Instant::now() + 300 * MS);
                    host.node.keys().run_calls(&mut read, stale, soon).await.expect("it is fresh enough");
                }
                sleep(50 * MS).await;
            }
        })
        .await;
    });
}

#[test]
fn commits_count_once_while_their_shards_are_split_and_merged() {
    with_five_nodes(steadfast_sim::test_seed(), async |hosts, _, [a, b, ..]| {
        beside_direct_commits(hosts, [a, b], async {
            hosts[0].run_change(&Split { shard: shard_of(hosts, a) }).await;
            let shards: Vec<_> = hosts[0].node.status().cluster().slots.into_iter().map(|(_, shard)| shard).collect();
            hosts[0].run_change(&Merge { shards: [shards[0], shards[1]] }).await;
        })
        .await;
    });
}
