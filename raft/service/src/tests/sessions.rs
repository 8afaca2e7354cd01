//! Sessions outlast failovers, a fence stops the writes of a holder that has lost its lock, ephemeral keys end with
//! their session, and a write with an idempotency key counts once.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::{pending, ready};

use futures_util::future::join_all;
use steadfast_codec::types::Database;
use steadfast_raft::node::api::ScanRequest;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::modifiers::IdempotencyError;
use steadfast_state::entry::session::{ClaimState, Fence, LockName, LockRequest, SessionError, SessionId};
use tokio::time::timeout;

use super::cross_shard::{bootstrap, isolate, leader_of, shard_of};
use super::*;
use crate::modifiers::{IdempotencyKey, WriteModifiers};
use crate::sessions::{LockRelease, LockWait, LockWaitAbort, SessionTtl};

const TTL: Duration = Duration::from_secs(2);

pub(super) fn deadline() -> Instant {
    Instant::now() + PATIENCE
}

fn lock_name() -> LockName {
    b"lock"[..].try_into().expect("it is short")
}

fn sessions_shard(hosts: &[SimHost]) -> ShardId {
    shard_of(hosts, "{steadfast}")
}

pub(super) async fn open(host: &SimHost, ttl: Duration) -> SessionId {
    let ttl = SessionTtl::from_ms(ttl.as_secs() * 1_000).expect("it is valid");
    host.node.sessions().open(ttl, deadline()).await.expect("the cluster serves").id
}

async fn acquire(host: &SimHost, session: SessionId, wait_max: Duration) -> Result<ClaimState, RequestError> {
    let request = LockRequest { lock: lock_name(), session, permits: 1, value: String::new() };
    host.node
        .sessions()
        .acquire_lock(request, LockWait { wait_max, timeout: PATIENCE }, false, Box::pin(pending()))
        .await
}

async fn release(host: &SimHost, session: SessionId) -> Result<(), RequestError> {
    host.node
        .sessions()
        .release_lock(LockRelease { lock: lock_name(), session, token: None }, deadline(), Box::pin(pending()))
        .await
}

/// Returns how many sessions hold the lock or wait for it.
async fn count_claims(host: &SimHost) -> u64 {
    let lock = host.node.sessions().inspect_lock(lock_name(), deadline()).await.expect("the cluster serves");
    lock.holder_count + lock.waiter_count
}

async fn acquire_fence(host: &SimHost, session: SessionId) -> Fence {
    let state = acquire(host, session, Duration::from_secs(30)).await;
    let Ok(ClaimState::Granted { token }) = state else { panic!("{state:?}") };
    Fence { lock: lock_name(), token }
}

fn fenced(host: &SimHost, fence: Fence) -> Node {
    host.node.with_modifiers(WriteModifiers { fence: Some(fence), ..WriteModifiers::default() })
}

fn ephemeral(host: &SimHost, session: SessionId) -> Node {
    host.node.with_modifiers(WriteModifiers { session: Some(session), ..WriteModifiers::default() })
}

pub(super) async fn run(node: &Node, words: &[&str]) -> Result<RedisReply, RequestError> {
    let args = words[1..].iter().map(|word| Bytes::from(word.to_string())).collect();
    let call = node.commands().parse_call(Database::ZERO, words[0].as_bytes(), args).expect("it is valid");
    Ok(node.keys().run_calls(&mut vec![call], ReadConsistency::Linearizable, deadline()).await?.body.remove(0))
}

async fn count_existing(host: &SimHost, keys: &[&str]) -> RedisReply {
    run(&host.node, &[&["EXISTS"], keys].concat()).await.expect("the cluster serves")
}

fn is_refused<T>(result: &Result<T, RequestError>, error: SessionError) -> bool {
    result.as_ref().err() == Some(&RequestError::NotApplied(RequestRefusal::Session(error)))
}

#[test]
fn session_outlasts_a_loss_of_the_quorum_and_then_expires() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        let id = open(&hosts[0], TTL).await;
        sleep(TTL - Duration::from_millis(200)).await;
        (0..3).for_each(|host| isolate(&fabric, 3, host));
        sleep(3 * TTL).await;
        fabric.heal_all();
        hosts[0].node.sessions().inspect(id, deadline()).await.expect("no session ends in an outage");
        sleep(TTL / 2).await;
        hosts[0].node.sessions().inspect(id, deadline()).await.expect("it has a whole TTL");
        sleep(2 * TTL).await;
        assert!(is_refused(&hosts[0].node.sessions().inspect(id, deadline()).await, SessionError::NoSession));
    });
}

#[test]
fn reading_sessions_and_waiting_for_a_lock_log_nothing() {
    // One of the nodes has no replica of the shard, so its waiters poll.
    with_hosts(4, |hosts, _| async move {
        bootstrap(&hosts).await;
        let (holder, waiter) = (open(&hosts[0], 300 * TTL).await, open(&hosts[0], 300 * TTL).await);
        let token = acquire_fence(&hosts[0], holder).await.token;
        let shard = sessions_shard(&hosts);
        let leader = hosts[leader_of(&hosts, shard)].node.inner.replicas.get(shard).expect("it leads");
        let wait = LockWait { wait_max: 2 * TTL, timeout: PATIENCE };
        let read = async |host: &SimHost| {
            let sessions = host.node.sessions();
            for _ in 0..50 {
                assert_eq!(sessions.inspect_lock(lock_name(), deadline()).await.unwrap().first_token(), token);
                assert_eq!(sessions.inspect(holder, deadline()).await.unwrap().locks, [lock_name()]);
                assert_eq!(sessions.list(SessionId(0), deadline()).await.unwrap().len(), 2);
            }
            let request = LockRequest { lock: lock_name(), session: waiter, permits: 1, value: String::new() };
            let (claim, lock) = tokio::join!(
                sessions.acquire_lock(request, wait, true, Box::pin(pending())),
                sessions.wait_for_new_holder(
                    lock_name(),
                    crate::sessions::KnownHolder { token, value: None },
                    wait,
                    Box::pin(pending())
                )
            );
            assert!(matches!(claim, Ok(ClaimState::Waiting { .. })) && lock.unwrap().first_token() == token);
        };
        let (before, started) = (leader.stats().commands, Instant::now());
        join_all(hosts.iter().map(read)).await;
        let expiry_checks = 1 + started.elapsed().as_millis() / limits::SESSION_CHECK_INTERVAL.as_millis();
        let logged = u128::from(leader.stats().commands - before);
        assert!(logged <= expiry_checks + hosts.len() as u128, "{logged} commands, {expiry_checks} checks");
    });
}

#[test]
fn leader_that_was_cut_off_shows_no_grant_that_has_ended() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        let leader = leader_of(&hosts, sessions_shard(&hosts));
        let (other, session) = (&hosts[(leader + 1) % 3], open(&hosts[0], 30 * TTL).await);
        acquire_fence(other, session).await;
        isolate(&fabric, 3, leader);
        let read = hosts[leader].node.sessions().inspect_lock(lock_name(), deadline());
        let release_and_heal = async {
            release(other, session).await.expect("a failover is a pause");
            fabric.heal_all();
        };
        assert_eq!(tokio::join!(read, release_and_heal).0.expect("it is healed").holder_count, 0);
    });
}

#[test]
fn transfers_of_leadership_do_not_renew_a_session_and_a_failover_does() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        sleep(3 * TTL).await;
        let (shard, id) = (sessions_shard(&hosts), open(&hosts[0], TTL).await);
        for _ in 0..6 {
            sleep(TTL / 4).await;
            let to = hosts[(leader_of(&hosts, shard) + 1) % 3].node.id();
            hosts[0].node.admin().transfer_leader(shard, to, deadline()).await.expect("it is caught up");
        }
        assert!(is_refused(&hosts[0].node.sessions().inspect(id, deadline()).await, SessionError::NoSession));

        let leader = leader_of(&hosts, shard);
        let (other, id) = (&hosts[(leader + 1) % 3], open(&hosts[0], TTL).await);
        sleep(TTL - Duration::from_millis(200)).await;
        isolate(&fabric, 3, leader);
        other.node.sessions().inspect(id, deadline()).await.expect("a failover is a pause");
        sleep(TTL / 2).await;
        other.node.sessions().inspect(id, deadline()).await.expect("it has a whole TTL");
    });
}

#[test]
#[ignore = "slow"]
fn waiter_that_leaves_at_any_moment_holds_nothing_unless_a_repeat_still_waits() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(4));
        let (holder, waiter) = (open(&hosts[0], 300 * TTL).await, open(&hosts[0], 300 * TTL).await);
        let mut told_count = 0;
        for round in 0..60 {
            acquire_fence(&hosts[0], holder).await;
            let (leaves_after, is_repeated) = (Duration::from_millis(round * 2), round % 4 == 3);
            let leaving = timeout(leaves_after, acquire(&hosts[1], waiter, PATIENCE));
            let repeat = async {
                if is_repeated {
                    acquire_fence(&hosts[2], waiter).await;
                }
            };
            let passing_on = async {
                sleep(Duration::from_millis(60)).await;
                release(&hosts[0], holder).await.expect("it holds it");
            };
            let is_told = tokio::join!(leaving, repeat, passing_on).0.is_ok();
            sleep(Duration::from_millis(200)).await;
            assert_eq!(release(&hosts[0], waiter).await.is_ok(), is_told || is_repeated, "round {round}");
            told_count += u32::from(is_told);
        }
        assert!((1..50).contains(&told_count), "{told_count}");
    });
}

#[test]
fn requests_that_a_client_gave_up_at_a_node_that_was_cut_off_leave_later_grants_alone() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        let leader = leader_of(&hosts, sessions_shard(&hosts));
        let (cut_off, session) = ((leader + 1) % 3, open(&hosts[0], 30 * TTL).await);
        for is_release in [true, false] {
            isolate(&fabric, 3, cut_off);
            sleep(3 * TTL).await;
            let (node, left) = (&hosts[cut_off].node, ready(LockWaitAbort::ClientLeft));
            let late = async {
                if is_release {
                    node.sessions()
                        .release_lock(
                            LockRelease { lock: lock_name(), session, token: None },
                            deadline(),
                            Box::pin(left),
                        )
                        .await
                } else {
                    let request = LockRequest { lock: lock_name(), session, permits: 1, value: String::new() };
                    let wait = LockWait { wait_max: Duration::ZERO, timeout: PATIENCE };
                    node.sessions().acquire_lock(request, wait, false, Box::pin(left)).await.map(drop)
                }
            };
            let going_on = async {
                sleep(TTL / 2).await;
                if is_release {
                    acquire_fence(&hosts[leader], session).await;
                } else {
                    release(&hosts[leader], session).await.expect("it holds it");
                }
                fabric.heal_all();
            };
            assert!(matches!(tokio::join!(late, going_on).0, Err(RequestError::Unknown(_))));
            sleep(3 * TTL).await;
            assert_eq!(count_claims(&hosts[leader]).await, u64::from(is_release));
        }
    });
}

#[test]
#[ignore = "slow"]
fn reader_that_lists_on_from_its_last_sequential_key_misses_none() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(30));
        let writers_left = Cell::new(3);
        let write = async |host: &SimHost| {
            for _ in 0..20 {
                let (prefix, value) =
                    (Bytes::from("q/").try_into().expect("it is short"), Bytes::new().try_into().expect("it is short"));
                host.node.keys().put_sequential(prefix, value, None, deadline()).await.expect("the cluster serves");
            }
            writers_left.set(writers_left.get() - 1);
        };
        let read = async |host: &SimHost| {
            let mut seen = BTreeSet::<Bytes>::new();
            loop {
                let (is_last, prefix) = (writers_left.get() == 0, Bytes::from("q/"));
                let from = seen.last().map(|last| [&last[..], b"\0"].concat().into()).unwrap_or_default();
                let (db, keys_max, bytes_max) = (Database::ZERO, 100, 1 << 20);
                let scan =
                    ScanRequest { db, from, prefix, keys_max, bytes_max, with_values: true, skips_ephemeral: false };
                let page = host.node.keys().list_keys(scan, ReadConsistency::Linearizable, &[], deadline()).await;
                seen.extend(page.expect("the cluster serves").keys.into_iter().map(|listed| listed.key));
                if is_last {
                    return seen.len();
                }
            }
        };
        let (_, counts) = tokio::join!(join_all(hosts.iter().map(write)), join_all(hosts.iter().map(read)));
        assert_eq!(counts, [60; 3]);
    });
}

#[test]
#[ignore = "slow"]
fn session_forgets_by_itself_the_keys_that_are_gone() {
    // The leader of the sessions lacks some of the other shards.
    with_hosts(5, |hosts, _| async move {
        let keys = bootstrap(&hosts).await;
        let session = open(&hosts[0], Duration::from_secs(3_600)).await;
        for key in keys {
            ephemeral(&hosts[0], session).keys().write(put_command(key, 1), deadline()).await.expect("it is alive");
        }
        let count =
            async || hosts[2].node.sessions().inspect(session, deadline()).await.expect("it is alive").keys.len();
        for left in (0..keys.len()).rev() {
            run(&hosts[1].node, &["DEL", keys[left]]).await.expect("the cluster serves");
            // The pause between two rounds of pruning depends on how long the first took.
            let due_at = Instant::now() + Duration::from_secs(32);
            while left < count().await && Instant::now() < due_at {
                sleep(TTL / 2).await;
            }
            assert_eq!(count().await, left);
        }
    });
}

#[test]
fn waiters_at_any_node_are_served_in_order_across_a_failover() {
    // One of the nodes has no replica of the shard.
    with_hosts(4, |hosts, fabric| async move {
        bootstrap(&hosts).await;
        let leader = leader_of(&hosts, sessions_shard(&hosts));
        let others: Vec<_> = (0..4).filter(|host| *host != leader).map(|host| &hosts[host]).collect();
        let holder = open(others[0], 30 * TTL).await;
        let first = acquire_fence(others[0], holder).await;
        let impatient = open(others[0], TTL).await;
        assert_eq!(acquire(others[0], impatient, TTL / 4).await, Ok(ClaimState::NotQueued));
        let turn = Cell::new((0, first.token));
        let waiter = async |number: u32| {
            let host = others[number as usize % 3];
            sleep(number * Duration::from_millis(100)).await;
            let session = open(host, 30 * TTL).await;
            let token = acquire_fence(host, session).await.token;
            let (its_turn, before) = turn.replace((number + 1, token));
            assert!(its_turn == number && before < token);
            host.node.sessions().close(session, deadline()).await.expect("it is alive");
        };
        let fail_and_release = async {
            sleep(Duration::from_secs(1)).await;
            isolate(&fabric, 4, leader);
            release(others[1], holder).await.expect("a failover is a pause");
        };
        tokio::join!(join_all((0..6).map(waiter)), fail_and_release);
    });
}

/// Workers read a counter and write it back under a lock. Some pause in between until their sessions have expired.
/// Returns how many of their acknowledged increments are lost.
async fn count_lost_updates(hosts: &[SimHost], key: &str, is_fenced: bool) -> usize {
    let read = async |host| get_value(host, key).await.map_or(0, |it| str::from_utf8(&it).unwrap().parse().unwrap());
    let worker = async |number: u32| {
        let host = &hosts[number as usize % hosts.len()];
        sleep(number * Duration::from_millis(100)).await;
        let session = open(host, if number == 0 { TTL } else { 30 * TTL }).await;
        let fence = acquire_fence(host, session).await;
        let count: usize = read(host).await;
        if number == 0 {
            sleep(2 * TTL).await;
        }
        let node = if is_fenced { fenced(host, fence) } else { host.node.clone() };
        let written = node.keys().write(put_command(key, count + 1), deadline()).await;
        assert_eq!(is_refused(&written, SessionError::Fenced), is_fenced && number == 0, "{written:?}");
        assert_eq!(host.node.sessions().close(session, deadline()).await.is_ok(), number != 0);
        usize::from(written.is_ok())
    };
    let before: usize = read(&hosts[0]).await;
    before + join_all((0..4).map(worker)).await.iter().sum::<usize>() - read(&hosts[0]).await
}

#[test]
fn paused_holder_loses_updates_unless_its_writes_are_fenced() {
    with_hosts(3, |hosts, _| async move {
        let keys = bootstrap(&hosts).await;
        let (near, far): (Vec<_>, Vec<_>) =
            keys.into_iter().partition(|key| shard_of(&hosts, key) == sessions_shard(&hosts));
        assert_eq!(count_lost_updates(&hosts, far[0], false).await, 3);
        for key in [near[0], far[0]] {
            assert_eq!(count_lost_updates(&hosts, key, true).await, 0);
        }
    });
}

#[test]
fn no_fenced_write_takes_effect_after_its_lock_is_released() {
    with_hosts(3, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        let key = keys.into_iter().find(|key| shard_of(&hosts, key) != sessions_shard(&hosts)).expect("there are five");
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(6));
        let (session, mut outcomes) = (open(&hosts[0], 30 * TTL).await, Vec::new());
        for round in 0..24 {
            let node = fenced(&hosts[round % 3], acquire_fence(&hosts[0], session).await);
            let write = async {
                sleep(Duration::from_millis(20)).await;
                node.keys().write(put_command(key, round), deadline()).await
            };
            let release_and_read = async {
                sleep(Duration::from_millis(3 * round as u64)).await;
                release(&hosts[1], session).await.expect("it holds it");
                get_value(&hosts[2], key).await
            };
            let (written, seen) = tokio::join!(write, release_and_read);
            assert!(written.is_ok() || is_refused(&written, SessionError::Fenced), "{written:?}");
            assert_eq!(written.is_ok(), seen == Some(round.to_string().into()), "round {round}");
            outcomes.push(written.is_ok());
        }
        assert!(outcomes.contains(&true) && outcomes.contains(&false));
    });
}

#[test]
fn ephemeral_keys_vanish_together_and_with_their_locks_unless_they_were_overwritten() {
    with_hosts(4, |hosts, _| async move {
        let keys = bootstrap(&hosts).await;
        for is_closed in [true, false] {
            let session = open(&hosts[0], TTL).await;
            let fence = acquire_fence(&hosts[0], session).await;
            for (host, key) in hosts.iter().cycle().zip(keys) {
                ephemeral(host, session).keys().write(put_command(key, 1), deadline()).await.expect("it is alive");
            }
            hosts[1].node.keys().write(put_command(keys[0], 2), deadline()).await.expect("the cluster serves");
            if is_closed {
                hosts[2].node.sessions().close(session, deadline()).await.expect("it is alive");
            }
            let opened = Instant::now();
            loop {
                let holder = hosts[3]
                    .node
                    .sessions()
                    .inspect_lock(lock_name(), deadline())
                    .await
                    .expect("it serves")
                    .first_token();
                let count = count_existing(&hosts[3], &keys).await;
                if count == RedisReply::Integer(1) {
                    break;
                }
                assert_eq!((count, holder, is_closed), (RedisReply::Integer(6), fence.token, false));
                assert!(opened.elapsed() < 2 * TTL);
                sleep(Duration::from_millis(20)).await;
            }
            let late = ephemeral(&hosts[0], session).keys().write(put_command(keys[0], 3), deadline()).await;
            assert!(is_refused(&late, SessionError::NoSession));
            assert_eq!(get_value(&hosts[0], keys[0]).await, Some("2".into()));
        }
    });
}

#[test]
fn session_at_its_limit_of_keys_forgets_those_that_are_gone() {
    with_hosts(3, |hosts, _| async move {
        bootstrap(&hosts).await;
        let node = ephemeral(&hosts[0], open(&hosts[0], 30 * TTL).await);
        let names: Vec<_> = (0..limits::SESSION_KEYS_MAX).map(|number| format!("k{number}")).collect();
        let pairs = names.iter().flat_map(|name| [name.as_str(), "v"]);
        assert_eq!(run(&node, &Vec::from_iter(["MSET"].into_iter().chain(pairs))).await, Ok(RedisReply::Done));
        assert!(is_refused(&run(&node, &["SET", "more", "v"]).await, SessionError::TooManyKeys));
        assert_eq!(count_existing(&hosts[1], &["more"]).await, RedisReply::Integer(0));
        run(&hosts[1].node, &["DEL", "k7"]).await.expect("the cluster serves");
        assert_eq!(run(&node, &["SET", "more", "v"]).await, Ok(RedisReply::Done));
    });
}

#[test]
fn write_with_an_idempotency_key_counts_once_on_any_shards_at_any_node_and_across_a_failover() {
    with_hosts(4, |hosts, fabric| async move {
        let [a, b, c, d, ..] = bootstrap(&hosts).await;
        let script = "redis.call('INCR', ARGV[1]) return redis.call('INCR', KEYS[1])";
        let requests: [&[&str]; 4] =
            [&["INCR", a], &["EVAL", script, "1", b, b], &["EVAL", script, "1", c, d], &["MSETNX", "x", "1", "y", "1"]];
        let send = async |host: usize, key: usize, words| {
            let idempotency_key = IdempotencyKey::new(&key.to_be_bytes(), 0).ok();
            run(&hosts[host].node.with_modifiers(WriteModifiers { idempotency_key, ..Default::default() }), words).await
        };
        let leader = leader_of(&hosts, shard_of(&hosts, a));
        for round in 0..2 {
            for (key, (words, first)) in requests.into_iter().zip([1, 2, 1, 1]).enumerate() {
                let replies = join_all((0..4).filter(|host| *host != leader).map(|host| send(host, key, words))).await;
                assert_eq!(replies, vec![Ok(RedisReply::Integer(first)); 3], "{words:?} in round {round}");
            }
            isolate(&fabric, 4, leader);
        }
        let other = (leader + 1) % 4;
        let reused = RequestError::NotApplied(RequestRefusal::Idempotency(IdempotencyError::KeyReused));
        assert_eq!(send(other, 0, &["DECR", a]).await, Err(reused));
        assert_eq!(get_value(&hosts[other], d).await, Some("1".into()));
    });
}

#[test]
fn idempotency_key_with_a_sequence_finds_room_when_other_keys_have_filled_the_table() {
    with_hosts(0, |_, fabric| async move {
        let options = SimHostOptions { memory_bytes_max: Some(1 << 20), ..SimHostOptions::default() };
        let hosts = join_all((0..3).map(|host| start_fresh_host(&fabric, host, options))).await;
        let [a, ..] = bootstrap(&hosts).await;
        let send = async |key: i64, sequence| {
            let idempotency_key = IdempotencyKey::new(&key.to_be_bytes(), sequence).ok();
            let node = hosts[0].node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
            run(&node, &["INCR", a]).await
        };
        let mut count = 0;
        while send(count, 0).await.is_ok() {
            count += 1;
        }
        let full = RequestError::NotApplied(RequestRefusal::Idempotency(IdempotencyError::TableFull));
        assert_eq!(send(count, 0).await, Err(full));
        for _ in 0..2 {
            assert_eq!(send(count, 1).await, Ok(RedisReply::Integer(count + 1)));
        }
    });
}
